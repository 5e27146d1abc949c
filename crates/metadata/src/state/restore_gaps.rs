//! The options of a restore, and the records that it cannot restore. Persisted from feature level
//! 11 on: never reorder fields or variants.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The kinds of data loss that an operator accepts in a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    /// Whether the restore continues after a [`Gap`].
    pub skip_missing: bool,
    /// Whether transactions from after the consistent point are restored, possibly in part.
    pub latest: bool,
}

/// Offsets with records that were requested, but cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The missing offsets; empty if they are unknown.
    pub offsets: Range<i64>,
    /// Why the records are missing.
    pub cause: Cause,
}

/// The cause of a [`Gap`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The object with this key is missing or corrupt. Any other affected objects in the gap are
    /// not listed.
    Object(String),
    /// Retention or DeleteRecords has deleted the records, or their log has been replaced.
    Deleted,
    /// Compaction has run after the chosen time.
    Compacted,
    /// Timestamps are out of order: the range's first batch is newer than the chosen time, but some
    /// later records are not.
    Unordered,
    /// The backup has not reached the chosen time, or its first upload has not finished.
    NotUploaded,
    /// The offsets contain more gaps than are listed.
    Several,
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Range { start, end } = self.offsets;
        if start < end {
            write!(f, "offsets {start} to {}: ", end - 1)?;
        } else {
            write!(f, "offsets from {start} on: ")?;
        }
        f.write_str(match &self.cause {
            Cause::Object(key) => return write!(f, "object {key} is missing or corrupt"),
            Cause::Deleted => {
                "deleted by retention or DeleteRecords, or the log was replaced after the chosen time"
            }
            Cause::Compacted => "compaction may have removed values after the chosen time",
            Cause::Unordered => "records from before the chosen time are mixed with later ones",
            Cause::NotUploaded => "the backup had not uploaded them",
            Cause::Several => "further gaps",
        })
    }
}

/// The options and gaps of the current or last restore.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Losses {
    /// The operator's choices.
    pub options: Options,
    /// Gaps by the partition's Raft group. A leader records a gap before skipping it.
    pub gaps: BTreeMap<u64, Arc<[Gap]>>,
}
