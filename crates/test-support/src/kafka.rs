//! Kafka requests for tests, with fixed versions. Each uses a new connection to the right broker.

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    BrokerId, CreateTopicsRequest, DeleteRecordsRequest, DeleteTopicsRequest, FetchRequest,
    InitProducerIdRequest, ListOffsetsRequest, MetadataRequest, MetadataResponse, ProduceRequest,
    TopicName, fetch_response, list_offsets_response, produce_response,
};
use kafka_protocol::protocol::{Request, StrBytes};
use uuid::Uuid;

use super::batch;
use super::wire::Wire;

/// Names of the error codes that tests check for.
pub mod code {
    pub const UNKNOWN_SERVER_ERROR: i16 = -1;
    pub const PREFERRED_LEADER_NOT_AVAILABLE: i16 = 80;
    pub const ELECTION_NOT_NEEDED: i16 = 84;
    pub const NONE: i16 = 0;
    pub const OFFSET_OUT_OF_RANGE: i16 = 1;
    pub const CORRUPT_MESSAGE: i16 = 2;
    pub const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
    pub const NOT_LEADER_OR_FOLLOWER: i16 = 6;
    pub const MESSAGE_TOO_LARGE: i16 = 10;
    pub const REQUEST_TIMED_OUT: i16 = 7;
    pub const NOT_COORDINATOR: i16 = 16;
    pub const NOT_ENOUGH_REPLICAS: i16 = 19;
    pub const NOT_ENOUGH_REPLICAS_AFTER_APPEND: i16 = 20;
    pub const COORDINATOR_LOAD_IN_PROGRESS: i16 = 14;
    pub const COORDINATOR_NOT_AVAILABLE: i16 = 15;
    pub const INVALID_TOPIC_EXCEPTION: i16 = 17;
    pub const INVALID_REQUIRED_ACKS: i16 = 21;
    pub const INVALID_TIMESTAMP: i16 = 32;
    pub const UNSUPPORTED_VERSION: i16 = 35;
    pub const TOPIC_ALREADY_EXISTS: i16 = 36;
    pub const INVALID_PARTITIONS: i16 = 37;
    pub const INVALID_REPLICATION_FACTOR: i16 = 38;
    pub const INVALID_CONFIG: i16 = 40;
    pub const NOT_CONTROLLER: i16 = 41;
    pub const POLICY_VIOLATION: i16 = 44;
    pub const UNSUPPORTED_FOR_MESSAGE_FORMAT: i16 = 43;
    pub const OUT_OF_ORDER_SEQUENCE_NUMBER: i16 = 45;
    pub const UNKNOWN_MEMBER_ID: i16 = 25;
    pub const FETCH_SESSION_ID_NOT_FOUND: i16 = 70;
    pub const INVALID_FETCH_SESSION_EPOCH: i16 = 71;
    pub const MEMBER_ID_REQUIRED: i16 = 79;
    pub const KAFKA_STORAGE_ERROR: i16 = 56;
    pub const UNSUPPORTED_COMPRESSION_TYPE: i16 = 76;
    pub const OFFSET_NOT_AVAILABLE: i16 = 78;
    pub const INVALID_PRODUCER_EPOCH: i16 = 47;
    pub const INVALID_TXN_STATE: i16 = 48;
    pub const CONCURRENT_TRANSACTIONS: i16 = 51;
    pub const UNSTABLE_OFFSET_COMMIT: i16 = 88;
    pub const PRODUCER_FENCED: i16 = 90;
    pub const INVALID_REQUEST: i16 = 42;
    pub const INVALID_RECORD: i16 = 87;
    pub const INVALID_UPDATE_VERSION: i16 = 95;
    pub const UNKNOWN_TOPIC_ID: i16 = 100;
    pub const BROKER_ID_NOT_REGISTERED: i16 = 102;
    pub const VOTER_NOT_FOUND: i16 = 127;
    /// Errors that a producer may get during a change of leaders: UNKNOWN_TOPIC_OR_PARTITION,
    /// LEADER_NOT_AVAILABLE, NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT, NETWORK_EXCEPTION,
    /// COORDINATOR_LOAD_IN_PROGRESS, NOT_ENOUGH_REPLICAS (before and after the append),
    /// KAFKA_STORAGE_ERROR, FENCED_LEADER_EPOCH and UNKNOWN_LEADER_EPOCH.
    pub const RETRIABLE: [i16; 11] = [3, 5, 6, 7, 13, 14, 19, 20, 56, 74, 75];
}

