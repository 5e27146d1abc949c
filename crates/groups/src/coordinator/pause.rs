//! The status of a paused group, and the offset commits that the pause admits or refuses.
//!
//! A pause is a rebalance. A group with partitions ignores `consumer.paused` for as long as that
//! rebalance would skip records or repeat transactions. Once begun, a pause lasts until the resume.
//!
//! A reset is checked and queued under the group's lock while no member owns a partition. Every
//! later assignment follows it in the log, so the member then fetches the new offsets. That holds
//! even if the coordinator's metadata is stale.
//!
//! A member can still commit a partition that it has released. Such a *late commit* succeeds,
//! because after a refusal clients fail, or repeat the commit in their next epoch. It is ordered
//! before any reset: the stored offset of a reset has a mark, and a late commit skips a marked
//! offset. The mark outlasts the pause and the coordinator, until the partition's next owner
//! commits. A transaction's late commit is refused, because its records must be aborted too.
//!
//! Some clients rejoin during a batch, so that its commit looks like one of the next owner. A
//! member's commit below a recent reset therefore succeeds too, and is not stored.

use drave_base::pattern::Pattern;
use drave_metadata::state::feature_level::{ANONYMOUS_COMMITS, PAUSED_GROUPS};
use drave_metadata::state::group_configs::{PAUSED, is_on};
use drave_metadata::state::image::Image;
use drave_protocol::extensions::group_pause::PauseStatus;
use kafka_protocol::ResponseError;

use super::Coordinator;
use super::locked::Locked;
use crate::command::TopicCommit;
use crate::group::Group;
use crate::group_type::GroupType;
use crate::membership::Committer;
use crate::offsets::CommittedOffset;

/// How long after a reset a batch from before the pause is expected to commit.
const SLOW_BATCH_MS: i64 = 3_600_000;
/// How many partitions a refusal names.
const NAMED_MAX: usize = 20;
const ANONYMOUS: &str = "its transactions name no group member, so a rebalance can duplicate their \
    output: stop its application instead";

impl Coordinator {
    /// Passes the newest metadata to a group. Returns whether a classic group's pause has changed.
    pub(super) fn observe(&self, locked: &mut Locked<'_>) -> bool {
        let (id, image) = (locked.id, self.image.borrow().clone());
        let group = locked.group();
        let is_admitted = is_on(&image, id, PAUSED) && self.hazard(id, group, &image).is_none();
        match group {
            Group::Classic(it) => return it.observe(&image, is_admitted, self.now()),
            Group::Assigned(it) => it.observe_with_pause(&image, is_admitted),
        }
        false
    }

    /// The status of a group. Only the partition leaders know whether a share group is drained.
    pub fn pause_status(&self, group: &str) -> Result<PauseStatus, ResponseError> {
        let mut locked = self.lock(group)?;
        Ok(self.status_of(&mut locked))
    }

    pub(super) fn is_paused(&self, group: &str) -> bool {
        is_on(&self.image.borrow(), group, PAUSED)
    }

    /// The ids of this coordinator's paused groups, including those that were deleted.
    pub(super) fn paused_ids(&self) -> Vec<String> {
        let image = self.image.borrow().clone();
        let is_own = |id: &str| {
            crate::position(id, image.coordinators.len()).map(crate::raft_group) == Some(self.id())
        };
        let ids = image.group_configs.keys();
        ids.filter(|id| is_own(id.as_str()) && is_on(&image, id, PAUSED))
            .cloned()
            .collect()
    }

    /// Whether a client outside the group may commit although the group has members.
    pub(super) fn allows_reset(&self, locked: &mut Locked<'_>) -> bool {
        let is_paused = self.is_paused(locked.id);
        is_paused
            && locked.group().group_type() != GroupType::Share
            && self.status_of(locked).allows_reset()
    }

    /// Removes the offsets from a member's commit that would move the group below a recent reset.
    pub(super) fn skip_below_reset(&self, id: &str, topics: &mut Vec<TopicCommit>) {
        let (state, since) = (self.state(), self.clock.now_ms() - SLOW_BATCH_MS);
        let offsets = state.groups.get(id).map(|it| &it.offsets);
        topics.retain_mut(|topic| {
            topic.partitions.retain(|commit| {
                let reset = offsets.and_then(|it| it.get(&topic.id, commit.partition)?.reset());
                reset.is_none_or(|it| commit.offset >= it.offset || it.stamp < since)
            });
            !topic.partitions.is_empty()
        });
    }

    /// Marks the offsets of a transaction that names no member, so that the group refuses later
    /// pauses. If a pause has begun before the first mark, the commit must not overwrite its reset.
    pub(super) fn admit_anonymous(
        &self,
        id: &str,
        topics: &mut [TopicCommit],
    ) -> Result<(), ResponseError> {
        let marks = self.image.borrow().feature_level >= ANONYMOUS_COMMITS;
        let (is_paused, state) = (self.is_paused(id), self.state());
        let offsets = state.groups.get(id).map(|it| &it.offsets);
        for topic in topics {
            for commit in &mut topic.partitions {
                if is_paused && offsets.is_some_and(|it| it.is_reset(&topic.id, commit.partition)) {
                    return Err(ResponseError::UnknownMemberId);
                } else if marks {
                    commit.leader_epoch = CommittedOffset::anonymous_epoch(commit.leader_epoch);
                }
            }
        }
        Ok(())
    }

