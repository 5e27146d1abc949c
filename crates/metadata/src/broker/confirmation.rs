//! Confirms irreversible actions against the current metadata: decide, confirm, act.
//!
//! A broker can be paused or isolated at any point, so its image and its clock can be wrong however
//! recently they were right. Code that deletes or skips data therefore works in three steps:
//!
//! 1. It computes the action from an image, and lists the [`Premise`]s in a [`Decision`].
//! 2. [`Metadata::confirm`] runs a catch-up with the controller that begins after the decision, and
//!    checks the premises against the result.
//! 3. The function that acts takes a [`Confirmed`], which only this module can construct.
//!
//! A pause after the second step only delays an action that was right when it was decided.
//! Concurrent decisions share one catch-up, and a broker with nothing to decide sends nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use drave_raft::{GroupId, Replica};
use tokio::sync::Mutex;

use crate::Metadata;
use crate::state::image::{Image, Place, Placement};

/// Timeout of one catch-up. A decision may first have to wait for an earlier catch-up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// The agreed time can step back by this much without any clock being wrong.
const CLOCK_JITTER_MS: i64 = 1_000;

/// A fact that a decision relies on.
pub enum Premise {
    /// The partition still maps to this Raft group. Its placement, the topic's configs and mirror
    /// phase, and the brokers' default configs are unchanged.
    Partition {
        /// Topic name.
        topic: String,
        /// Partition index.
        index: i32,
        /// The Raft group, which differs if the topic was deleted and created again.
        group: GroupId,
    },
    /// The configs of this consumer or share group, and the brokers' defaults, are unchanged.
    GroupConfigs(String),
    /// The partition or coordinator has this placement.
    Placement(Place, Placement),
    /// The group has not been placed on the broker since the decision.
    NotPlaced {
        /// The Raft group of a partition or coordinator.
        group: GroupId,
        /// Broker id.
        broker: u32,
    },
    /// The replica is the leader in this term. See [`Premise::leader`].
    Leader(Replica, Option<u64>),
    /// The time that the brokers agree on has reached this value, in ms since 1970.
    Time(i64),
}

/// Why an action must not be carried out. The caller may decide again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unconfirmed {
    /// The catch-up with the controller failed or timed out.
    #[error("no controller has confirmed that this broker's metadata is current")]
    NoController,
    /// A premise about the metadata no longer holds.
    #[error("the metadata has changed since the decision")]
    Changed,
    /// The replica no longer leads the term of the decision.
    #[error("this replica has lost leadership since the decision")]
    NotLeader,
    /// The time of a [`Premise::Time`] is not confirmed by the other brokers.
    #[error("the other brokers do not confirm this broker's clock")]
    Clock,
}

/// The current metadata and time after a catch-up.
struct Present {
    image: Arc<Image>,
    /// The time that the brokers agree on. `None` if this broker knows no other broker's clock and
    /// is not the only voter.
    agreed_ms: Option<i64>,
}

impl Premise {
    /// The premise that the replica still leads in its current term.
    pub fn leader(replica: &Replica) -> Premise {
        Premise::Leader(replica.clone(), replica.ready_term())
    }

