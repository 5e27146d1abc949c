//! Deletes expired offsets, and offsets of deleted topics. Each step waits until its proposal is
//! committed.

use std::collections::BTreeSet;
use std::sync::Arc;

use drave_config::limits::COORDINATOR_BYTES_MAX;
use drave_metadata::Metadata;
use drave_metadata::broker::confirmation::{Confirmed, Decision, Premise};
use drave_metadata::state::changes::TopicChange;
use drave_metadata::state::group_configs::{PAUSED, is_on};
use drave_metadata::state::image::Image;
use drave_primitives::CollectTree;
use tokio::sync::watch;
use tracing::{debug, info, warn};
use uuid::Uuid;

use super::Coordinator;
use super::term::Term;
use crate::classic::Phase;
use crate::command::{DropTopics, ExpireOffsets, ExpireUnsubscribed, GroupCommand, Unsubscribed};
use crate::group::Group;
use crate::machine::State;
use crate::stored_group::GroupState;

/// Offsets to delete because of their age.
enum Expiry {
    Groups(ExpireOffsets),
    Topics(ExpireUnsubscribed),
}

impl Coordinator {
    /// Deletes the offsets of deleted topics, until the image's sender is dropped.
    pub(crate) async fn clean_up_offsets(self: Arc<Self>, mut image: watch::Receiver<Arc<Image>>) {
        let mut serves = self.serves.subscribe();
        let mut seen = image.borrow().clone();
        let mut was_serving = false;
        loop {
            let serving = *serves.borrow_and_update();
            if serving && !was_serving {
                // Topics may have been deleted while this replica did not lead.
                let now = image.borrow_and_update().clone();
                self.drop_deleted_topics(&now).await;
                seen = now;
            }
            was_serving = serving;
            tokio::select! {
                changed = serves.changed() => if changed.is_err() { return },
                changed = image.changed() => {
                    if changed.is_err() { return }
                    let now = image.borrow_and_update().clone();
                    let is_deletion = |change: TopicChange<'_>| change.deleted().is_some();
                    if serving && now.topics_since(&seen).any(is_deletion) {
                        self.drop_deleted_topics(&now).await;
                    }
                    seen = now;
                }
            }
        }
    }

    /// Deletes the offsets older than `retention_ms` that no member needs, if this replica leads.
    pub(crate) async fn expire_offsets(&self, metadata: &Metadata, retention_ms: i64) {
        let coordinator = self.group.id();
        for find in [Self::expired_groups, Self::expired_topics] {
            let now = self.clock.now_ms();
            let Some(expiry) = find(self, now, retention_ms) else {
                continue;
            };
            let decision = Decision::new(expiry, metadata.image())
                .with_premises([Premise::leader(&self.group), Premise::Time(now)]);
            match metadata.confirm(decision).await {
                // The metadata of the decision may have lacked a new `retention.groups`.
                Ok(expiry) if self.is_any_retained(expiry.action(), &metadata.image()) => {}
                Ok(expiry) => self.expire(expiry).await,
                Err(error) => debug!(%coordinator, %error, "postponed offset expiration"),
            }
        }
    }

    fn is_any_retained(&self, expiry: &Expiry, image: &Image) -> bool {
        let state = self.state();
        match expiry {
            Expiry::Groups(it) => it.groups.iter().any(|id| {
                let group = state.groups.get(id);
                group.is_some_and(|group| keeps_offsets(image, id, group))
            }),
            Expiry::Topics(it) => it.groups.iter().any(|it| {
                let mut topics = it.topics.iter();
                topics.any(|topic| image.is_retained_for(topic, &it.group))
            }),
        }
    }

    async fn expire(&self, expiry: Confirmed<Expiry>) {
        let (count, kind, command) = match expiry.into_action() {
            Expiry::Groups(it) => (it.groups.len(), "empty", GroupCommand::ExpireOffsets(it)),
            Expiry::Topics(it) => (
                it.groups.len(),
                "unsubscribed",
                GroupCommand::ExpireUnsubscribed(it),
            ),
        };
        let coordinator = self.group.id();
        match self.propose(command).await {
            Ok(_) => info!(%coordinator, count, kind, "deleted expired offsets"),
            Err(error) => warn!(%coordinator, count, kind, %error, "cannot delete expired offsets"),
        }
    }

