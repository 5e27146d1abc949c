//! [`InstanceCell`]: a replica's openraft instance, which an idle replica closes.
//!
//! A *parked* replica has no instance. It keeps its log, its state machine and the instance's last
//! metrics, which serve all queries. A command *wakes* the replica by starting a new instance on
//! the same log and state machine. `crate::node::parker` decides when to park.
//!
//! For Raft, parking and waking are a restart that loses nothing. These rules ensure that:
//!
//! - A new instance starts after the old one has released the state machine, and after all its
//!   appends are synced. openraft assumes that every entry it finds is durable.
//! - A leader resumes its term only if it was parked as the leader by this process. After a crash,
//!   followers may have entries of that term that the leader has lost.
//! - A leader whose successor is announced wakes as a follower. Its replayed acknowledgements would
//!   otherwise let it serve again.
//! - A replica is not parked while anything holds its [`Instance`].

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use drave_storage::abort;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::metrics::RaftMetrics;
use openraft::raft::VoteRequest;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Raft, ServerState};
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{debug, warn};

use crate::node::leaders::Leaders;
use crate::node::parking::Parking;
use crate::openraft::apply::{Driver, Progress};
use crate::openraft::config::{Types, raft_config};
use crate::openraft::entry::{EntryId, entry_id};
use crate::openraft::network::Network;
use crate::openraft::runtime::Tasks;
use crate::openraft::server_changes::{self, ServerMetrics};
use crate::planted_bugs;
use crate::replication::messages::{Append, RaftVote};
use crate::types::{Leadership, ReplicaId};

/// Polling interval while the appends of a closed instance are being synced.
const SYNC_POLL: Duration = Duration::from_millis(1);
/// Bounds the wait for a woken leader's replayed acknowledgements, which need no network.
const RESUME_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) type Metrics = RaftMetrics<Types>;
type Core = Raft<Types, OwnedMutexGuard<Driver>>;

/// A running openraft instance.
pub(crate) struct Instance {
    core: Core,
    metrics: WatchReceiverOf<Types, Metrics>,
    server: WatchReceiverOf<Types, ServerMetrics>,
    server_changes: WatchReceiverOf<Types, ()>,
    /// Whether the instance was used since [`InstanceCell::take_usage`].
    is_used: AtomicBool,
    /// Whether a command was proposed to the instance or replicated to it.
    has_commands: AtomicBool,
}

impl Deref for Instance {
    type Target = Core;

    fn deref(&self) -> &Core {
        &self.core
    }
}

impl Instance {
    /// Records that the group has writers, as opposed to an election or a catch-up.
    pub(crate) fn note_command(&self) {
        self.has_commands.store(true, Ordering::Relaxed);
    }

    /// Makes the instance the leader of a term that this replica has won. openraft starts as a
    /// follower, because it cannot tell a wake from a crash. It leads whenever its vote is its own
    /// committed one, and then appends a blank entry.
    async fn resume_term(&self, own: Leadership) -> Result<ServerState, Fatal<Types>> {
        let vote = RaftVote::new_committed(own.term, own.leader);
        let last = Some(entry_id(own.term, u64::MAX - 1));
        let voted = self.core.vote(VoteRequest::new(vote, last)).await;
        if let Some(fatal) = voted.err().and_then(RaftError::into_fatal) {
            return Err(fatal);
        }
        self.core.with_raft_state(|it| it.server_state).await
    }

    /// Waits until the metrics show `state` or a later term. openraft answers all queued calls
    /// before it publishes their effects, so a caller on another thread can see older metrics.
    async fn published(&self, state: ServerState, term: u64) {
        let is_published = |it: &Metrics| it.state == state || it.current_term > term;
        let mut metrics = self.metrics.clone();
        while !is_published(&metrics.borrow_watched()) && metrics.changed().await.is_ok() {}
    }

