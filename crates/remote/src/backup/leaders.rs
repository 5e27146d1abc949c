//! The requests with which the controller collects the manifests from the partitions' leaders.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_base::scaled;
use drave_metadata::peer_calls::{self, Service, peer_request};
use drave_partition::Partition;
use drave_partition::tiers::manifest::{ChainKind, Manifest};
use drave_primitives::CollectTree;
use drave_raft::{GroupId, Selection};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::{Remote, TICK};

/// Maximum number of partitions in one response.
const PAGE_PARTITIONS: usize = scaled!(128, 4);
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a flush waits for the markers of transactions whose offsets are already in the backup.
const MARKERS_WAIT: Duration = Duration::from_secs(1);

/// A partition leader's report. A quorum confirmed the leadership after the request was sent.
pub(crate) struct Report {
    pub manifest: Arc<Manifest>,
    /// The high watermark during the flush, if this replica was the leader at that time.
    pub high_watermark: Option<i64>,
    pub epoch: i32,
    /// The log's transaction markers.
    pub markers: Markers,
}

impl Report {
    /// Whether the manifest has all records from before the flush.
    pub(super) fn is_flushed(&self) -> bool {
        (self.high_watermark).is_some_and(|it| it <= self.manifest.end(ChainKind::Unstable))
    }
}

/// The transaction markers in a log. Sent between brokers.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Markers {
    /// The offset after the last marker from this cluster's coordinators, or 0.
    pub end: i64,
    /// The markers before this offset are from a mirror or a restore.
    pub imported_end: i64,
}

/// A request to upload the records of all partitions that a broker leads, and to wait for them.
#[derive(Serialize, Deserialize)]
struct Flush {
    wait: Duration,
}

// The response has the high watermarks, by group and leader epoch.
peer_request!(Flush, BTreeMap<(u64, i32), i64>, Service::RemoteFlush);

/// Like [`Flush`], but flushes only if the given partition needs it.
#[derive(Serialize, Deserialize)]
struct FlushPartition {
    group: u64,
    wait: Duration,
}

// The response has the leader epoch and the high watermark.
peer_request!(
    FlushPartition,
    Option<(i32, i64)>,
    Service::RemoteFlushPartition
);

/// A request for the reports of the partitions with these Raft groups.
#[derive(Serialize, Deserialize)]
struct Reports(Vec<u64>);

/// A partition's group and leader epoch, manifest and markers.
type Confirmed = ((u64, i32), Arc<Manifest>, Markers);

peer_request!(Reports, Vec<Confirmed>, Service::RemoteReports);

pub(crate) fn serve(remote: &Arc<Remote>) {
    peer_calls::serve(&remote.raft, remote, |remote, _, request| {
        flush(remote, request)
    });
    peer_calls::serve(&remote.raft, remote, |remote, _, request| {
        flush_partition(remote, request)
    });
    peer_calls::serve(&remote.raft, remote, |remote, _, Reports(groups)| {
        confirm_all(remote, groups)
    });
}

async fn confirm_all(remote: Arc<Remote>, groups: Vec<u64>) -> Vec<Confirmed> {
    let groups = Selection::Only(groups.into_iter().map(GroupId).collect());
    let led = remote.partitions.registry().led(&groups);
    let reports: Vec<_> = led.into_iter().map(|(_, it)| confirm(it)).collect();
    join_all(reports).await.into_iter().flatten().collect()
}

async fn confirm(replica: Arc<Partition>) -> Option<Confirmed> {
    let epoch = replica.serving_epoch()?;
    replica.confirm_leadership(QUORUM_TIMEOUT).await.ok()?;
    let shared = replica.view.read();
    let ended = shared.import.as_ref().map(|it| it.ended.as_ref());
    let imported_end = ended.map_or(0, |it| it.map_or(i64::MAX, |it| it.offset));
    let ends = shared
        .producers
        .describe()
        .map(|it| it.transactions.marker_offset + 1);
    let end = ends.max().filter(|it| *it > imported_end).unwrap_or(0);
    let report = (
        (replica.group().0, epoch),
        shared.current_manifest(),
        Markers { end, imported_end },
    );
    drop(shared);
    (replica.serving_epoch() == Some(epoch)).then_some(report)
}

/// A partition with its leader epoch and high watermark.
type Target = (Arc<Partition>, i32, i64);

