//! A scenario in which an operator pauses, resets and resumes two running groups beside faults: a
//! classic group with cooperative members, and a group with the consumer protocol.
//!
//! The members are slow to revoke, and keep their position for as long as they own a partition.
//! They also commit the partitions that they have released.
//! Each reset is far ahead of all earlier positions. Once it is acknowledged, no member may process
//! an earlier offset, and every partition must continue at the target. [`share`] does the same with
//! share groups.

mod share;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use drave_client::str_bytes;
use drave_metadata::state::group_configs::PAUSED;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, GroupId, HeartbeatRequest, JoinGroupRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::StrBytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;
use tracing::info;

use super::admin::{self, GROUP_RESOURCE};
use super::client::{Client, To, topic_name};
use super::cluster::{Cluster, LEDGER, TopicPartition};
use super::run::{Run, SETTLED_MS_MAX, create_topic};
use super::seeds::assert_all_pass;
use super::{consumer, trace};

pub(crate) const SEED_BASE: u64 = 12_000_000;
const SEEDS: u64 = 3;
const FAULTS_MS: u64 = 25_000;
const CLASSIC: &str = "classic";
const PLACES: [TopicPartition; 2] = [(LEDGER, 0), (LEDGER, 1)];
/// The distance between two targets, which exceeds the progress of any member.
const STRIDE: i64 = 1_000_000;
/// The distance of a late commit from the previous target.
const LATE: i64 = STRIDE / 2;
/// Longer than a run, because the guarantee does not cover evicted members.
const TIMEOUT_MS: i32 = 300_000;
const POLL: Duration = Duration::from_millis(50);
/// A subscription of version 1 up to its user data, which is the member's partition in one byte.
const SUBSCRIPTION: &[u8] = b"\0\x01\0\0\0\x01\0\x06ledger\0\0\0\x01";
/// A list with one partition, without the last byte of its index.
const ONE_PARTITION: &[u8] = b"\0\0\0\x01\0\x06ledger\0\0\0\x01\0\0\0";
const NO_PARTITIONS: &[u8] = &[0; 4];

/// Runs a seed. Returns its summary and its violation.
pub(crate) fn run(seed: u64) -> (String, Option<String>) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut run = Run::new(seed, &mut rng);
    run.host_clients(run_clients);
    let failed = drive(&mut run, rng.random()).err();
    (format!("seed {seed} trace {:016x}", trace::hash()), failed)
}

fn drive(run: &mut Run<'_>, seed: u64) -> Result<(), String> {
    let cluster = run.cluster.clone();
    run.wait_for(SETTLED_MS_MAX, &cluster.is_formed)?;
    run.run_faults(seed, FAULTS_MS, |_, _| {})?;
    run.wait_for(trace::now_ms() + SETTLED_MS_MAX, &cluster.is_settled)
}

async fn run_clients(cluster: Arc<Cluster>) -> turmoil::Result {
    create_topic(&cluster, (LEDGER, 2, &[])).await;
    share::prepare(&cluster).await;
    let classic = Group::start(&cluster, CLASSIC).await;
    let assigned = Group::start(&cluster, "consumer").await;
    cluster.is_formed.store(true, Ordering::Relaxed);
    futures_util::future::join3(
        classic.operate(),
        assigned.operate(),
        share::operate(&cluster),
    )
    .await;
    cluster.is_settled.store(true, Ordering::Relaxed);
    std::future::pending().await
}

#[derive(Default)]
struct History {
    /// The target of the last acknowledged reset.
    target: i64,
    /// The processed partitions and offsets.
    processed: BTreeSet<(i32, i64)>,
}

struct Group {
    name: &'static str,
    cluster: Arc<Cluster>,
    history: Mutex<History>,
}

impl Group {
    async fn start(cluster: &Arc<Cluster>, name: &'static str) -> Arc<Group> {
        let group = Arc::new(Group {
            name,
            cluster: cluster.clone(),
            history: Mutex::default(),
        });
        for index in 0..2 {
            let member = Member {
                client: group.client(),
                group: group.clone(),
                index,
                id: StrBytes::default(),
                epoch: 0,
                positions: BTreeMap::new(),
                released: BTreeMap::new(),
            };
            tokio::spawn(member.run());
        }
        while !group.has_processed(0) {
            sleep(POLL).await;
        }
        group
    }

    fn client(&self) -> Client {
        let mut client = Client::new(&self.cluster);
        client.request_timeout = Some(Duration::from_secs(2));
        client
    }