    /// Removes the late partitions from a commit, and returns them.
    pub(super) fn take_late(
        &self,
        locked: &mut Locked<'_>,
        committer: Committer<'_>,
        topics: &mut Vec<TopicCommit>,
    ) -> Vec<TopicCommit> {
        if self.image.borrow().feature_level < PAUSED_GROUPS {
            return Vec::new();
        }
        let id = locked.id;
        let group = match locked.group() {
            Group::Classic(it) if it.is_late_commit(committer) => return std::mem::take(topics),
            Group::Classic(_) => return Vec::new(),
            Group::Assigned(it) => it,
        };
        let mut late = Vec::new();
        topics.retain_mut(|topic| {
            let mut owned = std::mem::take(&mut topic.partitions);
            let released = owned.extract_if(.., |it| {
                group.is_late_commit(committer, topic, it.partition, || {
                    let state = self.state();
                    let stored = state.groups.get(id);
                    stored.is_some_and(|stored| stored.offsets.is_reset(&topic.id, it.partition))
                })
            });
            let partitions: Vec<_> = released.collect();
            if !partitions.is_empty() {
                late.push(TopicCommit {
                    partitions,
                    ..topic.clone()
                });
            }
            topic.partitions = owned;
            !topic.partitions.is_empty()
        });
        late
    }

    fn status_of(&self, locked: &mut Locked<'_>) -> PauseStatus {
        let (id, image) = (locked.id, self.image.borrow().clone());
        let group = &*locked.group();
        let paused = is_on(&image, id, PAUSED);
        let cannot_pause = match group {
            Group::Classic(classic) => classic.cannot_pause(),
            Group::Assigned(_) => (group.group_type() == GroupType::Streams)
                .then(|| "it is a streams group, whose state depends on its offsets".to_owned()),
        };
        let cannot_pause = (cannot_pause.map(|it| it + ": stop its application instead"))
            .or_else(|| self.hazard(id, group, &image));
        let drains = paused && cannot_pause.is_none() && group.group_type() != GroupType::Share;
        PauseStatus {
            paused,
            cannot_pause,
            cannot_reset: following_mirror(&image, id, group).map(|name| {
                format!("mirror {name} selects the group, and can overwrite its offsets")
            }),
            draining: if drains {
                self.draining(id, group)
            } else {
                None
            },
        }
    }

    /// Why it is unsafe to revoke the partitions of a running group.
    fn hazard(&self, id: &str, group: &Group, image: &Image) -> Option<String> {
        let topics = match group {
            Group::Classic(it) => it.topics_to_revoke(image),
            Group::Assigned(it) => it.topics_to_revoke(image),
        };
        let (state, mut missing) = (self.state(), Vec::new());
        let offsets = state.groups.get(id).map(|it| &it.offsets);
        for topic in topics {
            for index in 0..topic.partitions.len() as i32 {
                match offsets.and_then(|it| it.get(&topic.id, index)) {
                    Some(it) if it.is_anonymous() => return Some(ANONYMOUS.to_owned()),
                    Some(it) if it.offset >= 0 => {}
                    _ => missing.push(format!("{}-{index}", topic.name)),
                }
            }
        }
        if missing.len() > NAMED_MAX {
            let more = missing.drain(NAMED_MAX..).count();
            missing.push(format!("and {more} more"));
        }
        let names = (!missing.is_empty()).then(|| missing.join(", "))?;
        Some(format!(
            "it has no committed offset for {names}, so its consumers could skip records: store \
             offsets with `drave group pause --missing-offsets`"
        ))
    }

    /// Why a paused consumer group is not drained.
    fn draining(&self, id: &str, group: &Group) -> Option<String> {
        if let Some(member) = group.first_owner() {
            return Some(format!("member {member} has not released its partitions"));
        }
        // Once the last release is stored, all earlier commits are applied too.
        let is_settled = match group {
            Group::Classic(classic) => classic.is_drained(),
            Group::Assigned(assigned) => assigned.is_saved(),
        };
        if !is_settled {
            return Some("a rebalance is in progress".to_owned());
        }
        let has_pending = self
            .state()
            .groups
            .get(id)
            .is_some_and(|it| !it.pending.is_empty());
        has_pending.then(|| "an open transaction has pending offsets of the group".to_owned())
    }
}

/// The name of a mirror that copies the group's offsets in a subscribed topic.
fn following_mirror<'a>(image: &'a Image, id: &str, group: &Group) -> Option<&'a String> {
    let mirrors = &image.mirrors;
    mirrors.by_name.iter().find_map(|(name, mirror)| {
        let mut topics = mirrors.topics_of(name);
        let follows = topics
            .any(|(topic, it)| it.phase.follows_source() && group.is_subscribed(topic))
            && Pattern::parse_mirror(&mirror.settings.groups).is_ok_and(|it| it.matches(id));
        follows.then_some(name)
    })
}
