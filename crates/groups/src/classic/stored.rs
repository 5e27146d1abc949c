//! Stored state of a classic group: its record after the last rebalance.

use serde::{Deserialize, Serialize};

use crate::command::GroupRecord;

/// Estimated memory of a member, excluding `MemberRecord::bytes`.
const MEMBER_BYTES: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredGroup {
    /// `None` if no member has ever joined.
    pub record: Option<GroupRecord>,
    /// Time of the command that stored `record`, ms since 1970.
    pub stamp: i64,
}

impl StoredGroup {
    /// Stores a record. Returns `false` if its revision is not newer than the stored one.
    pub fn store(&mut self, record: GroupRecord, stamp: i64) -> bool {
        let revision = self.record.as_ref().map(|stored| stored.revision);
        let is_newer = revision < Some(record.revision);
        if is_newer {
            self.record = Some(record);
            self.stamp = stamp;
        }
        is_newer
    }

    /// The stored generation, or -1 if no member has ever joined.
    pub(crate) fn generation(&self) -> i32 {
        self.record.as_ref().map_or(-1, |record| record.generation)
    }

    /// Whether the group has no members.
    pub fn is_empty(&self) -> bool {
        let record = self.record.as_ref();
        record.is_none_or(|record| record.members.is_empty())
    }

    /// Estimated memory, in bytes.
    pub fn bytes(&self) -> usize {
        let members = self.record.iter().flat_map(|record| &record.members);
        members.map(|member| MEMBER_BYTES + member.bytes()).sum()
    }
}
