//! [`LiveGroup`] for classic groups: stored records and memory.

use kafka_protocol::ResponseError;

use super::{ClassicGroup, Effect, OnStored, Phase, Response};
use crate::live_group::{LiveGroup, Millis};
use crate::rebalances::{Event, Reason};

/// Estimated memory of a member, excluding `MemberRecord::bytes`.
const MEMBER_BYTES: usize = 512;

impl LiveGroup for ClassicGroup {
    type Response = Response;
    type OnStored = OnStored;

    fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    fn stored(&mut self, on_stored: OnStored, outcome: Result<(), ResponseError>, now: Millis) {
        self.stores_in_flight = self.stores_in_flight.saturating_sub(1);
        match (on_stored, outcome) {
            (OnStored::Nothing, _) => {}
            (OnStored::Response(token, joined), Ok(())) => self.respond_to_join(token, Ok(joined)),
            (OnStored::Response(token, joined), Err(error)) => {
                self.refuse_join(token, error, &joined.member_id);
            }
            (OnStored::Assign { generation, .. }, _)
                if generation != self.generation
                    || !matches!(self.phase, Phase::Completing { .. }) => {}
            (OnStored::Assign { assignments, .. }, Ok(())) => {
                self.members.assign(assignments);
                self.phase = Phase::Stable;
                self.respond_to_syncs(now);
            }
            (OnStored::Assign { .. }, Err(error)) => {
                self.fail_syncs(error);
                self.prepare_rebalance(Reason::StoreFailed.into(), now);
            }
        }
        self.complete_join_when_ready(now);
    }

    fn revision(&self) -> u64 {
        self.revision
    }

    fn continue_after(&mut self, revision: u64) {
        self.revision = self.revision.max(revision);
    }

    fn next_deadline(&self) -> Option<Millis> {
        self.next_session_end()
    }

    fn tick(&mut self, now: Millis) {
        self.expire_sessions(now);
    }

    fn is_idle(&self) -> bool {
        self.phase == Phase::Empty && self.pending.is_empty() && self.stores_in_flight == 0
    }

    fn bytes(&self) -> usize {
        let pending: usize = self.pending.keys().map(String::len).sum();
        let count = self.members.len() + self.pending.len();
        MEMBER_BYTES * count + self.members.bytes() + pending
    }
}
