//! A source broker whose logs the test writes directly. Each topic has one partition.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use kafka_protocol::messages::fetch_request::FetchPartition;
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponsePartition, OffsetFetchResponseTopic,
};
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, DescribeAclsResponse, DescribeConfigsRequest,
    DescribeConfigsResponse, FetchRequest, FetchResponse, FindCoordinatorResponse, GroupId,
    ListGroupsResponse, ListOffsetsRequest, ListOffsetsResponse, MetadataResponse,
    OffsetFetchRequest, OffsetFetchResponse, RequestHeader, ResponseHeader,
};
use kafka_protocol::protocol::{Decodable, Encodable};

use crate::cluster::batch::Batch;
use crate::cluster::kafka::{code, text, topic_name};

/// The highest API versions that the mock supports. As in Kafka 2.7, these versions have no topic
/// ids.
const VERSIONS: [(ApiKey, i16); 8] = [
    (ApiKey::FindCoordinator, 3),
    (ApiKey::OffsetFetch, 7),
    (ApiKey::ApiVersions, 3),
    (ApiKey::Metadata, 9),
    (ApiKey::DescribeConfigs, 3),
    (ApiKey::ListGroups, 4),
    (ApiKey::ListOffsets, 5),
    (ApiKey::Fetch, 12),
];
const FENCED_LEADER_EPOCH: i16 = 74;
const GROUP_AUTHORIZATION_FAILED: i16 = 30;
/// The mirror may not read the offsets of this group.
pub(super) const DENIED_GROUP: &str = "hidden";

/// A source partition.
#[derive(Default)]
pub(super) struct Log {
    pub start: i64,
    pub leader_epoch: i32,
    /// Encoded batches, by their last offset.
    pub batches: BTreeMap<i64, Vec<u8>>,
    pub configs: BTreeMap<&'static str, &'static str>,
    /// Committed offsets, by group.
    pub committed: BTreeMap<&'static str, i64>,
    /// The last stable offset, if a transaction is open.
    pub stable: Option<i64>,
    /// Responses omit the records from this offset on.
    pub withheld_from: Option<i64>,
}

impl Log {
    /// Adds or replaces a batch. Returns its bytes.
    pub(super) fn put(&mut self, base_offset: i64, batch: &Batch) -> &mut Vec<u8> {
        let last = base_offset + batch.records.len() as i64 - 1;
        let bytes = self.batches.entry(last).or_default();
        *bytes = batch.encode();
        bytes[..8].copy_from_slice(&base_offset.to_be_bytes());
        bytes[12..16].copy_from_slice(&self.leader_epoch.to_be_bytes());
        bytes
    }

    /// Appends `count` batches of one record.
    pub(super) fn append(&mut self, count: usize, value: &str) -> &mut Log {
        for _ in 0..count {
            self.put(self.end(), &Batch::of(&[("key", value)]));
        }
        self
    }

    /// Simulates an unclean election of a replica whose log ends at `end`.
    pub(super) fn truncate(&mut self, end: i64) -> &mut Log {
        self.batches.retain(|last, _| *last < end);
        self.leader_epoch += 1;
        self
    }

    fn end(&self) -> i64 {
        self.batches
            .last_key_value()
            .map_or(self.start, |(last, _)| last + 1)
    }

    fn fetch(&self, wanted: &FetchPartition) -> PartitionData {
        let data = PartitionData::default();
        if ![-1, self.leader_epoch].contains(&wanted.current_leader_epoch) {
            return data.with_error_code(FENCED_LEADER_EPOCH);
        }
        if !(self.start..=self.end()).contains(&wanted.fetch_offset) {
            return data.with_error_code(code::OFFSET_OUT_OF_RANGE);
        }
        // As in Kafka, the first batch is whole, and the last one can be cut off.
        let end = self.withheld_from.unwrap_or(i64::MAX);
        let mut batches = self
            .batches
            .range(wanted.fetch_offset.min(end)..end)
            .map(|it| it.1);
        let mut records = batches.next().cloned().unwrap_or_default();
        for batch in batches {
            let free = (wanted.partition_max_bytes as usize).saturating_sub(records.len());
            records.extend_from_slice(&batch[..free.min(batch.len())]);
        }
        data.with_high_watermark(self.end())
            .with_last_stable_offset(self.end())
            .with_log_start_offset(self.start)
            .with_records(Some(records.into()))
    }
}

type Change = Box<dyn FnOnce(&mut BTreeMap<String, Log>) + Send>;

#[derive(Default)]
struct State {
    logs: BTreeMap<String, Log>,
    advertised: Option<SocketAddr>,
    denies_cluster: bool,
    /// The error code for DescribeAcls, which is only advertised if this is set.
    acls_error: Option<i16>,
    before_offset_fetch: Option<Change>,
    lookup_time: Duration,
    throttle: Duration,
    throttled_at: Vec<Instant>,
}