    /// Waits until openraft has published its first metrics and dequeued all earlier calls.
    async fn round_trip(&self) -> Result<(), Fatal<Types>> {
        self.core.with_raft_state(|_| ()).await
    }
}

/// The last state of a closed instance.
struct Parked {
    metrics: Metrics,
    server: ServerMetrics,
}

impl Parked {
    fn of(instance: &Instance) -> Parked {
        let mut metrics = instance.metrics.borrow_watched().clone();
        metrics.heartbeat = None;
        let server = instance.server.borrow_watched().clone();
        Parked { metrics, server }
    }

    /// The followers that have acknowledged the whole log, each with its last entry.
    fn complete_followers(&self) -> Vec<(ReplicaId, EntryId)> {
        let replicas = self.metrics.replication.iter().flatten();
        let followers = replicas.filter_map(|(replica, last)| Some((*replica, (*last)?)));
        let is_complete = |(replica, last): &(ReplicaId, EntryId)| {
            *replica != self.metrics.id && Some(last.index()) == self.metrics.last_log_index
        };
        followers.filter(is_complete).collect()
    }
}

enum Slot {
    Running(Arc<Instance>),
    Parked(Box<Parked>),
}

/// Usage statistics of a running instance.
pub(crate) struct Usage {
    /// Whether it was used since the last call of [`InstanceCell::take_usage`].
    pub(crate) is_used: bool,
    /// See [`Instance::note_command`].
    pub(crate) has_commands: bool,
}

/// The parts of a replica that outlive its instances.
pub(crate) struct Parts {
    pub(crate) driver: Arc<Mutex<Driver>>,
    pub(crate) progress: Arc<Progress>,
    pub(crate) network: Arc<Network>,
    pub(crate) tasks: Tasks,
    pub(crate) parking: Arc<Parking>,
    pub(crate) leaders: Arc<Leaders>,
}

impl Parts {
    /// Starts an instance. `parked` is the state of the previous instance.
    async fn start(&self, parked: Option<&Parked>) -> Result<Instance, Fatal<Types>> {
        let (network, log) = (&self.network, &self.network.log);
        let driver = self.driver.clone().lock_owned().await;
        while log.has_unsynced_appends() {
            sleep(SYNC_POLL).await;
        }
        let announced = self.leaders.get(network.group);
        let leader = parked.filter(|parked| {
            let vote = &parked.metrics.vote;
            parked.metrics.state == ServerState::Leader
                && log.has_vote(vote)
                && announced.is_none_or(|it| it.term <= vote.leader_id.term)
        });
        let followers = leader.map(Parked::complete_followers).unwrap_or_default();
        self.progress.set_waking(parked.is_some());
        let built = Raft::build(
            network.replica,
            raft_config(),
            network.clone(),
            log.clone(),
            driver,
        );
        let core = built.await;
        self.progress.set_waking(false);
        let core = core.map_err(|error| error.into_fatal().expect("the settings are valid"))?;
        network.replay.set(followers.clone());
        if network.has_records {
            self.tasks.scope(async { core.run() }).await;
        } else {
            // Checkpoints of such a group can be large. Encoding a checkpoint must not block the
            // Raft core, so each of openraft's tasks runs in its own task set.
            core.run();
        }
        let instance = Instance {
            metrics: core.metrics(),
            server: core.server_metrics(),
            server_changes: server_changes::watch(&self.tasks, core.server_metrics()),
            core,
            is_used: true.into(),
            has_commands: false.into(),
        };
        instance.round_trip().await?;
        let stored = log
            .stored_leadership()
            .filter(|it| it.leader == network.replica);
        if let Some(own) = stored
            && (leader.is_some() || planted_bugs::RESUME_TERM_AFTER_CRASH.is_planted())
        {
            let state = instance.resume_term(own).await?;
            let resumed = timeout(RESUME_TIMEOUT, async {
                instance.published(state, own.term).await;
                resume(&instance, &followers).await;
            });
            if resumed.await.is_err() {
                warn!(group = %network.group, "a woken leader has not resumed in time");
            }
            network.replay.set(Vec::new());
        }
        Ok(instance)
    }
}

