//! Producers with `acks=all` and Kafka's default request timeout, and the responses that they got.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use drave_client::{BatchBuilder, Compression};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::ProduceRequest;
use tokio::time::sleep;
use tracing::debug;

use crate::client::{Client, To};
use crate::cluster::TopicPartition;
use crate::producer::{self, PRODUCE_VERSION};
use crate::trace::now_ms;

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const METADATA_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub(super) struct Topic {
    pub(super) name: &'static str,
    pub(super) partitions: i32,
}

impl Topic {
    pub(super) fn places(self) -> impl Iterator<Item = TopicPartition> {
        (0..self.partitions).map(move |partition| (self.name, partition))
    }
}

/// The load on each partition of a topic.
#[derive(Clone, Copy)]
pub(super) struct Profile {
    /// Each connection has one request in flight.
    pub(super) connections: usize,
    pub(super) record_bytes: usize,
    /// Time between a response and the next request.
    pub(super) pause_ms: u64,
}

/// A few small records per second, which measure availability.
pub(super) const LIGHT: Profile = Profile {
    connections: 1,
    record_bytes: 50,
    pause_ms: 200,
};

/// The highest rate that the brokers accept.
pub(super) const BULK: Profile = Profile {
    connections: 8,
    record_bytes: 14_000,
    pause_ms: 0,
};

/// Producers that saturate any disk or link, with batches of 256 kB in production.
pub(super) const SATURATING: Profile = Profile {
    record_bytes: 4_000,
    ..BULK
};

impl Profile {
    /// One connection that sends at most this rate.
    pub(super) fn limited_to(bytes_per_second: u64) -> Profile {
        Profile {
            connections: 1,
            pause_ms: SATURATING.record_bytes as u64 * 1_000 / bytes_per_second,
            ..SATURATING
        }
    }
}

#[derive(Default)]
pub(super) struct Responses {
    /// The time of each partition's last acknowledgement.
    pub(super) acknowledged_ms: BTreeMap<TopicPartition, u64>,
    /// The latency of each acknowledged record, including retries.
    pub(super) latencies_ms: Vec<u64>,
    pub(super) not_leader_count: usize,
    /// Connections that have not finished.
    pub(super) active: usize,
    pub(super) is_stopped: bool,
    offsets: BTreeSet<(TopicPartition, i64)>,
}

/// The producers of a topic; clones share them.
#[derive(Clone)]
pub(super) struct Load {
    pub(super) topic: Topic,
    pub(super) profile: Profile,
    /// If set, each connection is an idempotent producer that retries after this time.
    pub(super) idempotent_timeout: Option<Duration>,
    responses: Arc<Mutex<Responses>>,
}

impl Load {
    pub(super) fn new(topic: Topic, profile: Profile) -> Load {
        Load {
            topic,
            profile,
            idempotent_timeout: None,
            responses: Arc::default(),
        }
    }

    pub(super) fn responses(&self) -> MutexGuard<'_, Responses> {
        self.responses.lock().unwrap()
    }

    pub(super) fn acknowledged_bytes(&self) -> usize {
        self.responses().offsets.len() * self.profile.record_bytes
    }

    /// A percentile of the latencies since the last call.
    pub(super) fn take_latency_ms(&self, percentile: usize) -> u64 {
        let mut latencies = std::mem::take(&mut self.responses().latencies_ms);
        latencies.sort_unstable();
        assert!(!latencies.is_empty(), "no record was acknowledged");
        latencies[(latencies.len() * percentile).div_ceil(100) - 1]
    }

    /// Runs one connection until the load is stopped.
    pub(super) async fn run(self, mut client: Client, place: TopicPartition) {
        let bytes = self.profile.record_bytes;
        let mut request = request(place, bytes, now_ms());
        let producer_id = self.responses().active as i64;
        self.responses().active += 1;
        for sequence in (0..).take_while(|_| !self.responses().is_stopped) {
            let start_ms = now_ms();
            if self.idempotent_timeout.is_some() {
                request = request_of((producer_id, 0, sequence), place, bytes, start_ms);
            }
            while self.send(&mut client, place, &request).await.is_none() {
                client.forget(&To::Leader(place));
                sleep(RETRY_BACKOFF).await;
            }
            self.responses().latencies_ms.push(now_ms() - start_ms);
            sleep(Duration::from_millis(self.profile.pause_ms)).await;
        }
        self.responses().active -= 1;
    }

    /// Returns `None` unless the record is acknowledged.
    async fn send(
        &self,
        client: &mut Client,
        place: TopicPartition,
        request: &ProduceRequest,
    ) -> Option<()> {
        client.request_timeout = Some(METADATA_TIMEOUT);
        let node = client.find(&To::Leader(place)).await?;
        client.request_timeout = self.idempotent_timeout.or(Some(REQUEST_TIMEOUT));
        let (cluster, start_ms) = (client.cluster.clone(), now_ms());
        // turmoil does not reset the connections that a killed process has not accepted yet.
        let reset = async {
            while *cluster.outage() != Some(node) {
                sleep(METADATA_TIMEOUT).await;
            }
        };
        let response = tokio::select! {
            biased;
            response = client.call(node, PRODUCE_VERSION, request) => response?,
            () = reset => return None,
        };
        let response = &response.responses[0].partition_responses[0];
        let (error, offset) = (
            ResponseError::try_from_code(response.error_code),
            response.base_offset,
        );
        debug!(target: "simulation::load", ?place, node, ?error, ms = now_ms() - start_ms, "response");
        let mut responses = self.responses();
        if let Some(error) = error {
            assert!(error.is_retriable(), "{place:?} returned {error}");
            responses.not_leader_count += usize::from(error == ResponseError::NotLeaderOrFollower);
            return None;
        }
        let is_new = responses.offsets.insert((place, offset));
        assert!(
            is_new,
            "{place:?} lost the acknowledged record at offset {offset}"
        );
        responses.acknowledged_ms.insert(place, now_ms());
        Some(())
    }
}

/// A request with one record and `acks=all`.
pub(super) fn request(
    place: TopicPartition,
    record_bytes: usize,
    timestamp: u64,
) -> ProduceRequest {
    request_of((-1, -1, -1), place, record_bytes, timestamp)
}

fn request_of(
    (producer_id, epoch, sequence): (i64, i16, i32),
    place: TopicPartition,
    record_bytes: usize,
    timestamp: u64,
) -> ProduceRequest {
    let mut builder = BatchBuilder::with_capacity(0);
    builder.push_with_headers(timestamp as i64, None, Some(&vec![b'v'; record_bytes]), &[]);
    let batch = (builder.finish(Compression::None, producer_id, epoch, sequence)).unwrap();
    producer::request(place, batch, None).with_timeout_ms(REQUEST_TIMEOUT.as_millis() as i32)
}
