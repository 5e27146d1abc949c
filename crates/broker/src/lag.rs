//! Computes consumer lag for `/metrics` and the console.
//!
//! A group's coordinator has the committed offsets, and the partition leaders have the log end
//! offsets. The coordinator's broker therefore queries the leaders, in one batch for all of its
//! groups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_api::share::ShareCounts;
use drave_api::share::WaitingRecords;
use drave_metadata::peer_calls::{self, Service, peer_request};
use drave_partition::Partitions;
use drave_partition::lag::Unread;
use drave_raft::{GroupId, RaftNode};
use drave_remote::Remote;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::broker::Broker;
use crate::limits::{LAG_DISK_READS_MAX, LAG_POSITIONS_MAX};

/// A leader that does not respond within this time is skipped.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A consumer's position in a partition. Sent between brokers: never reorder the fields.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Position {
    /// The topic id.
    pub topic: Uuid,
    /// The partition index.
    pub partition: i32,
    /// The next offset to read.
    pub offset: i64,
}

/// The lag of a group in one partition.
pub struct Lag {
    /// The group id.
    pub group: Arc<str>,
    /// The committed offset, or a share group's start offset.
    pub position: Position,
    /// The lag; `None` if no replica reported it.
    pub unread: Option<Unread>,
    /// The number of records that were deleted before the group consumed them.
    pub expired: Option<i64>,
    /// The waiting records of a share group whose configs make records wait.
    pub waiting: Option<WaitingRecords>,
    /// The counts of a share group.
    pub counts: Option<ShareCounts>,
}

/// Returns the lag of the consumer groups that this broker coordinates, and of the share groups in
/// the partitions that it leads.
pub async fn of_groups(broker: &Broker) -> Vec<Lag> {
    let (groups, partitions) = (broker.groups.clone(), broker.partitions.clone());
    let listed = broker.partitions.run_cpu_bound(move || {
        let coordinators = groups.coordinators().into_iter();
        let committed = coordinators.flat_map(|coordinator| coordinator.committed());
        let committed = committed.map(|it| (it.group, (it.topic, it.partition), it.offset, None));
        let shared = partitions.led_share_groups().into_iter();
        let shared = shared.map(|(group, at, offset, lag)| {
            let waiting = partitions.led_waiting_records(&group, at);
            (group.into(), at, offset, Some((lag, waiting)))
        });
        let place = |(group, (topic, partition), offset, shared)| {
            let position = Position {
                topic,
                partition,
                offset,
            };
            ((group, shared), position)
        };
        committed.chain(shared).map(place).unzip()
    });
    let (groups, positions): (Vec<(Arc<str>, _)>, Vec<Position>) = listed.await.unwrap_or_default();
    let unread = unread_at(broker, &positions).await;
    let all = groups.into_iter().zip(positions).zip(unread);
    let mut lags = Vec::from_iter(all.map(|(((group, shared), position), unread)| {
        let at = (position.topic, position.partition);
        Lag {
            counts: shared.and_then(|_| broker.partitions.share_counts(&group, at)),
            expired: match shared {
                Some(_) => broker.partitions.expired_of_share_group(&group, at),
                None => unread.and_then(|it| it.expired),
            },
            group,
            position,
            unread: unread.map(|it| shared.map_or(it, |(unsettled, _)| it.at_most(unsettled))),
            waiting: shared.and_then(|(_, waiting)| waiting),
        }
    }));
    skip_scheduled(broker, &mut lags).await;
    lags
}

/// Corrects the lag in seconds where a record with a future timestamp hides overdue records.
async fn skip_scheduled(broker: &Broker, lags: &mut [Lag]) {
    let (mut corrected, mut positions) = (Vec::new(), Vec::new());
    for lag in lags {
        if let (Some(waiting), Some(unread)) = (lag.waiting, &mut lag.unread)
            && waiting.lag_offset > lag.position.offset
        {
            let offset = waiting.lag_offset;
            positions.push(Position {
                offset,
                ..lag.position
            });
            corrected.push(unread);
        }
    }
    let found = unread_at(broker, &positions).await;
    for (unread, found) in corrected.into_iter().zip(found) {
        unread.seconds = found.and_then(|it| it.seconds);
    }
}

