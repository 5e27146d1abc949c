//! Decodes Fetch requests and encodes their responses.
//!
//! The records of a response are never copied: [`FetchResponse::encode`] writes
//! the fields around them and passes on their chunks.

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;

use super::wire::{CurrentLeader, Malformed, NodeEndpoint, Reader, TopicRef, Writer};

/// Lower versions request message sets of magic 0 and 1.
#[cfg(test)]
pub(crate) const FETCH_VERSION_MIN: i16 = 4;
#[cfg(test)]
pub(crate) const FETCH_VERSION_MAX: i16 = 18;

const FLEXIBLE: i16 = 12;
/// From this version on, topics are identified by id.
pub const TOPIC_IDS: i16 = 13;

/// Kafka's FetchRequest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchRequest {
    /// -1 from consumers; drave's brokers don't replicate by Fetch.
    pub replica_id: i32,
    /// How long to wait for `min_bytes`.
    pub max_wait_ms: i32,
    /// The broker responds before `max_wait_ms` once this many record bytes are available.
    pub min_bytes: i32,
    /// Maximum record bytes in the response. The first batch may exceed this limit.
    pub max_bytes: i32,
    /// Whether the isolation level is `read_committed`: reads stop at the last stable offset, and
    /// the response lists aborted transactions.
    pub read_committed: bool,
    /// Fetch session, 0 for none (version 7 and later).
    pub session_id: i32,
    /// 0 opens a session, -1 closes it or uses no session. Other values number its requests.
    pub session_epoch: i32,
    /// Partitions to read; within a session, only added and changed ones.
    pub topics: Vec<FetchTopic>,
    /// Partitions to remove from the session (version 7 and later).
    pub forgotten_topics: Vec<ForgottenTopic>,
    /// Rack of the consumer, empty if unknown (version 11 and later).
    pub rack_id: StrBytes,
}

/// Kafka's FetchTopic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchTopic {
    /// The topic, identified by name up to version 12 and by id from version 13 on.
    pub topic: TopicRef,
    /// Partitions to read.
    pub partitions: Vec<FetchPartition>,
}

/// Kafka's FetchPartition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchPartition {
    /// Partition index.
    pub index: i32,
    /// The client's leader epoch, -1 for none. A mismatch with the leader's epoch is an error.
    pub current_leader_epoch: i32,
    /// First offset to read.
    pub fetch_offset: i64,
    /// Leader epoch of the last record fetched, -1 for none (version 12 and later).
    pub last_fetched_epoch: i32,
    /// The follower's log start offset. Consumers send -1; only Kafka's followers set this field.
    pub log_start_offset: i64,
    /// Maximum record bytes for this partition. A single batch may exceed this limit.
    pub max_bytes: i32,
}

/// Partitions to remove from a fetch session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForgottenTopic {
    /// The topic, identified by name up to version 12 and by id from version 13 on.
    pub topic: TopicRef,
    /// Partition indexes.
    pub partitions: Vec<i32>,
}

/// Kafka's FetchResponse.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FetchResponse {
    /// How long the client should wait before its next request.
    pub throttle_time_ms: i32,
    /// Error of the whole request, for example of its session (version 7 and later).
    pub error_code: i16,
    /// Fetch session, 0 for none (version 7 and later).
    pub session_id: i32,
    /// Records by topic.
    pub topics: Vec<FetchTopicResponse>,
    /// Addresses of the leaders in `current_leader` (version 16 and later).
    pub node_endpoints: Vec<NodeEndpoint>,
}

/// Kafka's FetchableTopicResponse.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchTopicResponse {
    /// The topic name or id, as in the request.
    pub topic: TopicRef,
    /// Records by partition.
    pub partitions: Vec<FetchPartitionResponse>,
}

/// Kafka's PartitionData.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchPartitionResponse {
    /// Partition index.
    pub index: i32,
    /// Error code; 0 on success.
    pub error_code: i16,
    /// Offset after the last committed record; -1 with an error.
    pub high_watermark: i64,
    /// Offset below which every transaction has ended; -1 with an error.
    pub last_stable_offset: i64,
    /// First offset that can be read (version 5 and later).
    pub log_start_offset: i64,
    /// Set if the client's log diverges from the leader's (version 12 and later).
    pub diverging_epoch: Option<EpochEndOffset>,
    /// Sent with NOT_LEADER_OR_FOLLOWER and FENCED_LEADER_EPOCH, if known (version 12 and later).
    pub current_leader: Option<CurrentLeader>,
    /// Transactions whose records the client skips, for read_committed. `None` is sent as null.
    pub aborted_transactions: Option<Vec<AbortedTransaction>>,
    /// Broker that the consumer should fetch from instead, -1 for none (version 11 and later).
    pub preferred_read_replica: i32,
    /// Record batches as they are sent, in chunks.
    pub records: Vec<Bytes>,
}

impl FetchPartitionResponse {
    /// Creates an error response, which has no records or offsets.
    pub fn refused(index: i32, error_code: i16) -> Self {
        Self {
            index,
            error_code,
            high_watermark: -1,
            last_stable_offset: -1,
            log_start_offset: -1,
            diverging_epoch: None,
            current_leader: None,
            aborted_transactions: None,
            preferred_read_replica: -1,
            records: Vec::new(),
        }
    }

