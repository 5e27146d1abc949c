//! The holds on retention, for `drave topic holds` and the console.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Asks for the holds in the partitions that the broker leads.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Holds {
    /// The topic names; `None` for all topics.
    pub topics: Option<BTreeSet<String>>,
}

/// The reason for a hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Holder {
    /// A group of `retention.groups`.
    Group = 0,
    /// A running or recent restore.
    Restore = 1,
    /// A mirror that has not promoted the topic.
    Mirror = 2,
}

impl Holder {
    /// The name in tables and metrics.
    pub fn name(self) -> &'static str {
        ["group", "restore", "mirror"][self as usize]
    }
}

/// One hold on the retention of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// The topic name.
    pub topic: String,
    /// The reason for the hold.
    pub holder: Holder,
    /// The group id, if a group is the holder.
    pub group: Option<String>,
    /// The end of the hold of a finished restore, in ms since 1970.
    pub until_ms: Option<i64>,
    /// The size of one replica of the held records, in both tiers.
    pub bytes: u64,
    /// The number of partitions that were measured.
    pub partitions: u32,
    /// The number of partitions in which the group has no valid offset.
    pub without_offset: u32,
    /// The number of partitions for which the group's coordinator has not responded.
    pub unavailable: u32,
}

impl Hold {
    /// A hold of which no partition is measured yet.
    pub fn new(topic: String, holder: Holder) -> Hold {
        Hold {
            topic,
            holder,
            group: None,
            until_ms: None,
            bytes: 0,
            partitions: 0,
            without_offset: 0,
            unavailable: 0,
        }
    }
}

/// Sums the parts of each hold, and orders the holds by topic, holder and group.
pub fn merge(holds: &mut Vec<Hold>) {
    fn key(hold: &Hold) -> (&str, Holder, Option<&str>) {
        (hold.topic.as_str(), hold.holder, hold.group.as_deref())
    }
    holds.sort_by(|a, b| key(a).cmp(&key(b)));
    holds.dedup_by(|part, sum| {
        let is_same = key(part) == key(sum);
        if is_same {
            sum.until_ms = sum.until_ms.max(part.until_ms);
            sum.bytes = sum.bytes.saturating_add(part.bytes);
            sum.partitions = sum.partitions.saturating_add(part.partitions);
            sum.without_offset = sum.without_offset.saturating_add(part.without_offset);
            sum.unavailable = sum.unavailable.saturating_add(part.unavailable);
        }
        is_same
    });
}
