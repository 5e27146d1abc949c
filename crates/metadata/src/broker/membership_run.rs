//! Runs the membership changes of one Raft group on its leader, step by step, until the members
//! match the placement.
//!
//! When a reassignment completes, the removed replicas are erased, so they must never become voters
//! again. A leader's image can predate the completion, after a restart or behind a slow link. Two
//! rules prevent such a leader from adding them back:
//!
//! - A leader applies only a placement that was [`Confirmed`] in its term.
//! - A leader completes a reassignment only if a quorum has confirmed its leadership after the
//!   reassignment began.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use drave_raft::{GroupStatus, LeaderTerm, Replica};
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use crate::Metadata;
use crate::broker::confirmation::{Confirmed, Decision, Premise};
use crate::broker::replacement::{Step, next_step};
use crate::state::command::{Command, Reply};
use crate::state::image::{Place, Placement};

/// Pause before a group is checked or changed again.
pub(super) const RETRY: Duration = Duration::from_secs(1);
/// How often to check whether a replica has caught up.
const POLL: Duration = Duration::from_millis(50);
/// A group yields to other groups if its learners' lag has not decreased for this long.
const TURN_MAX: Duration = Duration::from_secs(30);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
const TASK: &str = "the change of replicas";

/// Result of one run of membership changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RunOutcome {
    /// The members match the placement.
    Complete,
    /// No progress is possible until a peer, the image or the leader changes. Such a change
    /// triggers a new check.
    Blocked,
    Retry,
}

/// The largest lag of any learner, in entries; `u64::MAX` if there are no learners yet.
fn lag(status: &GroupStatus) -> u64 {
    let learners = status.matched.iter();
    let learners = learners.filter(|(replica, _)| status.learners.contains(replica));
    let has = learners.map(|(_, index)| index.map_or(0, |index| index + 1));
    let end = status.last_index.map_or(0, |index| index + 1);
    has.min().map_or(u64::MAX, |has| end.saturating_sub(has))
}

/// One run of a group's membership changes.
pub(super) struct MembershipRun {
    pub(super) metadata: Arc<Metadata>,
    pub(super) group: Replica,
    pub(super) place: Place,
    pub(super) placement: Placement,
    /// Set if the placement has changed since the run began.
    pub(super) is_outdated: Arc<AtomicBool>,
}

impl MembershipRun {
    /// Runs until the members match the placement, no progress is possible, or the group yields.
    pub(super) async fn run(&self) -> RunOutcome {
        let Ok(leader_term) = self.group.leader_term() else {
            return RunOutcome::Blocked;
        };
        let decision =
            Decision::new(self.placement.clone(), self.metadata.image()).with_premises([
                Premise::Placement(self.place, self.placement.clone()),
                Premise::leader(&self.group),
            ]);
        match self.metadata.confirm(decision).await {
            Ok(target) => self.change_members(&leader_term, &target).await,
            Err(error) => {
                debug!(group = %self.group.id(), %error, "postponed a membership change");
                RunOutcome::Retry
            }
        }
    }

    async fn change_members(
        &self,
        leader_term: &LeaderTerm,
        target: &Confirmed<Placement>,
    ) -> RunOutcome {
        let (mut turn_ends, mut closest) = (Instant::now() + TURN_MAX, u64::MAX);
        let (group, raft) = (&self.group, &self.metadata.raft);
        loop {
            let Some(status) = leader_term.status() else {
                return RunOutcome::Blocked;
            };
            let now = Instant::now();
            let lag = lag(&status);
            if lag < closest {
                (turn_ends, closest) = (now + TURN_MAX, lag);
            }
            let step = next_step(target.action(), group.replica(), &raft.peers(), &status);
            if !matches!(step, Step::CatchUp) {
                debug!(group = %group.id(), ?step, "changing a group's members");
            }
            let done = match step {
                Step::Complete => return self.complete(leader_term, target).await,
                Step::ReplicaDown => return RunOutcome::Blocked,
                Step::CatchUp => {
                    sleep(POLL).await;
                    Ok(())
                }
                Step::AddLearners(new) => leader_term.add_learners(new, CHANGE_TIMEOUT).await,
                Step::ChangeVoters(voters) => {
                    leader_term.change_voters(voters, CHANGE_TIMEOUT).await
                }
                Step::Transfer(to) => {
                    let handed =
                        raft.transfer_group_leadership(group.id(), Some(to), CHANGE_TIMEOUT);
                    handed.await;
                    // The leadership transfer returns immediately if the leader has just changed.
                    // The group's status may not show that change yet.
                    sleep(POLL).await;
                    Ok(())
                }
                Step::RemoveLearners(old) => leader_term.remove_learners(old, CHANGE_TIMEOUT).await,
            };
            raft.retries().report(TASK, Some(group.id()), &done);
            if let Err(error) = done {
                warn!(group = %group.id(), %error, "cannot change a group's members; retrying");
                sleep(RETRY).await;
                return RunOutcome::Retry;
            }
            if Instant::now() >= turn_ends || self.is_outdated.load(Ordering::Relaxed) {
                return RunOutcome::Retry;
            }
        }
    }

    /// Completes the reassignment, after which the old replicas delete their data.
    async fn complete(
        &self,
        leader_term: &LeaderTerm,
        target: &Confirmed<Placement>,
    ) -> RunOutcome {
        let placement = target.action();
        let Some(moving) = &placement.moving else {
            return RunOutcome::Complete;
        };
        let (here, peers) = (self.group.replica(), self.metadata.raft.peers());
        let confirmed = leader_term.confirmed_status(CHANGE_TIMEOUT).await;
        let step = confirmed.map(|it| next_step(placement, here, &peers, &it));
        if !matches!(step, Ok(Step::Complete)) {
            return RunOutcome::Retry;
        }
        let end = Command::EndMove {
            place: self.place,
            since: moving.since,
        };
        match self.metadata.submit(end).await {
            Ok(Reply::Done) => RunOutcome::Complete,
            // A newer reassignment has replaced this one, or the partition was deleted.
            Ok(_) => RunOutcome::Blocked,
            Err(error) => {
                warn!(group = %self.group.id(), %error, "cannot complete a reassignment; retrying");
                RunOutcome::Retry
            }
        }
    }
}
