//! Starts a group at the records that `retention.groups` has kept for it. A consumer without an
//! offset would otherwise skip those records, and its first commit would have them deleted.

use drave_base::log_message_rate;
use drave_groups::offsets::CommittedOffset;
use drave_metadata::state::image::Image;
use kafka_protocol::ResponseError;
use tracing::warn;

use super::{Found, no_offset};
use crate::broker::Broker;
use crate::handlers::groups::topic_ids;
use crate::lag::{Position, unread_at};

/// Replaces the missing offsets in topics that list the group with their log start offsets.
pub(super) async fn start_at_retained(
    broker: &Broker,
    image: &Image,
    group: &str,
    found: &mut Found,
) -> Result<(), ResponseError> {
    let mut positions = Vec::new();
    let mut missing = Vec::new();
    for (topic, partitions) in found {
        let known = topic_ids::find(image, topic);
        let Some(known) = known.filter(|it| image.is_retained_for(&it.id, group)) else {
            continue;
        };
        for (partition, lookup) in partitions {
            if let Ok(committed) = lookup
                && committed.as_ref().is_none_or(|it| it.offset < 0)
                && known.has_partition(*partition)
            {
                positions.push(Position {
                    topic: known.id,
                    partition: *partition,
                    offset: 0,
                });
                missing.push(committed);
            }
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let lags = unread_at(broker, &positions).await;
    for (committed, lag) in missing.into_iter().zip(lags) {
        // From offset 0, all offsets below the log start offset count as expired.
        let Some(log_start_offset) = lag.and_then(|it| it.expired) else {
            if let Some(withheld) = log_message_rate::pass("retained records are offline") {
                warn!(
                    group,
                    withheld, "a group in retention.groups waits for a partition without a leader"
                );
            }
            // The client retries this error. After any guessed offset, it could skip the records.
            return Err(ResponseError::CoordinatorLoadInProgress);
        };
        *committed = Some(CommittedOffset {
            offset: log_start_offset,
            ..no_offset()
        });
    }
    Ok(())
}
