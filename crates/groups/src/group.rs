//! A live group of any protocol.
//!
//! A group id has one [`Group`] at a time. A conversion replaces the variant and continues the
//! revision, so the next record of either protocol supersedes all earlier records.

use kafka_protocol::ResponseError;

use super::assigned::classic_members::CONSUMER;
use super::assigned::{self, AssignedGroup};
use super::classic::{self, ClassicGroup};
use super::group_type::GroupType;
use super::live_group::{Effect, LiveGroup, Millis};
use super::membership::Membership;
use super::rebalances::Event;

pub(crate) enum Group {
    /// A classic group, or a group that only has offsets.
    Classic(Box<ClassicGroup>),
    Assigned(Box<AssignedGroup>),
}

pub(crate) enum Response {
    Classic(classic::Response),
    Assigned(assigned::Response),
}

pub(crate) enum OnStored {
    Classic(classic::OnStored),
    Assigned(assigned::Responses),
}

/// Evaluates an expression with the group of either variant.
macro_rules! either {
    ($group:expr, $name:ident => $call:expr) => {
        match $group {
            Group::Classic($name) => $call,
            Group::Assigned($name) => $call,
        }
    };
}

impl Group {
    pub(crate) fn membership(&self) -> &dyn Membership {
        either!(self, group => &**group)
    }

    pub(crate) fn group_type(&self) -> GroupType {
        match self {
            Group::Classic(_) => GroupType::Classic,
            Group::Assigned(group) => group.state().kind.group_type(),
        }
    }

    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn check_invariants(&self) {
        either!(self, group => group.check_invariants());
    }

    /// Whether the broker can read the subscriptions of all members.
    pub(crate) fn can_read_subscriptions(&self) -> bool {
        match self {
            Group::Classic(group) => !group.has_members() || group.protocol_type() == CONSUMER,
            Group::Assigned(_) => true,
        }
    }

    pub(crate) fn is_subscribed(&self, topic: &str) -> bool {
        either!(self, group => group.is_subscribed(topic))
    }
}

fn effects_of<G: LiveGroup>(
    group: &mut G,
    wrap: fn(G::Response) -> Response,
    on_stored: fn(G::OnStored) -> OnStored,
) -> Vec<Effect<Response, OnStored>> {
    let effects = group.take_effects().into_iter().map(|effect| match effect {
        Effect::Response(token, response) => Effect::Response(token, wrap(response)),
        Effect::Propose(command, then) => Effect::Propose(command, on_stored(then)),
    });
    effects.collect()
}

impl LiveGroup for Group {
    type Response = Response;
    type OnStored = OnStored;

    fn take_effects(&mut self) -> Vec<Effect<Response, OnStored>> {
        match self {
            Group::Classic(group) => effects_of(&mut **group, Response::Classic, OnStored::Classic),
            Group::Assigned(group) => {
                effects_of(&mut **group, Response::Assigned, OnStored::Assigned)
            }
        }
    }

    fn take_events(&mut self) -> Vec<Event> {
        either!(self, group => group.take_events())
    }

    fn stored(&mut self, then: OnStored, outcome: Result<(), ResponseError>, now: Millis) {
        match (self, then) {
            (Group::Classic(group), OnStored::Classic(then)) => group.stored(then, outcome, now),
            (Group::Assigned(group), OnStored::Assigned(then)) => group.stored(then, outcome, now),
            _ => unreachable!("a write completed for a protocol that the group has left"),
        }
    }

    fn revision(&self) -> u64 {
        either!(self, group => group.revision())
    }

    fn continue_after(&mut self, revision: u64) {
        either!(self, group => group.continue_after(revision));
    }

    fn next_deadline(&self) -> Option<Millis> {
        either!(self, group => group.next_deadline())
    }

    fn tick(&mut self, now: Millis) {
        either!(self, group => group.tick(now));
    }

    fn is_idle(&self) -> bool {
        either!(self, group => group.is_idle())
    }

    fn bytes(&self) -> usize {
        either!(self, group => group.bytes())
    }
}