/// Waits until a woken leader has the acknowledgements that it had when it was parked, or no longer
/// leads. openraft refuses writes until a quorum has acknowledged a heartbeat.
async fn resume(instance: &Instance, followers: &[(ReplicaId, EntryId)]) {
    let is_resumed = |metrics: &Metrics| {
        let (Some(matched), Some(heartbeats)) = (&metrics.replication, &metrics.heartbeat) else {
            return true;
        };
        let is_replayed = |(follower, last): &(ReplicaId, EntryId)| {
            matched.get(follower).is_none_or(|it| *it >= Some(*last))
                && heartbeats.get(follower).is_none_or(Option::is_some)
        };
        followers.iter().all(is_replayed)
    };
    let mut metrics = instance.metrics.clone();
    if instance.trigger().heartbeat().await.is_ok() {
        while !is_resumed(&metrics.borrow_watched()) && metrics.changed().await.is_ok() {}
    }
}

/// The instance of one replica, or its last state while the replica is parked.
pub(crate) struct InstanceCell {
    slot: watch::Sender<Slot>,
    /// Held while an instance starts or stops. The value is whether the replica is closed.
    transition: Mutex<bool>,
    parts: Parts,
}

impl InstanceCell {
    /// Starts the first instance. If the running instances exceed their memory budget, the replica
    /// of a partition is parked at once.
    pub(crate) async fn open(parts: Parts) -> Result<Arc<InstanceCell>, Fatal<Types>> {
        let instance = parts.start(None).await?;
        let (network, parking) = (&parts.network, &parts.parking);
        let is_leader = instance.metrics.borrow_watched().state == ServerState::Leader;
        let slot = if network.has_records && parking.is_over_budget() && !is_leader {
            let parked = Parked::of(&instance);
            shut_down(&instance, network).await;
            Slot::Parked(Box::new(parked))
        } else {
            network.log.opened();
            Slot::Running(Arc::new(instance))
        };
        Ok(Arc::new(InstanceCell {
            slot: watch::Sender::new(slot),
            transition: Mutex::new(false),
            parts,
        }))
    }

    /// Reads the metrics. `read` must not use this cell.
    pub(crate) fn metrics<T>(&self, read: impl FnOnce(&Metrics) -> T) -> T {
        match &*self.slot.borrow() {
            Slot::Running(instance) => read(&instance.metrics.borrow_watched()),
            Slot::Parked(parked) => read(&parked.metrics),
        }
    }

    /// Like [`InstanceCell::metrics`], but for the server metrics, which openraft updates first.
    pub(crate) fn server_metrics<T>(&self, read: impl FnOnce(&ServerMetrics) -> T) -> T {
        match &*self.slot.borrow() {
            Slot::Running(instance) => read(&instance.server.borrow_watched()),
            Slot::Parked(parked) => read(&parked.server),
        }
    }

    /// Watches the metrics, across parking.
    pub(crate) fn metrics_changes(&self) -> Changes<Metrics> {
        Changes::new(self.slot.subscribe(), |instance| instance.metrics.clone())
    }

    /// Watches the leader, the term and the voters, across parking.
    pub(crate) fn server_changes(&self) -> Changes<()> {
        Changes::new(self.slot.subscribe(), |it| it.server_changes.clone())
    }

    pub(crate) fn is_parked(&self) -> bool {
        matches!(*self.slot.borrow(), Slot::Parked(_))
    }

    /// Waits until a background job may wake the replica with a write.
    pub(crate) async fn background_turn(&self) {
        if self.is_parked() {
            sleep_until(self.parts.parking.next_background_write(Instant::now())).await;
        }
    }

