//! Finds hanging transactions: those that are open in a partition or group, but not in their
//! coordinator. Such a transaction blocks `read_committed` consumers, and no timeout ends it.
//!
//! A transaction begins in a participant only after its coordinator has stored it, and completes
//! only after every participant has its marker. It therefore hangs if it was open before all
//! coordinators were queried, none of them has it, and it is still open afterwards.
//!
//! That happens when a partition or a coordinator has lost the end of its log. In a recovered
//! cluster, this task writes the missing marker. Otherwise the cause is unknown, so it only reports
//! the transaction. It also reports transactions that outlast `transaction.max.timeout.ms`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_groups::transactions::{Participants, Producer, TransactionState};
use drave_metadata::peer_calls::{self, Service, peer_request};
use drave_metadata::state::names::summarize;
use drave_partition::Partition;
use drave_protocol::marker::Marker;
use drave_raft::{GroupId, Selection};
use drave_storage::Unpoisoned;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::Transactions;

/// A transaction is checked if it is open in two consecutive rounds.
const INTERVAL: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of transactions in one request.
const QUERIED_MAX: usize = 500;

/// The findings of the last round, one sentence for each kind of fault.
pub(super) type Findings = Mutex<Vec<String>>;

/// Sent between brokers: never reorder the variants.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Participant {
    Partition(String, i32),
    Group(String),
}

/// A transaction that is open in one participant. Sent between brokers: never reorder the fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Open {
    participant: Participant,
    producer: Producer,
    /// The revision at which the coordinator has verified the transaction; 0 if unknown.
    revision: u64,
    /// The offset of the first record; -1 in a group.
    first_offset: i64,
    /// The time of the last record, in ms since 1970.
    active_at: Option<i64>,
    /// The coordinator epoch of the producer's last marker, or -1.
    coordinator_epoch: i32,
}

/// Distinguishes a transaction from its producer's later ones.
type Key = (Participant, i64, i16, u64, i64);

impl Open {
    fn key(&self) -> Key {
        let (Producer { id, epoch }, participant) = (self.producer, self.participant.clone());
        (participant, id, epoch, self.revision, self.first_offset)
    }

    fn participants(&self) -> Participants {
        match &self.participant {
            Participant::Group(group) => Participants::of_group(group),
            Participant::Partition(topic, partition) => {
                let mut participants = Participants::default();
                participants.insert_partition(topic, *partition);
                participants
            }
        }
    }

    fn name(&self) -> String {
        let id = self.producer.id;
        match &self.participant {
            Participant::Group(group) => format!("producer {id} in group {group}"),
            Participant::Partition(topic, partition) => {
                let offset = self.first_offset;
                format!("producer {id} in {topic}-{partition} from offset {offset}")
            }
        }
    }
}

/// The state of a transaction in a coordinator. Sent between brokers: never reorder the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Status {
    /// The transaction is open or ending since this time, in ms since 1970.
    Unfinished(i64),
    Committed,
    /// The transaction was aborted, or its outcome is no longer stored.
    Unknown,
}

/// Asks a coordinator's leader for the status of transactions. Sent between brokers.
#[derive(Serialize, Deserialize)]
struct Query {
    coordinator: u64,
    transactions: Vec<Open>,
    /// Whether to search the completed transactions too, which visits every transactional id.
    with_outcomes: bool,
}

// The response is in request order, or `None` if the broker does not lead the coordinator.
peer_request!(Query, Option<Vec<Status>>, Service::TransactionStatus);

