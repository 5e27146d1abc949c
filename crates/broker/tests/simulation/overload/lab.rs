//! [`Lab`]: brokers that a scenario configures, loads, disturbs and observes step by step.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Error, Result, bail, ensure};
use drave_storage::LogStore;
use futures_util::future::BoxFuture;
use kafka_protocol::messages::BrokerId;
use kafka_protocol::messages::create_topics_request::CreatableReplicaAssignment;
use kafka_protocol::protocol::Request;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::{mpsc, oneshot};
use tracing::{debug, info};

use super::load::{self, BULK, Load, Profile, Topic};
use crate::admin::{self, BROKER_RESOURCE};
use crate::client::{Client, metadata_request};
use crate::cluster::{Cluster, TopicPartition};
use crate::disk::Traffic;
use crate::faults::Faults;
use crate::links::Links;
use crate::nodes::{Shape, name};
use crate::producer::PRODUCE_VERSION;
use crate::reassignments;
use crate::run::Run;
use crate::trace::now_ms;

/// The nodes of most scenarios.
pub(super) const NODES: [usize; 3] = [0, 1, 2];
/// All replica orders, so that each node leads partitions that fail over to each other node.
pub(super) const EVERY_ORDER: &[&[usize]] = &[
    &[0, 1, 2],
    &[1, 2, 0],
    &[2, 0, 1],
    &[0, 2, 1],
    &[1, 0, 2],
    &[2, 1, 0],
];
/// The rate of a disk or link that the bulk producers saturate.
pub(super) const SLOW_BYTES_PER_SECOND: u64 = 250_000;
/// Maximum bytes that a broker may queue for a slow disk or for its peers: 1 s of writes.
pub(super) const QUEUED_BYTES_MAX: usize = SLOW_BYTES_PER_SECOND as usize;
/// The default memory budget of flow control. A leader may use it when its disk hangs, because the
/// followers commit without that disk.
const BUDGET_BYTES: usize = 4 << 20;
/// Time limit of the steps that a scenario does not measure.
pub(super) const SETUP_MS_MAX: u64 = 60_000;
/// Time between two observations.
const STEP_MS: u64 = 10;
/// The task queue's capacity, which exceeds the connections that a scenario starts at once.
const TASKS_QUEUED_MAX: usize = 1024;

/// What limits the rate of a node.
#[derive(Clone, Copy)]
pub(super) enum Bottleneck {
    Disk,
    /// Each link from and to the node has the rate.
    Link,
    /// The links from the node share the rate.
    Interface,
}

pub(super) struct Lab {
    run: Run<'static>,
    faults: Faults,
    pub(super) cluster: Arc<Cluster>,
    pub(super) links: Arc<Links>,
    /// Starts tasks on the clients' host.
    clients: mpsc::Sender<BoxFuture<'static, ()>>,
    /// Each partition's leader history as (leader epoch, node), oldest first.
    leaders: BTreeMap<TopicPartition, Vec<(i32, usize)>>,
    /// The longest disk or peer queue of any node since [`Lab::reset_observations`].
    queued_bytes_peak: usize,
    /// The node whose disk hangs, or is still writing the resulting backlog.
    hung: Option<usize>,
    /// The node whose disk is far slower than the others. Flow control does not wait for that disk,
    /// so only the memory budget limits its queue.
    pub(super) outlier: Option<usize>,
    figures: BTreeMap<&'static str, u64>,
}

fn broker_ids(nodes: &[usize]) -> Vec<BrokerId> {
    nodes
        .iter()
        .map(|node| BrokerId(*node as i32 + 1))
        .collect()
}