    fn id(&self) -> GroupId {
        GroupId(str_bytes(self.name))
    }

    fn coordinator(&self) -> To {
        To::GroupCoordinator(self.name.to_owned())
    }

    fn has_processed(&self, offset: i64) -> bool {
        let history = self.history.lock().unwrap();
        PLACES
            .iter()
            .all(|it| history.processed.contains(&(it.1, offset)))
    }

    fn process(&self, partition: i32, offset: i64) {
        let mut history = self.history.lock().unwrap();
        history.processed.insert((partition, offset));
        let (name, target) = (self.name, history.target);
        // As in any rebalance, a late commit can overwrite a commit of the new owner.
        let is_allowed =
            offset % STRIDE >= LATE && history.processed.contains(&(partition, target));
        if offset < target && !is_allowed {
            let what = format!("a reset was undone: {name} processed {offset} after {target}");
            self.cluster.oracle().violated(what);
        }
    }

    /// Tries each reset from the pause on, so that it is applied at the earliest allowed moment.
    /// The config is set repeatedly, because a timed-out change can take effect late.
    async fn operate(&self) {
        let (mut client, mut target) = (self.client(), 0);
        while !self.cluster.faults_ended.load(Ordering::Relaxed) {
            target += STRIDE;
            let reset = consumer::commit_request(self.name, &PLACES, target);
            while consumer::commit(&mut client, &reset).await.error.is_some() {
                self.set_paused(&mut client, Some("true")).await;
            }
            info!(target: "simulation", group = self.name, offset = target, "reset");
            self.history.lock().unwrap().target = target;
            sleep(self.cluster.random_ms(0, 500)).await;
            while !self.has_processed(target) {
                self.set_paused(&mut client, None).await;
            }
        }
    }

    async fn set_paused(&self, client: &mut Client, value: Option<&str>) {
        let request = admin::alter_request((GROUP_RESOURCE, self.name), &[(PAUSED, value)]);
        admin::try_alter(client, &request).await;
        sleep(self.cluster.random_ms(20, 300)).await;
    }
}

struct Member {
    group: Arc<Group>,
    client: Client,
    index: u8,
    id: StrBytes,
    epoch: i32,
    /// The next offset of each owned partition.
    positions: BTreeMap<i32, i64>,
    /// The offset of each released partition's late commits.
    released: BTreeMap<i32, i64>,
}

impl Member {
    async fn run(mut self) {
        loop {
            let ended = if self.group.name == CLASSIC {
                self.classic_generation().await
            } else {
                self.consumer_session().await
            };
            info!(target: "simulation", group = self.group.name, index = self.index, ?ended, "rejoining");
            sleep(POLL).await;
        }
    }

    /// Processes a record of each owned partition, and commits. A refused commit is ignored.
    async fn work(&mut self) {
        sleep(self.group.cluster.random_ms(20, 500)).await;
        for (partition, offset) in self.positions.clone() {
            self.group.process(partition, offset);
            self.positions.insert(partition, offset + 1);
            self.commit(partition, offset + 1).await;
        }
        for (partition, offset) in self.released.clone() {
            if !self.group.has_processed(offset - LATE + STRIDE) {
                self.commit(partition, offset).await;
            }
        }
    }

    async fn commit(&mut self, partition: i32, offset: i64) {
        let request = consumer::commit_request(self.group.name, &[(LEDGER, partition)], offset)
            .with_generation_id_or_member_epoch(self.epoch)
            .with_member_id(self.id.clone());
        let to = self.group.coordinator();
        self.client.try_once(&to, 9, &request).await;
    }

    /// Applies an assignment. Returns whether it has revoked a partition.
    async fn assign(&mut self, partitions: Vec<i32>) -> bool {
        let revokes = self.positions.keys().any(|it| !partitions.contains(it));
        if revokes {
            self.work().await;
        }
        let before = std::mem::take(&mut self.positions);
        for (partition, offset) in &before {
            self.released
                .insert(*partition, offset - offset % STRIDE + LATE);
        }
        for partition in partitions {
            self.released.remove(&partition);
            let offset = match before.get(&partition) {
                Some(offset) => *offset,
                None => {
                    consumer::committed_offset(&mut self.client, self.group.name, partition).await
                }
            };
            self.positions.insert(partition, offset.max(0));
        }
        revokes
    }

