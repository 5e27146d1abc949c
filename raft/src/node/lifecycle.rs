//! Opens and closes the replicas of a node.

use std::any::TypeId;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use drave_primitives::CollectTree;
use drave_storage::{GroupId, Unpoisoned, Write};
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tracing::warn;

use crate::blocking;
use crate::log::error::LogError;
use crate::log::owner::{self, StoredLog};
use crate::machine::checkpoint;
use crate::machine::state_machine::AnyMachine;
use crate::node::errors::OpenError;
use crate::node::state::NodeInner;
use crate::openraft::apply::{CheckpointPolicy, Driver};
use crate::openraft::entry::membership_entry;
use crate::openraft::group::OpenraftGroup;
use crate::openraft::instance::{InstanceCell, Parts};
use crate::openraft::network::Network;
use crate::openraft::network::acknowledgements::Acknowledgements;
use crate::openraft::network::notices::ServingFollowers;
use crate::openraft::network::replay::Replay;
use crate::openraft::network::streams::Streams;
use crate::openraft::runtime::Tasks;
use crate::openraft::storage::{LogServices, LogStorage};
use crate::recovery::restoration;
use crate::replica::handle::Replica;
use crate::replica::inner::ReplicaInner;
use crate::replica::leadership::{Event, Record};
use crate::replica::leadership_cell::LeadershipCell;
use crate::replica::votes::Votes;
use crate::replication::divergence::ReplicaHistory;
use crate::replication::messages::{RaftVote, encode_vote};
use crate::types::ReplicaId;

/// Settings of one replica of a group.
#[derive(Clone, Debug)]
pub struct GroupSpec {
    /// Id of the group.
    pub group: GroupId,
    /// The replica on this node. A new replica may take over its predecessor's log, because entries
    /// are identical on every replica and no membership in them names the new replica.
    pub replica: ReplicaId,
    /// Initial voters, the preferred leader first. They are written into the group's first entry,
    /// and stand for election in this order until [`crate::Replica::set_placement`] changes it.
    /// Empty on every other replica, which waits until the leader adds it.
    pub voters: Vec<ReplicaId>,
    /// Leaders of a new group have terms above this value, which is usually 0.
    pub first_term: u64,
    /// Bytes of log between two retained checkpoints. Restart checkpoints are stored in between.
    pub checkpoint_bytes: u64,
    /// With `Some(n)`, each retained checkpoint purges the log up to the `n`th checkpoint before
    /// it. With `None`, only [`crate::Replica::purge_before`] purges the log.
    pub purge_behind_checkpoints: Option<u32>,
    /// Maximum delay before a follower learns of a commit that no new entry carries; see
    /// [`crate::Replica::set_serving_followers`]. A delay above [`crate::COMMIT_NOTICE_WAIT`] applies
    /// only to small commands with the tag [`crate::COMMAND_TAG_MIN`].
    pub commit_notice_wait: Duration,
}

/// Determines whether closing a replica deletes its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataAfterClose {
    /// The data is kept.
    Kept,
    /// The data is deleted. The group continues on other nodes, and may get another replica here.
    Left,
    /// The data is deleted, because the group is deleted.
    Deleted,
}

/// Which log a replica may be opened with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpenWith {
    /// Any existing log may be used, or a new log is created.
    Any,
    /// Only a log that the replica already owns may be used.
    Own,
}

/// Opens and starts a replica, or returns it if it is already open. Returns `None` if there is no
/// log that `with` allows.
pub(crate) fn open_group(
    inner: &NodeInner,
    spec: GroupSpec,
    with: OpenWith,
    machine_type: TypeId,
    machine: Box<dyn AnyMachine>,
) -> BoxFuture<'_, Result<Option<Replica>, OpenError>> {
    Box::pin(open(inner, spec, with, machine_type, machine))
}

