//! Leadership transfer: to the preferred leader when it is back, to a replica with disk space when
//! this node has none, to any voter when this node stops, and away from a replica that is blocked
//! by a corrupt entry or a stalled disk.
//!
//! Once a transfer has started, openraft's leader accepts no more writes, whether or not the target
//! takes over. The transfer is therefore retried, to the live voter with the longest log, until
//! this replica no longer leads. For the same reason, an optional transfer begins only after the
//! successor has proved that it keeps up.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{debug, info, warn};

use crate::limits::{BACKGROUND_WAKES_MAX, PREFERRED_TRANSFERS_PER_ROUND_MAX};
use crate::log::activity::Selection;
use crate::node::disk_states::DiskState;
use crate::node::state::{NodeInner, WakeTurns};
use crate::openraft::entry::entry_id;
use crate::replica::inner::ReplicaInner;
use crate::replica::leadership::{Action, Event};
use crate::types::ReplicaId;

/// How often a node looks for leaderships to return to their preferred leaders.
const BALANCE_EVERY: Duration = Duration::from_secs(5);
/// Minimum uptime of the preferred leader's process before a transfer.
const BALANCE_UPTIME_MIN: Duration = Duration::from_secs(5);
/// How long a stopping node waits for other leaders.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a stopping node checks whether a voter is still available as its successor.
const SUCCESSOR_POLL: Duration = Duration::from_millis(50);
/// Time limit for one transfer attempt, in addition to the measured latencies.
pub(crate) const ATTEMPT: Duration = Duration::from_millis(500);
/// Transfer attempts to a successor that is known to keep up, before another voter is tried.
const PROVEN_ATTEMPTS: u32 = 4;
/// The name of a failing transfer in the broker's health.
const TASK: &str = "leadership transfer";

/// Transfers the leadership of a group, to `to` if possible. Returns when this replica no longer
/// leads, or at once if another task is transferring it.
pub(crate) async fn transfer_leadership(
    node: Arc<NodeInner>,
    group: Arc<ReplicaInner>,
    to: ReplicaId,
) {
    let actions = group.step(Event::Transfer(to));
    if actions.iter().any(is_attempt) {
        let is_proven = keeps_up(&group, to).await;
        transfer(&node, &group, to, is_proven, actions).await;
    }
}

/// Transfers all leaderships of a stopping node. Parked replicas are transferred last.
pub(crate) async fn transfer_all(node: &Arc<NodeInner>) {
    node.flow.is_stopping.store(true, Ordering::Relaxed);
    let (mut transfers, turns) = (JoinSet::new(), WakeTurns::default());
    for group in node.groups_running_first() {
        if group.raft.leading_term().is_some()
            && let Some(to) = successor(node, &group)
        {
            let (node, turn) = (node.clone(), turns.of(&group));
            transfers.spawn(async move {
                let _turn = turn.await;
                let handed = async {
                    transfer_leadership(node.clone(), group.clone(), to).await;
                    stepped_down(&group).await;
                };
                tokio::select! {
                    biased;
                    // Stop waiting if the last possible successors are stopping too.
                    () = no_successor(&node, &group) => {}
                    () = Box::pin(handed) => {}
                }
            });
        }
    }
    let all = async { while transfers.join_next().await.is_some() {} };
    if timeout(STOP_TIMEOUT, all).await.is_err() {
        warn!("some leadership transfers timed out");
    }
}

/// Like [`transfer_leadership`], but this replica continues to lead if `to` does not keep up.
async fn offer(node: Arc<NodeInner>, group: Arc<ReplicaInner>, to: ReplicaId) {
    let term = group.leadership.ready_term();
    // `keeps_up` is not enough, because its timeout grows with the successor's latency.
    let is_slow = || node.flow.is_much_faster(node.replica.broker, to.broker);
    if keeps_up(&group, to).await && !is_slow() && group.leadership.ready_term() == term {
        transfer(&node, &group, to, true, group.step(Event::Transfer(to))).await;
    }
}

/// Writes a blank entry, and returns whether `follower` has synced it in time. Without a write, a
/// restarted replica would not know how much of its log is durable, and would refuse to lead.
async fn keeps_up(group: &ReplicaInner, follower: ReplicaId) -> bool {
    let synced = async {
        match group.write_blank().await {
            Some(index) => group.raft.wait_synced(follower, index).await,
            None => false,
        }
    };
    let keeps_up = group.with_step_timeout(ATTEMPT, synced).await == Some(true);
    debug!(group = %group.id, %follower, keeps_up, "tested a successor");
    keeps_up
}

