//! The groups and partitions whose offsets one pass copies or compares.

use std::collections::{BTreeMap, BTreeSet};

use drave_api::mirror::TopicStatus;
use drave_base::planted_bugs;
use drave_client::Connection;
use uuid::Uuid;

use super::promoted::{self, LateCommits};
use super::readiness::Bounds;
use crate::stored_offsets::{ByGroup, Key};

/// A group of the source.
#[derive(Default)]
pub(super) struct Listed {
    pub coordinator: Option<Connection>,
    pub has_members: bool,
    pub is_share: bool,
}

impl Listed {
    pub(super) fn is_copied_as_share(&self) -> bool {
        self.is_share && !planted_bugs::IGNORE_SHARE_GROUPS.is_planted()
    }
}

pub(super) struct Targets<'a> {
    pub ids: BTreeMap<&'a str, Uuid>,
    pub by_id: BTreeMap<Uuid, &'a TopicStatus>,
    /// The offsets of the source's partitions.
    pub bounds: BTreeMap<Key, Bounds>,
    pub stored: ByGroup,
    /// Whether every coordinator has contributed to `stored`.
    pub is_complete: bool,
    pub late_commits: LateCommits,
    pub metadata_index: u64,
    /// The sequence number of this round of offset copying on this broker.
    pub number: u64,
    /// The topics being promoted. For these, an offset in an open transaction is an error.
    pub closing: &'a BTreeSet<String>,
}

impl Targets<'_> {
    /// Whether the promotion of the topic with this id is decided.
    pub(super) fn is_promoted(&self, id: &Uuid) -> bool {
        (self.by_id.get(id)).is_some_and(|it| !it.phase.follows_source())
    }

    /// Returns the local end offset, or `None` if the topic is promoted or the partition may have
    /// diverged from its source.
    pub(super) fn copied_end(&self, (id, index): &Key) -> Option<i64> {
        let topic = self.by_id.get(id).filter(|it| it.phase.follows_source())?;
        let copy = topic.partitions.get(*index as usize)?.as_ref()?;
        let has_stopped = copy.problem.as_ref().is_some_and(|it| it.kind.stops());
        (copy.source_end_offset.is_some() && !has_stopped).then_some(copy.end_offset)
    }

    /// Limits an offset of the source to the records that a promoted partition has imported.
    pub(super) fn within_import(&self, (id, index): &Key, offset: i64) -> i64 {
        promoted::import_end(self.by_id[id], *index).map_or(offset, |end| offset.min(end))
    }

    /// The source's log start offset, or 0 if it is unknown.
    pub(super) fn log_start(&self, key: &Key) -> i64 {
        self.bounds.get(key).map_or(0, |it| it.start)
    }
}
