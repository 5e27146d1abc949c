//! Fetches of a share group, and late and duplicated changes to its offsets, on a broker with a
//! disk in memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_auth::authorizer::Permissions;
use drave_client::{BatchBuilder, Compression};
use drave_config::{Config, Peers};
use drave_kafka_server::Connection;
use drave_metadata::state::feature_level::KNOWN;
use drave_metadata::state::image::Endpoint;
use drave_partition::disk::Disk;
use drave_partition::share::ShareError;
use drave_partition::share::sessions::TopicPartition;
use drave_partition::share::stored::ShareChange;
use drave_partition::share::tickets::Ticket;
use drave_partition::share::undeliverable::DeadLetter;
use drave_protocol::header::RequestHeader;
use drave_protocol::produce;
use drave_protocol::wire::TopicRef;
use drave_raft::{NodeConfig, RaftNode, ReplicaId};
use drave_storage::MemoryDisk;
use drave_storage::memory::Sync;
use futures_util::FutureExt;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use super::{share_acknowledge, share_fetch, share_groups, share_offsets};
use crate::broker::Broker;
use crate::handlers::admin::topics::create_topics;
use crate::handlers::context::Context;
use crate::handlers::records::produce::produce;
use crate::handlers::records::record_calls::Appending;
use crate::startup::start_parts;

/// The name of the topic, the group and its member.
const NAME: &str = "jobs";
const FENCED: Result<(), ResponseError> = Err(ResponseError::FencedStateEpoch);

fn name<T: From<StrBytes>>() -> T {
    StrBytes::from_static_str(NAME).into()
}

fn context(api_version: i16) -> Context {
    let header = RequestHeader {
        api_key: 0,
        api_version,
        correlation_id: 0,
        client_id: None,
    };
    let connection = Connection::new(([127, 0, 0, 1], 9).into());
    Context::of(&connection, &header, Permissions::unrestricted())
}

async fn start_broker() -> Arc<Broker> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let config = Arc::new(Config {
        node_id: 1,
        peers: Peers([(1, address.into())].into()),
        coordinator_groups: 1,
        default_replication_factor: 1,
        ..Config::default()
    });
    let node = NodeConfig {
        replica: ReplicaId {
            broker: 1,
            directory: 1,
        },
        directory: None,
        cluster_id: None,
        peers: config.brokers(),
        listener,
        peer_dead_after: Duration::from_secs(3),
        peers_max: 16,
        levels: KNOWN,
        security: None,
    };
    let store = Arc::new(MemoryDisk::new(Sync::Always));
    let raft = RaftNode::start(node, store.clone()).await.unwrap();
    let disk = Disk::new(&std::env::temp_dir(), 1, Some(0)).unwrap();
    let endpoints = vec![Endpoint::of(address.into())];
    let started = start_parts(config, raft, store, disk, endpoints, Box::new(|_| Ok(())));
    started.await.unwrap().0
}

/// An empty share group at offset 1 of a topic with one partition.
struct Group {
    broker: Arc<Broker>,
    partition: TopicPartition,
}

impl Group {
    async fn start() -> Group {
        let broker = start_broker().await;
        let deadline = Instant::now() + Duration::from_secs(60);
        broker.metadata.wait_until_formed(deadline).await;
        let topic = create_topics_request::CreatableTopic::default()
            .with_name(name())
            .with_num_partitions(1)
            .with_replication_factor(1);
        let request = CreateTopicsRequest::default().with_topics(vec![topic]);
        let created = create_topics(broker.clone(), context(7), request).await;
        let group = Group {
            broker,
            partition: (created.topics[0].topic_id, 0),
        };
        while group.start_offset() != Some(1) {
            assert!(Instant::now() < deadline, "{created:?}");
            group.alter(1).await;
            sleep(Duration::from_millis(10)).await;
        }
        group
    }

    fn start_offset(&self) -> Option<i64> {
        self.broker
            .partitions
            .led_share_groups()
            .first()
            .map(|(_, _, offset, _)| *offset)
    }

    async fn alter(&self, offset: i64) -> i16 {
        use alter_share_group_offsets_request::*;
        let partition = AlterShareGroupOffsetsRequestPartition::default().with_start_offset(offset);
        let topic = AlterShareGroupOffsetsRequestTopic::default()
            .with_topic_name(name())
            .with_partitions(vec![partition]);
        let request = AlterShareGroupOffsetsRequest::default()
            .with_group_id(name())
            .with_topics(vec![topic]);
        share_offsets::alter(self.broker.clone(), context(0), request)
            .await
            .error_code
    }

    async fn produce(&self) {
        let mut batch = BatchBuilder::with_capacity(0);
        batch.push_with_headers(drave_base::utc::now_ms(), None, Some(b"job"), &[]);
        let records = batch.finish(Compression::None, -1, -1, -1).ok();
        let request = produce::ProduceRequest {
            transactional_id: None,
            acks: -1,
            timeout_ms: 10_000,
            topics: vec![produce::ProduceTopic {
                topic: TopicRef::Name(name()),
                partitions: vec![produce::ProducePartition { index: 0, records }],
            }],
        };
        let (it, context) = (&self.broker, context(9));
        let (coordinator, validator) = (&it.transactions, &it.schema_validator);
        let produced = match produce(
            &it.partitions,
            coordinator,
            validator,
            &context,
            request,
            None,
        ) {
            Appending::Queued(producing) => producing.await,
            Appending::Checking(checking) => checking.await.await,
        };
        assert!(produced.is_ok());
    }

