//! Estimates whether the next step of retention deletes a position in a log.

use std::collections::BTreeMap;
use std::ops::Range;

use drave_base::utc;
use drave_client::{Cluster, list_offsets_of};

use super::configs::{self, Owner};
use super::sizes;

/// A record is about to expire if it exceeds `retention.ms` within this time.
const SOON_MS: i64 = 3_600_000;

/// Counts the `positions` of a group that are about to expire. Each has an offset within its log.
pub(crate) async fn count_expiring(
    cluster: &Cluster,
    (group, topic): (&str, &str),
    positions: &BTreeMap<i32, (i64, Range<i64>)>,
) -> anyhow::Result<usize> {
    let configs = configs::all(cluster, Owner::Topic(topic)).await?;
    let value = |name: &str| {
        configs
            .iter()
            .find(|it| it.name == name)
            .map_or("", |it| &it.value)
    };
    let lists = |name, word| value(name).split(',').any(|it| it.trim() == word);
    let deletes = lists("cleanup.policy", "delete");
    let limit = |name| {
        value(name)
            .parse::<i64>()
            .ok()
            .filter(|it| *it >= 0 && deletes)
    };
    let mut first_kept = BTreeMap::new();
    if let Some(ms) = limit("retention.ms").filter(|_| !lists("retention.groups", group)) {
        let cutoff = (utc::now_ms() - ms + SOON_MS.min(ms / 4)).max(0);
        let partitions = Vec::from_iter(positions.keys().copied());
        first_kept = list_offsets_of(cluster, topic, &partitions, cutoff).await?;
        // Compaction may have removed the first offsets.
        let first = list_offsets_of(cluster, topic, &partitions, 0).await?;
        first_kept.retain(|partition, offset| first.get(partition) != Some(offset));
    }
    let mut sizes = BTreeMap::new();
    if limit("retention.bytes").is_some() {
        let metadata = cluster.metadata(Some(&[topic]), false).await?;
        sizes.extend(
            sizes::of_topics(cluster, &metadata, &[topic])
                .await
                .into_values()
                .flatten(),
        );
    }
    let expires = |(partition, (offset, log)): &(&i32, &(i64, Range<i64>))| {
        // The size of a tiered partition omits its remote records.
        let is_at_limit = |bytes: i64| {
            sizes
                .get(*partition)
                .is_some_and(|it| *it as i64 >= bytes - bytes / 8)
                || (log.start > 0 && lists("remote.storage.enable", "true"))
        };
        let is_oldest = offset - log.start <= (log.end - log.start) / 5;
        first_kept
            .get(*partition)
            .is_some_and(|it| !(0..=*offset).contains(it))
            || (is_oldest && limit("retention.bytes").is_some_and(is_at_limit))
    };
    Ok(positions.iter().filter(expires).count())
}