    /// The running instance, if there is one. The replica is not parked while the result is held.
    pub(crate) fn peek(&self) -> Option<Arc<Instance>> {
        match &*self.slot.borrow() {
            Slot::Running(instance) => Some(instance.clone()),
            Slot::Parked(_) => None,
        }
    }

    /// Like [`InstanceCell::peek`], and restarts the idle timeout.
    pub(crate) fn running(&self) -> Option<Arc<Instance>> {
        (self.peek()).inspect(|instance| instance.is_used.store(true, Ordering::Relaxed))
    }

    /// Like [`InstanceCell::running`], but wakes a parked replica. Returns `None` if the replica
    /// was closed while it was parked.
    pub(crate) async fn wake(self: &Arc<Self>) -> Option<Arc<Instance>> {
        if let Some(instance) = self.running() {
            return Some(instance);
        }
        self.clone().spawn_wake().await.ok().flatten()
    }

    /// Wakes the replica in a task, because the caller may be cancelled at any point. If this
    /// function were `async` or inlined, other crates would compile their own copies of openraft.
    #[inline(never)]
    fn spawn_wake(self: Arc<Self>) -> JoinHandle<Option<Arc<Instance>>> {
        tokio::spawn(async move {
            let is_closed = self.transition.lock().await;
            if !*is_closed {
                self.restart().await;
            }
            self.running()
        })
    }

    /// Starts an instance if the replica is parked. The caller holds the transition lock.
    async fn restart(&self) {
        let parked = match &*self.slot.borrow() {
            Slot::Running(_) => return,
            Slot::Parked(parked) => Parked {
                metrics: parked.metrics.clone(),
                server: parked.server.clone(),
            },
        };
        let (network, group) = (&self.parts.network, self.parts.network.group);
        let instance = match self.parts.start(Some(&parked)).await {
            Ok(instance) => instance,
            Err(_) if network.lifecycle.is_closed() => return,
            // The runtime is being dropped.
            Err(Fatal::Stopped) => return,
            Err(error) => abort(&format_args!("failed to wake group {group}: {error}")),
        };
        debug!(%group, "woken");
        network.log.opened();
        self.slot.send_replace(Slot::Running(Arc::new(instance)));
        self.parts.parking.started(group);
    }

    /// Returns how the instance was used, unless the replica is parked.
    pub(crate) fn take_usage(&self) -> Option<Usage> {
        let Slot::Running(instance) = &*self.slot.borrow() else {
            return None;
        };
        Some(Usage {
            is_used: instance.is_used.swap(false, Ordering::Relaxed)
                || Arc::strong_count(instance) > 1,
            has_commands: instance.has_commands.load(Ordering::Relaxed),
        })
    }

    /// Parks the replica, if it was not used since [`InstanceCell::take_usage`] and its metrics
    /// satisfy `is_quiet`. Returns whether it was parked. Must not be cancelled.
    pub(crate) async fn park(&self, is_quiet: impl Fn(&Metrics) -> bool) -> bool {
        let is_closed = self.transition.lock().await;
        let instance = match &*self.slot.borrow() {
            Slot::Running(instance) if !*is_closed => instance.clone(),
            _ => return false,
        };
        if instance.round_trip().await.is_err() {
            return false;
        }
        let network = &self.parts.network;
        let is_parked = self.slot.send_if_modified(|slot| {
            // The slot and this function hold two references. Any other reference is cloned from
            // the slot.
            let is_unused =
                Arc::strong_count(&instance) == 2 && !instance.is_used.load(Ordering::Relaxed);
            let parked = Parked::of(&instance);
            let may_park = is_unused
                && !network.log.has_unsynced_appends()
                && network.log.has_vote(&parked.metrics.vote)
                && is_quiet(&parked.metrics);
            if may_park {
                *slot = Slot::Parked(Box::new(parked));
            }
            may_park
        });
        if !is_parked {
            return false;
        }
        shut_down(&instance, network).await;
        debug!(group = %network.group, "parked");
        // A response from a peer may have reached the instance before it stopped.
        let state = |it: &Metrics| (it.vote, it.last_log_index, it.local_committed, it.purged);
        let last = state(&instance.metrics.borrow_watched());
        if self.metrics(state) != last || !network.log.has_vote(&last.0) {
            self.restart().await;
        }
        true
    }

