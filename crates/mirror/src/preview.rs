//! Queries partition leaders for the effect that a promotion would have on their logs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_metadata::peer_calls::{self, Service, peer_request};
use drave_metadata::state::topic_configs::TopicSettings;
use drave_primitives::CollectTree;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use crate::{Mirroring, TopicPartition};

const CALL_TIMEOUT: Duration = Duration::from_secs(8);
/// Each preview may read the disk, so the timeout covers only this many.
const CALL_PARTITIONS_MAX: usize = 64;

/// The effect of a promotion on one partition. Sent between brokers.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Preview {
    pub log_start_offset: i64,
    /// Retention would delete the records before this offset.
    pub retained_from: i64,
    /// Always `None`. Keeps the position of the next field on the wire.
    pub reserved: Option<i64>,
    /// The age of the first record of the oldest open transaction.
    pub transaction_age_ms: Option<i64>,
}

#[derive(Serialize, Deserialize)]
struct Request {
    /// The metadata index that the leader must have applied, so that its configs are current.
    metadata_index: u64,
    places: Vec<TopicPartition>,
}

// The response omits the partitions that the broker does not lead or cannot read.
peer_request!(Request, BTreeMap<TopicPartition, Preview>, Service::MirrorPreview);

pub(crate) fn serve(broker: &Arc<Mirroring>) {
    peer_calls::serve(
        &broker.raft,
        broker,
        |broker, _, request: Request| async move {
            let Ok(_) = broker.groups.wait_for_image(request.metadata_index).await else {
                return BTreeMap::new();
            };
            // Concurrent previews share their reads of the offsets of `retention.groups`.
            let previews = join_all(request.places.iter().map(|it| local(&broker, it))).await;
            let pairs = request.places.into_iter().zip(previews);
            BTreeMap::from_iter(pairs.filter_map(|(place, it)| Some((place, it?))))
        },
    );
}

async fn local(broker: &Mirroring, (topic, index): &TopicPartition) -> Option<Preview> {
    let handle = Arc::clone(broker.partitions.registry().by_name(topic)?);
    let (replica, _) = handle.partition(*index)?.leader().ok()?;
    let (image, now_ms) = (broker.metadata.image(), broker.partitions.now_ms());
    let settings = TopicSettings::of(image.topics.get(topic)?, &image, &broker.config);
    let led = (handle, Arc::clone(&replica));
    let retained = broker.remote.start_after_retention(&led, &settings);
    let retained_from = retained.await.ok()?;
    let preview = broker.partitions.run_blocking(move || {
        let began_at = replica.oldest_transaction_time().filter(|it| *it >= 0);
        Ok(Preview {
            log_start_offset: replica.view.log_start_offset(),
            retained_from,
            reserved: None,
            transaction_age_ms: began_at.map(|at| now_ms - at),
        })
    });
    preview.await.ok()
}

/// Collects previews from the partition leaders. Omits partitions whose leader does not respond.
pub(crate) async fn collect(
    broker: &Mirroring,
    places: Vec<TopicPartition>,
) -> BTreeMap<TopicPartition, Preview> {
    let (registry, metadata_index) = (
        broker.partitions.registry(),
        broker.metadata.image().applied_index,
    );
    let mut by_leader: BTreeMap<u32, Vec<TopicPartition>> = BTreeMap::new();
    for place in places {
        let slot = registry
            .by_name(&place.0)
            .and_then(|it| it.partition(place.1));
        if let Some(led) = slot.and_then(|it| broker.raft.leadership(it.group)) {
            by_leader.entry(led.leader.broker).or_default().push(place);
        }
    }
    let calls = by_leader.into_iter().map(|(leader, places)| async move {
        let mut previews = BTreeMap::new();
        for places in places.chunks(CALL_PARTITIONS_MAX).map(<[_]>::to_vec) {
            let request = Request {
                metadata_index,
                places,
            };
            let found = peer_calls::call(&broker.raft, leader, &request, CALL_TIMEOUT).await;
            previews.extend(found.unwrap_or_default());
        }
        previews
    });
    join_all(calls).await.into_iter().flatten().collect_tree()
}
