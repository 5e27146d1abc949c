//! Observes the effects of faults through the Kafka protocol, independently of the driver.
//!
//! Each broker is polled over its own connection. Only a change between two polls is an effect, so
//! a broker with stale metadata cannot attribute an earlier fault to the current one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_client::{Cluster, metadata_request, topic_name};
use drave_primitives::CollectTree;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{BrokerId, MetadataResponse};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::history::Fault;
use crate::poison::Unpoisoned;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A busy broker responds within this time. It is shorter than the pause of `pause-leader`.
const SILENCE: Duration = Duration::from_secs(6);
/// A busy broker is missing from its peers' metadata for a shorter time.
const CUT_OFF_AFTER: Duration = Duration::from_secs(3);

/// Polls the brokers until it is dropped.
pub(super) struct Observer {
    state: Arc<Mutex<State>>,
    _tasks: JoinSet<()>,
}

#[derive(Default)]
struct State {
    /// The latest metadata of each broker that responds.
    views: BTreeMap<u32, MetadataResponse>,
    /// The brokers that have stopped responding since the last reset.
    lost: BTreeSet<u32>,
    /// For each lost broker, the time in which it was last known to be down.
    outages: BTreeMap<u32, Outage>,
    /// When the request was sent to which each broker has last responded.
    polled_at: BTreeMap<u32, Instant>,
    /// Whether the fault is fully injected, so that it explains no second loss of a broker.
    is_injected: bool,
    /// The victims that have responded after their repair.
    returned: BTreeSet<u32>,
    /// The lost brokers that have returned, and have been lost again since the fault was injected.
    lost_again: BTreeSet<u32>,
    /// The brokers that have left the cluster, an ISR or a preferred leadership, each with the
    /// brokers that reported it.
    replaced: BTreeMap<u32, BTreeSet<u32>>,
    /// Brokers with the partitions that they led before they were lost or replaced.
    led: BTreeSet<(u32, u32)>,
    /// Since when the first broker has reported the second as offline, although both respond.
    omitted: BTreeMap<[u32; 2], Instant>,
    /// The pairs of brokers for which that has lasted.
    cut_off: BTreeSet<[u32; 2]>,
}

/// The start times of the first and the last of a broker's consecutive failed polls. The broker has
/// responded to nothing in between, whenever its failure and its return are noticed.
#[derive(Clone, Copy)]
struct Outage {
    first: Instant,
    last: Instant,
}

/// The brokers that the current fault is meant to affect.
#[derive(Default)]
pub(super) struct Targets {
    /// The brokers that may stop responding.
    pub(super) hit: Vec<u32>,
    /// Other brokers that may lose contact with a peer.
    pub(super) disconnected: Vec<u32>,
}

impl Targets {
    pub(super) fn all(&self) -> Vec<u32> {
        [&self.hit[..], &self.disconnected].concat()
    }
}

impl Observer {
    pub(super) fn start(cluster: &Cluster, topic: &str, brokers: Vec<(u32, String)>) -> Observer {
        let topic = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
        let request = metadata_request()
            .with_topics(Some(vec![topic]))
            .with_allow_auto_topic_creation(false);
        let (state, mut tasks) = (Arc::<Mutex<State>>::default(), JoinSet::new());
        for (id, address) in brokers {
            let (state, cluster, request) = (state.clone(), cluster.clone(), request.clone());
            tasks.spawn(async move {
                loop {
                    let cluster = cluster.with_own_connections();
                    let mut polled_at = Instant::now();
                    while let Ok(connection) = cluster.connection(&address).await
                        && let Ok(view) = connection.call(&request, SILENCE).await
                    {
                        state.lock().unpoisoned().polled(id, view, polled_at);
                        sleep(POLL_INTERVAL).await;
                        polled_at = Instant::now();
                        if connection.is_lost() {
                            break;
                        }
                    }
                    state.lock().unpoisoned().failed(id, polled_at);
                    sleep(POLL_INTERVAL).await;
                }
            });
        }
        Observer {
            state,
            _tasks: tasks,
        }
    }

    /// Whether the broker responds, and has done so to a poll that began at `since` or later.
    pub(super) fn has_responded(&self, id: u32, since: Instant) -> bool {
        let state = self.state.lock().unpoisoned();
        let polled_at = state.polled_at.get(&id);
        state.views.contains_key(&id) && polled_at.is_some_and(|it| *it >= since)
    }

