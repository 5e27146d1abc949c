//! The clients of the application scenario, and the record of their work.
//!
//! An exactly-once application writes an invoice for each order. A share consumer writes a receipt
//! for each job, in a transaction, and then accepts the job. Both sometimes stall until retention
//! has overtaken them. An output record has the id of its input record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::try_join4;
use kafka_protocol::ResponseError;
use tokio::time::sleep;

use super::clients::{EARLIEST, LATEST, list_offset};
use crate::client::Client;
use crate::cluster::{Cluster, LEDGER, SHARE_LOCK_MS, TopicPartition};
use crate::consumer::{committed_offset, fetch};
use crate::history::{ReadRecord, RecordId};
use crate::producer::{Outgoing, Producer};
use crate::share_consumers::{SHARED, ShareConsumer};
use crate::share_session::ACCEPT;
use crate::trace::now_ms;
use crate::transactional_producer::{Offsets, Transactor};

pub(super) const ORDERS: TopicPartition = (LEDGER, 1);
pub(super) const JOBS: TopicPartition = SHARED;
pub(super) const INVOICES: TopicPartition = ("output", 1);
pub(super) const RECEIPTS: TopicPartition = ("output", 0);
/// The group and the transactional id of the exactly-once application.
pub(super) const BILLING: &str = "billing";
const WORKER: &str = "worker";
const TRANSACTION_TIMEOUT_MS: (u64, u64) = (900_000, 900_000);
const INPUT_BYTES: usize = 300;
/// A consumer stalls after 1 in this many fetches.
const STALLS: u64 = 20;
const STALL_MS_MAX: u64 = 7_000;
/// The number of empty share fetches, one lock duration apart, after which no job is left.
const EMPTY_FETCHES: usize = 3;

/// The requests of the clients, and their responses.
#[derive(Clone, Default)]
pub(super) struct Work {
    next_id: RecordId,
    /// The id and the time of acknowledgement of each input record, by partition and offset.
    pub(super) input: BTreeMap<(TopicPartition, i64), (RecordId, u64)>,
    /// The input records whose processing was confirmed, with the time of the confirmation.
    pub(super) processed: BTreeMap<RecordId, u64>,
    /// The input records that a client has begun to process, by partition and offset.
    pub(super) read: BTreeSet<(TopicPartition, i64)>,
    /// Each log start offset of [`JOBS`], with the time at which a broker first had it.
    pub(super) job_starts: BTreeMap<i64, u64>,
    /// The output records whose commit was requested, and whether it was confirmed.
    pub(super) output: BTreeMap<(TopicPartition, i64), bool>,
}

pub(super) struct Application {
    pub(super) cluster: Arc<Cluster>,
    work: Mutex<Work>,
}

impl Application {
    pub(super) fn new(cluster: Arc<Cluster>) -> Arc<Application> {
        let work = Mutex::default();
        Arc::new(Application { cluster, work })
    }

