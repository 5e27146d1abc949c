//! The task that deletes expired offsets, and offsets of deleted topics. It waits until its proposals are
//! committed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tracing::info;
use uuid::Uuid;

use super::Coordinator;
use super::term::Term;
use crate::groups::classic::Phase;
use crate::groups::classic::subscription::subscribes;
use crate::groups::command::{
    DropTopics, ExpireOffsets, ExpireUnsubscribed, GroupCommand, Unsubscribed,
};
use crate::groups::stored_group::GroupState;
use crate::metadata::state::changes::TopicChange;
use crate::metadata::state::feature_level::UNSUBSCRIBED_EXPIRY;
use crate::metadata::state::image::Image;

/// Interval of the search for expired offsets, unless the retention is shorter.
const EXPIRE_INTERVAL: Duration = Duration::from_secs(600);

impl Coordinator {
    /// Runs until the image's sender is dropped.
    pub(in crate::groups) async fn clean_up_offsets(
        self: Arc<Self>,
        mut image: watch::Receiver<Arc<Image>>,
        retention: Duration,
    ) {
        let mut serves = self.serves.subscribe();
        let interval = EXPIRE_INTERVAL.min(retention);
        let retention_ms = i64::try_from(retention.as_millis()).unwrap_or(i64::MAX);
        let mut expire_at = Instant::now() + interval;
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
                () = tokio::time::sleep_until(expire_at), if serving => {
                    expire_at = Instant::now() + interval;
                    self.expire_offsets(retention_ms).await;
                    self.expire_unsubscribed(retention_ms).await;
                }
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

    /// Deletes offsets older than `retention_ms` of groups without members.
    async fn expire_offsets(&self, retention_ms: i64) {
        let groups: Vec<String> = {
            let Ok(mut term) = self.serving() else {
                return;
            };
            term.classic.drop_idle();
            term.consumer.drop_idle();
            let state = self.state();
            let now = self.clock.now_ms();
            let expired = state.groups.iter().filter(|(id, group)| {
                let is_live = term.classic.get(id).is_some() || term.consumer.get(id).is_some();
                group.needs_expiry(now, retention_ms) && !is_live
            });
            expired.map(|(id, _)| id.clone()).collect()
        };
        if !groups.is_empty() {
            let count = groups.len();
            let expire = GroupCommand::ExpireOffsets(ExpireOffsets {
                retention_ms,
                groups,
            });
            let outcome = self.propose(expire).await;
            info!(coordinator = %self.group.id(), count, ?outcome, "deleted expired offsets");
        }
    }

    /// Deletes offsets older than `retention_ms` of topics that their group no longer subscribes to.
    async fn expire_unsubscribed(&self, retention_ms: i64) {
        if self.image.borrow().feature_level < UNSUBSCRIBED_EXPIRY {
            return;
        }
        let groups: Vec<Unsubscribed> = {
            let Ok(term) = self.serving() else {
                return;
            };
            let (state, now) = (self.state(), self.clock.now_ms());
            let groups = state.groups.iter().filter_map(|(id, group)| {
                let old = group.topics_with_old_offsets(now, retention_ms);
                let unused = old.filter(|(_, topic)| is_unsubscribed(&term, id, topic));
                let topics: Vec<Uuid> = unused.map(|(topic, _)| *topic).collect();
                (!topics.is_empty()).then(|| Unsubscribed {
                    group: id.clone(),
                    revision: group.members_revision(),
                    topics,
                })
            });
            groups.collect()
        };
        if !groups.is_empty() {
            let (coordinator, count) = (self.group.id(), groups.len());
            let expire = GroupCommand::ExpireUnsubscribed(ExpireUnsubscribed {
                retention_ms,
                groups,
            });
            let outcome = self.propose(expire).await;
            info!(%coordinator, count, ?outcome, "deleted expired offsets of unsubscribed topics");
        }
    }

    /// Deletes offsets of topics that the image lacks.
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
                .collect()
        };
        if !deleted.is_empty() {
            let topics: Vec<_> = deleted.into_iter().collect();
            let count = topics.len();
            let drop = GroupCommand::DropTopics(DropTopics { topics });
            let outcome = self.propose(drop).await;
            info!(coordinator = %self.group.id(), count, ?outcome, "deleted offsets of deleted topics");
        }
    }
}

/// Whether a group has members, and none of them subscribes to the topic. As in Kafka, that is known
/// of a classic group only if it is a stable group of consumers.
fn is_unsubscribed(term: &Term, group: &str, topic: &str) -> bool {
    let assigned = term.consumer.get(group);
    if let Some(assigned) = assigned.filter(|it| !it.state().members.is_empty()) {
        return !assigned.is_subscribed(&[topic]);
    }
    term.classic.get(group).is_some_and(|classic| {
        classic.phase() == Phase::Stable
            && classic.protocol_type() == "consumer"
            && !subscribes(classic.members(), topic)
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::groups::classic::{ClassicGroup, Limits};
    use crate::groups::command::{GroupRecord, MemberRecord};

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
            ..GroupRecord::default()
        };
        let limits = Limits {
            initial_rebalance_delay_ms: 0,
            members_max: 10,
            bytes_max: 1 << 20,
            coordinator_bytes_max: 1 << 20,
        };
        let mut term = Term::default();
        (term.classic).insert("g", ClassicGroup::restore("g", limits, &record, 0));
        term
    }

    #[test]
    fn a_topic_is_unsubscribed_only_if_every_subscription_is_known_to_lack_it() {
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