    pub(super) fn responds(&self, id: u32) -> bool {
        self.state.lock().unpoisoned().views.contains_key(&id)
    }

    /// Forgets the effects so far.
    pub(super) fn reset(&self) {
        let mut state = self.state.lock().unpoisoned();
        for (id, view) in std::mem::take(&mut *state).views {
            state.responded(id, view);
        }
    }

    /// Forgets the expected effects of a fault that has ended, so that the next failure is noticed.
    pub(super) fn forget(&self, targets: &Targets) {
        self.state.lock().unpoisoned().forget(targets);
    }

    /// From now until the next reset, a loss of this victim is a failure of its own.
    pub(super) fn mark_returned(&self, id: u32) {
        self.state.lock().unpoisoned().returned.insert(id);
    }

    /// From now until the next reset, a victim that returns and is lost again has failed by itself.
    pub(super) fn mark_injected(&self) {
        self.state.lock().unpoisoned().is_injected = true;
    }

    /// Describes a second failure of a broker, or the failure of several.
    pub(super) fn second_failure(&self) -> Option<String> {
        self.state.lock().unpoisoned().second_failure()
    }

    /// Describes a second failure of one of the `targets`, or a failure of other brokers.
    pub(super) fn other_failure(&self, targets: &Targets) -> Option<String> {
        self.state.lock().unpoisoned().other_failure(targets)
    }

    pub(super) fn is_isolated(&self, id: u32) -> bool {
        self.state.lock().unpoisoned().is_isolated(id)
    }

    pub(super) fn was_lost(&self, id: u32) -> bool {
        self.state.lock().unpoisoned().lost.contains(&id)
    }

    /// Whether all these brokers have been down at one moment.
    pub(super) fn were_down_together(&self, ids: &[u32]) -> bool {
        self.state.lock().unpoisoned().were_down_together(ids)
    }

    pub(super) fn victims(&self) -> BTreeSet<u32> {
        self.state.lock().unpoisoned().victims()
    }

    /// Adds the effects since the last reset to a fault. If its `targets` are known, the elections
    /// that it causes among other brokers are omitted.
    pub(super) fn describe(&self, fault: &mut Fault, targets: &[u32]) {
        let state = self.state.lock().unpoisoned();
        let mut victims = state.victims();
        victims.retain(|id| targets.is_empty() || targets.contains(id) || state.lost.contains(id));
        let effects = victims.iter().map(|id| match state.lost.get(id) {
            Some(_) => format!("broker {id} stopped responding"),
            None => format!("broker {id} left the ISR or lost its leadership"),
        });
        fault.effect = effects.reduce(|all, next| format!("{all}, {next}"));
        let led = state.led.iter().filter(|(id, _)| victims.contains(id));
        fault.led = Some(Vec::from_iter(BTreeSet::from_iter(led.map(|it| it.1))));
        fault.victims = Vec::from_iter(victims);
    }
}

impl State {
    fn forget(&mut self, targets: &Targets) {
        for id in &targets.hit {
            self.lost.remove(id);
            self.outages.remove(id);
        }
        for id in targets.all() {
            self.omitted.retain(|pair, _| !pair.contains(&id));
            self.cut_off.retain(|pair| !pair.contains(&id));
        }
    }

    fn failed(&mut self, id: u32, polled_at: Instant) {
        if self.views.remove(&id).is_none() {
            if let Some(outage) = self.outages.get_mut(&id) {
                outage.last = polled_at;
            }
            return;
        }
        let outage = Outage {
            first: polled_at,
            last: polled_at,
        };
        self.outages.insert(id, outage);
        let is_first = self.lost.insert(id);
        if self.is_injected && !is_first || self.returned.contains(&id) {
            self.lost_again.insert(id);
        }
    }

    fn were_down_together(&self, ids: &[u32]) -> bool {
        let outages: Option<Vec<&Outage>> = ids.iter().map(|id| self.outages.get(id)).collect();
        outages.is_some_and(|outages| {
            outages.iter().map(|it| it.first).max() <= outages.iter().map(|it| it.last).min()
        })
    }