/// Maximum retries of one produce call while the leader cannot serve reads yet (about 10 s).
const LOOKUP_RETRIES_MAX: u32 = 200;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of looking for a batch at the end of a log.
enum Lookup {
    /// The base offset of the batch, and the log start offset.
    Found(i64, i64),
    /// The log ends with another batch, or cannot be read.
    NotFound,
    LeaderNotReady,
}

/// A client for tests that sends one request at a time.
pub struct Kafka {
    bootstrap: Vec<String>,
    /// Base offset of the last acknowledged batch, by topic and partition.
    acknowledged: Mutex<BTreeMap<(String, i32), i64>>,
}

/// Converts a topic name to the type that requests use.
pub fn topic_name(name: &str) -> TopicName {
    TopicName(text(name))
}

/// Converts a string to the type that requests use.
pub fn text(value: &str) -> StrBytes {
    StrBytes::from_string(value.to_owned())
}

impl Kafka {
    /// Creates a client with bootstrap addresses, `HOST:PORT,…`.
    pub fn new(bootstrap: &str) -> Kafka {
        Kafka {
            bootstrap: bootstrap.split(',').map(str::to_owned).collect(),
            acknowledged: Mutex::default(),
        }
    }

    /// Sends a request to the first broker that responds.
    pub fn any<R: Request>(&self, version: i16, request: &R) -> io::Result<R::Response> {
        let mut last = io::Error::from(io::ErrorKind::NotFound);
        for address in &self.bootstrap {
            match Wire::connect(address).and_then(|mut wire| wire.call(version, request)) {
                Ok(response) => return Ok(response),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Requests the metadata of the brokers and the named topics. Does not create topics. As for
    /// drave's own client, a partition has no leader during its election.
    pub fn metadata(&self, topics: &[&str]) -> io::Result<MetadataResponse> {
        let topics = topics
            .iter()
            .map(|name| MetadataRequestTopic::default().with_name(Some(topic_name(name))))
            .collect();
        let request = MetadataRequest::default()
            .with_topics(Some(topics))
            .with_allow_auto_topic_creation(false);
        let exact = self.any(
            12,
            &request
                .clone()
                .with_unknown_tagged_field(7_287, Bytes::new()),
        )?;
        // A starting broker lets only other clients wait.
        if exact.brokers.is_empty() {
            self.any(12, &request)
        } else {
            Ok(exact)
        }
    }

    /// Creates a topic, waits until all partitions have leaders, and returns its id.
    pub fn create(&self, topic: &str, partitions: i32, configs: &[(&str, &str)]) -> Uuid {
        let (error, message) = self.try_create(topic, partitions, -1, configs);
        assert_eq!(error, code::NONE, "create {topic}: {message}");
        self.wait_leaders(topic, partitions as usize)
    }

    /// Sends CreateTopics once. Returns the error code and message.
    pub fn try_create(
        &self,
        topic: &str,
        partitions: i32,
        replicas: i16,
        configs: &[(&str, &str)],
    ) -> (i16, String) {
        let configs = configs.iter().map(|(name, value)| {
            CreatableTopicConfig::default()
                .with_name(text(name))
                .with_value(Some(text(value)))
        });
        let wanted = CreatableTopic::default()
            .with_name(topic_name(topic))
            .with_num_partitions(partitions)
            .with_replication_factor(replicas)
            .with_configs(configs.collect());
        let request = CreateTopicsRequest::default()
            .with_topics(vec![wanted])
            .with_timeout_ms(30_000);
        let response = self.any(7, &request).expect("CreateTopics");
        let result = &response.topics[0];
        (
            result.error_code,
            result
                .error_message
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default(),
        )
    }

    /// Deletes a topic and waits for the response, after which no broker lists it.
    pub fn delete(&self, topic: &str) {
        let wanted = DeleteTopicState::default().with_name(Some(topic_name(topic)));
        let request = DeleteTopicsRequest::default()
            .with_topics(vec![wanted])
            .with_timeout_ms(30_000);
        let response = self.any(6, &request).expect("DeleteTopics");
        assert_eq!(
            response.responses[0].error_code,
            code::NONE,
            "delete {topic}: {:?}",
            response.responses[0]
        );
        let mut acknowledged = self.acknowledged.lock().expect("not poisoned");
        acknowledged.retain(|(name, _), _| name != topic);
    }

    /// Waits until every broker lists `partitions` partitions of the topic, all with leaders, and
    /// serves the partitions that it leads. Returns the topic's id.
    pub fn wait_leaders(&self, topic: &str, partitions: usize) -> Uuid {
        let mut id = Uuid::nil();
        for address in &self.bootstrap {
            id = eventually("leaders of every partition", || {
                let metadata = Kafka::new(address).metadata(&[topic]).ok()?;
                let found = &metadata.topics[0];
                let led = found
                    .partitions
                    .iter()
                    .filter(|partition| partition.error_code == 0 && partition.leader_id.0 >= 0);
                (found.error_code == 0 && led.count() == partitions && serves(address, &metadata)?)
                    .then_some(found.topic_id)
            });
        }
        id
    }

    /// Leaders of a topic's partitions; partitions without a leader are left out.
    pub fn leaders(&self, topic: &str) -> io::Result<BTreeMap<i32, i32>> {
        let metadata = self.metadata(&[topic])?;
        let led = metadata.topics[0]
            .partitions
            .iter()
            .filter(|partition| partition.leader_id.0 >= 0);
        Ok(led
            .map(|partition| (partition.partition_index, partition.leader_id.0))
            .collect())
    }

    /// Waits for a partition's leader and returns its id. Metadata reports no leader during a
    /// leadership transfer.
    pub fn wait_leader(&self, topic: &str, partition: i32) -> i32 {
        eventually("a leader", || self.leaders(topic).ok()?.remove(&partition))
    }

    /// Connects to the leader of a partition.
    pub fn leader(&self, topic: &str, partition: i32) -> io::Result<Wire> {
        let metadata = self.metadata(&[topic])?;
        let found = metadata.topics[0]
            .partitions
            .iter()
            .find(|each| each.partition_index == partition);
        let leader = found
            .ok_or_else(|| io::Error::other("no such partition"))?
            .leader_id;
        let broker = metadata
            .brokers
            .iter()
            .find(|broker| broker.node_id == leader);
        let broker = broker.ok_or_else(|| io::Error::other("no leader"))?;
        Wire::connect(&format!("{}:{}", broker.host, broker.port))
    }

    /// Appends a batch with `acks=all` and waits for the response. Retries with the new leader
    /// after an election.
    ///
    /// A batch can be committed although the response is NOT_LEADER_OR_FOLLOWER. Brokers cannot
    /// deduplicate a batch without a producer id, so such a batch is not resent if the log ends
    /// with it. A duplicate remains possible with concurrent producers or with LogAppendTime.
    pub fn produce(
        &self,
        topic: &str,
        partition: i32,
        batch: Vec<u8>,
    ) -> produce_response::PartitionProduceResponse {
        self.try_produce(topic, partition, &batch).expect("Produce")
    }

    /// Like [`Kafka::produce`], but returns an error if the connection fails during the request.
    pub fn try_produce(
        &self,
        topic: &str,
        partition: i32,
        batch: &[u8],
    ) -> io::Result<produce_response::PartitionProduceResponse> {
        let key = (topic.to_owned(), partition);
        let previous = self
            .acknowledged
            .lock()
            .expect("not poisoned")
            .get(&key)
            .copied();
        let mut may_be_committed = false;
        let mut retries = 0;
        let response = eventually("a leader to take a batch", || {
            let mut wire = self.leader(topic, partition).ok()?;
            if may_be_committed {
                match self.find_at_end(topic, partition, batch) {
                    // Some tests resend the same bytes, so only a later offset is a match.
                    Ok(Lookup::Found(base_offset, log_start)) if Some(base_offset) > previous => {
                        let response = produce_response::PartitionProduceResponse::default()
                            .with_index(partition)
                            .with_base_offset(base_offset)
                            .with_log_start_offset(log_start);
                        return Some(Ok(response));
                    }
                    Ok(Lookup::LeaderNotReady) if retries < LOOKUP_RETRIES_MAX => {
                        retries += 1;
                        return None;
                    }
                    // This arm also covers failed lookups, because some tests make reads fail.
                    _ => {}
                }
            }
            let response = produce(&mut wire, topic, partition, batch.to_vec());
            if matches!(&response, Ok(it) if it.error_code == code::NOT_LEADER_OR_FOLLOWER) {
                may_be_committed = batch::lacks_producer_id(batch);
                return None;
            }
            Some(response)
        })?;
        if response.error_code == code::NONE {
            let mut acknowledged = self.acknowledged.lock().expect("not poisoned");
            acknowledged.insert(key, response.base_offset);
        }
        Ok(response)
    }

    /// Checks once whether `sent` is the last committed batch of a partition.
    fn find_at_end(&self, topic: &str, partition: i32, sent: &[u8]) -> io::Result<Lookup> {
        let failed = |error| match error {
            code::NOT_LEADER_OR_FOLLOWER | code::OFFSET_NOT_AVAILABLE => Lookup::LeaderNotReady,
            _ => Lookup::NotFound,
        };
        let Ok(mut wire) = self.leader(topic, partition) else {
            return Ok(Lookup::LeaderNotReady);
        };
        wire.set_timeout(LOOKUP_TIMEOUT)?;
        let response = wire.call(7, &list_offsets_request(topic, partition, -1))?;
        let end = match response.topics.first().and_then(|it| it.partitions.first()) {
            Some(end) if end.error_code != code::NONE => return Ok(failed(end.error_code)),
            Some(end) if end.offset > 0 => end.offset,
            _ => return Ok(Lookup::NotFound),
        };
        let data = fetch(&mut wire, topic, partition, end - 1, 1 << 20)?;
        if data.error_code != code::NONE {
            return Ok(failed(data.error_code));
        }
        let fetched = data.records.as_deref().unwrap_or_default();
        Ok(match batch::base_offset_of(sent, fetched) {
            Some(base_offset) => Lookup::Found(base_offset, data.log_start_offset),
            None => Lookup::NotFound,
        })
    }

    /// Error code and offset of ListOffsets for a timestamp (-1: latest, -2: earliest, -3: max
    /// timestamp).
    pub fn offset(
        &self,
        topic: &str,
        partition: i32,
        timestamp: i64,
    ) -> list_offsets_response::ListOffsetsPartitionResponse {
        let request = list_offsets_request(topic, partition, timestamp);
        eventually("a leader to return its offsets", || {
            let mut response = self
                .leader(topic, partition)
                .ok()?
                .call(7, &request)
                .expect("ListOffsets");
            let reply = response.topics.remove(0).partitions.remove(0);
            (![code::NOT_LEADER_OR_FOLLOWER, code::OFFSET_NOT_AVAILABLE]
                .contains(&reply.error_code))
            .then_some(reply)
        })
    }

    /// Returns the log end offset.
    pub fn end(&self, topic: &str, partition: i32) -> i64 {
        let found = self.offset(topic, partition, -1);
        assert_eq!(
            found.error_code,
            code::NONE,
            "ListOffsets of {topic} {partition}"
        );
        found.offset
    }

    /// Sends DeleteRecords for partition 0; -1 deletes all records. Returns the error code and the
    /// new log start offset.
    pub fn delete_before(&self, topic: &str, offset: i64) -> (i16, i64) {
        let partition = DeleteRecordsPartition::default()
            .with_partition_index(0)
            .with_offset(offset);
        let wanted = DeleteRecordsTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition]);
        let request = DeleteRecordsRequest::default()
            .with_topics(vec![wanted])
            .with_timeout_ms(10_000);
        eventually("a DeleteRecords response", || {
            let mut leader = self.leader(topic, 0).ok()?;
            let response = leader.call(2, &request).expect("DeleteRecords");
            let result = &response.topics[0].partitions[0];
            (result.error_code != code::NOT_LEADER_OR_FOLLOWER)
                .then_some((result.error_code, result.low_watermark))
        })
    }

    /// Fetches from an offset; waits up to a second for records.
    pub fn fetch(&self, topic: &str, partition: i32, offset: i64) -> fetch_response::PartitionData {
        self.fetch_from_leader(topic, partition, offset, 1 << 20)
    }

    /// Fetches from the leader and follows leader changes, as a consumer does.
    fn fetch_from_leader(
        &self,
        topic: &str,
        partition: i32,
        offset: i64,
        bytes_max: i32,
    ) -> fetch_response::PartitionData {
        eventually("a Fetch response", || {
            let mut wire = self.leader(topic, partition).ok()?;
            let data = fetch(&mut wire, topic, partition, offset, bytes_max).expect("Fetch");
            (data.error_code != code::NOT_LEADER_OR_FOLLOWER).then_some(data)
        })
    }

    /// Reads a whole partition of uncompressed batches.
    pub fn read_all(&self, topic: &str, partition: i32) -> Vec<batch::Record> {
        let end = self.end(topic, partition);
        let mut records: Vec<batch::Record> = Vec::new();
        let mut next = self.offset(topic, partition, -2).offset;
        let deadline = Instant::now() + Duration::from_secs(60);
        while next < end {
            assert!(
                Instant::now() < deadline,
                "{topic} {partition}: stuck at offset {next} of {end}"
            );
            let data = self.fetch_from_leader(topic, partition, next, 8 << 20);
            assert_eq!(
                data.error_code,
                code::NONE,
                "Fetch of {topic} {partition} at {next}"
            );
            for record in batch::records(data.records.as_deref().unwrap_or_default()) {
                if record.offset >= next {
                    assert_eq!(
                        record.offset, next,
                        "{topic} {partition}: a gap in the offsets"
                    );
                    next += 1;
                    records.push(record);
                }
            }
        }
        records
    }

    /// Requests a new producer id. Returns it with its epoch.
    pub fn producer_id(&self) -> io::Result<(i64, i16)> {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(None)
            .with_transaction_timeout_ms(60_000)
            .with_producer_id((-1).into())
            .with_producer_epoch(-1);
        let response = eventually("a coordinator", || match self.any(4, &request) {
            Ok(response)
                if [
                    code::COORDINATOR_LOAD_IN_PROGRESS,
                    code::COORDINATOR_NOT_AVAILABLE,
                ]
                .contains(&response.error_code) =>
            {
                None
            }
            other => Some(other),
        })?;
        match response.error_code {
            code::NONE => Ok((response.producer_id.0, response.producer_epoch)),
            error => Err(io::Error::other(format!("InitProducerId: error {error}"))),
        }
    }
}

/// Whether the broker at `address` serves its partitions of the first topic in `metadata`. A broker
/// can name itself as a leader just before its replica accepts requests.
fn serves(address: &str, metadata: &MetadataResponse) -> Option<bool> {
    let broker = (metadata.brokers.iter()).find(|it| format!("{}:{}", it.host, it.port) == address);
    let topic = &metadata.topics[0];
    let led = (topic.partitions.iter())
        .filter(|it| broker.is_some_and(|broker| broker.node_id == it.leader_id))
        .map(|it| {
            ListOffsetsPartition::default()
                .with_partition_index(it.partition_index)
                .with_timestamp(-2)
        });
    let wanted = ListOffsetsTopic::default()
        .with_name(topic.name.clone()?)
        .with_partitions(led.collect());
    let request = ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_topics(vec![wanted]);
    let response = Kafka::new(address).any(7, &request).ok()?;
    let early = [
        code::NOT_LEADER_OR_FOLLOWER,
        code::UNKNOWN_TOPIC_OR_PARTITION,
    ];
    let mut partitions = response.topics.iter().flat_map(|it| &it.partitions);
    Some(partitions.all(|it| !early.contains(&it.error_code)))
}

/// Appends a batch with `acks=all`, using Produce version 9.
pub fn produce(
    wire: &mut Wire,
    topic: &str,
    partition: i32,
    batch: Vec<u8>,
) -> io::Result<produce_response::PartitionProduceResponse> {
    let mut response = wire.call(9, &produce_request(topic, partition, -1, batch))?;
    Ok(response.responses.remove(0).partition_responses.remove(0))
}

/// Creates a Produce request with one batch.
pub fn produce_request(topic: &str, partition: i32, acks: i16, batch: Vec<u8>) -> ProduceRequest {
    let data = PartitionProduceData::default()
        .with_index(partition)
        .with_records(Some(Bytes::from(batch)));
    let topics = vec![
        TopicProduceData::default()
            .with_name(topic_name(topic))
            .with_partition_data(vec![data]),
    ];
    ProduceRequest::default()
        .with_transactional_id(None)
        .with_acks(acks)
        .with_timeout_ms(10_000)
        .with_topic_data(topics)
}

/// Creates a ListOffsets request for one partition.
pub fn list_offsets_request(topic: &str, partition: i32, timestamp: i64) -> ListOffsetsRequest {
    let wanted = ListOffsetsPartition::default()
        .with_partition_index(partition)
        .with_timestamp(timestamp)
        .with_current_leader_epoch(-1);
    let topics = vec![
        ListOffsetsTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![wanted]),
    ];
    ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_topics(topics)
}

