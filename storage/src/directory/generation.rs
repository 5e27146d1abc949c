//! The generation of a data directory: the set of recoveries that it has applied or adopted. Pure.
//!
//! Each recovery names the directories that it has declared lost, and those that must apply its
//! plan. Two brokers compare their generations before they exchange anything else. A directory is
//! fenced by a recovery that it lacks and that names it. If neither directory is fenced, both adopt
//! the union. `docs/decisions/0017-a-recovery-starts-a-generation.md` has the reasons.

#[cfg(test)]
mod simulation_tests;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::planted_bugs::{
    ADMIT_LOST_DIRECTORIES, ADMIT_UNKNOWN_DIRECTORIES, ADOPT_UNAPPLIED_PLAN, MERGE_ADOPTED_PLANS,
};

/// A broker and the lower half of its directory's id, which the ids of all its replicas share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DirectoryKey(u32, Uuid);

impl DirectoryKey {
    /// Takes the id of a directory, or of a replica on it.
    pub fn new(broker: u32, directory: u128) -> DirectoryKey {
        DirectoryKey(broker, Uuid::from_u64_pair(0, directory as u64))
    }
}

/// One plan of `drave recover`. Persisted, and sent between brokers, as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Recovery {
    /// Exceeds the numbers of the recoveries that its participants knew.
    pub number: u32,
    /// A digest of the plan.
    pub plan: String,
    /// The directories that must apply the plan.
    pub participants: BTreeSet<DirectoryKey>,
    /// The directories that the plan has declared lost.
    pub lost: BTreeSet<DirectoryKey>,
    /// If set, the only brokers that have survived besides the participants. Any other directory
    /// that has joined the cluster without this recovery is lost, even if the plan did not know it.
    pub other_survivors: Option<BTreeSet<u32>>,
}

impl Recovery {
    /// Computes [`Recovery::plan`] from an encoding of the plan.
    pub fn digest(plan: &[u8]) -> String {
        let digest = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc64Nvme, plan);
        format!("{digest:016x}")
    }

    /// The effect on a directory that lacks this recovery.
    fn fence(&self, directory: DirectoryKey, has_joined: bool) -> Option<Fence> {
        if self.participants.contains(&directory) && !ADOPT_UNAPPLIED_PLAN.is_planted() {
            return Some(Fence::PlanNotApplied);
        }
        let survivors =
            (self.other_survivors.as_ref()).filter(|_| !ADMIT_UNKNOWN_DIRECTORIES.is_planted());
        let is_unknown = has_joined && survivors.is_some_and(|it| !it.contains(&directory.0));
        let is_lost = self.lost.contains(&directory) && !ADMIT_LOST_DIRECTORIES.is_planted();
        (is_unknown || is_lost).then_some(Fence::Lost)
    }
}

/// A set of recoveries. It is empty in a cluster that was never recovered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Generation(pub BTreeSet<Recovery>);

impl Generation {
    /// The highest number of a recovery, or 0.
    pub fn number(&self) -> u32 {
        self.0.last().map_or(0, |recovery| recovery.number)
    }

    /// Encodes the generation for a handshake.
    pub fn to_json(&self) -> Vec<u8> {
        // Serialising these types to JSON never fails.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Decodes a peer's generation; `None` if it is malformed.
    pub fn from_json(json: &[u8]) -> Option<Generation> {
        serde_json::from_slice(json).ok()
    }

    /// Adds the recoveries of another generation.
    pub fn merge(&mut self, other: &Generation) {
        self.0.extend(other.0.iter().cloned());
    }
}

/// Why a directory must not be used. Persisted by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Fence {
    /// A recovery has declared the directory lost.
    #[error(
        "`drave recover` has declared this directory lost, and the cluster has continued without \
         it. Keep the directory, because it may have records that the cluster lacks. To rejoin \
         with an empty directory, run `drave recover quarantine`. If the recovery was a mistake, \
         stop all brokers and run `drave recover restore` with a report from each. See \"Fenced \
         brokers\" in docs/MAINTENANCE.md"
    )]
    Lost,
    /// The directory is a participant of a recovery that it lacks.
    #[error(
        "other brokers have applied a plan of `drave recover` that includes this broker. Keep all \
         data directories. Run the same command on this broker, or stop all brokers and run \
         `drave recover` with a new report from each. See \"Fenced brokers\" in docs/MAINTENANCE.md"
    )]
    PlanNotApplied,
    /// The directory has a recovery that contradicts one of the other directory.
    #[error(
        "this broker and another one follow different plans of `drave recover`. Keep all data \
         directories. If the other brokers serve clients, start this broker on its current volume, \
         or run `drave recover quarantine`. Otherwise stop all brokers, and run `drave recover` \
         with a new report from each. See \"Fenced brokers\" in docs/MAINTENANCE.md"
    )]
    OtherPlan,
    /// Another process runs on the same directory. Persisted only as a pending decision.
    #[serde(skip)]
    #[error(
        "a copy of this directory is running elsewhere in the cluster. To test a backup, run \
         `drave recover new-cluster` on this copy. To replace the other broker, stop it and run \
         `drave recover quarantine` here"
    )]
    Copy,
}

/// One side of a comparison.
#[derive(Clone, Copy, Debug)]
pub struct Side<'a> {
    /// The directory.
    pub directory: DirectoryKey,
    /// Whether the directory has a cluster id.
    pub has_joined: bool,
    /// `None` if the broker's version does not support generations.
    pub generation: Option<&'a Generation>,
}