    /// Bytes of the record batches in `records`.
    pub fn record_bytes(&self) -> usize {
        self.records.iter().map(Bytes::len).sum()
    }
}

/// Kafka's EpochEndOffset: the last leader epoch that is common to both logs, and its end offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochEndOffset {
    /// Leader epoch.
    pub epoch: i32,
    /// Offset after the epoch's last record.
    pub end_offset: i64,
}

/// Kafka's AbortedTransaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AbortedTransaction {
    /// Producer id.
    pub producer_id: i64,
    /// Offset of the transaction's first record in the partition.
    pub first_offset: i64,
}

impl FetchRequest {
    /// Decodes a request body.
    pub fn decode(body: &Bytes, version: i16) -> Result<Self, Malformed> {
        let mut reader = Reader::new(body, version >= FLEXIBLE);
        let mut replica_id = if version <= 14 { reader.i32()? } else { -1 };
        let max_wait_ms = reader.i32()?;
        let min_bytes = reader.i32()?;
        let max_bytes = reader.i32()?;
        let read_committed = reader.i8()? == 1;
        let (session_id, session_epoch) = if version >= 7 {
            (reader.i32()?, reader.i32()?)
        } else {
            (0, -1)
        };
        let topics = reader.array(|reader| {
            let topic = reader.topic(version >= TOPIC_IDS)?;
            let partitions = reader.array(|reader| FetchPartition::decode(reader, version))?;
            reader.skip_tags()?;
            Ok(FetchTopic { topic, partitions })
        })?;
        let mut forgotten_topics = Vec::new();
        if version >= 7 {
            forgotten_topics = reader.array(|reader| {
                let topic = reader.topic(version >= TOPIC_IDS)?;
                let partitions = reader.array(Reader::i32)?;
                reader.skip_tags()?;
                Ok(ForgottenTopic { topic, partitions })
            })?;
        }
        let rack_id = if version >= 11 {
            reader.string()?
        } else {
            StrBytes::default()
        };
        reader.tags(|tag, reader| {
            if tag == 1 && version >= 15 {
                replica_id = reader.i32()?;
            }
            Ok(())
        })?;
        Ok(Self {
            replica_id,
            max_wait_ms,
            min_bytes,
            max_bytes,
            read_committed,
            session_id,
            session_epoch,
            topics,
            forgotten_topics,
            rack_id,
        })
    }
}

impl FetchPartition {
    fn decode(reader: &mut Reader, version: i16) -> Result<Self, Malformed> {
        let index = reader.i32()?;
        let current_leader_epoch = if version >= 9 { reader.i32()? } else { -1 };
        let fetch_offset = reader.i64()?;
        let last_fetched_epoch = if version >= 12 { reader.i32()? } else { -1 };
        let log_start_offset = if version >= 5 { reader.i64()? } else { -1 };
        let max_bytes = reader.i32()?;
        reader.skip_tags()?;
        Ok(Self {
            index,
            current_leader_epoch,
            fetch_offset,
            last_fetched_epoch,
            log_start_offset,
            max_bytes,
        })
    }
}

impl FetchResponse {
    /// Record bytes of all partitions.
    pub fn record_bytes(&self) -> usize {
        let partitions = self.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.map(FetchPartitionResponse::record_bytes).sum()
    }

    /// Encodes a response body, without copying records.
    pub fn encode(&self, writer: &mut Writer, version: i16) {
        writer.set_flexible(version >= FLEXIBLE);
        writer.i32(self.throttle_time_ms);
        if version >= 7 {
            writer.i16(self.error_code);
            writer.i32(self.session_id);
        }
        writer.array(&self.topics, |writer, topic| {
            writer.topic(&topic.topic, version >= TOPIC_IDS);
            writer.array(&topic.partitions, |writer, partition| {
                partition.encode(writer, version)
            });
            writer.no_tags();
        });
        if version >= 16 {
            writer.node_endpoints_tag(0, &self.node_endpoints);
        } else {
            writer.no_tags();
        }
    }
}

impl FetchPartitionResponse {
    fn encode(&self, writer: &mut Writer, version: i16) {
        writer.i32(self.index);
        writer.i16(self.error_code);
        writer.i64(self.high_watermark);
        writer.i64(self.last_stable_offset);
        if version >= 5 {
            writer.i64(self.log_start_offset);
        }
        writer.nullable_array(self.aborted_transactions.as_deref(), |writer, aborted| {
            writer.i64(aborted.producer_id);
            writer.i64(aborted.first_offset);
            writer.no_tags();
        });
        if version >= 11 {
            writer.i32(self.preferred_read_replica);
        }
        writer.nullable_bytes(Some(&self.records));
        if version < FLEXIBLE {
            return;
        }
        let tags = usize::from(self.diverging_epoch.is_some())
            + usize::from(self.current_leader.is_some());
        writer.tag_count(tags);
        if let Some(diverging) = &self.diverging_epoch {
            writer.tag_header(0, 4 + 8 + 1);
            writer.i32(diverging.epoch);
            writer.i64(diverging.end_offset);
            writer.no_tags();
        }
        if let Some(leader) = &self.current_leader {
            writer.current_leader_tag(1, leader);
        }
    }
}