    async fn fetch(&self) {
        assert_eq!(self.fetch_by(context(1)).await.error_code, 0);
    }

    async fn fetch_by(&self, context: Context) -> share_fetch_response::PartitionData {
        let topic = share_fetch_request::FetchTopic::default()
            .with_topic_id(self.partition.0)
            .with_partitions(vec![share_fetch_request::FetchPartition::default()]);
        let request = ShareFetchRequest::default()
            .with_group_id(Some(name()))
            .with_member_id(Some(name()))
            .with_max_records(1)
            .with_topics(vec![topic]);
        let response = share_fetch::share_fetch(self.broker.clone(), context, request).await;
        response.responses[0].partitions[0].clone()
    }

    async fn prepare(&self) -> Ticket {
        let prepared = self
            .broker
            .partitions
            .prepare_share_change(NAME, vec![self.partition]);
        prepared.await[&self.partition].unwrap()
    }

    async fn redeem(&self, ticket: Ticket, change: ShareChange) -> Result<(), ResponseError> {
        let changes = BTreeMap::from([(self.partition, (change, ticket))]);
        self.broker
            .partitions
            .change_share_group(NAME, changes)
            .await[&self.partition]
    }
}

#[tokio::test]
async fn a_late_or_duplicated_offset_change_has_no_effect() {
    let group = Group::start().await;
    for change in [ShareChange::Reset { start_offset: 9 }, ShareChange::Delete] {
        let before_a_fetch = group.prepare().await;
        group.fetch().await;
        assert_eq!(group.redeem(before_a_fetch, change.clone()).await, FENCED);

        let before_another_change = group.prepare().await;
        assert_eq!(group.alter(2).await, 0);
        assert_eq!(
            group.redeem(before_another_change, change.clone()).await,
            FENCED
        );
        assert_eq!(group.start_offset(), Some(2));

        let ticket = group.prepare().await;
        assert_eq!(group.redeem(ticket, change.clone()).await, Ok(()));
        assert_eq!(group.redeem(ticket, change).await, FENCED);
    }
    assert_eq!(group.start_offset(), None);
}

#[tokio::test]
async fn a_fetch_waits_for_the_response_budget_and_a_disconnect_meanwhile_costs_no_attempt() {
    let group = Group::start().await;
    group.produce().await;
    group.produce().await;
    let budget = &group.broker.partitions.response_budget;
    let mut others = budget.take(0);
    while !budget.is_full() {
        others.merge(budget.take(1 << 20));
    }
    let leaving = context(1);
    let is_closing = leaving.is_closing.clone();
    let mut fetching = Box::pin(group.fetch_by(leaving));
    let early = tokio::time::timeout(Duration::from_millis(300), &mut fetching).await;
    assert!(early.is_err(), "{early:?}");
    is_closing.store(true, std::sync::atomic::Ordering::Relaxed);
    drop(others);
    assert_eq!(fetching.await.acquired_records, []);
    let acquired = group.fetch_by(context(1)).await.acquired_records;
    assert_eq!(acquired[0].delivery_count, 1);
}

#[tokio::test]
async fn a_member_cannot_join_during_an_offset_change() {
    let group = Group::start().await;
    let mut altering = Box::pin(group.alter(9));
    assert_eq!((&mut altering).now_or_never(), None);
    let join = ShareGroupHeartbeatRequest::default()
        .with_group_id(name())
        .with_member_id(name())
        .with_subscribed_topic_names(Some(vec![name()]));
    let join = || share_groups::heartbeat(group.broker.groups.clone(), context(1), join.clone());
    assert_eq!(
        join().await.error_code,
        ResponseError::CoordinatorLoadInProgress.code()
    );
    assert_eq!(altering.await, 0);
    assert_eq!(join().await.error_code, 0);
    assert_eq!(group.alter(5).await, ResponseError::NonEmptyGroup.code());
    assert_eq!(group.start_offset(), Some(9));
}

#[tokio::test]
async fn acquisitions_are_valid_only_in_their_leader_epoch() {
    let group = Group::start().await;
    let registry = group.broker.partitions.registry();
    let slot = share_acknowledge::find(&registry, group.partition).unwrap();
    let replica = slot.replica().unwrap();
    let (shares, epoch) = (&replica.shares, replica.serving_epoch().unwrap());
    let [replaced, of_another_term] = [epoch, epoch + 1].map(|it| shares.get(NAME, it).unwrap());
    assert_eq!(shares.next_offset(&replaced, 1), Err(ShareError::NotLeader));
    let letters = [DeadLetter {
        offset: 1,
        deliveries: 1,
        is_rejected: true,
    }];
    let archived = shares.archive(&of_another_term, 1, &letters).await;
    assert_eq!(archived, Err(ShareError::NotLeader));
    assert_eq!(group.start_offset(), Some(1));
}