/// Serves requests until it is dropped.
pub(super) struct Mock {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Mock {
    pub(super) fn start() -> Mock {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mock = Mock {
            address: listener.local_addr().unwrap(),
            state: Arc::default(),
        };
        let state = Arc::downgrade(&mock.state);
        std::thread::spawn(move || {
            for stream in listener
                .incoming()
                .flatten()
                .take_while(|_| state.strong_count() > 0)
            {
                let state = state.clone();
                std::thread::spawn(move || serve(stream, &state));
            }
        });
        mock
    }

    pub(super) fn address(&self) -> String {
        self.address.to_string()
    }

    /// Makes another broker the leader of all topics.
    pub(super) fn advertise(&self, leader: &Mock) {
        self.state.lock().expect("no panic").advertised = Some(leader.address);
    }

    /// Reports that the client has no permission on the cluster.
    pub(super) fn deny_cluster(&self) {
        self.state.lock().expect("no panic").denies_cluster = true;
    }

    /// Fails every DescribeAcls request. Call this before the first connection.
    pub(super) fn fail_acls(&self, code: i16) {
        self.state.lock().expect("no panic").acls_error = Some(code);
    }

    /// Changes the logs when the next OffsetFetch request arrives.
    pub(super) fn before_offset_fetch(&self, change: Change) {
        self.state.lock().expect("no panic").before_offset_fetch = Some(change);
    }

    /// Locks a topic, and creates it if necessary.
    pub(super) fn log(&self, topic: &str) -> LogGuard<'_> {
        let mut state = self.state.lock().expect("no panic");
        state.logs.entry(topic.to_owned()).or_default();
        LogGuard(state, topic.to_owned())
    }

    /// Sets the throttle time. As in Kafka, a throttled Fetch response has no partitions.
    pub(super) fn throttle(&self, time: Duration) {
        self.state.lock().expect("no panic").throttle = time;
    }

    /// Delays each ListOffsets request for a single topic, and the later requests of its connection.
    pub(super) fn delay_lookups(&self, time: Duration) {
        self.state.lock().expect("no panic").lookup_time = time;
    }

    /// The arrival times of throttled requests.
    pub(super) fn throttled_at(&self) -> Vec<Instant> {
        self.state.lock().expect("no panic").throttled_at.clone()
    }
}

/// The locked state of a mock, and the topic whose log it dereferences to.
pub(super) struct LogGuard<'a>(MutexGuard<'a, State>, String);

impl Deref for LogGuard<'_> {
    type Target = Log;

    fn deref(&self) -> &Log {
        &self.0.logs[&self.1]
    }
}

impl DerefMut for LogGuard<'_> {
    fn deref_mut(&mut self) -> &mut Log {
        self.0.logs.get_mut(&self.1).expect("created by `log`")
    }
}

impl Drop for Mock {
    fn drop(&mut self) {
        self.state = Arc::default();
        // Wakes the listener's thread.
        TcpStream::connect(self.address).ok();
    }
}

fn serve(mut stream: TcpStream, state: &Weak<Mutex<State>>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    loop {
        let mut size = [0; 4];
        stream.read_exact(&mut size)?;
        let mut request = vec![0; u32::from_be_bytes(size) as usize];
        stream.read_exact(&mut request)?;
        let state = state.upgrade().ok_or(io::ErrorKind::NotConnected)?;
        let response = state
            .lock()
            .expect("no panic")
            .respond(request.into(), stream.local_addr()?);
        // A panic while the state is locked would poison it for the other connections.
        let (response, delay) = response.unwrap();
        std::thread::sleep(delay);
        stream.write_all(&(response.len() as u32).to_be_bytes())?;
        stream.write_all(&response)?;
    }
}

