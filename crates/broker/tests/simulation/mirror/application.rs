//! An exactly-once application and a share group, as long as they run in the source. The
//! application turns each order into one invoice, and the share group processes each order.

use std::collections::BTreeSet;
use std::ops::Range;

use super::source_log::SourceLog;
use crate::cluster::{Cluster, TopicPartition};
use crate::trace::now_ms;

pub(super) const ORDERS: TopicPartition = ("orders", 0);
pub(super) const INVOICES: TopicPartition = ("invoices", 0);
/// The application's group and transactional id.
pub(super) const BILLING: &str = "billing";
/// The share group.
pub(super) const WORKERS: &str = "workers";
const PRODUCER_ID: i64 = 1;

/// When the share group leaves the source, relative to the promotion of the orders.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum WorkersMove {
    #[default]
    Before,
    During,
    After,
}

/// The variant of a run. It follows from the seed's number, so that few seeds cover each choice.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Plan {
    pub workers_move: WorkersMove,
    /// Whether the application keeps running in the source after its input is promoted.
    pub is_rolling: bool,
    /// Whether the last orders are acknowledged while the source is below `min.insync.replicas`.
    pub holds_orders: bool,
    /// Whether retention deletes most orders after their promotion.
    pub has_retention: bool,
    /// The consumers work in one of this many steps.
    pub pace: u64,
}

impl Plan {
    fn of(number: u64) -> Plan {
        use WorkersMove::{After, Before, During};
        Plan {
            workers_move: [Before, During, After][number as usize % 3],
            is_rolling: number % 4 != 2,
            holds_orders: number % 2 == 1,
            has_retention: number % 5 == 4,
            pace: [2, 10, 6][(number as usize).div_ceil(2) % 3],
        }
    }
}

#[derive(Default)]
pub(super) struct Application {
    pub plan: Plan,
    /// The application's committed offset is the group offset of this log.
    pub orders: SourceLog,
    pub invoices: SourceLog,
    pub is_producing: bool,
    pub is_billing: bool,
    pub is_working: bool,
    /// The offset that the application's open transaction commits.
    pub pending: Option<i64>,
    /// The share group's start offset. It has acknowledged exactly the earlier orders.
    pub share_start: i64,
    /// The source deletes no orders beyond this offset, which the mirror has reached.
    pub copied: i64,
    /// The offsets that the share group has received after its move.
    pub delivered: BTreeSet<i64>,
    /// The share group's start offset in the source when the promotion of the orders began.
    pub share_start_before: i64,
}

impl Application {
    /// `number` selects the plan.
    pub(super) fn new(number: u64) -> Application {
        Application {
            plan: Plan::of(number),
            is_producing: true,
            is_billing: true,
            is_working: true,
            ..Application::default()
        }
    }

    /// Runs one step of the source's clients, its retention and its faults.
    pub(super) fn work(&mut self, cluster: &Cluster) {
        for log in [&mut self.orders, &mut self.invoices] {
            if log.offline_until_ms.take_if(|at| *at <= now_ms()).is_some() {
                log.elect_leader();
            } else if cluster.fails(60) {
                log.offline_until_ms = Some(now_ms() + cluster.random(0..3_000));
            }
        }
        if self
            .orders
            .offline_until_ms
            .or(self.invoices.offline_until_ms)
            .is_some()
        {
            return;
        }
        if self.is_producing && cluster.random(0..2) == 0 {
            self.order(cluster);
        }
        let (pace, visible) = (self.plan.pace, self.orders.high_watermark());
        let advanced = |from: i64| (from + cluster.random(1..8) as i64).min(visible);
        if self.pending.is_some() {
            // The transaction of a crashed application stays open for a while.
            if self.is_billing || cluster.random(0..6) == 0 {
                self.end_transaction(self.is_billing && cluster.random(0..5) > 0);
            }
        } else if self.is_billing && cluster.random(0..pace) == 0 {
            self.bill(
                cluster,
                self.orders.group_offset..advanced(self.orders.group_offset),
            );
        }
        if self.is_working && cluster.random(0..pace) == 0 {
            self.share_start = advanced(self.share_start);
        }
        if cluster.random(0..20) == 0 {
            let read = self.orders.group_offset.min(self.share_start);
            self.orders.start = self.orders.start.max(read.min(self.copied));
        }
    }

    pub(super) fn order(&mut self, cluster: &Cluster) {
        self.orders.produce(cluster, PRODUCER_ID, false, false);
    }

    /// Makes the application process all visible orders, and with `workers` also the share group.
    pub(super) fn catch_up(&mut self, cluster: &Cluster, workers: bool) {
        self.end_transaction(false);
        self.bill(
            cluster,
            self.orders.group_offset..self.orders.high_watermark(),
        );
        self.end_transaction(true);
        if workers {
            self.share_start = self.orders.high_watermark();
        }
    }

    fn bill(&mut self, cluster: &Cluster, orders: Range<i64>) {
        if !orders.is_empty() {
            self.pending = Some(orders.end);
            self.invoices
                .produce_ids(cluster, PRODUCER_ID, orders, (true, false));
        }
    }

    fn end_transaction(&mut self, committed: bool) {
        self.invoices.end_transaction(PRODUCER_ID, committed);
        if let Some(offset) = self.pending.take().filter(|_| committed) {
            self.orders.group_offset = offset;
        }
    }
}
