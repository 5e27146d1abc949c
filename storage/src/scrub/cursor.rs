//! The position of a scrub pass, and the result of one of its steps.

use serde::{Deserialize, Serialize};

use crate::error::StorageError;
use crate::index::keys;

/// The position of a pass. The default is its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubCursor {
    pub(super) family: Family,
    /// The next key to read; empty before the first group.
    pub(super) key: Vec<u8>,
    /// The end of the current group's keys when the pass reached the group. Later writes are
    /// verified by the next pass. Otherwise a pass would never finish a busy group.
    pub(super) group_end: Vec<u8>,
}

/// The result of one step of a pass.
#[derive(Debug, Default)]
pub struct ScrubStep {
    /// The cursor at which the pass continues; `None` if the pass is complete.
    pub next: Option<ScrubCursor>,
    /// Bytes verified in this step.
    pub bytes: u64,
    /// Bytes of all files of the store, an upper bound for the bytes of a pass.
    pub stored_bytes: u64,
    /// A [`StorageError::Corrupt`] for each corrupt entry. From now on an ordinary read of the
    /// entry fails too, unless an intact copy in memory has already replaced it.
    pub corrupt: Vec<StorageError>,
    /// The error of a table that is corrupt ([`StorageError::DatabaseCorrupt`]) or that the
    /// device cannot read. The step has skipped keys in it.
    pub failed_table: Option<StorageError>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Family {
    #[default]
    Log,
    State,
    Runs,
}

impl Family {
    pub(super) fn name(self) -> &'static str {
        match self {
            Family::Log => keys::LOG,
            Family::State => keys::STATE,
            Family::Runs => keys::RUNS,
        }
    }

    /// The start of the following column family.
    pub(super) fn following(self) -> Option<ScrubCursor> {
        let family = match self {
            Family::Log => Family::State,
            Family::State => Family::Runs,
            Family::Runs => return None,
        };
        Some(ScrubCursor {
            family,
            ..ScrubCursor::default()
        })
    }
}