    fn check(&self, before: &Image, present: &Present) -> Result<(), Unconfirmed> {
        let now = &*present.image;
        let require = |holds: bool, error| if holds { Ok(()) } else { Err(error) };
        let is_unchanged = match self {
            Premise::Partition {
                topic,
                index,
                group,
            } => {
                let topics = before.topics.get(topic).zip(now.topics.get(topic));
                let at = usize::try_from(*index).unwrap_or(usize::MAX);
                topics.is_some_and(|(was, is)| {
                    let placement = is.partitions.get(at);
                    (was.id, &was.configs, was.partitions.get(at))
                        == (is.id, &is.configs, placement)
                        && placement.is_some_and(|placement| placement.group == group.0)
                }) && before.broker_configs == now.broker_configs
                    && before.mirrors.topics.get(topic) == now.mirrors.topics.get(topic)
            }
            Premise::GroupConfigs(group) => {
                before.group_configs.get(group) == now.group_configs.get(group)
                    && before.broker_configs == now.broker_configs
            }
            Premise::Placement(place, placement) => now.placement(*place) == Some(placement),
            Premise::NotPlaced { group, broker } => {
                let mut changed = now.placements_since(before).flat_map(|it| it.now());
                !changed.any(|(_, placed)| placed.group == group.0 && placed.is_on(*broker))
            }
            Premise::Leader(replica, term) => {
                let leads = term.is_some() && replica.ready_term() == *term;
                return require(leads, Unconfirmed::NotLeader);
            }
            Premise::Time(ms) => {
                let earliest = ms.saturating_sub(CLOCK_JITTER_MS);
                return require(present.agreed_ms >= Some(earliest), Unconfirmed::Clock);
            }
        };
        require(is_unchanged, Unconfirmed::Changed)
    }
}

/// An irreversible action that has been computed, but not confirmed.
#[must_use]
pub struct Decision<A> {
    action: A,
    image: Arc<Image>,
    premises: Vec<Premise>,
}

impl<A> Decision<A> {
    /// Creates a decision. `image` must be the image that the action was computed from.
    pub fn new(action: A, image: Arc<Image>) -> Decision<A> {
        Decision {
            action,
            image,
            premises: Vec::new(),
        }
    }

    /// The action, which must not be carried out yet.
    pub fn action(&self) -> &A {
        &self.action
    }

    /// Adds premises.
    pub fn with_premises(mut self, premises: impl IntoIterator<Item = Premise>) -> Decision<A> {
        self.premises.extend(premises);
        self
    }
}

/// An action whose premises held after it was decided.
#[must_use]
pub struct Confirmed<A>(A);

impl<A> Confirmed<A> {
    /// Borrows the action without consuming the confirmation.
    pub fn action(&self) -> &A {
        &self.0
    }

    /// Consumes the confirmation and returns the action.
    pub fn into_action(self) -> A {
        self.0
    }
}

/// Runs one catch-up at a time, for all callers that arrived before it began.
#[derive(Default)]
pub(crate) struct CatchUps {
    begun: AtomicU64,
    /// The number of the last completed catch-up, and whether it succeeded. Locked while a catch-up
    /// runs.
    ended: Mutex<(u64, bool)>,
}

impl CatchUps {
    /// Returns the outcome of a catch-up that began after this call.
    async fn join(&self, catch_up: impl Future<Output = bool>) -> bool {
        let too_early = self.begun.load(Ordering::SeqCst);
        let mut ended = self.ended.lock().await;
        if ended.0 <= too_early {
            let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            *ended = (number, catch_up.await);
        }
        ended.1
    }
}

impl Metadata {
    /// Catches up with the controller, and checks that the premises of a decision still hold.
    pub async fn confirm<A>(&self, decision: Decision<A>) -> Result<Confirmed<A>, Unconfirmed> {
        // Boxed, because most callers share another caller's catch-up.
        let catch_up = async { Box::pin(self.catch_up(CATCH_UP_TIMEOUT)).await.is_ok() };
        if !self.catch_ups.join(catch_up).await {
            return Err(Unconfirmed::NoController);
        }
        let present = Present {
            image: self.image(),
            agreed_ms: self.agreed_ms(),
        };
        for premise in &decision.premises {
            premise.check(&decision.image, &present)?;
        }
        Ok(Confirmed(decision.action))
    }