    fn polled(&mut self, id: u32, view: MetadataResponse, polled_at: Instant) {
        self.polled_at.insert(id, polled_at);
        self.responded(id, view);
    }

    fn responded(&mut self, id: u32, view: MetadataResponse) {
        if let Some(before) = self.views.get(&id) {
            for (victim, _) in roles(before).difference(&roles(&view)) {
                self.replaced.entry(*victim).or_default().insert(id);
            }
        }
        for &other in self.views.keys() {
            // Without a controller, the list of brokers is frozen, but offline replicas are reported.
            let mut offline = partitions(&view).flat_map(|it| &it.offline_replicas);
            let is_other = |id: &BrokerId| id.0 == other as i32;
            if view.brokers.iter().any(|it| is_other(&it.node_id)) && !offline.any(is_other) {
                self.omitted.remove(&[id, other]);
            } else {
                let since = self.omitted.entry([id, other]).or_insert_with(Instant::now);
                (self.cut_off).extend((since.elapsed() >= CUT_OFF_AFTER).then_some([id, other]));
            }
        }
        for partition in partitions(&view) {
            if let Ok(leader) = u32::try_from(*partition.leader_id)
                && !self.lost.contains(&leader)
                && !self.replaced.contains_key(&leader)
            {
                self.led.insert((leader, partition.partition_index as u32));
            }
        }
        self.views.insert(id, view);
    }

    fn repeated_failure(&self) -> Option<String> {
        let id = self.lost_again.first()?;
        Some(format!("broker {id} stopped responding a second time"))
    }

    fn second_failure(&self) -> Option<String> {
        match Vec::from_iter(&self.lost)[..] {
            [one, other, ..] => Some(format!("brokers {one} and {other} stopped responding")),
            [victim] => self.other_failure(&Targets {
                hit: vec![*victim],
                disconnected: Vec::new(),
            }),
            [] => self.repeated_failure(),
        }
    }

    fn other_failure(&self, targets: &Targets) -> Option<String> {
        if let Some(failure) = self.repeated_failure() {
            return Some(failure);
        }
        if let Some(id) = self.lost.iter().find(|id| !targets.hit.contains(id)) {
            return Some(format!("broker {id} stopped responding"));
        }
        let affected = targets.all();
        let is_other = |id: &u32| !affected.contains(id);
        let [id, other] = self.cut_off.iter().find(|it| it.iter().all(is_other))?;
        Some(format!("broker {id} lost contact with broker {other}"))
    }

    /// A leader that loses only some of its links leaves an ISR, but can keep its leaderships.
    fn is_isolated(&self, id: u32) -> bool {
        let leads = |view| partitions(view).any(|it| *it.leader_id == id as i32);
        let deposed = self.views.values().filter(|view| !leads(view)).count();
        self.victims().contains(&id) && (self.lost.contains(&id) || 2 * deposed > self.views.len())
    }

    /// The lost brokers, or else those that a majority reports as replaced. An isolated broker
    /// alone reports all others.
    fn victims(&self) -> BTreeSet<u32> {
        if !self.lost.is_empty() {
            return self.lost.clone();
        }
        let replaced = self.replaced.iter();
        let agreed = replaced.filter(|(_, reporters)| 2 * reporters.len() > self.views.len());
        agreed.map(|(id, _)| *id).collect_tree()
    }
}

/// A role that a broker keeps in a healthy cluster. Other leaderships move without a fault.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Alive,
    InSync(i32),
    PreferredLeader(i32),
}

fn roles(view: &MetadataResponse) -> BTreeSet<(u32, Role)> {
    let mut roles = BTreeSet::new();
    let mut add = |id: &BrokerId, role| roles.insert((id.0 as u32, role));
    for broker in &view.brokers {
        add(&broker.node_id, Role::Alive);
    }
    for it in partitions(view) {
        for id in &it.isr_nodes {
            add(id, Role::InSync(it.partition_index));
        }
        if it.replica_nodes.first() == Some(&it.leader_id) {
            add(&it.leader_id, Role::PreferredLeader(it.partition_index));
        }
    }
    roles
}

fn partitions(view: &MetadataResponse) -> impl Iterator<Item = &MetadataResponsePartition> {
    view.topics.iter().flat_map(|topic| &topic.partitions)
}

#[cfg(test)]
mod tests;