impl Lab {
    pub(super) fn new(seed: u64, nodes: usize) -> Lab {
        let shape = Shape {
            nodes,
            sync_ms: 3,
            think_ms: 0,
            latency_ms: 1,
            fault_pause_ms: 0,
        };
        let mut run = Run::with_shape(seed, shape, &mut StdRng::seed_from_u64(seed));
        let cluster = run.cluster.clone();
        let links = cluster
            .links
            .get_or_init(|| Links::new(cluster.nodes.clone()));
        let (clients, mut tasks) = mpsc::channel(TASKS_QUEUED_MAX);
        run.sim.client("clients", async move {
            while let Some(task) = tasks.recv().await {
                tokio::spawn(task);
            }
            Ok(())
        });
        Lab {
            run,
            faults: Faults::new(cluster.nodes.clone(), seed, 0),
            links: links.clone(),
            cluster,
            clients,
            leaders: BTreeMap::new(),
            queued_bytes_peak: 0,
            hung: None,
            outlier: None,
            figures: BTreeMap::new(),
        }
    }

    // Time.

    fn step(&mut self) -> Result<()> {
        self.run.run_for(STEP_MS).map_err(Error::msg)?;
        for node in 0..self.cluster.shape.nodes {
            let Some(broker) = self.cluster.broker(node) else {
                continue;
            };
            let (disk, peers) = (self.traffic(node), broker.peer_queue_bytes());
            debug!(target: "simulation::queues", node, ?disk, peers);
            let queued = disk.queued_bytes + peers;
            ensure!(
                queued <= BUDGET_BYTES,
                "node {node} has {queued} bytes queued"
            );
            if self.hung != Some(node) {
                let is_limited = self.outlier != Some(node);
                let on_disk = if is_limited { disk.queued_bytes } else { 0 };
                self.queued_bytes_peak = self.queued_bytes_peak.max(on_disk).max(peers);
            } else if !self.cluster.disk_speed(node).is_hung && queued < QUEUED_BYTES_MAX / 4 {
                self.hung = None;
            }
            for (place, leaders) in &mut self.leaders {
                if let Some(epoch) = broker.serving_epoch(place.0, place.1)
                    && leaders.last().is_none_or(|(last, _)| epoch > *last)
                {
                    info!(target: "simulation", ?place, node, epoch, "new leader");
                    leaders.push((epoch, node));
                }
            }
        }
        Ok(())
    }

    /// Runs for `ms`, and fails as soon as `check` does.
    pub(super) fn during(
        &mut self,
        ms: u64,
        mut check: impl FnMut(&mut Lab) -> Result<()>,
    ) -> Result<()> {
        let end_ms = now_ms() + ms;
        while now_ms() < end_ms {
            self.step()?;
            check(self)?;
        }
        Ok(())
    }

    pub(super) fn run_for(&mut self, ms: u64) -> Result<()> {
        self.during(ms, |_| Ok(()))
    }

    /// Runs until `has_happened` returns true. Returns the elapsed time.
    pub(super) fn wait_for(
        &mut self,
        event: &str,
        ms_max: u64,
        mut has_happened: impl FnMut(&mut Lab) -> bool,
    ) -> Result<u64> {
        let start_ms = now_ms();
        while !has_happened(self) {
            ensure!(
                now_ms() < start_ms + ms_max,
                "waited {ms_max} ms for {event}"
            );
            self.step()?;
        }
        info!(target: "simulation", event, ms = now_ms() - start_ms, "waited");
        Ok(now_ms() - start_ms)
    }

    // Clients.

    /// Sends a request `N` times on one connection. `None` stands for a missing response.
    pub(super) fn call<R, const N: usize>(
        &mut self,
        node: usize,
        version: i16,
        request: R,
    ) -> Result<[Option<R::Response>; N]>
    where
        R: Request<Response: Send> + Send + Sync + 'static,
    {
        let mut client = Client::new(&self.cluster);
        client.request_timeout = Some(Duration::from_secs(10));
        self.complete("a response", async move {
            let mut responses = [const { None }; N];
            for response in &mut responses {
                *response = client.call(node, version, &request).await;
            }
            responses
        })
    }

    /// Repeats an admin request until it succeeds.
    fn admin<R>(&mut self, version: i16, request: R, code: fn(&R::Response) -> i16) -> Result<()>
    where
        R: Request<Response: Send> + Send + Sync + 'static,
    {
        let mut client = Client::new(&self.cluster);
        client.request_timeout = Some(Duration::from_secs(5));
        self.complete("an admin request", async move {
            admin::until_accepted(&mut client, version, &request, code).await;
        })
    }