/// Fetches from one partition, using Fetch version 12.
pub fn fetch(
    wire: &mut Wire,
    topic: &str,
    partition: i32,
    offset: i64,
    max_bytes: i32,
) -> io::Result<fetch_response::PartitionData> {
    fetch_with_max_wait(wire, topic, partition, offset, max_bytes, 1_000)
}

/// Like [`fetch`], but the broker waits up to `max_wait_ms` for records instead of 1 s.
pub fn fetch_with_max_wait(
    wire: &mut Wire,
    topic: &str,
    partition: i32,
    offset: i64,
    max_bytes: i32,
    max_wait_ms: i32,
) -> io::Result<fetch_response::PartitionData> {
    let wanted = FetchPartition::default()
        .with_partition(partition)
        .with_fetch_offset(offset)
        .with_current_leader_epoch(-1)
        .with_last_fetched_epoch(-1)
        .with_log_start_offset(-1)
        .with_partition_max_bytes(max_bytes);
    let topics = vec![
        FetchTopic::default()
            .with_topic(topic_name(topic))
            .with_partitions(vec![wanted]),
    ];
    let request = FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_max_wait_ms(max_wait_ms)
        .with_min_bytes(1)
        .with_max_bytes(max_bytes)
        .with_session_epoch(-1)
        .with_topics(topics);
    let mut response = wire.call(12, &request)?;
    if response.error_code != code::NONE || response.responses.is_empty() {
        return Err(io::Error::other(format!(
            "Fetch: error {}, {} topics",
            response.error_code,
            response.responses.len()
        )));
    }
    Ok(response.responses.remove(0).partitions.remove(0))
}

/// Repeats `check` for up to 120 s until it returns a value.
pub fn eventually<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        if let Some(response) = check() {
            return response;
        }
        assert!(Instant::now() < deadline, "waited 120 s for {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}
