//! The state machine's rules that permits and rounds share. Pure and deterministic.

use super::permit::Permit;
use crate::state::log::position::Position;
use crate::state::view::Shared;

impl Shared {
    /// The number of the last permit or round, or 0. No replica has used a later one.
    pub fn compaction_number(&self) -> u64 {
        self.permits
            .last()
            .map_or(self.rounds.last(), |it| it.number)
    }

    /// The end of the last permit or round. No replica has compacted later records.
    pub fn compaction_end(&self) -> Position {
        self.permits.last().map_or(self.rounds.end(), |it| it.end)
    }

    /// Whether `permit` is the next one, and covers only stable and local records.
    pub(crate) fn allows(&self, permit: &Permit) -> bool {
        let offsets = self.offsets();
        // Compaction would remove the tombstones of keys whose values are in remote storage.
        let is_local = offsets.log_start_offset == self.log.start_offset();
        is_local
            && permit.number == self.compaction_number() + 1
            && permit.end.base_offset > self.compaction_end().base_offset
            && permit.end_offset() <= offsets.last_stable_offset
    }
}
