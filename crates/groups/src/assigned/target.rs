//! Computes a group's target assignment from the members' subscriptions and the existing topics.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use drave_auth::authorizer::{Permissions, Resource};
use drave_base::pattern::Pattern;
use drave_metadata::state::acls::Operation;
use drave_metadata::state::image::{Image, Topic};
use uuid::Uuid;

use super::assignors::{ASSIGNORS, Assignor, SHARE_ASSIGNOR, Subscriber, Task};
use super::partitions::Partitions;
use super::stored::{Member, StoredAssignedGroup, Subscription};

/// Computes the target assignment, by member id. `permissions` holds the permissions of the pattern
/// subscribers that have sent a heartbeat to this leader.
pub(super) fn assign(
    group: &StoredAssignedGroup,
    permissions: &BTreeMap<String, Permissions>,
    image: &Image,
) -> BTreeMap<String, Partitions> {
    let members = &group.members;
    let mut topics = BTreeMap::new();
    let mut subscriptions = Vec::new();
    let mut positions = BTreeMap::new();
    let patterns = Patterns::of(members.values());
    let matched = patterns.0.iter().map(|(text, pattern)| {
        let topics = image.all_topics();
        let topics = topics.filter(|topic| pattern.matches(&topic.name));
        (*text, topics.collect())
    });
    let matched: BTreeMap<&str, Vec<&Arc<Topic>>> = matched.collect();
    for (id, member) in members {
        let permissions = permissions.get(id);
        positions
            .entry(view(id, member, permissions))
            .or_insert_with(|| {
                let is_seen = |topic: &Topic| match permissions {
                    Some(permissions) => {
                        permissions.allows(Operation::Describe, Resource::Topic(&topic.name))
                    }
                    None => member.target.topics().any(|(known, _)| *known == topic.id),
                };
                let wanted = subscribed(&member.subscription, &matched, is_seen, image).into_iter();
                // A share group stores its progress in each partition's log. The internal topic's
                // partitions are coordinators, which cannot store that progress.
                let wanted = wanted.filter(|topic| !group.kind.is_share() || !topic.is_internal());
                let wanted: Vec<(Uuid, i32)> = wanted.map(size).collect();
                let ids = wanted.iter().map(|(id, _)| *id).collect::<BTreeSet<Uuid>>();
                topics.extend(wanted);
                subscriptions.push(ids);
                subscriptions.len() - 1
            });
    }
    // Sort by instance id, so that a static member that restarts with a new member id keeps its
    // position, and thus its range of partitions.
    let mut ordered: Vec<(&String, &Member)> = members.iter().collect();
    ordered.sort_by_key(|(id, member)| member.instance_id.as_ref().unwrap_or(id));
    let subscribers = ordered.iter().map(|(id, member)| Subscriber {
        subscription: positions[&view(id, member, permissions.get(*id))],
        before: &member.target,
    });
    let task = Task {
        topics,
        subscriptions,
        members: subscribers.collect(),
    };
    let assigned = assignor(group).1(&task);
    let ids = ordered.into_iter().map(|(id, _)| id.clone());
    ids.zip(assigned).collect()
}

/// Returns a key that is equal for members whose subscriptions resolve to the same topics. A member
/// whose permissions are not known yet gets its own key, and keeps its current topics.
fn view<'a>(
    id: &'a str,
    member: &'a Member,
    permissions: Option<&'a Permissions>,
) -> (&'a Subscription, Option<(&'a str, Option<IpAddr>)>) {
    let subscription = &member.subscription;
    let viewer = match permissions {
        _ if subscription.pattern.is_empty() => None,
        None => Some((id, None)),
        Some(permissions) => (permissions.subject()).map(|it| (&*it.principal, Some(it.host))),
    };
    (subscription, viewer)
}

fn size(topic: &Arc<Topic>) -> (Uuid, i32) {
    let partitions = i32::try_from(topic.partitions.len());
    (topic.id, partitions.unwrap_or(i32::MAX))
}

/// Returns the explicitly subscribed topics, and the pattern matches that the member may describe.
fn subscribed<'a>(
    subscription: &Subscription,
    matched: &BTreeMap<&str, Vec<&'a Arc<Topic>>>,
    is_seen: impl Fn(&Topic) -> bool,
    image: &'a Image,
) -> Vec<&'a Arc<Topic>> {
    let names = subscription.topics.iter();
    let named = names.filter_map(|name| image.topic(name));
    let matched = matched.get(&*subscription.pattern).into_iter().flatten();
    let seen = matched.copied().filter(|topic| is_seen(topic));
    named.chain(seen).collect()
}

/// The patterns of all members, each compiled once.
pub(super) struct Patterns<'a>(BTreeMap<&'a str, Pattern>);

impl<'a> Patterns<'a> {
    pub(super) fn of(members: impl Iterator<Item = &'a Member>) -> Patterns<'a> {
        let texts = members.map(|member| member.subscription.pattern.as_str());
        let texts: BTreeSet<&str> = texts.filter(|text| !text.is_empty()).collect();
        // Each pattern was validated when its member sent it.
        let parsed = texts
            .into_iter()
            .filter_map(|text| Some((text, Pattern::parse(text).ok()?)));
        Patterns(parsed.collect())
    }

    pub(super) fn match_any(&self, topic: &str) -> bool {
        self.0.values().any(|pattern| pattern.matches(topic))
    }
}

/// Returns the assignor that most members prefer. Share groups have only one assignor.
pub(super) fn assignor(group: &StoredAssignedGroup) -> &'static (&'static str, Assignor) {
    if group.kind.is_share() {
        return &SHARE_ASSIGNOR;
    }
    let votes = |name: &str| {
        let members = group.members.values();
        members
            .filter(|member| member.assignor.as_deref() == Some(name))
            .count()
    };
    // On a tie, `max_by_key` returns the last item.
    let preferred = ASSIGNORS.iter().rev().max_by_key(|(name, _)| votes(name));
    preferred.expect("there are assignors")
}