/// Serves the queries of other brokers, and checks the participants that this broker leads, until
/// the task is aborted.
pub(super) async fn run(transactions: Arc<Transactions>) {
    let answer = |transactions: Arc<Transactions>, _, query| async move {
        transactions.respond(&query).await
    };
    peer_calls::serve(&transactions.raft, &transactions, answer);
    let mut seen_at: BTreeMap<Key, Instant> = BTreeMap::new();
    loop {
        sleep(INTERVAL).await;
        let before = std::mem::take(&mut seen_at);
        let (mut lasting, now) = (Vec::new(), Instant::now());
        for open in transactions.open_here() {
            let since = before.get(&open.key()).copied();
            seen_at.insert(open.key(), since.unwrap_or(now));
            lasting.extend(since.map(|since| (open, now - since)));
        }
        let (mut overdue, mut hanging) = (Vec::new(), Vec::new());
        for some in lasting.chunks(QUERIED_MAX) {
            transactions
                .check_open(some, &mut overdue, &mut hanging)
                .await;
        }
        let describe = |names: Vec<String>, fault: &str| {
            let (count, names) = summarize(names);
            let subject = match count {
                0 => return None,
                1 => "1 transaction is".to_owned(),
                _ => format!("{count} transactions are"),
            };
            Some(format!(
                "{subject} {fault}, blocking read_committed consumers: {names}"
            ))
        };
        let findings = [
            describe(overdue, "open beyond transaction.max.timeout.ms"),
            describe(hanging, "open, but unknown to the coordinators"),
        ];
        *transactions.findings.lock().unpoisoned() = findings.into_iter().flatten().collect();
    }
}

impl Transactions {
    /// Describes the hanging and overdue transactions in the participants that this broker leads.
    pub(crate) fn faults(&self) -> Vec<String> {
        self.findings.lock().unpoisoned().clone()
    }

    /// The open transactions of the partitions and groups that this broker leads. Those of an
    /// imported partition belong to another cluster's coordinators.
    fn open_here(&self) -> Vec<Open> {
        let (registry, mut open) = (self.partitions.registry(), Vec::new());
        for (_, replica) in registry.led(&Selection::All) {
            if !registry.is_importing(&replica) {
                open.extend(open_in(&replica));
            }
        }
        for coordinator in self.groups.coordinators() {
            let pending = coordinator.transactions_with_offsets().into_iter();
            open.extend(pending.map(|(group, producer, revision)| Open {
                participant: Participant::Group(group),
                producer,
                revision,
                first_offset: -1,
                active_at: None,
                coordinator_epoch: -1,
            }));
        }
        open
    }

    /// Checks transactions, each with the time for which this broker has seen it open.
    async fn check_open(
        &self,
        lasting: &[(Open, Duration)],
        overdue: &mut Vec<String>,
        hanging: &mut Vec<String>,
    ) {
        let all: Vec<Open> = lasting.iter().map(|(open, _)| open.clone()).collect();
        let statuses = self.query(&all, false).await;
        let (now_ms, mut unknown) = (self.clock.now_ms(), Vec::new());
        for (at, (open, seen_for)) in lasting.iter().enumerate() {
            let since = match statuses.as_ref().map(|all| all[at]) {
                Some(Status::Unfinished(started_at)) => Some(started_at),
                Some(Status::Committed | Status::Unknown) => {
                    unknown.push(open.clone());
                    continue;
                }
                None => open.active_at,
            };
            let age_ms = since.map_or(0, |since| now_ms.saturating_sub(since));
            let age = Duration::from_millis(age_ms.try_into().unwrap_or(0)).max(*seen_for);
            // The coordinator needs some time to abort a transaction that has timed out.
            if age > self.timeout_max + INTERVAL {
                overdue.push(open.name());
            }
        }
        if unknown.is_empty() {
            return;
        }
        let statuses = self.query(&unknown, true).await.unwrap_or_default();
        for (open, status) in unknown.iter().zip(statuses) {
            if matches!(status, Status::Unfinished(_)) || !self.is_still_open(open).await {
                continue;
            }
            let is_recovered = self.metadata.image().recovered_at_ms().is_some();
            if !(is_recovered && self.end_hanging(open, status == Status::Committed).await) {
                hanging.push(open.name());
            }
        }
    }

