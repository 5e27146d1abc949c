//! The inter-broker service that appends a batch of HTTP produce on its partition's leader, with
//! the checks of a Produce request with `acks=all`. The sender has authorized the records.
//!
//! A Produce response has the same error code for a batch that was never queued, and for one that
//! a later leader may commit. This service tells them apart, so that the sender can report which
//! records were certainly not written.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drave_kafka_server::error_counts;
use drave_metadata::peer_calls::{self, PeerRequest, Service};
use drave_partition::batch_error::Refused;
use drave_partition::incoming::{Acks, Incoming, Queued};
use drave_partition::registry::{PartitionSlot, TopicHandle};
pub use drave_protocol::conditional_append::EXPECTED_OFFSET_HEADER;
pub use drave_protocol::limits::RECORD_ERRORS_MAX;
use drave_raft::{CallError, FormatError};
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use uuid::Uuid;

use crate::broker::Broker;

/// The version of Produce whose rules the records follow.
const PRODUCE_VERSION: i16 = 13;
/// The timeout for a quorum to store the records.
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);
/// The RPC timeout, which exceeds `APPEND_TIMEOUT`.
const CALL_TIMEOUT: Duration = Duration::from_secs(12);
/// The index in [`Verdict::Refused`] if the topic accepts no records.
pub const ANY_RECORD: i32 = -1;

/// Sent between brokers.
#[derive(Serialize, Deserialize)]
pub struct Request {
    /// The topic id.
    pub topic: Uuid,
    /// The partition index.
    pub partition: i32,
    /// Not compressed. A producer id has epoch 0.
    pub batch: Bytes,
}

/// Sent between brokers: never reorder the variants.
#[derive(Debug, Serialize, Deserialize)]
pub enum Verdict {
    /// A majority has synced the batch.
    Appended {
        /// The offset of the first record.
        base_offset: i64,
        /// -1 unless the topic uses LogAppendTime.
        log_append_time_ms: i64,
    },
    /// The batch was not appended, and a retry may succeed.
    Unavailable(String),
    /// The batch was not appended, and a retry would fail too.
    Refused {
        /// Why the batch was refused.
        reason: String,
        /// The indexes of the invalid records, if they are known, each with its reason.
        records: Vec<(i32, String)>,
    },
    /// The batch may have been appended.
    Unknown(String),
}

impl Verdict {
    /// A refusal that does not depend on the records.
    pub fn refuse_any(reason: String) -> Verdict {
        let records = vec![(ANY_RECORD, String::new())];
        Verdict::Refused { reason, records }
    }

    /// Whether the batch was refused because it does not follow its producer's last batch. Only
    /// the reason reports that.
    pub fn is_out_of_sequence(&self) -> bool {
        let name = || error_counts::name(ResponseError::OutOfOrderSequenceNumber.code());
        matches!(self, Verdict::Unknown(reason) if reason.contains(&*name()))
    }
}

impl PeerRequest for Request {
    type Response = Verdict;
    const SERVICE: Service = Service::RestRecords;

    fn refuse(_: Option<FormatError>) -> Verdict {
        Verdict::Unavailable("the partition's leader is shutting down".to_owned())
    }
}

impl Request {
    /// Sends the batch to the broker `leader`.
    pub async fn send(&self, broker: &Broker, leader: u32) -> Verdict {
        match peer_calls::call(&broker.raft, leader, self, CALL_TIMEOUT).await {
            Ok(verdict) => verdict,
            Err(error @ CallError::Unreachable(_)) => Verdict::Unavailable(error.to_string()),
            // A broker gives this response for a request that it abandons at shutdown.
            Err(CallError::UnknownService(..)) => {
                Verdict::Unknown(format!("broker {leader} is starting or shutting down"))
            }
            Err(error) => Verdict::Unknown(error.to_string()),
        }
    }
}

/// Registers the service, which a broker needs even without `rest.listen`.
pub(crate) fn serve(broker: &Arc<Broker>) {
    peer_calls::serve(&broker.raft, broker, |broker, _, request: Request| {
        append(broker, request)
    });
}

async fn append(broker: Arc<Broker>, request: Request) -> Verdict {
    let deadline = Instant::now() + APPEND_TIMEOUT;
    let topic = broker.partitions.registry().by_id(&request.topic).cloned();
    let found = (topic.as_ref()).and_then(|it| Some((it, it.partition(request.partition)?)));
    let Some((topic, slot)) = found else {
        return not_appended(ResponseError::UnknownTopicOrPartition.into());
    };
    let queued = match queue(&broker, (topic, slot), request.batch, deadline).await {
        Ok(queued) => queued,
        Err(refused) => return not_appended(refused),
    };
    let lacks_replicas = || !(broker.partitions).has_enough_replicas(&topic.settings, slot, true);
    match queued
        .appended(deadline, Duration::ZERO, lacks_replicas)
        .await
    {
        Ok(appended) => Verdict::Appended {
            base_offset: appended.base_offset,
            log_append_time_ms: appended.log_append_time,
        },
        Err(refused) if refused.is_conflict => not_appended(refused),
        Err(refused) => Verdict::Unknown(reason(&refused)),
    }
}

async fn queue(
    broker: &Broker,
    to: (&Arc<TopicHandle>, &Arc<PartitionSlot>),
    batch: Bytes,
    deadline: Instant,
) -> Result<Queued, Refused> {
    if to.0.is_protected {
        let reason = "only brokers may write to this topic";
        return Err(Refused::because(
            ResponseError::InvalidTopicException,
            reason,
        ));
    }
    let partitions = &broker.partitions;
    let incoming = Incoming::new(partitions, to, Acks::All, PRODUCE_VERSION, batch)?;
    // The check does not block for a batch without compression and without an earlier epoch.
    let checked = incoming.check(partitions.validates_records(), u64::MAX)?;
    let validator = &broker.schema_validator;
    if let Some(schemas) = checked.schemas().filter(|it| !validator.has_accepted(it)) {
        let results = validator.validate(vec![schemas], deadline).await;
        results.into_iter().collect::<Result<(), Refused>>()?;
    }
    checked.queue_until(partitions, deadline).await
}

fn not_appended(refused: Refused) -> Verdict {
    let error = ResponseError::try_from_code(refused.code);
    let reason = reason(&refused);
    if error.is_some_and(|it| it.is_retriable() && it != ResponseError::CorruptMessage) {
        return Verdict::Unavailable(reason);
    }
    if let Some(ResponseError::PolicyViolation | ResponseError::InvalidTopicException) = error {
        return Verdict::refuse_any(reason);
    }
    let records = refused.records.into_iter();
    let records = records.map(|it| (it.index, it.message)).collect();
    Verdict::Refused { reason, records }
}

fn reason(refused: &Refused) -> String {
    let name = error_counts::name(refused.code);
    match &refused.message {
        Some(message) => format!("{message} ({name})"),
        None => name.into_owned(),
    }
}
