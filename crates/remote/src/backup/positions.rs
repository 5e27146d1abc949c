//! Ensures that a catalog contains the records before each position of a source connector.
//!
//! A connector stores a position after its records are acknowledged, so a flush that begins after
//! the position's upload includes them. Changelogs need the [opposite order](super::purges), and
//! only their names distinguish them from position topics.

use drave_base::planted_bugs::UNORDERED_POSITIONS;
use drave_metadata::state::feature_level::SCHEMA_REGISTRY;
use drave_metadata::state::topic_configs::TopicSettings;

use super::cut::Round;

/// Returns the Raft groups of the position topics, if their leaders can flush them separately.
pub(super) fn groups(round: &Round<'_>) -> Vec<u64> {
    let config = round.remote.bucket.settings();
    if round.image.feature_level < SCHEMA_REGISTRY || UNORDERED_POSITIONS.is_planted() {
        return Vec::new();
    }
    let parts = config.remote_backup_position_topics.to_lowercase();
    let topics = round.topics.iter().filter(|topic| {
        let name = topic.name.to_lowercase();
        (parts.split(',').map(str::trim)).any(|it| !it.is_empty() && name.contains(it))
            && TopicSettings::of(topic, round.image, &config)
                .compaction
                .is_some()
    });
    Vec::from_iter(topics.flat_map(|it| &it.partitions).map(|it| it.group))
}
