//! Completes promotions that the controller has decided. Resumes after any failure, and does not
//! need the source.
//!
//! Each leader ends the imports of its partitions. When all imports have ended, the controller
//! makes the topics writable with one command. After `promote --now`, the controller first makes
//! the schema registry skip ids. A new controller repeats that step.
//!
//! A copy follows the source's log start offset at once, but its group offsets only in each pass.
//! If a promotion accepts unknown counts, a leader therefore has the coordinators raise those
//! offsets to its log start offset before it ends the import. An unavailable coordinator delays
//! that only briefly, and is retried until the broker stops. Partitions raise the offsets of share
//! groups themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use drave_metadata::peer_calls::{self, Service, peer_request};
use drave_metadata::state::image::Image;
use drave_metadata::state::mirror_changes::MirrorChange;
use drave_metadata::state::mirrors::{Mirror, Phase};
use drave_primitives::CollectTree;
use drave_raft::GroupId;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};
use uuid::Uuid;

use crate::stored_offsets::Key;
use crate::{Mirroring, TICK};

const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The log start offsets that a coordinator has not confirmed, and the time of the first attempt.
type Unraised = (BTreeMap<Key, i64>, Option<Instant>);

/// Makes a coordinator raise its copied offsets to these log start offsets. Sent between brokers.
#[derive(Serialize, Deserialize)]
struct Raise {
    coordinator: u64,
    /// A coordinator that has applied this metadata index copies no lower offsets.
    metadata_index: u64,
    starts: BTreeMap<Key, i64>,
}

// The response is whether all changes are committed.
peer_request!(Raise, bool, Service::MirrorRaiseOffsets);

pub(crate) fn serve(broker: &Arc<Mirroring>) {
    let raise = |broker: Arc<Mirroring>, _, request: Raise| async move {
        let groups = &broker.groups;
        groups.wait_for_image(request.metadata_index).await.is_ok()
            && match groups.with_raft_group(GroupId(request.coordinator)) {
                Some(coordinator) => coordinator.raise_imported(&request.starts).await.is_ok(),
                None => false,
            }
    };
    peer_calls::serve(&broker.raft, broker, raise);
}

/// Returns whether every coordinator has raised its offsets.
async fn raise_offsets(broker: &Mirroring, image: &Image, starts: &BTreeMap<Key, i64>) -> bool {
    let coordinators = Vec::from_iter(image.coordinators.iter().map(|it| it.group));
    let calls = coordinators.into_iter().map(|coordinator| async move {
        let leader = broker.raft.need_leader(GroupId(coordinator))?.leader.broker;
        let request = Raise {
            coordinator,
            metadata_index: image.applied_index,
            starts: starts.clone(),
        };
        let response = peer_calls::call(&broker.raft, leader, &request, COMMIT_TIMEOUT).await;
        response.ok()
    });
    join_all(calls).await.iter().all(|it| *it == Some(true))
}

pub(crate) async fn run(broker: Arc<Mirroring>) {
    let (mut images, mut unraised) = (broker.metadata.watch(), Unraised::default());
    loop {
        let image = images.borrow_and_update().clone();
        let topics = &image.mirrors.topics;
        let is_promoting = topics.values().any(|it| it.phase == Phase::Promoting);
        if !is_promoting && unraised.0.is_empty() {
            let change = images.wait_for(|now| !now.mirrors.topics.ptr_eq(topics));
            if change.await.is_err() {
                return;
            }
            continue;
        }
        end_imports(&broker, &mut unraised).await;
        if broker.controller_term().is_some() {
            for (name, mirror) in &image.mirrors.by_name {
                complete(&broker, &image, name, mirror).await;
            }
        }
        sleep(if is_promoting { TICK } else { COMMIT_TIMEOUT }).await;
    }
}

async fn end_imports(broker: &Mirroring, (unraised, since): &mut Unraised) {
    let registry = broker.partitions.registry();
    let (image, mut led, mut starts) = (registry.image(), Vec::new(), BTreeMap::new());
    for topic in image.mirrors.topics.values() {
        let mirror = image.mirrors.by_name.get(&topic.mirror);
        let is_forced = mirror.is_some_and(|it| it.accepts_unknown.contains(&topic.id));
        let known = registry
            .by_id(&topic.id)
            .filter(|_| topic.phase == Phase::Promoting);
        for slot in known.iter().flat_map(|it| &it.partitions) {
            if let Ok((replica, _)) = slot.leader()
                && !replica.has_import_ended()
            {
                let key = (topic.id, replica.index);
                starts.extend(is_forced.then(|| (key, replica.view.log_start_offset())));
                led.push((key, replica));
            }
        }
    }
    unraised.extend(&starts);
    let deadline = *since.get_or_insert_with(Instant::now) + COMMIT_TIMEOUT;
    if unraised.is_empty() || raise_offsets(broker, image, unraised).await {
        (*unraised, *since) = Unraised::default();
    }
    let may_end = unraised.is_empty() || Instant::now() >= deadline;
    if may_end && !unraised.is_empty() && !starts.is_empty() {
        warn!("promoting before an unavailable coordinator has raised its copied offsets");
    }
    // The last trim may have been in flight.
    led.retain(|(key, it)| {
        starts.get(key).is_none_or(|start| {
            may_end && it.pending_entries() == 0 && it.view.log_start_offset() == *start
        })
    });
    let ends = (led.into_iter())
        .map(|(_, replica)| async move { replica.end_import().await?.committed().await });
    let outcomes = timeout(COMMIT_TIMEOUT, join_all(ends))
        .await
        .unwrap_or_default();
    for error in outcomes.into_iter().filter_map(Result::err) {
        debug!(%error, "cannot end an import, retrying");
    }
}

async fn complete(broker: &Mirroring, image: &Image, name: &str, mirror: &Mirror) {
    let promoting = (image.mirrors.topics_of(name)).filter(|(_, it)| it.phase == Phase::Promoting);
    let ids: BTreeSet<Uuid> = promoting.map(|(_, it)| it.id).collect_tree();
    if ids.is_empty() {
        return;
    }
    let Ok(description) = broker.collect_description(name).await else {
        return;
    };
    let have_ended = (description.topics.iter())
        .filter(|topic| topic.phase == Phase::Promoting)
        .flat_map(|topic| &topic.partitions)
        .all(|it| it.as_ref().is_some_and(|it| it.import_ended));
    if !have_ended || !broker.skip_lost_ids(name, mirror, &ids).await {
        return;
    }
    let topics = ids.len();
    let change = MirrorChange::Complete(ids, broker.partitions.now_ms());
    if broker.change(name, mirror.id, change).await.is_ok() {
        info!(mirror = name, topics, "promoted mirrored topics");
    }
}