    /// Runs `work` on the clients' host until it returns.
    pub(super) fn complete<T: Send + 'static>(
        &mut self,
        what: &str,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T> {
        let (done, mut result) = oneshot::channel();
        let task = async move { drop(done.send(work.await)) };
        self.clients.try_send(Box::pin(task)).unwrap();
        self.wait_for(what, SETUP_MS_MAX, |_| !result.is_empty())?;
        Ok(result.try_recv()?)
    }

    /// Creates a topic with these nodes for each partition, and waits for its preferred leaders.
    pub(super) fn create(
        &mut self,
        name: &'static str,
        replicas: &[&[usize]],
        configs: &[(&str, &str)],
    ) -> Result<Topic> {
        let assignments = (0..).zip(replicas).map(|(index, nodes)| {
            CreatableReplicaAssignment::default()
                .with_partition_index(index)
                .with_broker_ids(broker_ids(nodes))
        });
        let mut request = admin::create_request(name, (-1, -1), configs);
        request.topics[0].assignments = assignments.collect();
        self.admin(5, request, |it| it.topics[0].error_code)?;
        let topic = Topic {
            name,
            partitions: replicas.len() as i32,
        };
        self.leaders
            .extend(topic.places().map(|place| (place, Vec::new())));
        self.wait_for_preferred_leaders(topic, replicas)?;
        Ok(topic)
    }

    pub(super) fn wait_for_preferred_leaders(
        &mut self,
        topic: Topic,
        replicas: &[&[usize]],
    ) -> Result<()> {
        self.wait_for("the preferred leaders", SETUP_MS_MAX, |lab| {
            let mut partitions = topic.places().zip(replicas);
            partitions.all(|(place, nodes)| lab.leader(place) == Some(nodes[0]))
        })?;
        Ok(())
    }

    pub(super) fn reassign(&mut self, topic: Topic, nodes: &[usize]) -> Result<()> {
        topic.places().try_for_each(|place| {
            let request = reassignments::request(place, Some(broker_ids(nodes)));
            self.admin(0, request, reassignments::error_code)
        })
    }

    /// Sets or deletes the cluster's replication throttle.
    pub(super) fn throttle(&mut self, bytes_per_second: Option<u64>) -> Result<()> {
        let rate = bytes_per_second.map(|it| it.to_string());
        let configs = [("leader.replication.throttled.rate", rate.as_deref())];
        let request = admin::alter_request((BROKER_RESOURCE, ""), &configs);
        self.admin(1, request, admin::alter_code)
    }

    pub(super) fn produce(&self, topic: Topic, profile: Profile) -> Load {
        self.start(Load::new(topic, profile))
    }

    pub(super) fn start(&self, load: Load) -> Load {
        for place in (0..load.profile.connections).flat_map(|_| load.topic.places()) {
            let task = load.clone().run(Client::new(&self.cluster), place);
            self.clients.try_send(Box::pin(task)).unwrap();
        }
        load
    }

    /// Sends one record to each partition, in one request per leader. Ignores the responses.
    pub(super) fn send_burst(&self, topic: Topic, record_bytes: usize) {
        for node in 0..self.cluster.shape.nodes {
            let led = topic.places().filter(|it| self.leader(*it) == Some(node));
            let mut requests = led.map(|place| load::request(place, record_bytes, now_ms()));
            let Some(mut request) = requests.next() else {
                continue;
            };
            let others = requests.flat_map(|mut it| it.topic_data.remove(0).partition_data);
            request.topic_data[0].partition_data.extend(others);
            let mut client = Client::new(&self.cluster);
            client.request_timeout = Some(load::REQUEST_TIMEOUT);
            let task = async move { drop(client.call(node, PRODUCE_VERSION, &request).await) };
            self.clients.try_send(Box::pin(task)).unwrap();
        }
    }