impl Side<'_> {
    /// Returns why this directory must not run beside `other`.
    pub fn fenced_by(self, other: Side<'_>) -> Option<Fence> {
        let fence = self.named_by(other)?;
        Some(other.named_by(self).map_or(fence, |_| Fence::OtherPlan))
    }

    fn named_by(self, other: Side<'_>) -> Option<Fence> {
        let theirs = other.generation?;
        let fence = |it: &Recovery| it.fence(self.directory, self.has_joined);
        let Some(own) = self.generation else {
            // After a rollback, a participant cannot show that it has applied its plan.
            let latest = theirs.0.iter().rev().find_map(fence);
            return latest.filter(|it| *it == Fence::Lost);
        };
        let lacked: Vec<&Recovery> = theirs.0.difference(&own.0).collect();
        // A directory that has adopted a recovery has copied data from its participants.
        let mut followed = own.0.difference(&theirs.0).flat_map(|it| &it.participants);
        let is_named = |key: &DirectoryKey| lacked.iter().any(|it| it.fence(*key, true).is_some());
        let latest = lacked.iter().copied().rev().find_map(fence);
        let conflicts = followed.any(is_named) && !MERGE_ADOPTED_PLANS.is_planted();
        latest.or(conflicts.then_some(Fence::OtherPlan))
    }
}

#[cfg(test)]
mod tests {
    use super::Fence::{Lost, OtherPlan, PlanNotApplied};
    use super::*;

    /// Directory 12 is the second directory of broker 2.
    fn key(directory: u32) -> DirectoryKey {
        DirectoryKey::new(directory % 10, directory.into())
    }

    fn recovery(number: u32, participants: &[u32], lost: &[u32]) -> Recovery {
        Recovery {
            number,
            participants: participants.iter().copied().map(key).collect(),
            lost: lost.iter().copied().map(key).collect(),
            ..Recovery::default()
        }
    }

    fn side(directory: u32, generation: Option<&Generation>) -> Side<'_> {
        Side {
            directory: key(directory),
            has_joined: true,
            generation,
        }
    }

    fn meet(a: (u32, &[&Recovery]), b: (u32, &[&Recovery])) -> [Option<Fence>; 2] {
        let of = [a.1, b.1].map(|all| Generation(all.iter().copied().cloned().collect()));
        let (a, b) = (side(a.0, Some(&of[0])), side(b.0, Some(&of[1])));
        [a.fenced_by(b), b.fenced_by(a)]
    }

    #[test]
    fn a_recovery_fences_only_the_directories_that_it_names() {
        let plan = &recovery(1, &[4, 5], &[1]);
        for (other, fence) in [(1, Some(Lost)), (5, Some(PlanNotApplied)), (11, None)] {
            assert_eq!(meet((4, &[plan]), (other, &[])), [None, fence]);
        }
        assert_eq!(meet((4, &[plan]), (5, &[plan])), [None; 2]);
    }

    #[test]
    fn concurrent_recoveries_conflict_only_if_one_names_a_participant_of_the_other() {
        let (on_4, on_5) = (&recovery(1, &[4], &[1]), &recovery(1, &[5], &[1]));
        assert_eq!(meet((4, &[on_4]), (5, &[on_5])), [None; 2]);
        let both = &recovery(1, &[4, 5], &[1]);
        assert_eq!(meet((4, &[on_4]), (5, &[both])), [Some(OtherPlan); 2]);
        assert_eq!(meet((11, &[on_4]), (12, &[both])), [Some(OtherPlan); 2]);
        let last = &recovery(1, &[5], &[1, 4]);
        assert_eq!(meet((4, &[on_4]), (5, &[last])), [Some(Lost), None]);
        assert_eq!(meet((11, &[on_4]), (5, &[last])), [Some(OtherPlan), None]);
    }

    #[test]
    fn a_lost_directory_stays_lost_until_it_applies_a_later_plan() {
        let all = [&recovery(1, &[1], &[2, 3]), &recovery(2, &[1, 2], &[])];
        assert_eq!(meet((1, &all), (3, &[])), [None, Some(Lost)]);
        assert_eq!(meet((1, &all), (2, &[])), [None, Some(PlanNotApplied)]);
        assert_eq!(meet((1, &all), (2, &all)), [None; 2]);
        let all = Generation(all.into_iter().cloned().collect());
        let old_versions = [2, 3].map(|it| side(it, None).fenced_by(side(1, Some(&all))));
        assert_eq!(old_versions, [None, Some(Lost)]);
    }

    #[test]
    fn a_list_of_survivors_fences_unknown_directories_unless_they_are_empty() {
        let mut plan = recovery(1, &[1], &[2]);
        plan.other_survivors = Some([4].into());
        assert_eq!(meet((1, &[&plan]), (12, &[])), [None, Some(Lost)]);
        assert_eq!(meet((1, &[&plan]), (12, &[&plan])), [None; 2]);
        assert_eq!(meet((1, &[&plan]), (4, &[])), [None; 2]);
        let (initial, recovered) = (Generation::default(), Generation([plan].into()));
        let mut empty = side(12, Some(&initial));
        empty.has_joined = false;
        assert_eq!(empty.fenced_by(side(1, Some(&recovered))), None);
    }
}
