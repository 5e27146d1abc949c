//! Why groups rebalance. A live group emits an [`Event`] when a rebalance starts or a member is
//! removed. The coordinator [counts](Counts) the event, logs it and adds it to the group's history.

mod counts;
pub(crate) mod history;

use drave_api::rebalances::Rebalance;

pub use self::counts::{Count, Counts};
use crate::limits::REBALANCE_TEXT_BYTES_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    /// A member has joined.
    MemberJoined,
    /// A member has left, or an admin client has removed it.
    MemberLeft,
    /// A classic member has joined again with the same topics.
    MemberRejoined,
    /// A member's preferred assignor or its Streams client details have changed.
    MemberChanged,
    /// A member's topics or pattern have changed.
    SubscriptionChanged,
    /// A member has sent no heartbeat within its session timeout.
    SessionTimeout,
    /// A member has not rejoined, synced or revoked its partitions within the rebalance timeout.
    RebalanceTimeout,
    /// A classic group has more members than `group.max.size`.
    GroupTooLarge,
    /// Topics, ACLs or the group's configs have changed.
    MetadataChanged,
    /// A new coordinator has found the stored assignment outdated.
    CoordinatorChanged,
    /// A consumer group has become a classic group.
    ProtocolChanged,
    /// A classic group's assignment could not be stored.
    StoreFailed,
}

impl Reason {
    /// The name in the log, the metrics and the history.
    fn name(self) -> &'static str {
        match self {
            Reason::MemberJoined => "member_joined",
            Reason::MemberLeft => "member_left",
            Reason::MemberRejoined => "member_rejoined",
            Reason::MemberChanged => "member_changed",
            Reason::SubscriptionChanged => "subscription_changed",
            Reason::SessionTimeout => "session_timeout",
            Reason::RebalanceTimeout => "rebalance_timeout",
            Reason::GroupTooLarge => "group_too_large",
            Reason::MetadataChanged => "metadata_changed",
            Reason::CoordinatorChanged => "coordinator_changed",
            Reason::ProtocolChanged => "protocol_changed",
            Reason::StoreFailed => "store_failed",
        }
    }
}

/// The reason for a rebalance or a removal, with the member concerned.
#[derive(Clone, Debug)]
pub(crate) struct Cause {
    pub reason: Reason,
    /// The history entry, without its time and epoch.
    pub entry: Rebalance,
}

impl From<Reason> for Cause {
    fn from(reason: Reason) -> Cause {
        let entry = Rebalance {
            reason: reason.name().to_owned(),
            ..Rebalance::default()
        };
        Cause { reason, entry }
    }
}

impl Cause {
    pub(crate) fn of_member(
        reason: Reason,
        id: &str,
        instance_id: Option<&str>,
        client_id: &str,
        host: &str,
    ) -> Cause {
        let mut cause = Cause::from(reason);
        cause.entry.member_id = bounded(id);
        cause.entry.instance_id = instance_id.and_then(bounded);
        cause.entry.client_id = bounded(client_id);
        cause.entry.host = bounded(host.trim_start_matches('/'));
        cause
    }

    pub(crate) fn with_client_reason(mut self, text: Option<&str>) -> Cause {
        self.entry.client_reason = text.and_then(bounded);
        self
    }

    /// Whether the coordinator has removed a member that did not request it.
    fn is_eviction(&self) -> bool {
        let reasons = [
            Reason::SessionTimeout,
            Reason::RebalanceTimeout,
            Reason::GroupTooLarge,
        ];
        self.entry.member_id.is_some() && reasons.contains(&self.reason)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub cause: Cause,
    /// The generation or group epoch that the rebalance leads to.
    pub epoch: i32,
    /// `false` if a member was removed from a classic group that was already rebalancing.
    pub starts_rebalance: bool,
}

/// Truncates a client's text; `None` if the text is empty.
fn bounded(text: &str) -> Option<String> {
    let kept = &text[..text.floor_char_boundary(REBALANCE_TEXT_BYTES_MAX)];
    let mark = if kept.len() < text.len() { "…" } else { "" };
    (!text.is_empty()).then(|| [kept, mark].concat())
}