async fn flush(remote: Arc<Remote>, Flush { wait }: Flush) -> BTreeMap<(u64, i32), i64> {
    let targets = || -> Vec<Target> {
        let led = remote
            .partitions
            .registry()
            .led(&Selection::All)
            .into_iter();
        led.filter_map(|(_, it)| Some((it.clone(), it.serving_epoch()?, it.view.high_watermark())))
            .collect()
    };
    wait_for(targets(), MARKERS_WAIT.min(wait / 4), |it| {
        it.view.last_stable_offset()
    })
    .await;
    let targets = targets();
    let response = targets
        .iter()
        .map(|(it, epoch, end)| ((it.group().0, *epoch), *end))
        .collect_tree();
    remote.flush.set();
    wait_for(targets, wait, uploaded_end).await;
    response
}

async fn flush_partition(
    remote: Arc<Remote>,
    FlushPartition { group, wait }: FlushPartition,
) -> Option<(i32, i64)> {
    let only = Selection::Only([GroupId(group)].into_iter().collect());
    let (_, replica) = remote.partitions.registry().led(&only).pop()?;
    let (epoch, end) = (replica.serving_epoch()?, replica.view.high_watermark());
    if uploaded_end(&replica) < end {
        remote.flush.set();
        wait_for(vec![(replica, epoch, end)], wait, uploaded_end).await;
    }
    Some((epoch, end))
}

fn uploaded_end(replica: &Partition) -> i64 {
    let manifest = replica.view.read().current_manifest();
    manifest.end(ChainKind::Unstable)
}

/// Waits until `offset` has reached each target, or its leader has changed.
async fn wait_for(mut targets: Vec<Target>, wait: Duration, offset: fn(&Partition) -> i64) {
    let started = Instant::now();
    loop {
        targets.retain(|(it, epoch, end)| offset(it) < *end && it.serving_epoch() == Some(*epoch));
        if targets.is_empty() || started.elapsed() >= wait {
            return;
        }
        sleep(TICK / 2).await;
    }
}

/// Collects the reports of the `groups` that have a leader, after a flush if `flush` is set.
pub(crate) async fn collect(
    remote: &Remote,
    groups: Vec<u64>,
    flush: Option<Duration>,
) -> BTreeMap<u64, Report> {
    let mut by_leader: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
    for group in groups {
        if let Some(leadership) = remote.raft.leadership(GroupId(group)) {
            by_leader
                .entry(leadership.leader.broker)
                .or_default()
                .push(group);
        }
    }
    let calls = by_leader
        .into_iter()
        .map(|(broker, groups)| collect_from(remote, broker, groups, flush));
    join_all(calls).await.into_iter().flatten().collect_tree()
}

/// Returns the report of one partition, after a flush if it has records that are not uploaded.
pub(super) async fn collect_one(remote: &Remote, group: u64, wait: Duration) -> Option<Report> {
    let broker = remote.raft.leadership(GroupId(group))?.leader.broker;
    let request = FlushPartition { group, wait };
    let flushed = peer_calls::call(&remote.raft, broker, &request, wait + CALL_TIMEOUT).await;
    let (epoch, end) = flushed.ok()??;
    let (_, mut report) = collect_from(remote, broker, vec![group], None)
        .await
        .pop()?;
    report.high_watermark = (report.epoch == epoch).then_some(end);
    Some(report)
}

async fn collect_from(
    remote: &Remote,
    broker: u32,
    groups: Vec<u64>,
    flush: Option<Duration>,
) -> Vec<(u64, Report)> {
    let ends = match flush {
        Some(wait) => peer_calls::call(&remote.raft, broker, &Flush { wait }, wait + CALL_TIMEOUT)
            .await
            .unwrap_or_default(),
        None => BTreeMap::new(),
    };
    let mut reports = Vec::new();
    for page in groups.chunks(PAGE_PARTITIONS) {
        let request = Reports(page.to_vec());
        let Ok(confirmed) = peer_calls::call(&remote.raft, broker, &request, CALL_TIMEOUT).await
        else {
            break;
        };
        for (key, manifest, markers) in confirmed {
            reports.push((
                key.0,
                Report {
                    manifest,
                    high_watermark: ends.get(&key).copied(),
                    epoch: key.1,
                    markers,
                },
            ));
        }
    }
    reports
}
