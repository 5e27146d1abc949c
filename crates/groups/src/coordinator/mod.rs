//! A coordinator replica on this broker: handles the requests, leadership, deadlines and proposals
//! of its groups. It also stores the state of transactional ids for `drave_broker::transactions`.
//!
//! Each group's protocol runs in a [live group](super::live_group), and the durable state is in the
//! [`super::machine`]. A new leader restores the live groups from that state, so members keep their
//! generation.
//!
//! A coordinator has three tasks. [`leadership`] tracks the leadership, owns the single timer for
//! all deadlines, and never waits for anything else. [`writes`] submits the commands of groups in
//! order. [`offset_cleanup`] deletes the offsets of deleted topics.
//!
//! Invariant: the state of a [`term`] is used only in that term, and its lock is never held across
//! an await.

mod admin;
mod assigned;
mod classic;
pub mod commit_pause;
mod empty_groups;
mod join_pause;
mod leadership;
mod locked;
mod offset_cleanup;
mod offsets;
mod pattern_threads;
mod pause;
mod pending_offsets;
mod recovery;
mod term;
mod transactions;
mod writes;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, RwLockReadGuard};
use std::time::Duration;

use drave_base::log_message_rate;
use drave_metadata::state::image::Image;
use drave_raft::{Clock, Group, ProposeError};
use drave_storage::Unpoisoned;
use kafka_protocol::ResponseError;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tracing::warn;

pub use self::admin::Description;
pub use self::assigned::AssignedDescription;
pub use self::join_pause::JoinPause;
pub use self::offsets::ConfirmedCoordinator;
use self::pattern_threads::PatternThreads;
use self::pending_offsets::Confirmations;
pub use self::recovery::RecoveredEnd;
use self::term::Term;
pub use self::transactions::SubmittedRecord;
use super::assigned::Settings;
use super::classic::Limits;
use super::command::GroupCommand;
use super::live_group::Millis;
use super::machine::{CoordinatorMachine, Outcome, State, StateView};
use super::rebalances::Counts;
use crate::limits::COORDINATOR_MATCH_JOBS_MAX;

/// Timeout of a proposal.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// A replica of a coordinator. It refuses requests while it does not lead.
pub struct Coordinator {
    group: Group<CoordinatorMachine>,
    view: StateView,
    limits: Limits,
    consumer_settings: Settings,
    image: watch::Receiver<Arc<Image>>,
    clock: Arc<Clock>,
    rebalance_counts: Arc<Counts>,
    term: Mutex<Term>,
    /// Transactional offset commits that are being verified.
    confirmations: Confirmations,
    /// Whether this replica leads and may serve.
    serves: watch::Sender<bool>,
    /// Notified when there may be an earlier deadline.
    rescheduled: Notify,
    /// Notified when the term has queued commands.
    queued: Notify,
    /// The number of [`JoinPause`]s of each share group.
    join_pauses: Mutex<HashMap<String, usize>>,
    commit_gate: commit_pause::CommitGate,
    /// Runs the match jobs. A group has at most one, so a slow pattern takes only one thread.
    match_jobs: PatternThreads,
    /// Validates the patterns of members that would convert a classic group.
    upgrade_checks: PatternThreads,
    /// The origin of [`Millis`].
    epoch: Instant,
}

impl Coordinator {
    pub(crate) fn new(
        group: Group<CoordinatorMachine>,
        view: StateView,
        limits: Limits,
        consumer_settings: Settings,
        image: watch::Receiver<Arc<Image>>,
        clock: Arc<Clock>,
        rebalance_counts: Arc<Counts>,
    ) -> Arc<Coordinator> {
        Arc::new(Coordinator {
            group,
            view,
            limits,
            consumer_settings,
            image,
            clock,
            rebalance_counts,
            term: Mutex::default(),
            confirmations: Confirmations::default(),
            serves: watch::Sender::new(false),
            rescheduled: Notify::new(),
            queued: Notify::new(),
            join_pauses: Mutex::default(),
            commit_gate: commit_pause::CommitGate::default(),
            match_jobs: PatternThreads::new(COORDINATOR_MATCH_JOBS_MAX),
            upgrade_checks: PatternThreads::new(1),
            epoch: Instant::now(),
        })
    }

    /// The id of the coordinator's Raft group.
    pub fn id(&self) -> drave_raft::GroupId {
        self.group.id()
    }

    /// Locks the state of the current term, or returns why this replica does not serve.
    fn serving(&self) -> Result<MutexGuard<'_, Term>, ResponseError> {
        let Some(number) = self.group.ready_term() else {
            return Err(self.not_serving());
        };
        let mut term = self.lock_term();
        if term.number != Some(number) {
            self.take_over(&mut term, number);
        }
        Ok(term)
    }

    fn not_serving(&self) -> ResponseError {
        let leadership = *self.group.watch_leadership().borrow();
        match leadership {
            Some(leadership) if leadership.leader.broker == self.group.replica().broker => {
                ResponseError::CoordinatorLoadInProgress
            }
            _ => ResponseError::NotCoordinator,
        }
    }

    fn lock_term(&self) -> MutexGuard<'_, Term> {
        self.term.lock().unpoisoned()
    }

    fn state(&self) -> RwLockReadGuard<'_, State> {
        self.view.read().unpoisoned()
    }

    /// Waits until a quorum has confirmed this replica's leadership. Its stored state is then
    /// current.
    pub async fn confirm_leadership(&self) -> Result<(), ResponseError> {
        drop(self.serving()?);
        let confirmed = self.group.read_barrier(STORE_TIMEOUT).await;
        confirmed.map_err(|error| self.refusal(&error))
    }

    /// Proposes a command whose preconditions the state machine checks. A command that depends on a
    /// live group goes through [`writes`].
    async fn propose(&self, command: GroupCommand) -> Result<Outcome, ResponseError> {
        let proposed = self
            .group
            .propose(command, STORE_TIMEOUT)
            .await
            .map_err(|error| self.refusal(&error))?;
        Ok(proposed.reply)
    }

    fn refusal(&self, error: &ProposeError) -> ResponseError {
        match error {
            ProposeError::NotLeader { .. } | ProposeError::Closed => ResponseError::NotCoordinator,
            ProposeError::Unknown if self.group.ready_term().is_none() => {
                ResponseError::NotCoordinator
            }
            ProposeError::Unknown | ProposeError::LacksVoters => {
                ResponseError::CoordinatorNotAvailable
            }
            ProposeError::TooLarge => ResponseError::InvalidCommitOffsetSize,
        }
    }

    /// The bytes of the members, the stored groups and the transactional ids, on the leader.
    pub fn state_bytes(&self) -> Option<[usize; 3]> {
        let members = self.serving().ok()?.bytes();
        let state = self.state();
        Some([members, state.bytes(), state.transactions.bytes()])
    }

    /// Logs that the coordinator has reached its memory limit, and returns the error for the
    /// client.
    fn refuse_full(&self, id: &str, error: ResponseError) -> ResponseError {
        if let Some(withheld) = log_message_rate::pass("coordinator full") {
            let coordinator = self.group.id();
            warn!(
                %coordinator,
                id,
                withheld,
                "rejecting a request for a group or transactional id: its coordinator has reached \
                 group.coordinator.state.max.bytes or transaction.coordinator.state.max.bytes"
            );
        }
        error
    }

    fn now(&self) -> Millis {
        u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}