    /// Returns the agreed time; `None` during and briefly after isolation, when only this broker's
    /// clock is known. With two clocks, the earlier one is used, so that a single wrong clock never
    /// determines the result.
    fn agreed_ms(&self) -> Option<i64> {
        let clock = self.raft.clock();
        let is_agreed = clock.skews().len() > 1 || self.voters() == [self.raft.replica().broker];
        is_agreed.then(|| clock.now_ms())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::future::{pending, ready};
    use std::pin::pin;

    use futures_util::FutureExt;
    use tokio::sync::oneshot;
    use uuid::Uuid;

    use super::*;
    use crate::broker::replacement::tests::{new_topic, replica};
    use crate::state::image::Topic;

    const GROUP: GroupId = GroupId(2_000);

    fn image(id: u128, group: GroupId, broker: u32, retention_ms: &str) -> Image {
        let partitions = vec![Placement::new(group.0, vec![replica(broker, 1)])];
        let topic = Topic {
            configs: BTreeMap::from([("retention.ms".into(), retention_ms.into())]),
            ..new_topic(Uuid::from_u128(id), "t", partitions)
        };
        let mut image = Image::default();
        image.topics.insert("t".to_owned(), Arc::new(topic));
        image
    }

    fn holds(premise: &Premise, before: &Image, now: Image) -> bool {
        let present = Present {
            image: Arc::new(now),
            agreed_ms: None,
        };
        premise.check(before, &present).is_ok()
    }

    #[test]
    fn a_partition_decision_is_refused_if_topic_configs_or_placement_changed() {
        let premise = Premise::Partition {
            topic: "t".to_owned(),
            index: 0,
            group: GROUP,
        };
        let before = image(1, GROUP, 1, "7");
        assert!(holds(&premise, &before, image(1, GROUP, 1, "7")));
        let mut other_defaults = before.clone();
        let configs = BTreeMap::from([("log.retention.bytes".into(), "-1".into())]);
        other_defaults.broker_configs.insert(String::new(), configs);
        let created_again = image(2, GroupId(2_001), 1, "7");
        for (change, now) in [
            ("a config", image(1, GROUP, 1, "-1")),
            ("a default", other_defaults),
            ("the placement", image(1, GROUP, 2, "7")),
            ("the topic id", created_again.clone()),
            ("a deletion", Image::default()),
        ] {
            assert!(!holds(&premise, &before, now), "{change}");
        }
        let of_another_topic = holds(&premise, &created_again, created_again.clone());
        assert!(!of_another_topic);
    }

    #[test]
    fn a_replica_that_was_reassigned_back_is_not_erased() {
        let premise = Premise::NotPlaced {
            group: GROUP,
            broker: 1,
        };
        let before = image(1, GROUP, 2, "7");
        assert!(holds(&premise, &before, image(1, GROUP, 3, "7")));
        assert!(holds(&premise, &before, image(2, GroupId(2_001), 1, "7")));
        assert!(!holds(&premise, &before, image(1, GROUP, 1, "7")));
    }

    #[test]
    fn a_timestamp_ahead_of_the_other_brokers_clocks_is_not_confirmed() {
        let check = |agreed_ms| {
            let image = Arc::default();
            Premise::Time(10_000).check(&Image::default(), &Present { image, agreed_ms })
        };
        assert_eq!(check(Some(10_000 - CLOCK_JITTER_MS)), Ok(()));
        assert_eq!(
            check(Some(9_999 - CLOCK_JITTER_MS)),
            Err(Unconfirmed::Clock)
        );
        assert_eq!(check(None), Err(Unconfirmed::Clock));
    }

    #[tokio::test]
    async fn decisions_share_only_a_catch_up_that_starts_after_them() {
        let catch_ups = CatchUps::default();
        let (end_first, first_ends) = oneshot::channel();
        let mut first = pin!(catch_ups.join(first_ends.map(|_| true)));
        let mut second = pin!(catch_ups.join(ready(false)));
        let mut third = pin!(catch_ups.join(pending()));
        assert_eq!(first.as_mut().now_or_never(), None);
        assert_eq!(second.as_mut().now_or_never(), None);
        assert_eq!(third.as_mut().now_or_never(), None);
        end_first.send(()).expect("the first catch-up runs");
        assert!(first.await);
        assert!(!second.await, "the second decision runs a new catch-up");
        assert_eq!(third.now_or_never(), Some(false), "shared catch-up");
    }
}