    /// Stops a load, and waits until its last records are acknowledged.
    pub(super) fn finish(&mut self, load: &Load) -> Result<()> {
        load.responses().is_stopped = true;
        self.wait_for("the last responses", SETUP_MS_MAX, |_| {
            load.responses().active == 0
        })?;
        Ok(())
    }

    /// Writes at least `bytes` to a topic.
    pub(super) fn fill(&mut self, topic: Topic, bytes: usize, record_bytes: usize) -> Result<()> {
        let load = self.produce(
            topic,
            Profile {
                connections: 1,
                record_bytes,
                ..BULK
            },
        );
        self.wait_for("the backlog", SETUP_MS_MAX, |_| {
            load.acknowledged_bytes() >= bytes
        })?;
        self.finish(&load)
    }

    // Faults.

    pub(super) fn random_node(&self) -> usize {
        self.cluster.random(0..NODES.len() as u64) as usize
    }

    pub(super) fn kill(&mut self, node: usize) {
        self.faults.crash(&mut self.run.sim, node, u64::MAX);
        *self.cluster.outage() = Some(node);
    }

    /// Starts the killed broker, if there is one.
    pub(super) fn restart(&mut self) -> Result<()> {
        self.faults.clear_expired(&mut self.run.sim, u64::MAX);
        self.step()?;
        *self.cluster.outage() = None;
        Ok(())
    }

    pub(super) fn limit_disks(&self, nodes: &[usize], bytes_per_second: u64) {
        info!(target: "simulation", ?nodes, bytes_per_second, "disk rate");
        for node in nodes {
            self.cluster.disk_speed(*node).bytes_per_second = bytes_per_second;
        }
    }

    pub(super) fn limit(&self, bottleneck: Bottleneck, nodes: &[usize], bytes_per_second: u64) {
        for &node in nodes {
            match bottleneck {
                Bottleneck::Disk => self.limit_disks(&[node], bytes_per_second),
                Bottleneck::Link => self.links.limit(node, bytes_per_second),
                Bottleneck::Interface => self.links.limit_interface(node, bytes_per_second),
            }
        }
    }

    pub(super) fn set_sync_ms(&self, nodes: &[usize], from: u64, to: u64) {
        info!(target: "simulation", ?nodes, from, to, "sync latency");
        for node in nodes {
            self.cluster.disk_speed(*node).sync_ms = (from, to);
        }
    }

    pub(super) fn set_hung(&mut self, node: usize, is_hung: bool) {
        info!(target: "simulation", node, is_hung, "hung disk");
        self.cluster.disk_speed(node).is_hung = is_hung;
        self.hung = is_hung.then_some(node).or(self.hung);
    }

    /// Sets the round-trip time between brokers. Clients stay close to every broker.
    pub(super) fn set_round_trip_ms(&self, ms: u64) {
        for (a, b) in (0..self.cluster.shape.nodes).flat_map(|b| (0..b).map(move |a| (a, b))) {
            self.run
                .sim
                .set_link_latency(name(a), name(b), Duration::from_millis(ms / 2));
        }
    }

    // Observations.

    pub(super) fn leader(&self, place: TopicPartition) -> Option<usize> {
        self.leaders[&place].last().map(|(_, node)| *node)
    }

    pub(super) fn leader_epoch(&self, place: TopicPartition) -> Option<i32> {
        self.leaders[&place].last().map(|(epoch, _)| *epoch)
    }

    /// Whether Kafka's tools would allow a restart.
    pub(super) fn is_isr_full(&mut self, topic: Topic) -> Result<bool> {
        let [response] = self.call(0, 12, metadata_request(topic.name))?;
        let partitions = &response.context("no response")?.topics[0].partitions;
        Ok(partitions
            .iter()
            .all(|it| it.isr_nodes.len() == it.replica_nodes.len()))
    }

    /// Runs for `ms`. Returns the acknowledged bytes per second.
    pub(super) fn measure_rate(&mut self, load: &Load, ms: u64) -> Result<u64> {
        let before = load.acknowledged_bytes();
        self.run_for(ms)?;
        Ok((load.acknowledged_bytes() - before) as u64 * 1_000 / ms)
    }

