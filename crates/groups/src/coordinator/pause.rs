//! The coordinator's part of `consumer.paused`.
//!
//! Only share groups can be paused. Their members keep their assignments, and the partition leaders
//! stop the deliveries.
//!
//! Another group can still have the config: from version 0.7 or its backups and mirrors, or from a
//! deleted share group with the same id. Such a group must not consume unnoticed, so it admits no
//! members until the config is deleted.

use drave_api::upgrade_fields::group_pause::{ONLY_SHARE_GROUPS, PauseStatus};
use drave_base::log_message_rate;
use drave_base::pattern::Pattern;
use drave_metadata::state::group_configs::{PAUSED, is_on};
use drave_metadata::state::image::Image;
use kafka_protocol::ResponseError;
use tracing::warn;

use super::Coordinator;
use super::locked::Locked;
use crate::group::Group;
use crate::group_type::GroupType;

/// Why a group that is not a share group refuses its members.
pub(super) const REFUSES_MEMBERS: &str =
    "the group has consumer.paused, and admits no members until `drave group resume`";

impl Coordinator {
    /// The status of a group. Only the partition leaders know whether a share group is drained.
    pub fn pause_status(&self, id: &str) -> Result<PauseStatus, ResponseError> {
        let mut locked = self.lock(id)?;
        let image = self.image.borrow().clone();
        let group = locked.group();
        let is_share = group.group_type() == GroupType::Share;
        Ok(PauseStatus {
            paused: is_on(&image, id, PAUSED),
            cannot_pause: (!is_share).then(|| ONLY_SHARE_GROUPS.to_owned()),
            cannot_reset: following_mirror(&image, id, group).map(|name| {
                format!("mirror {name} selects the group, and can overwrite its offsets")
            }),
            draining: None,
        })
    }

    /// Whether this replica, which may be a follower, has stored a share group with this id.
    pub fn has_share_group(&self, id: &str) -> bool {
        let state = self.state();
        let group = state.groups.get(id);
        group.is_some_and(|it| it.consumer.kind.is_share())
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

    /// Refuses a member of a paused group that is not a share group. A joining member retries, so
    /// it needs no restart after the resume. Any other member drops its partitions, and rejoins.
    pub(super) fn check_not_paused(
        &self,
        locked: &mut Locked<'_>,
        is_join: bool,
    ) -> Result<(), ResponseError> {
        let paused_at = match locked.group() {
            Group::Classic(classic) => classic.stored_pause(),
            Group::Assigned(_) => None,
        };
        let is_image_older = Some(self.image.borrow().applied_index) < paused_at;
        if !is_image_older && !self.is_paused(locked.id) {
            return Ok(());
        }
        if let Some(withheld) = log_message_rate::pass("member of a paused group") {
            warn!(
                group = locked.id,
                reason = REFUSES_MEMBERS,
                withheld,
                "refusing a group member"
            );
        }
        if is_join {
            Err(ResponseError::CoordinatorLoadInProgress)
        } else {
            Err(ResponseError::UnknownMemberId)
        }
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