    pub(super) fn work(&self) -> MutexGuard<'_, Work> {
        self.work.lock().unwrap()
    }

    /// Runs all clients. Once writing has ended, returns when all input is processed.
    pub(super) async fn run(&self) -> Result<()> {
        let producers = [ORDERS, JOBS].map(|place| self.produce(place));
        let [orders, jobs] = producers;
        try_join4(orders, jobs, self.bill(), self.do_jobs()).await?;
        Ok(())
    }

    async fn produce(&self, place: TopicPartition) -> Result<()> {
        let client = &mut Client::new(&self.cluster);
        let mut producer = Producer::init(client, None).await?;
        while self.cluster.is_writing() {
            self.work().next_id += 1;
            let id = self.work().next_id;
            let records = [Outgoing::keyed_by_id(id, Some(vec![0; INPUT_BYTES]))];
            let offset = producer.send(client, place, &records, None).await?;
            let offset = offset.context("a record has no offset")?;
            self.work().input.insert((place, offset), (id, now_ms()));
            sleep(self.cluster.random_ms(0, 300)).await;
        }
        Ok(())
    }

    async fn pause(&self) {
        if self.cluster.is_writing() {
            let stalls = self.cluster.random(0..STALLS) == 0;
            sleep((self.cluster).random_ms(0, if stalls { STALL_MS_MAX } else { 400 })).await;
        }
    }

    async fn bill(&self) -> Result<()> {
        let client = &mut Client::new(&self.cluster);
        loop {
            let mut transactor = Transactor::start(client, BILLING, TRANSACTION_TIMEOUT_MS).await?;
            let mut offset = committed_offset(transactor.client, BILLING, ORDERS.1).await;
            offset = offset.max(0);
            // With the older protocol, a delayed request can end the next transaction.
            while transactor.within().version >= 12 {
                self.pause().await;
                let fetched = match fetch(transactor.client, ORDERS, offset).await {
                    Err(ResponseError::OffsetOutOfRange) => {
                        offset = list_offset(transactor.client, ORDERS, EARLIEST).await?;
                        continue;
                    }
                    fetched => fetched.context("a fetch of orders")?,
                };
                offset = fetched.next_offset;
                if fetched.records.is_empty() {
                    let end = list_offset(transactor.client, ORDERS, LATEST).await?;
                    if offset >= end && !self.cluster.is_writing() {
                        return Ok(());
                    }
                } else if self
                    .commit(&mut transactor, &fetched.records, Some(offset))
                    .await
                {
                    let ids = fetched.records.iter().map(|it| (it.id, now_ms()));
                    self.work().processed.extend(ids);
                } else {
                    break;
                }
            }
        }
    }

    async fn do_jobs(&self) -> Result<()> {
        let client = &mut Client::new(&self.cluster);
        let (mut member, mut empty) = (ShareConsumer::new(&self.cluster, WORKER).await, 0);
        'producers: loop {
            let mut transactor = Transactor::start(client, WORKER, TRANSACTION_TIMEOUT_MS).await?;
            while transactor.within().version >= 12 {
                self.pause().await;
                let Some(acquired) = member.fetch().await else {
                    sleep(Duration::from_millis(50)).await;
                    continue;
                };
                if acquired.is_empty() && !self.cluster.is_writing() {
                    empty += 1;
                    if empty == EMPTY_FETCHES {
                        return Ok(());
                    }
                    sleep(Duration::from_millis(SHARE_LOCK_MS)).await;
                }
                for (first, last) in acquired {
                    empty = 0;
                    let Ok(fetched) = fetch(transactor.client, JOBS, first).await else {
                        continue;
                    };
                    let mut jobs = fetched.records;
                    jobs.retain(|it| it.offset <= last);
                    if jobs.is_empty() {
                        continue;
                    } else if !self.commit(&mut transactor, &jobs, None).await {
                        continue 'producers;
                    }
                    let done = [(first, last.min(fetched.next_offset - 1))];
                    if member.acknowledge(&done, ACCEPT).await {
                        let ids = jobs.iter().map(|it| (it.id, now_ms()));
                        self.work().processed.extend(ids);
                    }
                }
            }
        }
    }

    /// Commits invoices with the group's next offset, or else receipts. Returns `false` if the
    /// producer was fenced, for example by a delayed InitProducerId.
    async fn commit(
        &self,
        transactor: &mut Transactor<'_>,
        input: &[ReadRecord],
        next_offset: Option<i64>,
    ) -> bool {
        let (source, place) = next_offset.map_or((JOBS, RECEIPTS), |_| (ORDERS, INVOICES));
        (self.work().read).extend(input.iter().map(|it| (source, it.offset)));
        let output = |it: &ReadRecord| Outgoing::keyed_by_id(it.id, Some(vec![0]));
        let records = Vec::from_iter(input.iter().map(output));
        let Ok(Some(first)) = transactor.send(place, &records).await else {
            return false;
        };
        if let Some(offset) = next_offset {
            let offsets = Offsets::of(BILLING, ORDERS, offset);
            if transactor.commit_offsets(offsets).await.is_err() {
                return false;
            }
        }
        let note = |is_confirmed| {
            let offsets = (first..).take(records.len());
            (self.work().output).extend(offsets.map(|it| ((place, it), is_confirmed)));
        };
        note(false);
        let is_confirmed = transactor.end(true).await.error.is_none();
        note(is_confirmed);
        is_confirmed
    }
}
