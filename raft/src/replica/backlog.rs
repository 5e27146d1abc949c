//! Measures in bytes how far a follower is behind this leader, and how that distance changes.
//!
//! All sizes come from the leader's log as it is now. Purged entries therefore count neither as
//! backlog nor as copied.

use drave_storage::StorageError;

use crate::replica::handle::Replica;
use crate::types::ReplicaId;

/// The log ends of a leader and a follower at one moment. An end is the index after the last entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerPosition {
    term: u64,
    leader_end: u64,
    follower_end: u64,
    /// See [`crate::GroupStatus::caught_up`].
    pub has_caught_up: bool,
}

/// A follower's backlog, and its changes since an earlier position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// The bytes that the follower lacks.
    pub bytes: u64,
    /// The bytes that the follower has stored meanwhile.
    pub copied_bytes: u64,
    /// The bytes that the leader has appended meanwhile.
    pub written_bytes: u64,
}

impl Replica {
    /// Returns `None` unless this replica leads, and knows where the follower's log ends. A replica
    /// that is not a member yet has an empty log.
    pub fn follower_position(&self, follower: ReplicaId) -> Option<FollowerPosition> {
        let term = self.ready_term()?;
        let status = self.status();
        let follower_end = match status.matched.iter().find(|(it, _)| *it == follower) {
            Some((_, last)) => (*last)? + 1,
            None if status.voters.contains(&follower) || status.learners.contains(&follower) => {
                return None;
            }
            None => 0,
        };
        Some(FollowerPosition {
            term,
            leader_end: status.last_index? + 1,
            follower_end,
            has_caught_up: status.caught_up.contains(&follower),
        })
    }

    /// Measures the backlog at `position`. A position of another term is not compared. Blocks.
    pub fn backlog_blocking(
        &self,
        position: FollowerPosition,
        earlier: Option<FollowerPosition>,
    ) -> Result<Backlog, StorageError> {
        let earlier = earlier.filter(|it| it.term == position.term);
        let earlier = earlier.unwrap_or(position);
        Ok(Backlog {
            bytes: self.bytes_between(position.follower_end, position.leader_end)?,
            copied_bytes: self.bytes_between(earlier.follower_end, position.follower_end)?,
            written_bytes: self.bytes_between(earlier.leader_end, position.leader_end)?,
        })
    }

    fn bytes_between(&self, from: u64, to: u64) -> Result<u64, StorageError> {
        if from >= to {
            return Ok(0);
        }
        let all = self.bytes_from_blocking(from)?;
        Ok(all.saturating_sub(self.bytes_from_blocking(to)?))
    }
}
