//! Share consumers. They acquire records exclusively, and then accept or release them, crash, or
//! stall until their locks expire.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError;
use tokio::time::sleep;

use super::admin::{self, GROUP_RESOURCE};
use super::client::Client;
use super::cluster::{Cluster, LEDGER, SHARE_LOCK_MS, TopicPartition};
use super::history::ReadRecord;
use super::share_session::{ACCEPT, RELEASE, ShareSession};
use super::trace::now_ms;

/// The partition that the share group reads.
pub(crate) const SHARED: TopicPartition = (LEDGER, 0);
pub(crate) const GROUP: &str = "sharers";
const RECORDS_MAX: i32 = 20;
/// A member abandons its records after 1 in `FORGETTING` fetches, and releases them after 1 in
/// `RELEASING`.
const FORGETTING: u64 = 12;
const RELEASING: u64 = 6;
/// Number of empty fetches after which the group counts as drained. Pauses between the fetches let
/// record locks expire.
const EMPTY_MAX: usize = 3;

/// The records that the group's members have accepted, by offset.
#[derive(Default)]
pub(crate) struct ShareHistory {
    /// When each acceptance was confirmed.
    accepted: BTreeMap<i64, u64>,
    /// Acceptances whose response was lost or inconclusive.
    uncertain: BTreeSet<i64>,
}

impl ShareHistory {
    /// Checks a record that was acquired by a fetch that began at `begun_ms`.
    fn got(&self, offset: i64, begun_ms: u64) -> Result<(), String> {
        match self.accepted.get(&offset) {
            Some(accepted_ms) if *accepted_ms < begun_ms => Err(format!(
                "the record at {offset} came to a fetch of {begun_ms} ms, though it was accepted at {accepted_ms} ms"
            )),
            _ => Ok(()),
        }
    }

    /// Checks that the group has accepted every record of its partition, and nothing else.
    pub(crate) fn check_left(&self, log: &[ReadRecord]) -> Result<(), String> {
        let offsets: BTreeSet<i64> = log.iter().map(|record| record.offset).collect();
        let is_accepted = |offset: &&i64| self.accepted.contains_key(offset);
        let mut lost = offsets.iter().filter(|it| !is_accepted(it));
        if let Some(offset) = lost.find(|offset| !self.uncertain.contains(offset)) {
            return Err(format!("no member has got the record at {offset}"));
        }
        match self
            .accepted
            .keys()
            .find(|offset| !offsets.contains(offset))
        {
            Some(offset) => Err(format!("a member has got an aborted record at {offset}")),
            None => Ok(()),
        }
    }

    pub(crate) fn accepted_count(&self) -> usize {
        self.accepted.len()
    }
}

/// A member of [`GROUP`], which reports its records to the oracle.
pub(crate) struct ShareConsumer(ShareSession);

/// Configures the group to start at the earliest offset and to skip aborted records.
pub(crate) async fn configure(cluster: &Arc<Cluster>) {
    let configs = [
        ("share.auto.offset.reset", "earliest"),
        ("share.isolation.level", "read_committed"),
    ];
    let request = admin::alter_request((GROUP_RESOURCE, GROUP), &configs);
    admin::until_accepted(&mut Client::new(cluster), 1, &request, admin::alter_code).await;
}

/// Consumes records while clients write. `driver` is the number of this client.
pub(crate) async fn run(cluster: Arc<Cluster>, driver: usize) {
    let mut sharer = ShareConsumer::new(&cluster, &driver.to_string()).await;
    while cluster.is_writing() {
        sleep(cluster.random_ms(0, cluster.shape.think_ms)).await;
        let begun_ms = now_ms();
        let Some(acquired) = sharer.fetch().await.filter(|acquired| !acquired.is_empty()) else {
            continue;
        };
        // The pause sometimes exceeds the lock duration.
        sleep(cluster.random_ms(0, SHARE_LOCK_MS * 5 / 4)).await;
        let kind = match cluster.random(0..RELEASING) {
            0 => RELEASE,
            _ => ACCEPT,
        };
        if !cluster.fails(FORGETTING) && sharer.acknowledge(&acquired, kind).await {
            cluster.oracle().progressed(driver, begun_ms);
        }
    }
}

/// Accepts all remaining records.
pub(crate) async fn accept_the_rest(cluster: &Arc<Cluster>) {
    let mut sharer = ShareConsumer::new(cluster, "last").await;
    let mut empty = 0;
    while empty < EMPTY_MAX {
        match sharer.fetch().await {
            Some(acquired) if acquired.is_empty() => {
                empty += 1;
                sleep(Duration::from_millis(SHARE_LOCK_MS)).await;
            }
            Some(acquired) => {
                sharer.acknowledge(&acquired, ACCEPT).await;
                empty = 0;
            }
            None => sleep(Duration::from_millis(50)).await,
        }
    }
}

impl ShareConsumer {
    pub(crate) async fn new(cluster: &Arc<Cluster>, member: &str) -> ShareConsumer {
        ShareConsumer(ShareSession::new(Client::new(cluster), GROUP, member, SHARED).await)
    }

    /// Like [`ShareSession::fetch`], but checks that no acquired record was accepted before.
    pub(crate) async fn fetch(&mut self) -> Option<Vec<(i64, i64)>> {
        let begun_ms = now_ms();
        let acquired = self.0.fetch(RECORDS_MAX).await?;
        let mut oracle = self.0.client.cluster.oracle();
        for offset in acquired.iter().flat_map(|(first, last)| *first..=*last) {
            if let Err(what) = oracle.shared.got(offset, begun_ms) {
                oracle.violated(what);
            }
        }
        drop(oracle);
        Some(acquired)
    }

    /// Accepts or releases records. Returns whether the broker has confirmed it.
    pub(crate) async fn acknowledge(&mut self, acquired: &[(i64, i64)], kind: i8) -> bool {
        let code = self.0.acknowledge(acquired, kind).await;
        let is_refused = |error| {
            matches!(
                error,
                ResponseError::InvalidRecordState
                    | ResponseError::InvalidRequest
                    | ResponseError::ShareSessionNotFound
                    | ResponseError::InvalidShareSessionEpoch
                    | ResponseError::UnknownTopicOrPartition
            )
        };
        let refused = code
            .and_then(ResponseError::try_from_code)
            .is_some_and(is_refused);
        if kind == ACCEPT && !refused {
            let offsets = acquired.iter().flat_map(|(first, last)| *first..=*last);
            let shared = &mut self.0.client.cluster.oracle().shared;
            for offset in offsets {
                match code {
                    Some(0) => drop(shared.accepted.entry(offset).or_insert_with(now_ms)),
                    _ => drop(shared.uncertain.insert(offset)),
                }
            }
        }
        code == Some(0)
    }
}