    /// The node that most brokers know as the controller.
    pub(super) fn controller(&self) -> Result<usize> {
        let nodes = 0..self.cluster.shape.nodes;
        let known = |node| Some(self.cluster.broker(node)?.controller()? as usize - 1);
        let has_most = |it: &usize| {
            let agreeing = nodes.clone().filter(|node| known(*node) == Some(*it));
            agreeing.count() > nodes.len() / 2
        };
        (nodes.clone().find(has_most)).ok_or_else(|| Error::msg("there is no controller"))
    }

    pub(super) fn traffic(&self, node: usize) -> Traffic {
        self.cluster.node(node).disk.lock().unwrap().traffic()
    }

    /// Bytes of a topic's entries in a node's store.
    pub(super) fn log_bytes(&self, node: usize, topic: Topic) -> u64 {
        let disk = self.cluster.node(node).disk.lock().unwrap();
        let group = |place: TopicPartition| self.cluster.broker(node)?.group(place.0, place.1);
        let groups = topic.places().filter_map(group);
        groups
            .map(|group| disk.log(group).unwrap().size_on_disk())
            .sum()
    }

    pub(super) fn health_mentions(&self, node: usize, words: &str) -> bool {
        let health = self.cluster.health.lock().unwrap();
        health[&node].iter().any(|problem| problem.contains(words))
    }

    /// Any problem that a broker reports, with that broker's node.
    pub(super) fn health_problem(&self) -> Option<(usize, String)> {
        let health = self.cluster.health.lock().unwrap();
        (health.iter()).find_map(|(node, problems)| Some((*node, problems.first()?.clone())))
    }

    /// Records a measurement. The run's summary shows the maximum for each name.
    pub(super) fn record(&mut self, name: &'static str, value: u64) {
        let known = self.figures.entry(name).or_default();
        *known = value.max(*known);
    }

    pub(super) fn figures(&self) -> &BTreeMap<&'static str, u64> {
        &self.figures
    }

    /// Forgets earlier leaders and queue lengths.
    pub(super) fn reset_observations(&mut self) {
        self.queued_bytes_peak = 0;
        for leaders in self.leaders.values_mut() {
            leaders.drain(..leaders.len() - 1);
        }
    }

    /// Runs for `ms`. Every partition must acknowledge a record at least every `gap_ms_max`.
    pub(super) fn check_commits(&mut self, load: &Load, ms: u64, gap_ms_max: u64) -> Result<()> {
        assert!(ms > gap_ms_max, "the check could not fail");
        let start_ms = now_ms();
        self.during(ms, |lab| {
            for place in load.topic.places() {
                let last_ms = load.responses().acknowledged_ms.get(&place).copied();
                let gap_ms = now_ms() - last_ms.unwrap_or(0).max(start_ms);
                lab.record("gap_ms", gap_ms);
                ensure!(
                    gap_ms <= gap_ms_max,
                    "{place:?} has a healthy majority, but committed nothing for {gap_ms_max} ms"
                );
            }
            Ok(())
        })
    }

    /// Runs for `ms` without a fault. Whatever the load, no broker may report a problem, and no
    /// leader may change.
    pub(super) fn check_healthy(&mut self, ms: u64) -> Result<()> {
        self.during(ms, |lab| match lab.health_problem() {
            Some((node, problem)) => bail!("node {node} has no fault, but reports: {problem}"),
            None => lab.check_leader_changes(0),
        })
    }

    pub(super) fn check_queues(&mut self) -> Result<()> {
        let peak = self.queued_bytes_peak;
        self.record("queued_bytes", peak as u64);
        ensure!(peak <= QUEUED_BYTES_MAX, "a broker had {peak} bytes queued");
        Ok(())
    }

    pub(super) fn check_leader_changes(&self, changes_max: usize) -> Result<()> {
        for (place, leaders) in &self.leaders {
            ensure!(
                leaders.len() <= changes_max + 1,
                "the leader of {place:?} changed too often (epoch, node): {leaders:?}"
            );
        }
        Ok(())
    }
}