async fn open(
    inner: &NodeInner,
    spec: GroupSpec,
    with: OpenWith,
    machine_type: TypeId,
    machine: Box<dyn AnyMachine>,
) -> Result<Option<Replica>, OpenError> {
    let id = spec.group;
    let _one_at_a_time = inner.opening[id.0 as usize % inner.opening.len()]
        .lock()
        .await;
    if let Some(open) = inner.group(id) {
        return Ok(Some(Replica { inner: open }));
    }
    let policy = CheckpointPolicy {
        bytes: spec.checkpoint_bytes,
        purge_behind: spec.purge_behind_checkpoints,
        open_groups: inner.open_groups_held.clone(),
    };
    let purge_due = inner.purge_due.clone();
    let lifecycle = inner.repairs.opening(id);
    let log_lifecycle = lifecycle.clone();
    let services = LogServices {
        repairs: inner.repairs.clone(),
        commit_index_writer: inner.commit_index_writer.clone(),
        activity: inner.activity.clone(),
        flow: inner.flow.clone(),
    };
    let initial_voters: BTreeSet<ReplicaId> = spec.voters.iter().copied().collect_tree();
    let store = inner.store.clone();
    let opened = blocking::run(store.never_blocks(), move || {
        let stored = store.log(id)?;
        let may_open =
            with == OpenWith::Any || owner::find(&stored, spec.replica)? == StoredLog::Own;
        if !may_open {
            return Ok(None);
        }
        owner::record(&stored, spec.replica)?;
        let mut state = stored.state();
        // A crash has interrupted the installation of a snapshot before the purge. openraft would
        // miss the gap if the log ends with an uncommitted entry of a later term.
        if state.checkpoints.last().copied() >= Some(state.next_index())
            && let Some(snapshot) = checkpoint::newest(&stored, &state)?
        {
            let (index, term) = (snapshot.index, snapshot.term);
            stored.submit(Write::Purge { index, term }, None);
            state = stored.state();
        }
        let is_new = state.last.is_none() && !initial_voters.is_empty();
        if is_new {
            if spec.first_term > 0 && state.vote.is_none() {
                let vote = RaftVote::new(spec.first_term, spec.replica);
                stored.submit(Write::Vote(encode_vote(&vote)), None);
            }
            // All initial voters write the same first entry, so that any majority of them can elect
            // a leader.
            let first = membership_entry(0, 0, initial_voters)?;
            stored.submit(Write::Append(vec![first]), None);
            state = stored.state();
        }
        let log = LogStorage::new(id, stored.clone(), services, log_lifecycle, &state)?;
        let driver = Driver::open(id, stored.clone(), machine, policy, purge_due, &state)?;
        let floor = restoration::floor(&stored)?;
        Ok::<_, LogError>(Some((stored, log, driver, is_new, floor)))
    });
    let opened = match opened.await {
        Ok(opened) => opened.map_err(|reason| OpenError::Log(id, reason)),
        Err(error) => Err(error.into()),
    };
    let opened = opened.inspect_err(|_| inner.repairs.close(id))?;
    let Some((stored, log, driver, is_new, floor)) = opened else {
        inner.repairs.close(id);
        return Ok(None);
    };
    let progress = driver.progress();
    let stored_leadership = log.stored_leadership();
    let history = ReplicaHistory::new(log.clone(), inner.histories.clone());
    let network = Arc::new(Network {
        group: id,
        replica: spec.replica,
        log,
        has_records: spec.purge_behind_checkpoints.is_none(),
        transport: inner.transport.clone(),
        flow: inner.flow.clone(),
        elections: inner.elections.clone(),
        commit_notice_wait: spec.commit_notice_wait,
        serving_followers: ServingFollowers::default(),
        streams: Streams::default(),
        replay: Replay::default(),
        acknowledgements: Acknowledgements::default(),
        voters: Arc::default(),
        votes: Votes::default(),
        lifecycle: lifecycle.clone(),
        resyncs: inner.resyncs.clone(),
    });
    let replica = spec.replica;
    assert!(
        replica.is_on(inner.replica),
        "{id} is opened as a replica of another node"
    );
    let tasks = Tasks::on(inner.transport.scheduler());
    let instance = InstanceCell::open(Parts {
        driver: Arc::new(driver.into()),
        progress: progress.clone(),
        network: network.clone(),
        tasks: tasks.clone(),
        parking: inner.parking.clone(),
        leaders: inner.leaders.clone(),
    });
    let instance = instance.await.inspect_err(|_| inner.repairs.close(id));
    let instance = instance.map_err(|error| OpenError::Raft(error.into()))?;
    lifecycle.opened();
    let raft = OpenraftGroup::new(replica, instance);
    let is_only_voter = raft.is_only_voter();
    let record = Record::new(replica, spec.voters, id.0 as usize, stored_leadership);
    let group = Arc::new(ReplicaInner {
        id,
        replica,
        raft,
        tasks,
        leadership: LeadershipCell::new(record, Arc::clone(&inner.leaders.lost)),
        is_sole_voter_here: false.into(),
        promised_replicas: 0_usize.into(),
        refused: None.into(),
        lacks_space: false.into(),
        floor,
        network,
        overtaken: Vec::new().into(),
        machine: machine_type,
        clock: inner.transport.clock(),
        purged_by_owner: spec.purge_behind_checkpoints.is_none(),
        log: stored,
        history,
        repairs: inner.repairs.clone(),
        lifecycle,
        progress,
        transport: inner.transport.clone(),
        leaders: inner.leaders.clone(),
        elections: inner.elections.clone(),
        closed: watch::Sender::new(false),
    });
    let replaced = inner.groups.write().unpoisoned().insert(id, group.clone());
    assert!(replaced.is_none(), "{id} has two open replicas on one node");
    if group.purged_by_owner && !group.raft.instance.is_parked() {
        inner.parking.started(id);
    }
    group.step(Event::Opened {
        is_new,
        is_only_voter,
    });
    let followed = group.clone();
    tokio::spawn(async move { followed.follow().await });
    Ok(Some(Replica { inner: group }))
}

pub(crate) async fn close_group(inner: &NodeInner, group: GroupId, data: DataAfterClose) {
    let _one_at_a_time = inner.opening[group.0 as usize % inner.opening.len()]
        .lock()
        .await;
    let open = inner.groups.write().unpoisoned().remove(&group);
    if let Some(open) = open {
        stop(inner, &open).await;
    }
    match data {
        DataAfterClose::Kept => return,
        DataAfterClose::Left => {}
        DataAfterClose::Deleted => inner.leaders.forget_group(group),
    }
    let store = inner.store.clone();
    let erased = blocking::run(store.never_blocks(), move || {
        let log = store.log(group).map_err(io::Error::other)?;
        log.submit(Write::Drop, None);
        Ok(())
    });
    if let Err(error) = erased.await.flatten() {
        warn!(%group, %error, "failed to erase a replica");
    }
}

/// Stops a replica that was removed from the open groups.
pub(crate) async fn stop(node: &NodeInner, group: &ReplicaInner) {
    group.close();
    node.repairs.close(group.id);
    group.raft.instance.close().await;
    node.commit_index_writer.finish(group.id);
}
