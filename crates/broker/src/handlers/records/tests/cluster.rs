//! The test harness: brokers on in-memory disks, and helpers that build requests.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use drave_auth::authorizer::Permissions;
use drave_base::failed_batches::FailedBatches;
use drave_config::Config;
use drave_metadata::controller::planning::{Assignment, NewTopic};
use drave_metadata::state::feature_level::KNOWN;
use drave_metadata::state::image::Endpoint;
use drave_metadata::{Metadata, Settings};
use drave_partition::disk::Disk;
use drave_partition::{Partition, Partitions};
use drave_protocol::fetch::{
    FetchPartition, FetchPartitionResponse, FetchRequest, FetchResponse, FetchTopic,
};
use drave_protocol::marker::Marker;
use drave_protocol::produce::{
    ProducePartition, ProducePartitionResponse, ProduceRequest, ProduceTopic,
};
use drave_protocol::record_batch::BatchHeader;
use drave_protocol::wire::TopicRef;
use drave_raft::{HostPort, NodeConfig, RaftNode, ReplicaId};
use drave_storage::{MemoryDisk, SharedStore, Unpoisoned};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{ListOffsetsRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::{Compression, Record, RecordEncodeOptions, TimestampType};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use super::stub_registry::StubRegistry;
use crate::handlers::context::Context;
use crate::handlers::records::record_calls::Appending;
use crate::handlers::records::{fetch, offset_lookup, produce};
use crate::handlers::transactions::begin_transaction::TransactionCoordinator;
use crate::schema_registry::validation::SchemaValidator;
use crate::transactions::{TopicPartition, TransactionalProducer};

pub(super) fn client(version: i16) -> Context {
    Context {
        version,
        client_id: StrBytes::from_static_str("tests"),
        client: ([127, 0, 0, 1], 9).into(),
        connection: 0,
        last_fetch: Arc::default(),
        failed_batches: Arc::default(),
        has_stale_metadata: Arc::default(),
        is_closing: Arc::default(),
        permissions: Permissions::unrestricted(),
        quotas: None,
        listener: Arc::default(),
    }
}
pub(super) const PRODUCE: i16 = 11;
pub(super) const FETCH: i16 = 12;

pub(super) struct Cluster {
    pub(super) raft: Arc<RaftNode>,
    pub(super) metadata: Arc<Metadata>,
    pub(super) partitions: Arc<Partitions>,
    pub(super) coordinator: Arc<Coordinator>,
    pub(super) registry: Arc<StubRegistry>,
    pub(super) validator: Arc<SchemaValidator>,
    /// The state of the connection on which all batches arrive.
    failed_batches: Arc<FailedBatches>,
}

/// A stub coordinator that verifies every transaction, unless an error is set.
#[derive(Default)]
pub(super) struct Coordinator {
    pub(super) refusal: Mutex<Option<ResponseError>>,
    /// The marker of the producer's previous transaction, which the stub writes before it responds.
    pub(super) last_marker: Mutex<Option<(Arc<Partition>, Marker)>>,
    /// The requests received: the producer, its partitions, and whether to add them.
    pub(super) verifications: Mutex<Vec<(TransactionalProducer, Vec<i32>, bool)>>,
    /// The revision of the last verified transaction.
    revision: AtomicU64,
}

impl TransactionCoordinator for Coordinator {
    async fn verify(
        &self,
        producer: &TransactionalProducer,
        partitions: Vec<TopicPartition>,
        adds: bool,
    ) -> Result<u64, ResponseError> {
        let indexes = partitions.iter().map(|named| named.partition).collect();
        let verification = (producer.clone(), indexes, adds);
        self.verifications.lock().unpoisoned().push(verification);
        let last_marker = self.last_marker.lock().unpoisoned().take();
        if let Some((partition, marker)) = last_marker {
            partition
                .end_transaction(marker, None)
                .await
                .expect("appended");
        }
        let revision = self.revision.fetch_add(1, Ordering::Relaxed) + 1;
        self.refusal.lock().unpoisoned().map_or(Ok(revision), Err)
    }
}

pub(super) fn context(version: i16) -> Context {
    Context {
        version,
        client_id: StrBytes::default(),
        client: ([127, 0, 0, 1], 9).into(),
        connection: 0,
        last_fetch: Arc::default(),
        failed_batches: Arc::default(),
        has_stale_metadata: Arc::default(),
        is_closing: Arc::default(),
        permissions: Permissions::unrestricted(),
        quotas: None,
        listener: Arc::default(),
    }
}

pub(super) fn name(topic: &str) -> TopicRef {
    TopicRef::Name(StrBytes::from_string(topic.to_owned()))
}

impl Cluster {
    pub(super) async fn start() -> Cluster {
        Cluster::start_on(Arc::new(MemoryDisk::new(
            drave_storage::memory::Sync::Always,
        )))
        .await
    }

    pub(super) async fn start_on(store: SharedStore) -> Cluster {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let peers = vec![(1, listener.local_addr().expect("bound").into())];
        let replica = ReplicaId {
            broker: 1,
            directory: 7,
        };
        Cluster::start_broker(replica, listener, peers, store).await
    }

    /// Starts one of several brokers.
    pub(super) async fn start_broker(
        replica: ReplicaId,
        listener: TcpListener,
        peers: Vec<(u32, HostPort)>,
        store: SharedStore,
    ) -> Cluster {
        let peer_address: HostPort = listener.local_addr().expect("bound").into();
        let node = NodeConfig {
            replica,
            directory: None,
            cluster_id: None,
            peers: peers.clone(),
            listener,
            peer_dead_after: Duration::from_secs(1),
            peers_max: 16,
            levels: KNOWN,
            security: None,
        };
        let raft = RaftNode::start(node, Arc::clone(&store))
            .await
            .expect("a node");
        let settings = Settings {
            endpoints: vec![Endpoint::of("localhost:9092".parse().expect("an address"))],
            peer_address: peer_address.clone(),
            rack: None,
            peers,
            coordinator_groups: 1,
            default_replication_factor: 0,
            partitions_max: 1_000,
            no_bootstrap_reason: None,
        };
        let formed = Box::new(|_| Ok(()));
        let metadata = Metadata::start(settings, Arc::clone(&raft), Arc::clone(&store), formed)
            .await
            .expect("metadata");
        let config = Arc::new(Config {
            log_cleaner_backoff_ms: 100,
            ..Config::default()
        });
        let disk = Disk::new(&std::env::temp_dir(), 1, Some(0)).expect("a disk");
        let partitions = Partitions::start(
            config,
            Arc::clone(&raft),
            store,
            Arc::clone(&metadata),
            disk,
        );
        let registry = Arc::new(StubRegistry::default());
        Cluster {
            raft,
            metadata,
            partitions,
            coordinator: Arc::default(),
            validator: SchemaValidator::new(registry.clone()),
            registry,
            failed_batches: Arc::default(),
        }
    }

    /// The context of a Produce request.
    pub(super) fn producer(&self, version: i16) -> Context {
        Context {
            failed_batches: Arc::clone(&self.failed_batches),
            ..client(version)
        }
    }

    pub(super) async fn create(&self, topic: &str, partitions: u32, configs: &[(&str, &str)]) {
        self.create_replicated(topic, partitions, 1, configs).await;
        self.led(topic, partitions).await;
    }

    pub(super) async fn create_replicated(
        &self,
        topic: &str,
        partitions: u32,
        replication_factor: u16,
        configs: &[(&str, &str)],
    ) {
        let configs = configs
            .iter()
            .map(|(key, value)| ((*key).into(), (*value).into()));
        let new = NewTopic {
            name: topic.into(),
            id: Uuid::new_v4(),
            partitions: Assignment::Automatic {
                partitions,
                replication_factor,
            },
            configs: configs.collect(),
        };
        let deadline = Instant::now() + Duration::from_secs(30);
        while !self.metadata.image().topics.contains_key(topic) {
            assert!(Instant::now() < deadline, "no controller");
            let topics = vec![new.clone()];
            drop(
                self.metadata
                    .create_topics(topics, false, Duration::from_secs(5))
                    .await,
            );
            sleep(Duration::from_millis(20)).await;
        }
    }

    pub(super) async fn led(&self, topic: &str, partitions: u32) {
        let led = |index| {
            let replica = self.partitions.partition(topic, index as i32);
            replica.is_some_and(|replica| replica.serving_epoch().is_some())
        };
        let deadline = Instant::now() + Duration::from_secs(30);
        while !(0..partitions).all(led) {
            assert!(Instant::now() < deadline, "no leader");
            sleep(Duration::from_millis(10)).await;
        }
    }

    pub(super) fn begin(
        &self,
        topic: &str,
        index: i32,
        acks: i16,
        records: Bytes,
    ) -> impl Future<Output = Option<ProducePartitionResponse>> + use<> {
        self.begin_in(None, topic, index, acks, records)
    }

    pub(super) fn begin_in(
        &self,
        transactional_id: Option<&'static str>,
        topic: &str,
        index: i32,
        acks: i16,
        records: Bytes,
    ) -> impl Future<Output = Option<ProducePartitionResponse>> + use<> {
        let partitions = vec![ProducePartition {
            index,
            records: Some(records),
        }];
        let topics = vec![ProduceTopic {
            topic: name(topic),
            partitions,
        }];
        let request = ProduceRequest {
            transactional_id: transactional_id.map(StrBytes::from_static_str),
            acks,
            timeout_ms: 10_000,
            topics,
        };
        let produced = produce::produce(
            &self.partitions,
            &self.coordinator,
            &self.validator,
            &self.producer(PRODUCE),
            request,
            None,
        );
        async move {
            let produced = match produced {
                Appending::Queued(producing) => producing.await,
                Appending::Checking(checking) => checking.await.await,
            };
            let response = produced.expect("the connection stays open")?;
            Some(response.topics[0].partitions[0].clone())
        }
    }

    pub(super) async fn produce(&self, topic: &str, records: Bytes) -> ProducePartitionResponse {
        self.begin(topic, 0, -1, records).await.expect("answered")
    }

    pub(super) async fn fetch(&self, request: FetchRequest) -> FetchResponse {
        timeout(
            Duration::from_secs(60),
            fetch::fetch(&self.partitions, &no_remote(), &client(FETCH), request),
        )
        .await
        .expect("a response before the timeout")
    }

    pub(super) async fn fetch_one(&self, topic: &str, offset: i64) -> FetchPartitionResponse {
        let response = self.fetch(from(topic, 0, offset)).await;
        response.topics[0].partitions[0].clone()
    }

    pub(super) async fn offset(
        &self,
        topic: &str,
        version: i16,
        timestamp: i64,
    ) -> (i16, i64, i64) {
        self.offset_for(topic, version, timestamp, 0).await
    }

    /// Requests an offset with this isolation level.
    pub(super) async fn offset_for(
        &self,
        topic: &str,
        version: i16,
        timestamp: i64,
        isolation_level: i8,
    ) -> (i16, i64, i64) {
        let requested = ListOffsetsPartition::default()
            .with_timestamp(timestamp)
            .with_current_leader_epoch(-1);
        let topic = ListOffsetsTopic::default()
            .with_name(TopicName(StrBytes::from_string(topic.to_owned())))
            .with_partitions(vec![requested]);
        let request = ListOffsetsRequest::default()
            .with_isolation_level(isolation_level)
            .with_topics(vec![topic]);
        let response = offset_lookup::list_offsets(
            self.partitions.clone(),
            no_remote(),
            context(version),
            request,
        )
        .await;
        let found = &response.topics[0].partitions[0];
        (found.error_code, found.offset, found.timestamp)
    }
}

pub(super) fn from(topic: &str, index: i32, fetch_offset: i64) -> FetchRequest {
    let partition = FetchPartition {
        index,
        current_leader_epoch: -1,
        fetch_offset,
        last_fetched_epoch: -1,
        log_start_offset: -1,
        max_bytes: 1 << 20,
    };
    FetchRequest {
        replica_id: -1,
        max_wait_ms: 0,
        min_bytes: 1,
        max_bytes: 50 << 20,
        read_committed: false,
        session_id: 0,
        session_epoch: -1,
        topics: vec![FetchTopic {
            topic: name(topic),
            partitions: vec![partition],
        }],
        forgotten_topics: Vec::new(),
        rack_id: StrBytes::default(),
    }
}

#[derive(Clone, Copy)]
pub(super) struct Sent {
    pub(super) producer: i64,
    pub(super) epoch: i16,
    pub(super) sequence: i32,
    pub(super) timestamp: i64,
    pub(super) count: usize,
    pub(super) compression: Compression,
    pub(super) transactional: bool,
}

pub(super) fn plain(timestamp: i64, count: usize) -> Sent {
    Sent {
        producer: -1,
        epoch: 0,
        sequence: -1,
        timestamp,
        count,
        compression: Compression::None,
        transactional: false,
    }
}

/// A batch whose records' timestamps are 1 ms apart.
pub(super) fn batch(sent: Sent) -> Bytes {
    let records = (0..sent.count as i64).map(|at| Record {
        transactional: sent.transactional,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: sent.producer,
        producer_epoch: if sent.producer < 0 { -1 } else { sent.epoch },
        timestamp_type: TimestampType::Creation,
        offset: at,
        // The encoder starts a new batch if sequence numbers are not consecutive.
        sequence: sent.sequence + at as i32,
        timestamp: sent.timestamp + at,
        key: None,
        value: Some(Bytes::from(vec![b'v'; 100])),
        headers: Default::default(),
    });
    let records: Vec<Record> = records.collect();
    let mut encoded = BytesMut::new();
    let options = RecordEncodeOptions {
        version: 2,
        compression: sent.compression,
    };
    drave_test_batches::encode(&mut encoded, &records, &options).expect("encoded");
    encoded.freeze()
}

pub(super) fn base_offsets(response: &FetchPartitionResponse) -> Vec<i64> {
    let bytes = response.records.concat();
    let mut rest = &bytes[..];
    let mut found = Vec::new();
    while let Some(header) = BatchHeader::parse(rest) {
        found.push(header.base_offset);
        rest = &rest[header.size().expect("a size")..];
    }
    found
}

/// Milliseconds since 1970.
pub(super) fn now_ms() -> i64 {
    #[expect(
        clippy::disallowed_methods,
        reason = "a producer has only its wall clock"
    )]
    let since = std::time::SystemTime::UNIX_EPOCH.elapsed();
    since.expect("a clock after 1970").as_millis() as i64
}

/// The reader of a broker without remote storage.
pub(super) fn no_remote() -> Arc<drave_remote::read::Reader> {
    let images = tokio::sync::watch::channel(Arc::default()).1;
    let bucket =
        drave_remote::bucket::Bucket::new(Arc::default(), images, Arc::new(drave_remote::connect));
    drave_remote::read::Reader::new(bucket)
}
