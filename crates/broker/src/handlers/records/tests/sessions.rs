//! Tests that fetches skip idle partitions, and that skipping never changes a response.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_auth::authorizer::Authorizer;
use drave_config::{AuthorizerMode, Config};
use drave_metadata::state::acls::{Acl, Operation, PatternType, Permission, ResourceType};
use drave_metadata::state::command::Command;
use drave_protocol::fetch::{
    FetchPartition, FetchPartitionResponse, FetchRequest, FetchResponse, FetchTopic, ForgottenTopic,
};
use drave_protocol::marker::Marker;
use futures_util::FutureExt;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::{DeleteRecordsRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use super::cluster::*;
use super::leadership::start_three;
use crate::handlers::context::Context;
use crate::handlers::records::delete_records::delete_records;
use crate::handlers::records::fetch::{PARTITIONS_READ, fetch};

const TOPICS: [&str; 2] = ["plain", "strict"];
const PARTITIONS: i32 = 6;

type Key = (&'static str, i32);
type Responses = BTreeMap<Key, FetchPartitionResponse>;

/// A consumer with a fetch session.
struct Session {
    context: Context,
    /// The next request, with the changes since the last one.
    next: FetchRequest,
    positions: BTreeMap<Key, FetchPartition>,
    /// The log start offset, last stable offset and high watermark last returned for each
    /// partition.
    known: BTreeMap<Key, [i64; 3]>,
}

fn offsets(it: &FetchPartitionResponse) -> [i64; 3] {
    [
        it.log_start_offset,
        it.last_stable_offset,
        it.high_watermark,
    ]
}

fn by_key(response: FetchResponse) -> Responses {
    assert_eq!(response.error_code, 0);
    let mut all = Responses::new();
    for topic in response.topics {
        let known = TOPICS.into_iter().find(|it| name(it) == topic.topic);
        for partition in topic.partitions {
            let key = (known.expect("requested"), partition.index);
            assert!(all.insert(key, partition).is_none(), "{key:?} twice");
        }
    }
    all
}

fn listed((topic, _): Key, partition: &FetchPartition) -> FetchTopic {
    FetchTopic {
        topic: name(topic),
        partitions: vec![partition.clone()],
    }
}

impl Session {
    fn of(keys: impl Iterator<Item = Key>) -> Session {
        let mut session = Session {
            context: client(FETCH),
            next: FetchRequest {
                session_epoch: 0,
                topics: Vec::new(),
                ..from("", 0, 0)
            },
            positions: BTreeMap::new(),
            known: BTreeMap::new(),
        };
        keys.for_each(|key| session.change(key, |_| ()));
        session
    }

    fn change(&mut self, key: Key, change: impl FnOnce(&mut FetchPartition)) {
        let new = || from(key.0, key.1, 0).topics[0].partitions[0].clone();
        let position = self.positions.entry(key).or_insert_with(new);
        change(position);
        self.next.topics.push(listed(key, position));
    }

    fn forget(&mut self, key: Key) {
        self.positions.remove(&key);
        self.known.remove(&key);
        self.next.forgotten_topics.push(ForgottenTopic {
            topic: name(key.0),
            partitions: vec![key.1],
        });
    }

    fn take_request(&mut self) -> FetchRequest {
        let request = self.next.clone();
        self.next.session_epoch += 1;
        self.next.topics.clear();
        self.next.forgotten_topics.clear();
        request
    }

    fn received(&mut self, response: FetchResponse) -> Responses {
        assert_ne!(response.session_id, 0);
        self.next.session_id = response.session_id;
        let all = by_key(response);
        (self.known).extend(all.iter().map(|(key, it)| (*key, offsets(it))));
        all
    }

    async fn fetch(&mut self, broker: &Cluster) -> Responses {
        let request = self.take_request();
        let response = fetch(&broker.partitions, &no_remote(), &self.context, request).await;
        self.received(response)
    }

    /// The next response according to a fetch without a session, which reads all partitions.
    async fn expected(&self, broker: &Cluster) -> Responses {
        let positions = self.positions.iter();
        let request = FetchRequest {
            read_committed: self.next.read_committed,
            topics: positions.map(|(key, it)| listed(*key, it)).collect(),
            ..from("", 0, 0)
        };
        let mut all = by_key(fetch(&broker.partitions, &no_remote(), &self.context, request).await);
        all.retain(|key, it| {
            let has_error = it.error_code != 0 || it.diverging_epoch.is_some();
            has_error || !it.records.is_empty() || self.known.get(key) != Some(&offsets(it))
        });
        all
    }

    /// Fetches, and compares the response with a read of all partitions. Returns `None` if an
    /// election or a metadata change has interfered.
    async fn check(&mut self, broker: &Cluster, step: &str) -> Option<Responses> {
        let (before, request) = (self.expected(broker).await, self.take_request());
        let is_limited = request.max_bytes == 1;
        let response = fetch(&broker.partitions, &no_remote(), &self.context, request).await;
        let mut expected = self.expected(broker).await;
        let is_stable = before == expected;
        let known = self.known.clone();
        let actual = self.received(response);
        if !is_stable {
            return None;
        }
        if is_limited {
            let has_records = |all: &Responses| all.values().any(|it| !it.records.is_empty());
            assert_eq!(has_records(&actual), has_records(&expected), "{step}");
            expected.retain(|key, it| {
                let is_served = actual.get(key).is_some_and(|it| !it.records.is_empty());
                is_served || it.records.is_empty() || known.get(key) != Some(&offsets(it))
            });
            assert!(actual.keys().eq(expected.keys()), "{step}");
        } else {
            assert_eq!(actual, expected, "{step}");
        }
        Some(actual)
    }
}

/// Three brokers, and a consumer that fetches from the first broker.
struct Model {
    brokers: Vec<Cluster>,
    session: Session,
    authorizer: Arc<Authorizer>,
    random: StdRng,
    /// The producer id of the next transaction.
    producer: i64,
    transactions: BTreeMap<Key, i64>,
}

impl Model {
    async fn start(seed: u64) -> Model {
        let brokers = start_three().await;
        let config = Config {
            authorizer: Some(AuthorizerMode::On),
            allow_everyone_if_no_acl_found: true,
            ..Config::default()
        };
        let keys = TOPICS.map(|topic| (0..PARTITIONS).map(move |index| (topic, index)));
        let mut model = Model {
            authorizer: Arc::new(Authorizer::new(&config, brokers[0].metadata.watch())),
            brokers,
            session: Session::of(keys.into_iter().flatten()),
            random: StdRng::seed_from_u64(seed),
            producer: 1,
            transactions: BTreeMap::new(),
        };
        for topic in TOPICS {
            model.create(topic).await;
        }
        model.authenticate(false);
        model
    }

    async fn create(&self, topic: &str) {
        let needed = if topic == "strict" { "3" } else { "1" };
        let (broker, configs) = (&self.brokers[0], [("min.insync.replicas", needed)]);
        (broker.create_replicated(topic, PARTITIONS as u32, 3, &configs)).await;
        let deadline = Instant::now() + Duration::from_secs(30);
        let topics = [topic.into()];
        broker.partitions.wait_for_leaders(&topics, deadline).await;
    }

    fn authenticate(&mut self, has_role: bool) {
        let roles = has_role.then(|| "Role:reader".to_owned());
        let (context, roles) = (&mut self.session.context, roles.into_iter().collect());
        context.permissions =
            (self.authorizer).permissions_with_roles("User:a".into(), context.client.ip(), roles);
    }

    fn leader(&self, (topic, index): Key) -> Option<&Cluster> {
        self.brokers.iter().find(|broker| {
            let replica = broker.partitions.partition(topic, index);
            replica.is_some_and(|it| it.serving_epoch().is_some())
        })
    }

    /// Applies a random change to the cluster. The change is allowed to fail.
    async fn change_cluster(&mut self, key: Key) -> Option<()> {
        let (kind, flag) = (
            self.random.random_range(0..40),
            self.random.random_bool(0.5),
        );
        let (topic, index) = key;
        let replica = self.leader(key)?.partitions.partition(topic, index)?;
        let metadata = &self.brokers[0].metadata;
        match kind {
            0 => {
                let id = metadata.image().topics.get(topic)?.id;
                metadata.submit(Command::DeleteTopic { id }).await.ok()?;
                self.session.check(&self.brokers[0], "deletion").await;
                self.create(topic).await;
            }
            1..4 => {
                let acls = vec![Acl {
                    resource_type: ResourceType::Topic,
                    pattern: PatternType::Literal,
                    name: topic.to_owned(),
                    principal: "Role:reader".to_owned(),
                    host: "*".to_owned(),
                    operation: Operation::Read,
                    permission: Permission::Allow,
                }];
                let (add, remove) = if flag { (acls, vec![]) } else { (vec![], acls) };
                (metadata.submit(Command::AlterAcls { add, remove }).await).ok()?;
            }
            4..8 => {
                let to = flag.then(|| self.brokers[0].raft.replica());
                let leader = &self.leader(key)?.raft;
                let to = to.filter(|to| *to != leader.replica());
                (leader.transfer_group_leadership(replica.group(), to, Duration::from_secs(5)))
                    .await;
            }
            8..14 => {
                let partition = DeleteRecordsPartition::default()
                    .with_partition_index(index)
                    .with_offset(-1);
                let topic = DeleteRecordsTopic::default()
                    .with_name(TopicName(StrBytes::from_static_str(topic)))
                    .with_partitions(vec![partition]);
                let request = DeleteRecordsRequest::default().with_topics(vec![topic]);
                delete_records(self.leader(key)?.partitions.clone(), client(2), request).await;
            }
            14..26 if self.transactions.contains_key(&key) => {
                let marker = Marker {
                    producer_id: self.transactions.remove(&key)?,
                    producer_epoch: 0,
                    coordinator_epoch: 0,
                    committed: flag,
                };
                replica.end_transaction(marker, None).await.ok()?;
            }
            14..26 => {
                self.producer += 1;
                self.transactions.insert(key, self.producer);
                let records = batch(Sent {
                    producer: self.producer,
                    sequence: 0,
                    transactional: true,
                    ..plain(now_ms(), 1)
                });
                self.leader(key)?
                    .begin_in(Some("t"), topic, index, -1, records)
                    .await;
            }
            _ => {
                let records = batch(plain(now_ms(), 1));
                self.leader(key)?.begin(topic, index, -1, records).await;
            }
        }
        Some(())
    }

    /// Applies a random change to the consumer.
    fn change_consumer(&mut self, key: Key) {
        let (session, broker) = (&mut self.session, &self.brokers[0]);
        let epoch = broker.partitions.partition(key.0, key.1);
        let epoch = epoch.and_then(|it| it.serving_epoch()).unwrap_or(-1);
        let flag = self.random.random_bool(0.5);
        match self.random.random_range(0..10) {
            0 => session.forget(key),
            1 => session.change(key, |it| it.fetch_offset = i64::from(flag) * 1_000),
            2 => session.change(key, |it| it.current_leader_epoch = epoch),
            3 => session.change(key, |it| it.last_fetched_epoch = epoch + i32::from(flag)),
            4 => session.next.read_committed = flag,
            5 => session.next.max_bytes = if flag { 1 } else { 1 << 20 },
            6 => self.authenticate(flag),
            7 => {
                // Cancel a long-polling fetch after its first read of the partitions.
                let request = FetchRequest {
                    min_bytes: i32::MAX,
                    max_wait_ms: 60_000,
                    ..session.take_request()
                };
                let remote = no_remote();
                let response = fetch(&broker.partitions, &remote, &session.context, request);
                if let Some(response) = response.now_or_never() {
                    session.received(response);
                }
            }
            _ => session.change(key, |_| ()),
        }
    }

    /// Moves most returned partitions' fetch offsets to the log end, so that they become idle.
    fn consume(&mut self, responses: &Responses) {
        for (key, response) in responses {
            let replica = self.brokers[0].partitions.partition(key.0, key.1);
            let Some(ends) = replica.map(|it| it.view.offsets()) else {
                continue;
            };
            let is_failed = response.error_code != 0 || response.diverging_epoch.is_some();
            if (is_failed || !response.records.is_empty()) && self.random.random_bool(0.7) {
                let is_committed = self.session.next.read_committed;
                self.session.change(*key, |it| {
                    (it.current_leader_epoch, it.last_fetched_epoch) = (-1, -1);
                    it.fetch_offset = if is_committed {
                        ends.last_stable_offset
                    } else {
                        ends.high_watermark
                    };
                });
            }
        }
    }
}

async fn compare_with_full_reads(seed: u64) {
    const STEPS: usize = 600;
    let mut model = Model::start(seed).await;
    let mut compared = 0;
    for step in 0..STEPS {
        let step = format!("seed {seed}, step {step}");
        if let Some(responses) = model.session.check(&model.brokers[0], &step).await {
            compared += 1;
            model.consume(&responses);
        }
        let topic = TOPICS[model.random.random_range(0..TOPICS.len())];
        let key = (topic, model.random.random_range(0..PARTITIONS));
        match model.random.random_range(0..4) {
            0 | 1 => drop(model.change_cluster(key).await),
            2 => model.change_consumer(key),
            _ => {}
        }
    }
    assert!(compared > STEPS / 2, "only {compared} comparisons");
    for broker in &model.brokers {
        broker.raft.shutdown().await;
    }
}

#[tokio::test]
async fn incremental_fetches_return_the_same_data_as_full_fetches() {
    for seed in 0..2 {
        compare_with_full_reads(seed).await;
    }
}

/// Neither the log nor the metadata changes when a leader loses its quorum.
#[tokio::test]
async fn an_idle_session_reports_the_loss_of_the_quorum() {
    let mut brokers = start_three().await;
    brokers[0].create_replicated("plain", 1, 3, &[]).await;
    let is_served = |broker: &Cluster| {
        let replica = broker.partitions.partition("plain", 0);
        replica.is_some_and(|it| it.serving_epoch().is_some())
    };
    let deadline = Instant::now() + Duration::from_secs(60);
    let leader = loop {
        if let Some(leader) = brokers.iter().position(is_served) {
            break brokers.remove(leader);
        }
        assert!(Instant::now() < deadline, "no leader");
        sleep(Duration::from_millis(20)).await;
    };
    let mut session = Session::of([("plain", 0)].into_iter());
    session.fetch(&leader).await;
    tokio::join!(brokers[0].raft.shutdown(), brokers[1].raft.shutdown());
    while is_served(&leader) {
        assert!(Instant::now() < deadline, "the leader keeps serving");
        session.fetch(&leader).await;
        sleep(Duration::from_millis(20)).await;
    }
    let codes = session.fetch(&leader).await.into_values();
    let codes: Vec<i16> = codes.map(|it| it.error_code).collect();
    assert_eq!(codes, [ResponseError::NotLeaderOrFollower.code()]);
    leader.raft.shutdown().await;
}

/// Returns the minimum number of partitions read in 5 rounds. This excludes rounds in which a
/// periodic full scan or a metadata change caused extra reads.
async fn fewest_reads(mut round: impl AsyncFnMut(i32)) -> usize {
    let mut fewest = usize::MAX;
    for number in 0..5 {
        PARTITIONS_READ.set(0);
        round(number).await;
        fewest = fewest.min(PARTITIONS_READ.get());
    }
    fewest
}

/// Starts a long-polling fetch, and then produces a record to one partition.
async fn woken(cluster: &Cluster, mut request: FetchRequest, index: i32) -> FetchResponse {
    request.max_wait_ms = 600_000;
    let records = batch(plain(now_ms(), 1));
    let produce = async { cluster.begin("plain", index, -1, records).await };
    let both = async { tokio::join!(biased; cluster.fetch(request), produce) };
    (timeout(Duration::from_secs(60), both).await.expect("woken")).0
}

#[tokio::test]
async fn a_fetch_reads_only_the_partitions_that_have_changed() {
    const COUNT: i32 = 30;
    let cluster = Cluster::start().await;
    cluster.create("plain", COUNT as u32, &[]).await;
    let new_session = || Session::of((0..COUNT).map(|index| ("plain", index)));
    let mut session = new_session();
    assert_eq!(session.fetch(&cluster).await.len(), COUNT as usize);
    let empty = async |_| assert!(session.fetch(&cluster).await.is_empty());
    assert_eq!(fewest_reads(empty).await, 0);

    session.next.max_wait_ms = 1;
    let expired = async |_| assert!(session.fetch(&cluster).await.is_empty());
    assert_eq!(fewest_reads(expired).await, 0);

    let one_record = async |index| {
        let response = woken(&cluster, session.take_request(), index).await;
        assert!(session.received(response).keys().eq([&("plain", index)]));
        session.change(("plain", index), |it| it.fetch_offset = 1);
    };
    assert_eq!(fewest_reads(one_record).await, 1);

    let without_session = async |index| {
        let mut request = new_session().next;
        request.session_epoch = -1;
        for topic in &mut request.topics {
            let partition = &mut topic.partitions[0];
            partition.fetch_offset = i64::from(partition.index < 5 + index);
        }
        let all = by_key(woken(&cluster, request, 5 + index).await);
        assert_eq!(all.len(), COUNT as usize);
        assert_eq!(base_offsets(&all[&("plain", 5 + index)]), [0]);
    };
    assert_eq!(fewest_reads(without_session).await, COUNT as usize + 1);
    cluster.raft.shutdown().await;
}

#[tokio::test]
async fn idle_partitions_count_as_fetched_until_removed_from_the_session() {
    let cluster = Cluster::start().await;
    cluster.create("plain", 2, &[]).await;
    let mut session = Session::of([("plain", 0), ("plain", 1)].into_iter());
    session.fetch(&cluster).await;
    session.forget(("plain", 1));
    sleep(Duration::from_millis(5)).await;
    let before_ms = cluster.partitions.now_ms();
    session.fetch(&cluster).await;
    let is_recent = |index| {
        let replica = cluster.partitions.partition("plain", index).expect("open");
        replica.readers.at(before_ms)[0].fetched_ms_ago == 0
    };
    assert_eq!((is_recent(0), is_recent(1)), (true, false));
    cluster.raft.shutdown().await;
}