    async fn classic_generation(&mut self) -> Result<(), ResponseError> {
        let (group, to) = (self.group.id(), self.group.coordinator());
        let listed = |index: u8| [ONE_PARTITION, &[index][..]].concat();
        let owned = if self.positions.is_empty() {
            NO_PARTITIONS.to_vec()
        } else {
            listed(self.index)
        };
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(str_bytes("cooperative-sticky"))
            .with_metadata(Bytes::from(
                [SUBSCRIPTION, &[self.index][..], &owned[..]].concat(),
            ));
        let join = JoinGroupRequest::default()
            .with_group_id(group.clone())
            .with_session_timeout_ms(TIMEOUT_MS)
            .with_rebalance_timeout_ms(TIMEOUT_MS)
            .with_member_id(self.id.clone())
            .with_protocol_type(str_bytes("consumer"))
            .with_protocols(vec![protocol]);
        let reply = self
            .client
            .request(to.clone(), 5, &join, |it| it.error_code)
            .await;
        match reply.error {
            Some(ResponseError::MemberIdRequired) => self.id = reply.response.member_id.clone(),
            Some(ResponseError::UnknownMemberId) => self.id = StrBytes::default(),
            _ => {}
        }
        let joined = reply.into_result()?;
        self.epoch = joined.generation_id;
        let mut sync = SyncGroupRequest::default()
            .with_group_id(group.clone())
            .with_generation_id(self.epoch)
            .with_member_id(self.id.clone());
        for member in joined.members {
            let assignment = [
                vec![0; 2],
                listed(member.metadata[SUBSCRIPTION.len()]),
                vec![0; 4],
            ];
            let assignment = SyncGroupRequestAssignment::default()
                .with_member_id(member.member_id)
                .with_assignment(Bytes::from(assignment.concat()));
            sync.assignments.push(assignment);
        }
        let reply = self
            .client
            .request(to.clone(), 3, &sync, |it| it.error_code)
            .await;
        let is_assigned = reply.into_result()?.assignment[2..].starts_with(ONE_PARTITION);
        let partitions = Vec::from_iter(is_assigned.then_some(i32::from(self.index)));
        // Sometimes the response is lost, and the member rejoins with its partition.
        if self.group.cluster.fails(6) || self.assign(partitions).await {
            return Ok(());
        }
        let heartbeat = HeartbeatRequest::default()
            .with_group_id(group)
            .with_generation_id(self.epoch)
            .with_member_id(self.id.clone());
        loop {
            self.work().await;
            let reply = self
                .client
                .request(to.clone(), 3, &heartbeat, |it| it.error_code)
                .await;
            reply.into_result()?;
        }
    }

    async fn consumer_session(&mut self) -> Result<(), ResponseError> {
        (self.id, self.epoch) = (str_bytes(&format!("member-{}", self.index)), 0);
        self.positions.clear();
        let mut owned: Vec<TopicPartitions> = Vec::new();
        loop {
            let heartbeat = ConsumerGroupHeartbeatRequest::default()
                .with_group_id(self.group.id())
                .with_member_id(self.id.clone())
                .with_member_epoch(self.epoch)
                .with_rebalance_timeout_ms(TIMEOUT_MS)
                .with_subscribed_topic_names(Some(vec![topic_name(LEDGER)]))
                .with_topic_partitions(Some(owned.clone()));
            let to = self.group.coordinator();
            let reply = self
                .client
                .request(to, 1, &heartbeat, |it| it.error_code)
                .await;
            let response = reply.into_result()?;
            self.epoch = response.member_epoch;
            if let Some(assignment) = response.assignment {
                let mut partitions = Vec::new();
                owned.clear();
                for topic in assignment.topic_partitions {
                    partitions.extend_from_slice(&topic.partitions);
                    let reported = TopicPartitions::default().with_topic_id(topic.topic_id);
                    owned.push(reported.with_partitions(topic.partitions));
                }
                self.assign(partitions).await;
            }
            self.work().await;
        }
    }
}

#[test]
fn running_groups_continue_at_the_target_of_each_reset() {
    assert_all_pass(SEED_BASE, SEEDS);
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_scenario_finds_each_planted_bug() {
    for (bug, violation) in [
        ("drain-early", "a reset was undone"),
        ("ignore-pause-fence", "while it was drained"),
    ] {
        let test = "running_groups_continue";
        let is_found = crate::seeds::finds_bug(test, bug, violation, &[("SIM_SEEDS", "10")]);
        assert!(is_found, "{bug} was not found");
    }
}
