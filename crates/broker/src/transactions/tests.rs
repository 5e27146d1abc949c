//! Tests of transactions on one broker, with real Raft groups on an in-memory disk.

use std::time::Duration;

use drave_groups::GroupsConfig;
use drave_groups::transactions::{
    EndTransaction, InitProducer, TransactionRecord, TransactionState,
};
use drave_metadata::Settings;
use drave_metadata::controller::planning::{Assignment, NewTopic};
use drave_metadata::state::feature_level::KNOWN;
use drave_metadata::state::image::{COORDINATOR_GROUP_MIN, Endpoint, Image, Placement};
use drave_partition::disk::Disk;
use drave_raft::quorum_loss::TERMS_AHEAD;
use drave_raft::{GroupId, HostPort, NodeConfig, ReplicaId};
use drave_storage::memory::Sync;
use drave_storage::{MemoryDisk, SharedStore};
use futures_util::FutureExt;
use futures_util::future::{join_all, select_all};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::locked_id::LockedId;
use super::*;

const ID: &str = "payments";
const TOPIC: &str = "orders";
const LONG: Duration = Duration::from_secs(20);

struct Broker {
    /// With [`Sync::Manual`], nothing is committed while this lock is held.
    syncs: Arc<Mutex<MemoryDisk>>,
    metadata: Arc<Metadata>,
    groups: Arc<Groups>,
    partitions: Arc<Partitions>,
    transactions: Arc<Transactions>,
}

/// Polls until `find` returns a value.
async fn eventually<T>(what: &str, find: impl AsyncFn() -> Option<T>) -> T {
    let deadline = Instant::now() + LONG;
    loop {
        if let Some(found) = find().await {
            return found;
        }
        assert!(Instant::now() < deadline, "{what}");
        sleep(Duration::from_millis(10)).await;
    }
}

impl Broker {
    /// Starts a broker whose topic has two partitions.
    async fn start() -> Broker {
        Broker::with_disk(Sync::Always).await
    }