    /// Finds groups without members that have offsets older than `retention_ms`.
    fn expired_groups(&self, now: i64, retention_ms: i64) -> Option<Expiry> {
        let image = self.image.borrow().clone();
        let term = self.serving().ok()?;
        let groups = due_groups(&self.state(), &term, &image, now, retention_ms);
        (!groups.is_empty()).then_some(Expiry::Groups(ExpireOffsets {
            retention_ms,
            groups,
        }))
    }

    /// Finds offsets older than `retention_ms` of topics that their group no longer subscribes to.
    fn expired_topics(&self, now: i64, retention_ms: i64) -> Option<Expiry> {
        let image = self.image.borrow().clone();
        let term = self.serving().ok()?;
        let state = self.state();
        let groups = state.groups.iter().filter_map(|(id, group)| {
            let old = group.topics_with_old_offsets(now, retention_ms);
            let unused = old.filter(|(topic_id, topic)| {
                is_unsubscribed(&term, id, topic)
                    && !is_mirrored(&image, topic, now, retention_ms)
                    && !image.is_retained_for(topic_id, id)
            });
            let topics: Vec<Uuid> = unused.map(|(topic, _)| *topic).collect();
            (!topics.is_empty()).then(|| Unsubscribed {
                group: id.clone(),
                revision: group.members_revision(),
                topics,
            })
        });
        let groups = one_command(groups, |it: &Unsubscribed| {
            it.group.len() + size_of_val(it.topics.as_slice())
        });
        (!groups.is_empty()).then_some(Expiry::Topics(ExpireUnsubscribed {
            retention_ms,
            groups,
        }))
    }

    /// Deletes the offsets of topics that are no longer in the metadata image.
    async fn drop_deleted_topics(&self, image: &Image) {
        let deleted: BTreeSet<Uuid> = {
            let Ok(_term) = self.serving() else {
                return;
            };
            let state = self.state();
            let topics = state.groups.values().flat_map(GroupState::topics);
            topics
                .filter(|(id, metadata_index)| {
                    *metadata_index <= image.applied_index && image.topic_by_id(id).is_none()
                })
                .map(|(id, _)| *id)
                .collect_tree()
        };
        if !deleted.is_empty() {
            let topics: Vec<_> = deleted.into_iter().collect();
            let count = topics.len();
            let drop = GroupCommand::DropTopics(DropTopics { topics });
            let coordinator = self.group.id();
            match self.propose(drop).await {
                Ok(_) => info!(%coordinator, count, "deleted offsets of deleted topics"),
                Err(error) => {
                    warn!(%coordinator, count, %error, "cannot delete offsets of deleted topics");
                }
            }
        }
    }
}

/// Ids of the groups for the next [`ExpireOffsets`] command.
fn due_groups(
    state: &State,
    term: &Term,
    image: &Image,
    now: i64,
    retention_ms: i64,
) -> Vec<String> {
    let expired = state.groups.iter().filter(|(id, group)| {
        let is_live = term.get(id).is_some();
        let mut topics = group.offsets.topics.values();
        group.needs_expiry(now, retention_ms)
            && !is_live
            && !keeps_offsets(image, id, group)
            && !topics.any(|it| is_mirrored(image, &it.name, now, retention_ms))
    });
    one_command(expired.map(|(id, _)| id.clone()), String::len)
}

/// Whether the group is paused, or has offsets in a topic that lists it in `retention.groups`. If
/// those offsets expired, the group would skip the records that wait for it.
fn keeps_offsets(image: &Image, id: &str, group: &GroupState) -> bool {
    let mut topics = group.offsets.topics.keys();
    is_on(image, id, PAUSED) || topics.any(|topic| image.is_retained_for(topic, id))
}

