//! [`Expected`]: the state that a reassignment was planned from. Pure.
//!
//! A planner reads the cluster, decides, and acts seconds or hours later. An operator may have
//! changed a replication factor or drained a broker by then. From feature level 13 on, the state
//! machine refuses a reassignment whose premises no longer hold. Below that level, only the
//! controller checks them, just before its proposal.

use drave_base::planted_bugs::IGNORE_PREMISES;
use kafka_protocol::ResponseError;

use crate::state::command::Refusal;
use crate::state::feature_level::PLANNED_MOVES;
pub use crate::state::image::{Author, Expected};
use crate::state::image::{Image, Placement, PlacementChange};

/// The error of a reassignment whose plan is outdated. Clients do not retry it.
pub const OUTDATED_PLAN: ResponseError = ResponseError::InvalidUpdateVersion;
/// The config that pauses the balancer.
pub const BALANCER_ENABLE: &str = "balancer.enable";

impl Expected {
    /// Whether the change belongs to a rebalance, which gives way to all other reassignments.
    pub(crate) fn is_rebalance(&self) -> bool {
        matches!(self.author, Author::Rebalance | Author::Balancer)
    }
}

/// Returns the refusal of a reassignment whose plan is outdated.
pub fn outdated_plan(reason: &str) -> Refusal {
    Refusal::new(
        OUTDATED_PLAN,
        format!(
            "The reassignment was planned for an earlier state of the cluster, and must be \
             planned again: {reason}."
        ),
    )
}

impl Image {
    /// Refuses a change whose premises no longer hold.
    pub(crate) fn check_expected(
        &self,
        change: &PlacementChange,
        expected: &Expected,
    ) -> Result<(), Refusal> {
        let fault = match self.placement(change.place) {
            _ if IGNORE_PREMISES.is_planted() => None,
            None => Some("the topic was deleted".to_owned()),
            Some(placed) => self.broken_premise(placed, change, expected),
        };
        fault.map_or(Ok(()), |reason| Err(outdated_plan(&reason)))
    }

    fn broken_premise(
        &self,
        placed: &Placement,
        change: &PlacementChange,
        expected: &Expected,
    ) -> Option<String> {
        let brokers = placed.replicas.iter().map(|replica| replica.broker);
        if !brokers.eq(expected.replicas.iter().copied()) {
            return Some("the partition has other replicas".to_owned());
        }
        let moving = placed.moving.as_ref();
        let Some(target) = &change.replicas else {
            // An operator may have requested the same target replicas.
            let is_foreign = self.feature_level >= PLANNED_MOVES
                && moving.is_some_and(|moving| !moving.is_rebalance);
            return (expected.is_rebalance() && is_foreign)
                .then(|| "another request has replaced the reassignment".to_owned());
        };
        // A cancellation that waits for a broker has no origin, and may be replaced.
        if expected.is_rebalance() && placed.origin().is_some() {
            return Some("the partition is being reassigned".to_owned());
        }
        let is_balancer = expected.author == Author::Balancer;
        if is_balancer && self.is_balancer_paused() {
            return Some("the balancer is paused".to_owned());
        }
        let targets = target.iter().map(|replica| replica.broker);
        let mut added = targets.filter(|broker| !expected.replicas.contains(broker));
        added.find_map(|broker| {
            if expected.author != Author::Operator && self.is_cordoned(broker) {
                Some(format!("broker {broker} is cordoned"))
            } else {
                (is_balancer && self.is_emptied(broker))
                    .then(|| format!("an operator has emptied broker {broker}"))
            }
        })
    }