    async fn with_disk(sync: Sync) -> Broker {
        let disk = MemoryDisk::new(sync);
        let store: SharedStore = Arc::new(disk.clone());
        let syncs = Arc::new(Mutex::new(disk));
        let synced = syncs.clone();
        tokio::spawn(async move {
            loop {
                synced.lock().await.sync();
                sleep(Duration::from_millis(1)).await;
            }
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let peer_address: HostPort = listener.local_addr().expect("bound").into();
        let node = NodeConfig {
            replica: ReplicaId {
                broker: 1,
                directory: 7,
            },
            directory: None,
            cluster_id: None,
            peers: vec![(1, peer_address.clone())],
            listener,
            peer_dead_after: Duration::from_secs(1),
            peers_max: 16,
            levels: KNOWN,
            security: None,
        };
        let raft = RaftNode::start(node, store.clone()).await.expect("a node");
        let settings = Settings {
            endpoints: vec![Endpoint::of("localhost:9092".parse().expect("an address"))],
            peer_address: peer_address.clone(),
            rack: None,
            peers: vec![(1, peer_address)],
            coordinator_groups: 1,
            default_replication_factor: 0,
            partitions_max: 1_000,
            no_bootstrap_reason: None,
        };
        let formed = Box::new(|_| Ok(()));
        let metadata = Metadata::start(settings, raft.clone(), store.clone(), formed).await;
        let metadata = metadata.expect("metadata");
        let config = Arc::new(Config::default());
        let (groups, _task) =
            Groups::start(raft.clone(), metadata.watch(), GroupsConfig::default());
        let disk = Disk::new(&std::env::temp_dir(), 1, Some(0)).expect("a disk");
        let partitions =
            Partitions::start(config.clone(), raft.clone(), store, metadata.clone(), disk);
        let (transactions, _upkeep) = Transactions::start(
            &config,
            raft,
            metadata.clone(),
            groups.clone(),
            partitions.clone(),
        );
        let broker = Broker {
            syncs,
            metadata,
            groups,
            partitions,
            transactions,
        };
        broker.create_topic().await;
        broker
    }

    async fn create_topic(&self) {
        let new = NewTopic {
            name: TOPIC.into(),
            id: Uuid::new_v4(),
            partitions: Assignment::Automatic {
                partitions: 2,
                replication_factor: 1,
            },
            configs: Default::default(),
        };
        eventually("partitions with leaders", async || {
            let topics = vec![new.clone()];
            drop(self.metadata.create_topics(topics, false, LONG).await);
            let leads = |index| {
                let replica = self.partitions.partition(TOPIC, index)?;
                replica.serving_epoch()
            };
            leads(0).and(leads(1))
        })
        .await;
    }

    async fn init(&self, timeout_ms: i32) -> TransactionalProducer {
        let request = InitProducer {
            recovered_at_ms: None,
            timeout_ms,
            expected: None,
        };
        let producer = eventually("a coordinator", async || {
            let producer = self.transactions.init_producer(ID, request).await;
            producer.ok()
        });
        producer_of(producer.await)
    }

    async fn end(&self, producer: &TransactionalProducer) -> Result<Producer, ResponseError> {
        let request = EndTransaction {
            producer: producer.producer(),
            committed: true,
            bumps_epoch: true,
        };
        self.transactions.end(ID, request).await
    }

    fn coordinator(&self) -> Arc<Coordinator> {
        self.groups.coordinator(ID).expect("the coordinator")
    }

    async fn lock(&self) -> LockedId {
        let lock = self.transactions.locks.lock(ID).await;
        LockedId::new(&self.transactions, &self.coordinator(), lock).expect("it leads")
    }

    async fn add(
        &self,
        producer: &TransactionalProducer,
        group: &str,
    ) -> Result<u64, ResponseError> {
        let added = Participants::of_group(group);
        self.transactions.add(producer, &added).await
    }

    /// The index of the last entry in the coordinator's log, whether it is committed or not.
    fn last_index(&self) -> u64 {
        self.coordinator()
            .replica()
            .status()
            .last_index
            .unwrap_or(0)
    }

    fn record(&self) -> TransactionRecord {
        let record = self
            .coordinator()
            .read_transactions(|stored| stored.get(ID).cloned());
        record.expect("it leads").expect("a record")
    }

    async fn wait_for(&self, state: TransactionState) {
        let reached = async || (self.record().state == state).then_some(());
        eventually(state.name(), reached).await;
    }

    /// Offsets after the last records of both partitions.
    fn ends(&self) -> [i64; 2] {
        [0, 1].map(|index| {
            let replica = self.partitions.partition(TOPIC, index);
            replica.expect("a replica").view.high_watermark()
        })
    }
}

fn producer_of(Producer { id, epoch }: Producer) -> TransactionalProducer {
    TransactionalProducer {
        transactional_id: ID.into(),
        producer_id: id,
        producer_epoch: epoch,
    }
}

fn partition(partition: i32) -> Vec<TopicPartition> {
    let topic = TOPIC.into();
    vec![TopicPartition { topic, partition }]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_partition_contains_the_marker_when_end_txn_returns() {
    let broker = Broker::start().await;
    let transactions = &broker.transactions;
    let mut producer = broker.init(60_000).await;
    for round in 1..=5 {
        transactions
            .verify(&producer, partition(0), true)
            .await
            .unwrap();
        let checked = transactions.verify(&producer, partition(1), false).await;
        assert_eq!(checked, Err(ResponseError::TransactionAbortable));
        transactions
            .verify(&producer, partition(1), true)
            .await
            .unwrap();
        transactions
            .verify(&producer, partition(1), false)
            .await
            .unwrap();
        transactions.add_group(&producer, "readers").await.unwrap();
        transactions
            .verify_group(&producer, "readers")
            .await
            .unwrap();
        let next = broker.end(&producer).await.unwrap();
        assert_eq!(broker.ends(), [round, round]);
        assert_eq!(broker.end(&producer).await, Ok(next), "a retry");
        producer = producer_of(next);
    }
    broker.wait_for(TransactionState::CompleteCommit).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_coordinator_completes_a_prepared_transaction() {
    let broker = Broker::start().await;
    let producer = broker.init(60_000).await;
    let transactions = &broker.transactions;
    transactions
        .verify(&producer, partition(0), true)
        .await
        .unwrap();
    let open = broker.record();
    let prepared = TransactionRecord {
        revision: open.revision + 1,
        state: TransactionState::PrepareCommit,
        ..open
    };
    broker.lock().await.store(&prepared).await.unwrap();
    broker.wait_for(TransactionState::CompleteCommit).await;
    assert_eq!(broker.ends(), [1, 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_abandoned_transaction_is_aborted() {
    let broker = Broker::start().await;
    let producer = broker.init(100).await;
    let transactions = &broker.transactions;
    transactions
        .verify(&producer, partition(0), true)
        .await
        .unwrap();
    broker.wait_for(TransactionState::CompleteAbort).await;
    assert_eq!(broker.ends(), [1, 0]);
    let fenced = transactions.verify(&producer, partition(0), true).await;
    assert_eq!(fenced, Err(ResponseError::ProducerFenced));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_for_one_transactional_id_are_serialized() {
    let broker = Broker::start().await;
    let producer = broker.init(60_000).await;
    let transactions = &broker.transactions;
    transactions
        .verify(&producer, partition(0), true)
        .await
        .unwrap();
    // Each request aborts the previous request's transaction, and gets its own epoch.
    let request = InitProducer {
        recovered_at_ms: None,
        timeout_ms: 60_000,
        expected: None,
    };
    let inits = (0..20).map(|_| transactions.init_producer(ID, request));
    let mut epochs: Vec<i16> = join_all(inits)
        .await
        .into_iter()
        .map(|producer| producer.expect("a producer").epoch)
        .collect();
    epochs.sort_unstable();
    epochs.dedup();
    assert_eq!(epochs.len(), 20);
    assert_eq!(broker.ends(), [1, 0]);
}

#[tokio::test]
async fn a_completion_and_three_additions_await_their_commits_together() {
    let broker = Broker::with_disk(Sync::Manual).await;
    let producer = broker.init(60_000).await;
    // Without participants, no marker needs the disk.
    let prepared = TransactionRecord {
        revision: 2,
        state: TransactionState::PrepareCommit,
        ..broker.record()
    };
    let mut turn = broker.lock().await;
    turn.store(&prepared).await.unwrap();
    let (stalled, before) = (broker.syncs.lock().await, broker.last_index());
    turn.finish(prepared).await.unwrap();
    let mut additions = ["a", "b", "c", "c"].map(|group| Box::pin(broker.add(&producer, group)));
    let appended = async || (broker.last_index() == before + 4).then_some(());
    tokio::select! {
        (result, ..) = select_all(&mut additions) => panic!("{result:?} before the commit"),
        () = eventually("four entries", appended) => {}
    }
    let quiescence = broker.coordinator().pause_commits(Duration::ZERO).await;
    assert_eq!(quiescence, None, "a backup must wait for the completion");
    drop(stalled);
    assert_eq!(join_all(additions).await, [4, 5, 6, 6].map(Ok));
    assert_eq!(broker.record().participants.groups.len(), 3);
    assert!(broker.coordinator().pause_commits(LONG).await.is_some());
}

/// The first addition would compete with the commit's record. The second addition would then have
/// the next revision, and reopen the committed transaction.
#[tokio::test]
async fn additions_do_not_bypass_the_record_of_a_cancelled_request() {
    let broker = Broker::with_disk(Sync::Manual).await;
    let producer = broker.init(60_000).await;
    broker.add(&producer, "a").await.unwrap();
    let (stalled, before) = (broker.syncs.lock().await, broker.last_index());
    let appended = async || (broker.last_index() > before).then_some(());
    tokio::select! {
        result = broker.end(&producer) => panic!("{result:?} before the commit"),
        () = eventually("the commit's entry", appended) => {}
    }
    let mut additions = join_all(["b", "c"].map(|group| broker.add(&producer, group)));
    assert_eq!((&mut additions).now_or_never(), None);
    drop(stalled);
    let results = additions.await;
    assert!(results.iter().all(Result::is_err), "{results:?}");
    broker.wait_for(TransactionState::CompleteCommit).await;
}

#[tokio::test]
async fn a_record_from_another_term_is_not_stored() {
    let broker = Broker::start().await;
    broker.init(60_000).await;
    let (coordinator, mut record) = (broker.coordinator(), broker.record());
    record.revision += 1;
    let term = coordinator.replica().ready_term().unwrap();
    for (term, expected) in [
        (term - 1, Err(ResponseError::NotCoordinator)),
        (term, Ok(())),
    ] {
        let submitted = coordinator.submit_transaction(term, ID, record.clone(), usize::MAX);
        let submitted = submitted.await.unwrap();
        submitted.settle(|it| assert_eq!(it, expected)).await;
    }
}

#[tokio::test]
async fn a_recovered_coordinator_that_lacks_voters_only_completes_transactions() {
    let broker = Broker::start().await;
    let (raft, group) = (
        &broker.transactions.raft,
        GroupId(COORDINATOR_GROUP_MIN + 1),
    );
    // A second coordinator, whose placement the test controls.
    let placed_on = |brokers: u32| {
        let replicas = (1..=brokers).map(|broker| ReplicaId {
            broker,
            ..raft.replica()
        });
        let mut image = Image::clone(&broker.metadata.image());
        image.coordinators = Arc::new(vec![
            Placement::new(COORDINATOR_GROUP_MIN, Vec::new()),
            Placement::new(group.0, replicas.collect()),
        ]);
        Arc::new(image)
    };
    let (images, image) = watch::channel(placed_on(1));
    let (groups, opener) = Groups::start(raft.clone(), image, GroupsConfig::default());
    opener.abort();
    assert!(groups.restart_empty(group, TERMS_AHEAD).await);
    let coordinator = groups.with_raft_group(group).unwrap();
    eventually("a leader", async || coordinator.epoch().ok()).await;
    let lock = broker.transactions.locks.lock(ID).await;
    let mut turn = LockedId::new(&broker.transactions, &coordinator, lock).unwrap();
    let refused = Err(ResponseError::CoordinatorNotAvailable);
    for (revision, state, brokers, expected) in [
        (1, TransactionState::PrepareCommit, 1, Ok(())),
        (2, TransactionState::CompleteCommit, 3, Ok(())),
        (3, TransactionState::Empty, 3, refused),
    ] {
        images.send_replace(placed_on(brokers));
        let record = TransactionRecord {
            revision,
            state,
            ..TransactionRecord::default()
        };
        assert_eq!(turn.store(&record).await, expected, "{state:?}");
    }
}
