//! `--expect-offset`: checks that a conditional append is possible, and tracks its outcome.
//!
//! One batch is in flight at a time, so the acknowledged records are always a prefix of the input.

use anyhow::{Context, ensure};
use drave_admin::inspect::configs::{self, Owner};
use drave_client::{BatchReport, Cluster};
use drave_protocol::conditional_append::TOPIC_CONFIG;

/// Checks that the topic enables conditional append, because a broker would otherwise ignore the
/// expected offset. Returns the partition to write to.
pub(super) async fn check_topic(
    cluster: &Cluster,
    topic: &str,
    partition: Option<usize>,
) -> anyhow::Result<usize> {
    let partitions = cluster.leaders_with_retry(topic).await?.len();
    let configs = configs::all(cluster, Owner::Topic(topic)).await;
    let configs = configs.with_context(|| format!("--expect-offset must read {TOPIC_CONFIG}"))?;
    let is_enabled = (configs.iter()).any(|it| it.name == TOPIC_CONFIG && it.value == "true");
    ensure!(
        is_enabled,
        "topic {topic} does not enable conditional append: run `drave topic alter {topic} --config \
         {TOPIC_CONFIG}=true`"
    );
    let only = (partitions == 1).then_some(0);
    partition.or(only).with_context(|| {
        format!("topic {topic} has {partitions} partitions: --expect-offset requires --partition")
    })
}

/// Returns an error message if the leader appended a batch at an unexpected offset. This happens if
/// the topic config was changed after the check.
pub(super) fn ignored_condition(first_offset: u64, batch: &BatchReport) -> Option<String> {
    let offset = u64::try_from(*batch.outcome.as_ref().ok()?).ok()?;
    let (expected, records) = (first_offset + batch.first, batch.appended_at.len());
    (offset != expected).then(|| {
        format!(
            "the broker ignored the condition, and appended a batch of {records} at offset \
             {offset} instead of {expected}: check {TOPIC_CONFIG}"
        )
    })
}

/// Formats the offsets of the first `records` records for use in a message.
pub(super) fn offsets(first_offset: u64, records: u64) -> String {
    match records {
        0 => String::new(),
        1 => format!(", at offset {first_offset}"),
        _ => format!(
            ", at offsets {first_offset} to {}",
            first_offset + records - 1
        ),
    }
}