async fn transfer(
    node: &NodeInner,
    group: &ReplicaInner,
    to: ReplicaId,
    is_proven: bool,
    mut actions: Vec<Action>,
) {
    // Prevent parking: a leader that was parked and woken would accept writes again.
    let _instance = group.raft.instance.wake().await;
    let mut attempts_left = if is_proven { PROVEN_ATTEMPTS } else { 1 };
    while let Some(attempt) = actions.into_iter().find(is_attempt) {
        if let Action::TransferTo(successor) = attempt {
            debug!(group = %group.id, to = %successor, "transferring leadership");
            group.raft.transfer_to(successor).await;
        } else if group.raft.is_only_voter() {
            // The other voters were removed after `to` was chosen, so no successor will appear.
            let last = group.log.state().last;
            let last = last.map(|(index, term)| entry_id(term, index));
            group.raft.abort_transfer(to, last).await;
        }
        // After a timeout this replica still leads, and the transfer is retried.
        group.with_step_timeout(ATTEMPT, stepped_down(group)).await;
        attempts_left = attempts_left.saturating_sub(1);
        let is_usable =
            |it| it == to && node.is_replica_alive(it) && !is_avoided(node, group, it.broker);
        let again = group.successor(is_usable).filter(|_| attempts_left > 0);
        // The log no longer grows, so a voter that still lags may never catch up.
        let has_all = |voter| group.raft.slowest_follower(|it| it == voter).is_none();
        let next = again.or_else(|| successor_if(node, group, has_all));
        actions = group.step(Event::TransferTimedOut(next));
        if actions.iter().any(is_attempt) {
            node.repairs
                .retries
                .failed(TASK, Some(group.id), &"no other voter has taken over");
        }
    }
    node.repairs.retries.succeeded(TASK, Some(group.id));
}

fn is_attempt(action: &Action) -> bool {
    matches!(action, Action::TransferTo(_) | Action::AwaitSuccessor)
}

/// Waits until this replica no longer leads, or is closed.
pub(crate) async fn stepped_down(group: &ReplicaInner) {
    let term = group.raft.leading_term();
    let mut changes = group.raft.instance.server_changes();
    while term.is_some() && group.raft.leading_term() == term {
        tokio::select! {
            changed = changes.next() => if !changed { return },
            () = group.closed() => return,
        }
    }
}

/// Whether a broker should not lead a group because its disk is stalled or full, or because it is
/// cut off. A full disk affects only groups with records; the other groups still accept writes.
pub(crate) fn is_avoided(node: &NodeInner, group: &ReplicaInner, broker: u32) -> bool {
    let voters = group.network.voters.load();
    let mut on_broker = voters.iter().filter(|it| it.broker == broker);
    node.flow.disk_health(broker).is_stalled()
        || (group.purged_by_owner && node.disk_states.lacks_space(broker))
        || on_broker.any(|voter| group.is_cut_off(*voter, &voters))
}

/// The live voter with the longest log. A voter that lacks disk space is skipped if another voter
/// has caught up.
pub(crate) fn successor(node: &NodeInner, group: &ReplicaInner) -> Option<ReplicaId> {
    successor_if(node, group, |it| group.has_caught_up(it))
}

/// Like [`successor`], but the other voter must pass `is_ready`.
fn successor_if(
    node: &NodeInner,
    group: &ReplicaInner,
    is_ready: impl Fn(ReplicaId) -> bool,
) -> Option<ReplicaId> {
    let is_alive = |replica| node.is_replica_alive(replica);
    let has_space = |it: ReplicaId| is_alive(it) && !is_avoided(node, group, it.broker);
    let with_space = group.successor(has_space);
    with_space
        .filter(|it| is_ready(*it))
        .or_else(|| group.successor(|it| is_alive(it) && node.flow.is_healthy(it.broker)))
        .or_else(|| group.successor(is_alive))
}

/// Waits until no other voter of the group is alive.
async fn no_successor(node: &NodeInner, group: &ReplicaInner) {
    while successor(node, group).is_some() {
        tokio::time::sleep(SUCCESSOR_POLL).await;
    }
}

