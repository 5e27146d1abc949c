//! The [`application`](super::application) and the share group after their cutover, and the checks
//! of their output.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use drave_client::{str_bytes, topic_name};
use futures_util::future::try_join;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{GroupId, ShareGroupHeartbeatRequest};
use tokio::time::sleep;

use super::application::{BILLING, INVOICES, ORDERS, WORKERS};
use super::clients::committed_offset;
use super::model::Scenario;
use super::requests::POLL;
use crate::client::{Client, To};
use crate::cluster::SHARE_LOCK_MS;
use crate::consumer;
use crate::history::RecordId;
use crate::producer::{Outgoing, Producer};
use crate::share_session::{ACCEPT, ShareSession};
use crate::transactional_producer::{Offsets, Transactor};

/// The orders that are produced after the cutover. The source's orders have their offsets as ids.
const NEW_ORDERS: [RecordId; 2] = [1 << 40, (1 << 40) + 1];
const MEMBER: &str = "worker";
const RECORDS_MAX: i32 = 100;
/// A share group has no more records after this many empty fetches, one lock duration apart.
const EMPTY_MAX: usize = 3;

/// Produces new orders, lets both consumers process all orders, and checks their output.
pub(super) async fn run(scenario: Arc<Scenario>) -> Result<()> {
    let (plan, source_end) = {
        let application = &scenario.model().application;
        (application.plan, application.orders.end)
    };
    // The readiness check leaves no margin for retention.
    if plan.has_retention {
        let end = scenario.model().application.orders.high_watermark();
        try_join(bill(&scenario, end), work(&scenario, end)).await?;
    }
    let end = order(&scenario).await?;
    try_join(bill(&scenario, end), work(&scenario, end)).await?;
    check_invoices(&scenario, source_end).await
}

fn outgoing(id: RecordId) -> Outgoing {
    Outgoing::keyed_by_id(id, None)
}

/// Returns the offset after the new orders.
async fn order(scenario: &Scenario) -> Result<i64> {
    let client = &mut Client::new(&scenario.cluster);
    let mut producer = Producer::init(client, None).await?;
    let records = NEW_ORDERS.map(outgoing);
    let offset = producer.send(client, ORDERS, &records, None).await?;
    Ok(offset.context("the offset of the new orders")? + records.len() as i64)
}

/// Runs the application until it has committed `end`. It restarts after each transaction.
async fn bill(scenario: &Scenario, end: i64) -> Result<()> {
    let client = &mut Client::new(&scenario.cluster);
    loop {
        let Ok(mut transactor) = Transactor::start(client, BILLING, (3_000, 10_000)).await else {
            continue;
        };
        let offset = committed_offset(transactor.client, BILLING, ORDERS).await?;
        if offset >= end {
            return Ok(());
        }
        let fetched = consumer::fetch(transactor.client, ORDERS, offset).await;
        let fetched = fetched.with_context(|| format!("the application resumes at {offset}"))?;
        let invoices = Vec::from_iter(fetched.records.iter().map(|it| outgoing(it.id)));
        // The next start aborts a failed transaction.
        if invoices.is_empty()
            || (commit(&mut transactor, &invoices, fetched.next_offset).await).is_err()
        {
            sleep(POLL).await;
        }
    }
}

async fn commit(
    transactor: &mut Transactor<'_>,
    invoices: &[Outgoing],
    offset: i64,
) -> Result<(), ResponseError> {
    transactor.send(INVOICES, invoices).await?;
    let offsets = Offsets::of(BILLING, ORDERS, offset);
    transactor.commit_offsets(offsets).await?;
    transactor.end(true).await.error.map_or(Ok(()), Err)
}

/// Checks that each acknowledged order has exactly one committed invoice.
async fn check_invoices(scenario: &Scenario, source_end: i64) -> Result<()> {
    let (client, mut offset) = (&mut Client::new(&scenario.cluster), 0);
    let mut counts: BTreeMap<RecordId, usize> = BTreeMap::new();
    while !counts.contains_key(&NEW_ORDERS[1]) {
        let fetched = consumer::fetch(client, INVOICES, offset).await?;
        offset = fetched.next_offset;
        for invoice in fetched.records {
            *counts.entry(invoice.id).or_default() += 1;
        }
    }
    for order in (0..source_end as RecordId).chain(NEW_ORDERS) {
        let count = counts.remove(&order).unwrap_or(0);
        ensure!(count > 0, "order {order} has no invoice");
        ensure!(count == 1, "order {order} has several invoices");
    }
    ensure!(counts.is_empty(), "invoices without orders: {counts:?}");
    Ok(())
}

/// Runs the share group until it has received its remaining orders below `end`.
async fn work(scenario: &Scenario, end: i64) -> Result<()> {
    let (mut worker, mut empty) = (Worker::join(scenario).await?, 0);
    loop {
        let missing = {
            let application = &scenario.model().application;
            (application.share_start..end).find(|it| !application.delivered.contains(it))
        };
        let Some(missing) = missing else {
            return Ok(());
        };
        ensure!(empty < EMPTY_MAX, "the share group skips order {missing}");
        match worker.work().await {
            Some(0) => {
                empty += usize::from(scenario.cluster.faults_ended.load(Ordering::Relaxed));
                sleep(Duration::from_millis(2 * SHARE_LOCK_MS)).await;
            }
            Some(_) => empty = 0,
            None => sleep(POLL).await,
        }
    }
}

/// A member of the share group. The group has the default `share.auto.offset.reset`, latest.
pub(super) struct Worker<'a> {
    scenario: &'a Scenario,
    session: ShareSession,
}

impl Worker<'_> {
    pub(super) async fn join(scenario: &Scenario) -> Result<Worker<'_>> {
        let mut client = Client::new(&scenario.cluster);
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId(str_bytes(WORKERS)))
            .with_member_id(str_bytes(MEMBER))
            .with_subscribed_topic_names(Some(vec![topic_name(ORDERS.0)]));
        let to = To::GroupCoordinator(WORKERS.to_owned());
        let joined = client.request(to, 1, &request, |it| it.error_code).await;
        joined.into_result()?;
        let session = ShareSession::new(client, WORKERS, MEMBER, ORDERS).await;
        Ok(Worker { scenario, session })
    }

    /// Acquires and accepts orders in a new share session. Returns the number of acquired ranges,
    /// or `None` if the fetch has failed.
    pub(super) async fn work(&mut self) -> Option<usize> {
        self.session.epoch = 0;
        let Some(acquired) = self.session.fetch(RECORDS_MAX).await else {
            self.session.client.forget(&To::Leader(ORDERS));
            return None;
        };
        let offsets = acquired.iter().flat_map(|(first, last)| *first..=*last);
        self.scenario.model().application.delivered.extend(offsets);
        if !acquired.is_empty() {
            self.session.acknowledge(&acquired, ACCEPT).await;
        }
        Some(acquired.len())
    }
}