    /// The commit notice of a parked leader.
    pub(crate) fn parked_notice(&self) -> Option<Append> {
        let Slot::Parked(parked) = &*self.slot.borrow() else {
            return None;
        };
        let metrics = &parked.metrics;
        (metrics.state == ServerState::Leader).then_some(Append {
            vote: metrics.vote,
            prev_log_id: metrics.last_applied,
            entries: Vec::new(),
            leader_commit: metrics.last_applied,
        })
    }

    /// Whether this replica is parked, and would accept `append` without any change.
    pub(crate) fn accepts_while_parked(&self, append: &Append) -> bool {
        let Slot::Parked(parked) = &*self.slot.borrow() else {
            return false;
        };
        let (vote, applied) = (parked.metrics.vote, parked.metrics.last_applied);
        let has_same_leader = append.vote == vote && self.parts.network.log.has_vote(&vote);
        has_same_leader
            && append.entries.is_empty()
            && (append.prev_log_id.is_none() || append.prev_log_id == applied)
            && append.leader_commit <= applied
    }

    /// Stores a last checkpoint and stops the instance. The replica is not woken again.
    pub(crate) async fn close(&self) {
        let mut is_closed = self.transition.lock().await;
        *is_closed = true;
        let (network, instance) = (&self.parts.network, self.running());
        let checkpoint = match &instance {
            Some(instance) => {
                let stored =
                    instance.with_state_machine(|driver| Box::pin(driver.store_last_checkpoint()));
                stored.await.map_err(std::io::Error::other).flatten()
            }
            None => self.parts.driver.lock().await.store_last_checkpoint().await,
        };
        if let Err(error) = checkpoint {
            debug!(group = %network.group, %error, "failed to store a checkpoint at shutdown");
        }
        if let Some(instance) = instance {
            shut_down(&instance, network).await;
        }
    }
}

async fn shut_down(instance: &Instance, network: &Network) {
    if let Err(error) = instance.shutdown().await {
        warn!(group = %network.group, %error, "group did not stop cleanly");
    }
    network.streams.interrupt_unless(|_| false);
}

/// Watches one kind of metrics of a replica.
pub(crate) struct Changes<T: Send + Sync + 'static> {
    slot: watch::Receiver<Slot>,
    /// `None` while the replica is parked.
    metrics: Option<WatchReceiverOf<Types, T>>,
    select: fn(&Instance) -> WatchReceiverOf<Types, T>,
}

impl<T: Send + Sync + 'static> Changes<T> {
    fn new(
        slot: watch::Receiver<Slot>,
        select: fn(&Instance) -> WatchReceiverOf<Types, T>,
    ) -> Self {
        let mut changes = Changes {
            slot,
            metrics: None,
            select,
        };
        changes.follow_slot();
        changes
    }

    fn follow_slot(&mut self) {
        self.metrics = match &*self.slot.borrow_and_update() {
            Slot::Running(instance) => Some((self.select)(instance)),
            Slot::Parked(_) => None,
        };
    }

    /// Waits for the next change, but may return spuriously. Returns `false` if openraft has
    /// stopped for a reason other than parking.
    pub(crate) async fn next(&mut self) -> bool {
        let is_replaced = match &mut self.metrics {
            Some(metrics) => {
                if metrics.changed().await.is_ok() {
                    return true;
                }
                // The slot changes before a parked instance stops.
                self.slot.has_changed().unwrap_or(false)
            }
            None => self.slot.changed().await.is_ok(),
        };
        self.follow_slot();
        is_replaced
    }
}