    /// Whether the cluster-wide config disables the balancer, and no broker's config enables it.
    fn is_balancer_paused(&self) -> bool {
        let is = |resource: &str, wanted: &str| {
            let value = self.broker_config(resource, BALANCER_ENABLE);
            value.is_some_and(|value| value.trim().eq_ignore_ascii_case(wanted))
        };
        is("", "false") && !(self.brokers.keys()).any(|broker| is(&broker.to_string(), "true"))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use uuid::Uuid;

    use super::*;
    use crate::broker::replacement::tests::{new_topic, replica};
    use crate::state::checkpoint::{self, State};
    use crate::state::image::Place;
    use crate::state::topic_configs::{CORDONED, FILL};

    const TOPIC: Uuid = Uuid::from_u128(5);

    /// A cluster whose only partition is on broker 1.
    fn image() -> Image {
        let topic = new_topic(TOPIC, "t", vec![Placement::new(1024, vec![replica(1, 1)])]);
        let mut image = Image {
            feature_level: PLANNED_MOVES,
            ..Image::default()
        };
        image.topic_names.insert(TOPIC, "t".into());
        image.topics.insert("t".into(), Arc::new(topic));
        image
    }

    /// Reassigns the partition; an empty target cancels. Returns the reason of a refusal.
    fn reassign(image: &mut Image, plan: Option<(Author, &[u32])>, to: &[u32]) -> Option<String> {
        let change = PlacementChange {
            place: Place::Partition {
                topic: TOPIC,
                index: 0,
            },
            replicas: (!to.is_empty()).then(|| to.iter().map(|id| replica(*id, 1)).collect()),
        };
        let expected = plan.map(|(author, replicas)| Expected {
            replicas: replicas.to_vec(),
            author,
        });
        let refusal = image.change_placement(change, expected.as_ref(), 7).err()?;
        assert_eq!(refusal.code, OUTDATED_PLAN.code());
        let (_, reason) = refusal.message.split_once(": ")?;
        Some(reason.trim_end_matches('.').to_owned())
    }

    #[test]
    fn a_plan_does_not_undo_a_raised_replication_factor() {
        for author in [Author::Operator, Author::Controller, Author::Balancer] {
            let mut image = image();
            assert_eq!(reassign(&mut image, None, &[1, 2, 3]), None);
            let before = image.clone();
            for to in [&[2][..], &[]] {
                let refusal = reassign(&mut image, Some((author, &[1])), to);
                assert_eq!(refusal.as_deref(), Some("the partition has other replicas"));
            }
            assert_eq!(image, before);
        }
    }

    #[test]
    fn an_unfinished_cancellation_does_not_block_the_balancer() {
        let (mut image, plan) = (image(), Some((Author::Balancer, &[1][..])));
        assert_eq!(reassign(&mut image, plan, &[2]), None);
        assert_eq!(reassign(&mut image, None, &[]), None);
        assert_eq!(reassign(&mut image, plan, &[3]), None);
    }

    #[test]
    fn a_plan_does_not_apply_to_a_deleted_topic() {
        let mut image = image();
        image.topic_names.clear();
        let refusal = reassign(&mut image, Some((Author::Rebalance, &[1])), &[2]);
        assert_eq!(refusal.as_deref(), Some("the topic was deleted"));
    }

    #[test]
    fn each_author_respects_its_restrictions_of_the_target() {
        use Author::{Balancer, Controller, Operator, Rebalance};
        for (resource, key, value, refused) in [
            ("2", CORDONED, "*", &[Controller, Rebalance, Balancer][..]),
            ("1", CORDONED, "*", &[]),
            ("2", FILL, "false", &[Balancer]),
            ("", BALANCER_ENABLE, "false", &[Balancer]),
        ] {
            for author in [Operator, Controller, Rebalance, Balancer] {
                let mut image = image();
                let configs = BTreeMap::from([(key.to_owned(), value.to_owned())]);
                image.broker_configs.insert(resource.to_owned(), configs);
                let refusal = reassign(&mut image, Some((author, &[1])), &[1, 2]);
                let case = (resource, key, author);
                assert_eq!(refusal.is_some(), refused.contains(&author), "{case:?}");
            }
        }
    }

    #[test]
    fn a_rebalance_cancels_only_a_rebalance_even_after_a_checkpoint() {
        let mut image = image();
        let restored = |image: &Image| {
            let state = State {
                image: Arc::new(image.clone()),
                ..State::default()
            };
            let state = checkpoint::decode(&checkpoint::encode(&state)).expect("our own bytes");
            Image::clone(&state.image)
        };
        let (start, cancel) = (&[1][..], Some((Author::Balancer, &[2][..])));
        assert_eq!(
            reassign(&mut image, Some((Author::Balancer, start)), &[2]),
            None
        );
        assert_eq!(reassign(&mut restored(&image), cancel, &[]), None);
        assert!(reassign(&mut image, cancel, &[3]).is_some(), "in progress");
        assert_eq!(reassign(&mut image, None, &[2]), None);
        assert!(reassign(&mut restored(&image), cancel, &[]).is_some());
        let stuck = Some((Author::Controller, &[2][..]));
        assert_eq!(reassign(&mut image, stuck, &[]), None);
    }
}
