//! Measures the records that each hold keeps, for `drave topic holds`, the console and `/metrics`.

use std::sync::Arc;
use std::time::Duration;

use drave_api::holds::{Hold, Holder};
use drave_metadata::state::mirrors::Phase;

use super::offsets::Offsets;
use super::{Position, led_replicas, restored_end, unread_until_ms};
use crate::replica::Partition;
use crate::requests::Partitions;
use crate::requests::registry::TopicHandle;
use crate::state::log::ReadError;
use crate::state::tiers::manifest::ChainKind;

/// A hung disk must not block `/metrics`.
const TIMEOUT: Duration = Duration::from_secs(2);

impl Partitions {
    /// The holds of the selected topics, summed over the partitions that this broker leads. `None`
    /// if the logs cannot be measured.
    pub async fn holds(&self, is_selected: impl Fn(&str) -> bool) -> Option<Vec<Hold>> {
        let mut holds: Vec<(Arc<TopicHandle>, Hold)> = Vec::new();
        for topic in self.registry().topics() {
            let own = self.holds_of(topic);
            if !own.is_empty() && is_selected(&topic.topic.name) {
                holds.extend(own.into_iter().map(|it| (Arc::clone(topic), it)));
            }
        }
        if holds.is_empty() {
            return Some(Vec::new());
        }
        let offsets = self.read_holding_offsets().await;
        let measured = self.run_blocking(move || {
            let mut led = Vec::new();
            for (topic, mut hold) in holds {
                measure(&topic, &mut hold, &offsets)?;
                led.extend((hold.partitions > 0).then_some(hold));
            }
            Ok(led)
        });
        tokio::time::timeout(TIMEOUT, measured).await.ok()?.ok()
    }

    fn holds_of(&self, topic: &TopicHandle) -> Vec<Hold> {
        let settings = &topic.settings;
        let hold = |holder| Hold::new(topic.topic.name.clone(), holder);
        let mut holds = Vec::from_iter(settings.holds.groups.iter().map(|group| Hold {
            group: Some(group.to_string()),
            ..hold(Holder::Group)
        }));
        let has_limit = settings.retention_ms.or(settings.retention_bytes).is_some();
        if topic.mirror_phase.is_some_and(|it| it != Phase::Promoted) {
            holds.push(hold(Holder::Mirror));
        } else if topic.is_restoring || (has_limit && self.has_restore_hold(topic)) {
            holds.push(Hold {
                until_ms: settings.holds.until_ms,
                ..hold(Holder::Restore)
            });
        } else if let Some(until_ms) = unread_until_ms(topic).filter(|it| self.now_ms() < *it) {
            holds.push(Hold {
                until_ms: Some(until_ms),
                ..hold(Holder::Restore)
            });
        }
        holds
    }
}

/// Blocks.
fn measure(topic: &TopicHandle, hold: &mut Hold, offsets: &Offsets) -> Result<(), ReadError> {
    let group: Option<Arc<str>> = hold.group.as_deref().map(Arc::from);
    for replica in led_replicas(topic) {
        let position = match &group {
            Some(group) => Position::of(group, topic, &replica, offsets),
            None if hold.until_ms.is_some()
                && replica.view.log_start_offset() >= restored_end(&replica) =>
            {
                continue;
            }
            // After its first day, the hold of a restore keeps only unread records.
            None if hold.until_ms > topic.settings.holds.until_ms => {
                let slowest = Position::of_slowest(topic, &replica, offsets);
                if slowest.first_needed() >= restored_end(&replica) {
                    continue;
                }
                slowest
            }
            None => Position::At(0),
        };
        hold.partitions += 1;
        hold.without_offset += u32::from(position == Position::NoOffset);
        hold.unavailable += u32::from(position == Position::Unavailable);
        // A concurrent purge can remove the first entry that is measured.
        let bytes = || bytes_from(&replica, position.first_needed());
        hold.bytes += bytes().or_else(|_| bytes())?;
    }
    Ok(())
}

/// The size of the retained records from `offset` on. A record in both tiers counts once. Blocks.
fn bytes_from(replica: &Partition, offset: i64) -> Result<u64, ReadError> {
    let offset = offset.max(replica.view.log_start_offset());
    if offset >= replica.view.local_start_offset() {
        return replica.log.bytes_after(offset);
    }
    let manifest = replica.view.read().current_manifest();
    let newer = replica.log.bytes_after(manifest.end(ChainKind::Stable))?;
    Ok(newer + manifest.stable.bytes_from(offset))
}
