//! Uploads the records of lost objects again, on the leaders of their partitions.
//!
//! The collector's request is only a hint: a leader checks its own manifest against the bucket. The
//! log is then copied into the rebuilt chain from the first lost record on, so the intact records
//! after it stay in the backup meanwhile. An eviction discards that chain. A partition with evicted
//! records is therefore rewound instead.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use drave_metadata::peer_calls::{self, Service, peer_request};
use drave_partition::Partition;
use drave_partition::tiers::chain::Node;
use drave_partition::tiers::manifest::ChainKind::{self, Rebuilt, Stable, Unstable};
use drave_raft::{GroupId, Selection};
use drave_storage::Unpoisoned;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tracing::warn;

use crate::error::RemoteError;
use crate::eviction_check::evicted_part;
use crate::problems::Activity;
use crate::read::remote_tier;
use crate::upload::Rebuild;
use crate::{Remote, TICK};

/// Maximum number of partitions that are checked concurrently.
const PARTITIONS_MAX: usize = 8;

/// A repair request: the offset range that contains lost objects, by Raft group.
#[derive(Serialize, Deserialize)]
pub(crate) struct Repair(pub BTreeMap<u64, Range<i64>>);

peer_request!(Repair, (), Service::RemoteRepair);

/// The newest request. The collector requests unfinished repairs again.
pub(crate) type Requests = Mutex<Option<Repair>>;

pub(crate) fn serve(remote: &Arc<Remote>) {
    peer_calls::serve(
        &remote.raft,
        remote,
        |remote, _, request: Repair| async move {
            *remote.repairs.lock().unpoisoned() = Some(request);
        },
    );
}

pub(crate) async fn run(remote: Arc<Remote>) {
    loop {
        sleep(TICK).await;
        let Some(Repair(suspects)) = remote.repairs.lock().unpoisoned().take() else {
            continue;
        };
        let groups = Selection::Only(suspects.keys().copied().map(GroupId).collect());
        let led = remote.partitions.registry().led(&groups);
        for some in led.chunks(PARTITIONS_MAX) {
            let repairs = Vec::from_iter(
                some.iter()
                    .map(|(_, it)| repair(&remote, it, &suspects[&it.group().0])),
            );
            for ((_, replica), outcome) in some.iter().zip(join_all(repairs).await) {
                if let Err(error) = outcome {
                    remote
                        .bucket
                        .problems
                        .report_partition(Activity::Read, replica, &error);
                }
            }
        }
    }
}

async fn repair(
    remote: &Remote,
    replica: &Partition,
    suspect: &Range<i64>,
) -> Result<(), RemoteError> {
    let (manifest, _) = remote_tier(replica);
    let kinds: &[_] = if manifest.rebuilt.nodes.is_empty() {
        &[Stable, Unstable]
    } else {
        &[Rebuilt]
    };
    for &kind in kinds {
        let from = manifest.start(kind).max(replica.view.local_start_offset());
        let offsets = from.max(suspect.start)..suspect.end;
        if let Some(lost) = first_lost(remote, &manifest.chain(kind).nodes, offsets).await? {
            remote.probe_ownership().await?;
            let (topic, partition, offset) = (&replica.topic, replica.index, lost.offsets.start);
            if replace(remote, replica, kind, lost).await? {
                warn!(
                    topic,
                    partition, offset, "remote storage has lost records: uploading them again"
                );
            }
            break;
        }
    }
    Ok(())
}

/// Returns `false` if the partition has changed too much since the search.
async fn replace(
    remote: &Remote,
    replica: &Partition,
    kind: ChainKind,
    lost: Node,
) -> Result<bool, RemoteError> {
    let (manifest, local_start) = remote_tier(replica);
    let (roots, evicted) = (
        &manifest.chain(kind).nodes,
        manifest.start_offset..local_start,
    );
    let Some(mut kept) = nodes_before(remote, roots, &lost).await? else {
        return Ok(false);
    };
    if kind != Stable {
        kept.clone_from(&manifest.stable.nodes);
    } else if evicted.is_empty() {
        let mut roots = roots.clone();
        roots.retain(|it| it.offsets.start <= lost.offsets.start);
        remote
            .rebuilds
            .lock()
            .unpoisoned()
            .insert(replica.group(), Rebuild { roots, kept });
        return Ok(true);
    } else if lost.offsets.end > local_start {
        kept.extend(evicted_part(lost, evicted));
    } else {
        return Ok(false);
    }
    Ok(replica
        .rewind_uploads(manifest.last_object, kept)
        .await
        .is_ok())
}

/// Returns the first lost block or page that overlaps `offsets`.
async fn first_lost(
    remote: &Remote,
    roots: &[Node],
    offsets: Range<i64>,
) -> Result<Option<Node>, RemoteError> {
    let mut stack = Vec::from_iter(roots.iter().rev().cloned());
    while let Some(node) = stack.pop() {
        if node.offsets.start.max(offsets.start) < node.offsets.end.min(offsets.end) {
            match remote.expand(&node, &mut stack).await {
                Err(error) if error.is_corruption() => return Ok(Some(node)),
                outcome => outcome?,
            }
        }
    }
    Ok(None)
}

/// Returns the minimal set of nodes that covers a chain up to `lost`; `None` if the chain no longer
/// contains that node.
async fn nodes_before(
    remote: &Remote,
    roots: &[Node],
    lost: &Node,
) -> Result<Option<Vec<Node>>, RemoteError> {
    let mut nodes = roots.to_vec();
    loop {
        nodes.retain(|it| it.offsets.start <= lost.offsets.start);
        match nodes.pop() {
            Some(last) if last == *lost => return Ok(Some(nodes)),
            Some(last) if last.level > 0 => {
                nodes.extend_from_slice(&remote.reader.children(&last).await?)
            }
            _ => return Ok(None),
        }
    }
}