/// Transfers leaderships back to preferred leaders, and away from this node while its disk is full.
/// Runs for as long as the node does.
pub(crate) async fn run_balance(node: Arc<NodeInner>) {
    loop {
        drop(timeout(BALANCE_EVERY, node.disk_states.full_here.notified()).await);
        transfer_blocked(&node);
        if node.elections.is_busy() {
            continue;
        }
        let is_full = node.disk_states.of(node.replica.broker) == Some(DiskState::Full);
        let next_leader = |group: &ReplicaInner| {
            let preferred = preferred_leader(&node, group);
            preferred.or_else(|| is_full.then(|| leader_with_space(&node, group))?)
        };
        let led = node.led_groups(&Selection::All);
        let due = due_transfers(led, |it| it.raft.instance.is_parked(), |it| next_leader(it));
        match due.len() {
            0 => {}
            groups if is_full => info!(groups, "transferring leadership away from a full disk"),
            groups => info!(groups, "transferring leadership to preferred replicas"),
        }
        for (successor, group) in due {
            tokio::spawn(offer(node.clone(), group, successor));
        }
    }
}

/// Returns the groups to transfer in this round, each with its successor. Running replicas come
/// first. Parked replicas have a separate limit.
fn due_transfers<G>(
    led: Vec<G>,
    is_parked: impl Fn(&G) -> bool,
    next_leader: impl Fn(&G) -> Option<ReplicaId>,
) -> Vec<(ReplicaId, G)> {
    let (parked, running): (Vec<_>, _) = led.into_iter().partition(is_parked);
    let with_successor = |group: G| Some((next_leader(&group)?, group));
    let take = |groups: Vec<G>, count| groups.into_iter().filter_map(&with_successor).take(count);
    let running = take(running, PREFERRED_TRANSFERS_PER_ROUND_MAX);
    running.chain(take(parked, BACKGROUND_WAKES_MAX)).collect()
}

/// Transfers the leaderships of replicas that wait for a corrupt entry which no peer has. A leader
/// that still serves waits for a successor that has caught up.
fn transfer_blocked(node: &Arc<NodeInner>) {
    for group in node.blocked_leaders() {
        let successor = group.successor(|it| node.has_been_up_for(it, BALANCE_UPTIME_MIN));
        let serves = group.leadership.ready_term().is_some();
        if let Some(successor) = successor.filter(|it| !serves || can_lead(node, &group, *it)) {
            warn!(group = %group.id, %successor, "transferring leadership away from a corrupt entry");
            tokio::spawn(transfer_leadership(node.clone(), group, successor));
        }
    }
}

fn can_lead(node: &NodeInner, group: &ReplicaInner, replica: ReplicaId) -> bool {
    node.has_been_up_for(replica, BALANCE_UPTIME_MIN) && group.has_caught_up(replica)
}

/// The replica that should take over a group with records from this node, whose disk is full.
fn leader_with_space(node: &NodeInner, group: &ReplicaInner) -> Option<ReplicaId> {
    if !group.purged_by_owner || group.raft.is_changing_voters() {
        return None;
    }
    let successors = node.disk_states.successors(&group.raft.view().voters);
    let placement = group.leadership.lock().placement().to_vec();
    let mut placed = placement.into_iter();
    placed.find(|it| successors.contains(it) && can_lead(node, group, *it))
}

/// Returns the preferred leader of a group that this node leads, if leadership should be
/// transferred to it now.
fn preferred_leader(node: &NodeInner, group: &ReplicaInner) -> Option<ReplicaId> {
    group.leadership.ready_term()?;
    let preferred = group.leadership.lock().placement().first().copied();
    let preferred = preferred.filter(|it| *it != group.replica)?;
    if group.raft.is_changing_voters() {
        // A new leader would first have to discover the unfinished membership change.
        return None;
    }
    let peer = node.flow.peer(preferred.broker);
    // The backlog of other groups would prolong the transfer, during which nothing is written.
    let is_ready = !peer.report().is_some_and(|it| it.is_stopping)
        && !peer.is_catching_up()
        && can_lead(node, group, preferred)
        && !is_avoided(node, group, preferred.broker);
    let actions = is_ready.then(|| group.step(Event::CaughtUp(preferred)));
    let hands_back = |action| match action {
        Action::TransferToPreferred(successor) => Some(successor),
        _ => None,
    };
    actions?.into_iter().find_map(hands_back)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_replicas_are_transferred_first_and_parked_replicas_have_a_separate_limit() {
        // Groups below 1,000 are parked. Only even groups have a successor.
        let next_leader = |group: &usize| group.is_multiple_of(2).then(ReplicaId::default);
        let due = due_transfers((0..2_000).collect(), |group| *group < 1_000, next_leader);
        let running = (1_000..).step_by(2).take(PREFERRED_TRANSFERS_PER_ROUND_MAX);
        let parked = (0..).step_by(2).take(BACKGROUND_WAKES_MAX);
        let groups = Vec::from_iter(due.into_iter().map(|(_, group)| group));
        assert_eq!(groups, Vec::from_iter(running.chain(parked)));
    }
}