/// Whether the topic is mirrored, or was promoted less than `retention_ms` ago. The committed
/// offsets of such a topic do not expire.
fn is_mirrored(image: &Image, topic: &str, now: i64, retention_ms: i64) -> bool {
    let mirrored = image.mirrors.topics.get(topic);
    mirrored.is_some_and(|it| {
        (it.promoted_at_ms).is_none_or(|at| now.saturating_sub(at) < retention_ms)
    })
}

/// Takes as many items as fit in one expiry command, and at least one. Later passes take the rest.
///
/// A coordinator's state can be larger than the largest command that Raft accepts.
pub(super) fn one_command<T>(
    items: impl Iterator<Item = T>,
    bytes_of: impl Fn(&T) -> usize,
) -> Vec<T> {
    let (mut taken, mut bytes) = (Vec::new(), 0);
    for item in items {
        bytes += bytes_of(&item);
        if bytes > COORDINATOR_BYTES_MAX / 8 && !taken.is_empty() {
            break;
        }
        taken.push(item);
    }
    taken
}

/// Whether a group has members, and none of them subscribes to the topic. As in Kafka, a classic
/// group qualifies only if it is a stable group of consumers.
fn is_unsubscribed(term: &Term, group: &str, topic: &str) -> bool {
    term.get(group).is_some_and(|live| {
        let is_settled = match &live.group {
            Group::Classic(classic) => classic.phase() == Phase::Stable,
            Group::Assigned(assigned) => !assigned.state().members.is_empty(),
        };
        is_settled && live.group.can_read_subscriptions() && !live.group.is_subscribed(topic)
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::classic::{ClassicGroup, Limits};
    use crate::command::{GroupRecord, MemberRecord};

    const ORDERS: &[u8] = b"\0\0\0\0\0\x01\0\x06orders\xff\xff\xff\xff";

    /// A term with the classic group `g`, which has a member for each subscription.
    fn term(protocol_type: &str, subscriptions: &[&'static [u8]]) -> Term {
        let members = subscriptions.iter().enumerate();
        let members = members.map(|(id, subscription)| MemberRecord {
            id: id.to_string(),
            protocols: vec![("range".to_owned(), Bytes::from_static(subscription))],
            ..MemberRecord::default()
        });
        let record = GroupRecord {
            protocol_type: protocol_type.to_owned(),
            members: members.collect(),
            leader: Some("0".to_owned()),
            ..GroupRecord::default()
        };
        let limits = Limits {
            initial_rebalance_delay_ms: 0,
            members_max: 10,
            bytes_max: 1 << 20,
            coordinator_bytes_max: 1 << 20,
        };
        let mut term = Term::default();
        let classic = ClassicGroup::restore("g", limits, &record, 0);
        term.insert("g", Group::Classic(classic.into()));
        term
    }

    #[test]
    fn an_expiry_command_has_a_limited_size() {
        let mut state = State::default();
        for number in 0..600 {
            let id = format!("{number}{}", "g".repeat(32_000));
            state.groups.get_or_default(id);
        }
        let due = due_groups(&state, &Term::default(), &Image::default(), 1_000, 1);
        let bytes: usize = due.iter().map(String::len).sum();
        assert!((15 << 20..=16 << 20).contains(&bytes), "{bytes}");
    }

    #[test]
    fn a_topic_is_unsubscribed_only_if_no_member_can_be_subscribed_to_it() {
        let consumers = term("consumer", &[ORDERS]);
        assert!(is_unsubscribed(&consumers, "g", "payments"));
        assert!(!is_unsubscribed(&consumers, "g", "orders"));
        assert!(!is_unsubscribed(&consumers, "not live", "payments"));
        let unknown = [
            term("consumer", &[]),
            term("consumer", &[ORDERS, b"\0"]),
            term("connect", &[ORDERS]),
        ];
        for term in &unknown {
            assert!(!is_unsubscribed(term, "g", "payments"));
        }
    }
}