impl State {
    /// Returns the response and its delay.
    fn respond(
        &mut self,
        mut request: Bytes,
        address: SocketAddr,
    ) -> anyhow::Result<(Vec<u8>, Duration)> {
        let key = ApiKey::try_from((&request[..]).get_i16()).unwrap();
        let version = (&request[2..]).get_i16();
        let (mut response, mut delay) = (Vec::new(), Duration::ZERO);
        let (body, out) = (&mut request, &mut response);
        let header = RequestHeader::decode(body, key.request_header_version(version))?;
        let header = ResponseHeader::default().with_correlation_id(header.correlation_id);
        header.encode(out, key.response_header_version(version))?;
        if let Some(change) = (self.before_offset_fetch).take_if(|_| key == ApiKey::OffsetFetch) {
            change(&mut self.logs);
        }
        match key {
            ApiKey::ApiVersions => {
                let acls = self.acls_error.map(|_| (ApiKey::DescribeAcls, 2));
                let keys = VERSIONS.into_iter().chain(acls).map(|(key, max)| {
                    ApiVersion::default()
                        .with_api_key(key as i16)
                        .with_max_version(max)
                });
                ApiVersionsResponse::default()
                    .with_api_keys(keys.collect())
                    .encode(out, version)
            }
            ApiKey::Metadata => self
                .metadata(self.advertised.unwrap_or(address))
                .encode(out, version),
            ApiKey::DescribeConfigs => self
                .configs(Decodable::decode(body, version)?)
                .encode(out, version),
            ApiKey::DescribeAcls => DescribeAclsResponse::default()
                .with_error_code(self.acls_error.unwrap_or_default())
                .encode(out, version),
            ApiKey::ListGroups => {
                let groups = self.logs.values().flat_map(|it| it.committed.keys());
                let groups =
                    groups.map(|it| ListedGroup::default().with_group_id(GroupId(text(it))));
                ListGroupsResponse::default()
                    .with_groups(groups.collect())
                    .encode(out, version)
            }
            ApiKey::FindCoordinator => FindCoordinatorResponse::default()
                .with_host(text(&address.ip().to_string()))
                .with_port(address.port().into())
                .encode(out, version),
            ApiKey::OffsetFetch => self
                .committed(&OffsetFetchRequest::decode(body, version)?.group_id)
                .encode(out, version),
            ApiKey::ListOffsets => {
                let request = ListOffsetsRequest::decode(body, version)?;
                if request.topics.len() == 1 {
                    delay = self.lookup_time;
                }
                self.offsets(request).encode(out, version)
            }
            ApiKey::Fetch => self
                .fetch(Decodable::decode(body, version)?)
                .encode(out, version),
            _ => anyhow::bail!("{key:?} was not advertised"),
        }?;
        Ok((response, delay))
    }

    fn metadata(&self, address: SocketAddr) -> MetadataResponse {
        let broker = MetadataResponseBroker::default()
            .with_host(text(&address.ip().to_string()))
            .with_port(address.port().into());
        let topics = self.logs.iter().map(|(name, log)| {
            let partition =
                MetadataResponsePartition::default().with_leader_epoch(log.leader_epoch);
            MetadataResponseTopic::default()
                .with_name(Some(topic_name(name)))
                .with_partitions(vec![partition])
        });
        MetadataResponse::default()
            .with_cluster_authorized_operations(if self.denies_cluster { 0 } else { i32::MAX })
            .with_cluster_id(Some(text("mock")))
            .with_brokers(vec![broker])
            .with_topics(topics.collect())
    }

    fn committed(&self, group: &str) -> OffsetFetchResponse {
        if group == DENIED_GROUP {
            return OffsetFetchResponse::default().with_error_code(GROUP_AUTHORIZATION_FAILED);
        }
        let topics = self.logs.iter().filter_map(|(name, log)| {
            let partition = OffsetFetchResponsePartition::default()
                .with_committed_offset(*log.committed.get(group)?);
            Some(
                OffsetFetchResponseTopic::default()
                    .with_name(topic_name(name))
                    .with_partitions(vec![partition]),
            )
        });
        OffsetFetchResponse::default().with_topics(topics.collect())
    }

    fn configs(&self, request: DescribeConfigsRequest) -> DescribeConfigsResponse {
        let results = request.resources.into_iter().map(|resource| {
            let log = &self.logs[resource.resource_name.as_str()];
            let configs = log.configs.iter().map(|(name, value)| {
                DescribeConfigsResourceResult::default()
                    .with_name(text(name))
                    .with_value(Some(text(value)))
                    .with_config_source(1)
            });
            DescribeConfigsResult::default()
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name)
                .with_configs(configs.collect())
        });
        DescribeConfigsResponse::default().with_results(results.collect())
    }

    fn offsets(&self, request: ListOffsetsRequest) -> ListOffsetsResponse {
        let topics = request.topics.into_iter().map(|topic| {
            let log = &self.logs[topic.name.as_str()];
            let offset = match topic.partitions[0].timestamp {
                -2 => log.start,
                _ if request.isolation_level == 1 => log.stable.unwrap_or(log.end()),
                _ => log.end(),
            };
            let partition = ListOffsetsPartitionResponse::default().with_offset(offset);
            ListOffsetsTopicResponse::default()
                .with_name(topic.name)
                .with_partitions(vec![partition])
        });
        ListOffsetsResponse::default().with_topics(topics.collect())
    }

    fn fetch(&mut self, request: FetchRequest) -> FetchResponse {
        if !self.throttle.is_zero() {
            self.throttled_at.push(Instant::now());
            return FetchResponse::default()
                .with_throttle_time_ms(self.throttle.as_millis() as i32);
        }
        let topics = request.topics.into_iter().map(|topic| {
            let data = self.logs[topic.topic.as_str()].fetch(&topic.partitions[0]);
            FetchableTopicResponse::default()
                .with_topic(topic.topic)
                .with_partitions(vec![data])
        });
        FetchResponse::default().with_responses(topics.collect())
    }
}