    /// Queries all coordinators. Returns `None` unless each of them has responded.
    async fn query(&self, transactions: &[Open], with_outcomes: bool) -> Option<Vec<Status>> {
        let image = self.metadata.image();
        let calls = image.coordinators.iter().map(|placed| async move {
            let leader = self.raft.need_leader(GroupId(placed.group))?.leader.broker;
            let query = Query {
                coordinator: placed.group,
                transactions: transactions.to_vec(),
                with_outcomes,
            };
            let response = peer_calls::call(&self.raft, leader, &query, CALL_TIMEOUT).await;
            response.ok()?.filter(|it| it.len() == transactions.len())
        });
        let mut merged = None;
        for statuses in join_all(calls).await {
            let merged = merged.get_or_insert_with(|| vec![Status::Unknown; transactions.len()]);
            for (merged, status) in merged.iter_mut().zip(statuses?) {
                if status != Status::Unknown {
                    *merged = status;
                }
            }
        }
        merged
    }

    async fn respond(&self, query: &Query) -> Option<Vec<Status>> {
        let coordinator = self.groups.with_raft_group(GroupId(query.coordinator))?;
        coordinator.confirm_leadership().await.ok()?;
        let mut by_producer: BTreeMap<i64, Vec<usize>> = BTreeMap::new();
        for (at, open) in query.transactions.iter().enumerate() {
            by_producer.entry(open.producer.id).or_default().push(at);
        }
        let mut statuses = vec![Status::Unknown; query.transactions.len()];
        let read = coordinator.read_transactions(|stored| {
            let all = stored.iter().take_while(|_| query.with_outcomes);
            for (_, record) in stored.unfinished().chain(all) {
                // The producer id changes when its epochs are exhausted.
                let previous = record.previous.map(|it| it.id);
                let ids = previous.into_iter().chain([record.producer.id]);
                for &at in ids.filter_map(|id| by_producer.get(&id)).flatten() {
                    let open = &query.transactions[at];
                    let is_unfinished =
                        record.state == TransactionState::Ongoing || record.is_prepared();
                    if is_unfinished && record.participants.contains(&open.participants()) {
                        let since = record.started_at.unwrap_or(record.updated_at);
                        statuses[at] = Status::Unfinished(since);
                    } else if record.has_committed(open.producer, open.revision, open.active_at) {
                        statuses[at] = Status::Committed;
                    }
                }
            }
        });
        read.ok().map(|()| statuses)
    }

    /// Whether the participant has the transaction, after a quorum has confirmed its leader.
    async fn is_still_open(&self, open: &Open) -> bool {
        match &open.participant {
            Participant::Partition(topic, partition) => {
                let Some(replica) = self.partitions.partition(topic, *partition) else {
                    return false;
                };
                replica.is_confirmed_leader(CALL_TIMEOUT).await
                    && open_in(&replica).iter().any(|it| it.key() == open.key())
            }
            Participant::Group(group) => {
                let Ok(coordinator) = self.groups.coordinator(group) else {
                    return false;
                };
                let name = (group.clone(), open.producer, open.revision);
                coordinator.confirm_leadership().await.is_ok()
                    && coordinator.transactions_with_offsets().contains(&name)
            }
        }
    }

    /// Writes the marker that was lost. Its revision ends no later transaction.
    async fn end_hanging(&self, open: &Open, committed: bool) -> bool {
        warn!(
            transaction = open.name(),
            committed, "ending a transaction that a recovery has left open"
        );
        let marker = Marker {
            producer_id: open.producer.id,
            producer_epoch: open.producer.epoch,
            coordinator_epoch: open.coordinator_epoch,
            committed,
        };
        let revision = (open.revision > 0).then(|| open.revision + 1);
        self.write_markers_here(marker, revision, open.participants())
            .await;
        !self.is_still_open(open).await
    }
}

fn open_in(replica: &Partition) -> Vec<Open> {
    let view = &replica.view;
    if view.last_stable_offset() >= view.high_watermark() {
        return Vec::new();
    }
    let shared = view.read();
    let open = shared.producers.describe();
    let open = open.filter(|it| it.transactions.first_offset >= 0);
    let open = open.map(|it| Open {
        participant: Participant::Partition(replica.topic.clone(), replica.index),
        producer: Producer {
            id: it.id,
            epoch: it.epoch,
        },
        revision: it.revision,
        first_offset: it.transactions.first_offset,
        active_at: Some(it.active_at),
        coordinator_epoch: it.transactions.coordinator_epoch,
    });
    open.collect()
}
