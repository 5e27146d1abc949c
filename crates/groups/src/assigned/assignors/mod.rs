//! Assignors: pure functions that divide the partitions of topics among the subscribed members.

mod range;
mod simple;
#[cfg(test)]
mod tests;
mod uniform;

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use super::partitions::Partitions;

/// Assignors by the name that clients request, the default first.
pub const ASSIGNORS: &[(&str, Assignor)] =
    &[("uniform", uniform::assign), ("range", range::assign)];

/// The assignor of share groups. Members share a partition if they outnumber the partitions.
pub(crate) const SHARE_ASSIGNOR: (&str, Assignor) = ("simple", simple::assign);

/// Returns each member's partitions, in member order. A member gets only partitions of its
/// subscribed topics, and [`ASSIGNORS`] assign no partition twice.
pub(crate) type Assignor = fn(&Task<'_>) -> Vec<Partitions>;

/// The input of an assignor: topics and members.
#[derive(Debug)]
pub struct Task<'a> {
    /// Number of partitions by topic.
    pub topics: BTreeMap<Uuid, i32>,
    /// The distinct sets of subscribed topics.
    pub subscriptions: Vec<BTreeSet<Uuid>>,
    /// The members to assign partitions to.
    pub members: Vec<Subscriber<'a>>,
}

/// A member of the group.
#[derive(Debug)]
pub struct Subscriber<'a> {
    /// Position in [`Task::subscriptions`].
    pub subscription: usize,
    /// The member's previous assignment.
    pub before: &'a Partitions,
}

/// Topics that the same members are subscribed to.
#[derive(Default)]
struct Class {
    topics: Vec<Uuid>,
    /// Positions in [`Task::members`].
    members: Vec<usize>,
    /// For each of these members, its previous partitions of these topics.
    before: Vec<Vec<(Uuid, i32)>>,
}

impl Task<'_> {
    /// Groups the topics by their subscribers. Classes with the fewest members come first.
    fn classes(&self) -> Vec<Class> {
        let mut subscribed: BTreeMap<Uuid, Vec<usize>> = BTreeMap::new();
        for (position, topics) in self.subscriptions.iter().enumerate() {
            for topic in topics
                .iter()
                .filter(|topic| self.topics.contains_key(topic))
            {
                subscribed.entry(*topic).or_default().push(position);
            }
        }
        let mut by_subscriptions: BTreeMap<Vec<usize>, Vec<Uuid>> = BTreeMap::new();
        for (topic, subscriptions) in subscribed {
            by_subscriptions
                .entry(subscriptions)
                .or_default()
                .push(topic);
        }
        let mut classes = Vec::new();
        let mut of_topic = BTreeMap::new();
        let mut of_subscription = vec![Vec::new(); self.subscriptions.len()];
        for (class, (subscriptions, topics)) in by_subscriptions.into_iter().enumerate() {
            of_topic.extend(topics.iter().map(|topic| (*topic, class)));
            for subscription in subscriptions {
                of_subscription[subscription].push(class);
            }
            classes.push(Class {
                topics,
                ..Class::default()
            });
        }
        for (position, member) in self.members.iter().enumerate() {
            for class in &of_subscription[member.subscription] {
                classes[*class].members.push(position);
                classes[*class].before.push(Vec::new());
            }
            for (topic, partitions) in member.before.topics() {
                if let Some(class) = of_topic.get(topic).map(|it| &mut classes[*it])
                    && class.members.last() == Some(&position)
                    && let Some(before) = class.before.last_mut()
                {
                    before.extend(
                        partitions
                            .range(..self.topics[topic])
                            .map(|it| (*topic, *it)),
                    );
                }
            }
        }
        classes.retain(|class| !class.members.is_empty());
        classes.sort_by_key(|class| class.members.len());
        classes
    }
}
