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
struct Class {
    topics: Vec<Uuid>,
    /// Positions in [`Task::members`].
    members: Vec<usize>,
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
        let classes = by_subscriptions.into_iter().map(|(subscriptions, topics)| {
            let members = self.members.iter().enumerate();
            let members =
                members.filter(|(_, member)| subscriptions.contains(&member.subscription));
            Class {
                topics,
                members: members.map(|(position, _)| position).collect(),
            }
        });
        let mut classes: Vec<Class> = classes.collect();
        classes.retain(|class| !class.members.is_empty());
        classes.sort_by_key(|class| class.members.len());
        classes
    }
}