/// Returns the lag at each position. If a leader does not respond, the local replica is used, which
/// may be behind.
pub async fn unread_at(broker: &Broker, positions: &[Position]) -> Vec<Option<Unread>> {
    let mut by_leader: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
    let registry = broker.partitions.registry();
    for (at, position) in positions.iter().enumerate() {
        let topic = registry.by_id(&position.topic);
        if let Some(slot) = topic.and_then(|topic| topic.partition(position.partition)) {
            let leader = leader_of(&broker.raft, slot.group);
            by_leader.entry(leader).or_default().push(at);
        }
        tokio::task::coop::consume_budget().await;
    }
    let request = by_leader.iter().map(async |(leader, led)| {
        let mut found = Vec::new();
        let mut leader = Some(*leader);
        for some in led.chunks(LAG_POSITIONS_MAX) {
            let request = LagRequest(some.iter().map(|at| positions[*at]).collect());
            let response = match leader {
                Some(leader) => call(broker, leader, &request).await,
                None => None,
            };
            let unread = match response {
                Some(unread) => unread,
                None => {
                    leader = None;
                    local_lag(
                        broker.partitions.clone(),
                        Some(broker.remote.clone()),
                        request,
                    )
                    .await
                }
            };
            found.extend(some.iter().copied().zip(unread));
        }
        found
    });
    let mut all = vec![None; positions.len()];
    for (at, unread) in join_all(request).await.into_iter().flatten() {
        all[at] = unread;
    }
    all
}

async fn call(broker: &Broker, leader: u32, request: &LagRequest) -> Option<Vec<Option<Unread>>> {
    let found = peer_calls::call(&broker.raft, leader, request, TIMEOUT)
        .await
        .ok()?;
    let join = |(unread, expired): (Unread, Option<i64>)| Unread { expired, ..unread };
    Some(found.into_iter().map(|it| it.map(join)).collect())
}

/// The group's leader, or this broker if no leader is known.
fn leader_of(raft: &RaftNode, group: GroupId) -> u32 {
    let known = raft.leadership(group);
    known.map_or(raft.replica(), |known| known.leader).broker
}

#[derive(Serialize, Deserialize)]
struct LagRequest(Vec<Position>);

// The response is in request order, with `None` if the broker has no replica of the partition. Each
// lag is followed by its `Unread::expired`.
peer_request!(
    LagRequest,
    Vec<Option<(Unread, Option<i64>)>>,
    Service::UnreadAndExpired
);

/// Registers the services that other brokers call.
pub fn serve(broker: &Broker) {
    let remote = Arc::downgrade(&broker.remote);
    peer_calls::serve(
        &broker.raft,
        &broker.partitions,
        move |partitions, _, request: LagRequest| {
            let found = local_lag(partitions, remote.upgrade(), request);
            async move {
                let found = found.await.into_iter();
                Vec::from_iter(found.map(|it| it.map(|unread| (unread, unread.expired))))
            }
        },
    );
}

async fn local_lag(
    partitions: Arc<Partitions>,
    remote: Option<Arc<Remote>>,
    request: LagRequest,
) -> Vec<Option<Unread>> {
    let registry = partitions.registry();
    let committed = Vec::from_iter(request.0.iter().map(|it| {
        let slot = registry.by_id(&it.topic)?.partition(it.partition)?;
        Some((slot.replica()?, it.offset))
    }));
    if let Some(remote) = remote {
        remote.load_times(&committed).await;
    }
    let found = partitions.run_blocking(move || {
        let mut disk_reads = LAG_DISK_READS_MAX;
        let unread = committed
            .into_iter()
            .map(|it| it.map(|(replica, offset)| replica.unread(offset, &mut disk_reads)));
        Ok(unread.collect())
    });
    // A hung disk must not block `/metrics`.
    let found = tokio::time::timeout(TIMEOUT, found).await;
    found.ok().and_then(Result::ok).unwrap_or_default()
}
