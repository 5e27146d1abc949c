//! The stages of a produced batch: partition lookup, validation, recompression with the topic's
//! codec, queueing and the result.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drave_base::failed_batches::Turn;
use drave_base::request_charge::SharedCharge;
use drave_metadata::state::mirrors::Phase;
use drave_metadata::state::topic_configs::{Conditions, TimestampType};
use drave_protocol::decompress;
use drave_protocol::inspect::{self, TimeRange};
use drave_protocol::keys;
use drave_protocol::recompress::Recompression;
use drave_protocol::record_batch::{self, BatchError, BatchHeader};
use drave_protocol::scan::{Scan, ScanOptions, Scanned};
use drave_protocol::schema_ids::SchemaIds;
use kafka_protocol::ResponseError;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::Partitions;
use super::batch_error::Refused;
use super::registry::{PartitionSlot, TopicHandle};
use crate::limits::{
    QUICK_CHECK_COMPRESSED_BYTES_MAX, QUICK_CHECK_DECOMPRESSED_BYTES_MAX,
    QUICK_RECOMPRESSION_BYTES_MAX,
};
use crate::replica::Partition;
use crate::replica::append::{AppendError, AppendResult, Responder};
use crate::replica::resends::{Resendable, Ticket};
use crate::replica::verifications::VerificationStatus;
use crate::state::producers::BatchRefusal;
use crate::state::transactions;

/// From this Produce version on, brokers add partitions to a transaction on the client's behalf
/// (KIP-890), and every transaction has a new producer epoch.
pub const ADDS_PARTITIONS: i16 = 12;
/// How often a batch that waits for `min.insync.replicas` checks that enough replicas are in sync.
const IN_SYNC_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// When a producer gets its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// No response is sent.
    None,
    /// When a majority has synced the batch. (Kafka: when the leader has it in memory.)
    One,
    /// When `min.insync.replicas` replicas have synced the batch, if that is more than a majority.
    All,
}

impl Acks {
    /// Converts the `acks` value of a Produce request.
    pub fn of(number: i16) -> Option<Acks> {
        match number {
            0 => Some(Acks::None),
            1 => Some(Acks::One),
            -1 => Some(Acks::All),
            _ => None,
        }
    }
}

/// A batch that is not validated yet, for a partition that can be written.
pub struct Incoming {
    topic: Arc<TopicHandle>,
    replica: Arc<Partition>,
    /// The Produce version whose rules apply to the batch.
    produce_version: i16,
    now_ms: i64,
    records: Bytes,
    /// The record information that the topic's configs require.
    wanted: ScanOptions,
    /// Whether a record with the header of a conditional append is invalid.
    refuses_conditions: bool,
}

/// A valid batch.
pub struct Checked {
    /// The replica to append the batch to.
    pub replica: Arc<Partition>,
    batch: Bytes,
    /// Deferred until the batch is queued, so that no batch grows in memory before then.
    recompression: Option<Recompression>,
    /// Broker's time in ms, if the topic has LogAppendTime.
    log_append_time: Option<i64>,
    /// Header of a batch that may begin a transaction only after the coordinator has confirmed it.
    unconfirmed: Option<BatchHeader>,
    /// The expected base offset of a conditional batch.
    expected_offset: Option<i64>,
    schemas: Option<Box<BatchSchemas>>,
    /// Set only if the topic has conditional append.
    resendable: Option<Box<Resendable>>,
}

/// The schema ids of a batch, which the caller must validate before it queues the batch.
pub struct BatchSchemas {
    /// The topic, whose settings determine the subject names.
    pub topic: Arc<TopicHandle>,
    /// The ids of the keys and values that the topic validates.
    pub ids: SchemaIds,
}

/// Result of a validation that must not take long.
pub enum QuickCheck {
    /// The batch is valid.
    Checked(Checked),
    /// The batch needs the full check, which may decompress many bytes or read the log.
    Undecided(Incoming),
}

/// A batch that is queued on its partition.
pub struct Queued {
    replica: Arc<Partition>,
    log_append_time: Option<i64>,
    /// Whether more than a majority of the replicas must sync the batch.
    awaits_replicas: bool,
    /// Receives the result of the append; `None` with acks=0.
    outcome: Option<oneshot::Receiver<AppendResult>>,
    /// Set for a [`Resendable`] batch.
    ticket: Option<Ticket>,
}

/// Where a batch was appended.
pub struct Appended {
    /// Offset of the batch's first record.
    pub base_offset: i64,
    /// The append time, or -1 unless the topic uses LogAppendTime.
    pub log_append_time: i64,
    /// The partition's log start offset, for the Produce response.
    pub log_start_offset: i64,
}

/// Refuses producers of a topic that is mirrored or being restored.
fn check_writable(topic: &TopicHandle, replica: &Partition) -> Result<(), Refused> {
    match topic.mirror_phase {
        _ if topic.is_restoring => Err(Refused::because(
            ResponseError::NotEnoughReplicas,
            "the topic is being restored",
        )),
        None | Some(Phase::Promoted) => Ok(()),
        // This broker's metadata can be older than the partition's log.
        Some(Phase::Mirroring) if !replica.has_import_ended() => Err(Refused::because(
            ResponseError::PolicyViolation,
            "the topic is a read-only mirror: write to its source, or run `drave mirror promote`",
        )),
        // Every client retries this error.
        Some(_) => Err(Refused::because(
            ResponseError::NotEnoughReplicas,
            "the mirrored topic is being promoted",
        )),
    }
}

impl Incoming {
    /// Refuses a batch if this broker is not the leader, or too few replicas are available.
    pub fn new(
        partitions: &Partitions,
        (topic, slot): (&Arc<TopicHandle>, &Arc<PartitionSlot>),
        acks: Acks,
        produce_version: i16,
        records: Bytes,
    ) -> Result<Incoming, Refused> {
        let (replica, _) = slot.leader()?;
        check_writable(topic, &replica)?;
        if let Some(lacking) = topic.voter_shortage(slot, &replica, acks == Acks::All) {
            let error = ResponseError::NotEnoughReplicas;
            return Err(Refused::because(error, lacking.to_string()));
        }
        let lacking = partitions.replica_shortage(&topic.settings, slot, acks == Acks::All);
        if let Some(lacking) = lacking {
            replica.group.prioritize();
            let error = ResponseError::NotEnoughReplicas;
            return Err(Refused::because(error, lacking.to_string()));
        }
        if let Some(broker) = partitions.blocking_full_broker(slot) {
            let reason = format!(
                "the disk of broker {broker} is full, and no majority of the partition's replicas \
                 has space: delete topics or records, or enlarge the disk"
            );
            return Err(Refused::because(ResponseError::KafkaStorageError, reason));
        }
        Ok(Incoming {
            topic: Arc::clone(topic),
            replica,
            produce_version,
            now_ms: partitions.now_ms(),
            records,
            wanted: ScanOptions {
                expected_offset: topic.settings.conditions == Conditions::Checked,
                key_schemas: topic.settings.key_schemas.is_some(),
                value_schemas: topic.settings.value_schemas.is_some(),
            },
            refuses_conditions: topic.settings.conditions == Conditions::Refused,
        })
    }

    /// Whether the topic's configs require inspecting the records, even if the broker's record
    /// validation is off.
    fn always_inspects(&self) -> bool {
        self.refuses_conditions
            || self.topic.settings.compaction.is_some()
            || self.wanted != ScanOptions::default()
    }

    /// Validates the batch, unless that would take too long.
    pub fn quick_check(self, inspects: bool) -> Result<QuickCheck, Refused> {
        let inspects = inspects || self.always_inspects();
        if inspects && self.records.len() > QUICK_CHECK_COMPRESSED_BYTES_MAX && self.is_compressed()
        {
            return Ok(QuickCheck::Undecided(self));
        }
        match self.check(inspects, QUICK_CHECK_DECOMPRESSED_BYTES_MAX) {
            Err(refused) if refused.undecided => Ok(QuickCheck::Undecided(self)),
            checked => checked.map(QuickCheck::Checked),
        }
    }

    fn is_compressed(&self) -> bool {
        BatchHeader::parse(&self.records).is_some_and(|header| header.compression() != 0)
    }

    /// Validates the batch and sets its timestamps. Decompresses up to `decompressed_bytes_max`, or
    /// the batch's own limit if that is less. The full check, with `u64::MAX`, may block.
    pub fn check(&self, inspects: bool, decompressed_bytes_max: u64) -> Result<Checked, Refused> {
        let (records, settings) = (&self.records, &self.topic.settings);
        let header =
            record_batch::validate(records, self.produce_version, settings.max_message_bytes)?;
        // Compaction and recompression both need to decompress the batch.
        let decompresses = header.compression() != 0
            && (settings.compaction.is_some() || settings.compression.is_some());
        let inspects = inspects || self.always_inspects();
        let mut scan = Scan::of(self.wanted);
        let by_broker = settings.timestamp_type == TimestampType::LogAppendTime;
        let log_append_time = by_broker.then_some(self.now_ms);
        let (before, after) = (
            settings.timestamp_before_max_ms,
            settings.timestamp_after_max_ms,
        );
        let times = match log_append_time {
            Some(_) => TimeRange::ANY,
            None => TimeRange::around(self.now_ms, before, after),
        };
        let compression = (settings.compression).filter(|it| it.number() != header.compression());
        let needs_records = inspects || header.compression() == 0 || compression.is_some();
        let (timestamp_max, recompression) = if needs_records {
            // Compression must not make a batch invalid that the topic accepts without it.
            let bytes_max =
                decompress::bytes_max(records.len()).max(settings.max_message_bytes as u64);
            let checked_bytes_max = bytes_max.min(decompressed_bytes_max);
            let checked =
                inspect::scan_records(records, &header, times, checked_bytes_max, scan.as_mut());
            let inspected = checked.map_err(|error| match error {
                BatchError::DecompressionLimit { .. } => Refused {
                    undecided: checked_bytes_max < bytes_max,
                    ..Refused::from(error)
                },
                BatchError::Unreadable if decompresses => {
                    Refused::because(ResponseError::CorruptMessage, error.to_string())
                }
                error => error.into(),
            })?;
            if inspected.has_condition && self.refuses_conditions {
                return Err(BatchError::UncheckedCondition.into());
            }
            let (record, record_max) = (
                inspected.record_bytes_max,
                settings.max_decompressed_record_bytes,
            );
            if header.compression() != 0 && record > record_max {
                let (bytes, bytes_max) = (record, record_max);
                return Err(BatchError::RecordTooLarge { bytes, bytes_max }.into());
            }
            let recompression = compression.map(|to| Recompression {
                to,
                decompressed_bytes: inspected.decompressed_bytes,
                batch_bytes_max: settings.max_message_bytes,
            });
            (inspected.timestamp_max, recompression)
        } else {
            times.check_header(&header)?;
            (header.max_timestamp, None)
        };
        if settings.compaction.is_some() {
            keys::require(records)?;
        }
        let (expected_offset, schemas) = match scan {
            Some(scan) => self.requirements(scan.finish()?),
            None => (None, None),
        };
        let batch = match log_append_time {
            Some(now) => record_batch::with_log_append_time(records, now),
            None if timestamp_max == header.max_timestamp => records.clone(),
            // Retention and ListOffsets use the header's timestamp.
            None => record_batch::with_max_timestamp(records, timestamp_max),
        };
        let resendable = if self.wanted.expected_offset {
            self.check_resend(header, by_broker, decompressed_bytes_max == u64::MAX)?
        } else {
            None
        };
        let checked = Checked {
            replica: Arc::clone(&self.replica),
            batch,
            recompression,
            log_append_time,
            unconfirmed: Some(header).filter(BatchHeader::is_transactional),
            expected_offset,
            schemas,
            resendable,
        };
        let checked = checked.confirmed();
        match &checked.unconfirmed {
            Some(header) if self.has_overtaken(header) => {
                Err(AppendError::Refused(BatchRefusal::OutOfOrderSequence).into())
            }
            _ => Ok(checked),
        }
    }

    /// Refuses a batch that its producer may have appended in an earlier epoch.
    fn check_resend(
        &self,
        header: BatchHeader,
        has_log_append_time: bool,
        may_block: bool,
    ) -> Result<Option<Box<Resendable>>, Refused> {
        let Some(batch) = Resendable::of(&self.replica, header) else {
            return Ok(None);
        };
        if !may_block && batch.reads_log(has_log_append_time) {
            return Err(Refused {
                undecided: true,
                ..Refused::default()
            });
        }
        match batch.find(&self.replica, &self.records, has_log_append_time) {
            Some(expected_offset) => {
                Err(AppendError::Refused(BatchRefusal::PossiblyAppended { expected_offset }).into())
            }
            None => Ok(Some(batch)),
        }
    }

    /// The expected offset of a scanned batch, and its schema ids if it has any.
    fn requirements(&self, scanned: Scanned) -> (Option<i64>, Option<Box<BatchSchemas>>) {
        let has_ids = scanned.schema_ids.iter().next().is_some();
        let (expected_offset, ids) = (scanned.expected_offset, scanned.schema_ids);
        let schemas = has_ids.then(|| {
            let topic = Arc::clone(&self.topic);
            Box::new(BatchSchemas { topic, ids })
        });
        (expected_offset, schemas)
    }

    /// Whether a producer's first batch in the partition has overtaken an earlier batch. If every
    /// transaction has a new epoch, the first batch must have sequence number 0.
    fn has_overtaken(&self, header: &BatchHeader) -> bool {
        self.produce_version >= ADDS_PARTITIONS && header.base_sequence != 0 && {
            let producers = &self.replica.view.read().producers;
            producers.epoch(header.producer_id).is_none()
        }
    }
}

impl Checked {
    /// Bytes that are recompressed when the batch is queued.
    pub fn recompressed_bytes(&self) -> u64 {
        self.recompression.map_or(0, |it| it.decompressed_bytes)
    }

    /// The schema ids to validate; `None` unless the topic validates them.
    pub fn schemas(&self) -> Option<&BatchSchemas> {
        self.schemas.as_deref()
    }

    /// Whether the coordinator must verify that the batch may begin a transaction.
    pub fn is_unconfirmed(&self) -> bool {
        self.unconfirmed.is_some()
    }

    /// Attaches the cached confirmation, if any, that lets the batch begin a transaction.
    pub fn confirmed(mut self) -> Checked {
        let Some(header) = &self.unconfirmed else {
            return self;
        };
        match (self.replica).verification_status(header.producer_id, header.producer_epoch) {
            VerificationStatus::Open => self.unconfirmed = None,
            VerificationStatus::Confirmed(confirmation) => {
                self.batch = transactions::named(&self.batch, confirmation.revision);
                self.unconfirmed = None;
            }
            VerificationStatus::Unconfirmed => {}
        }
        self
    }

    /// Waits for memory, recompresses the batch with the topic's codec if necessary, and queues it.
    /// The queue takes `turn`, unless the batch is refused before. It keeps `charge` for as long as
    /// it keeps the records.
    pub async fn queue(
        self,
        partitions: &Partitions,
        acks: Acks,
        turn: &mut Option<Turn>,
        charge: Option<SharedCharge>,
    ) -> Result<Queued, Refused> {
        let received_bytes = self.batch.len();
        let queued_bytes = (self.recompression).map_or(received_bytes, |it| it.expected_bytes());
        let budget = &self.replica.appender.shared.budget;
        let mut memory = budget.reserve(charge, received_bytes, queued_bytes).await;
        let received = self.batch;
        let batch = match self.recompression {
            None => received,
            Some(it) if it.decompressed_bytes <= QUICK_RECOMPRESSION_BYTES_MAX => {
                it.of(&received)?
            }
            Some(it) => {
                let recompressed = Box::pin(partitions.run_cpu_bound(move || it.of(&received)));
                (recompressed.await).ok_or(ResponseError::NotLeaderOrFollower)??
            }
        };
        memory.shrink_to(batch.len());
        let accepted = partitions.disk.accept(batch.len());
        accepted.map_err(|reason| Refused::because(ResponseError::KafkaStorageError, reason))?;
        let (reply, outcome) = oneshot::channel();
        let (responder, outcome) = match acks {
            Acks::None => (Responder::Never, None),
            Acks::One => (Responder::Committed(reply), Some(outcome)),
            Acks::All => (Responder::InSync(reply), Some(outcome)),
        };
        let push = |expected_offset| {
            self.replica
                .append((batch, memory), expected_offset, turn.take(), responder)
        };
        let ticket = match self.resendable {
            Some(batch) => Some(batch.queue(&self.replica, self.expected_offset, push)?),
            None => push(self.expected_offset).map(|()| None)?,
        };
        Ok(Queued {
            log_append_time: self.log_append_time,
            awaits_replicas: acks == Acks::All && self.replica.min_insync() > 0,
            outcome,
            ticket,
            replica: self.replica,
        })
    }

    /// Queues a batch that no Produce request has brought, with acks=all.
    pub async fn queue_until(
        self,
        partitions: &Partitions,
        deadline: Instant,
    ) -> Result<Queued, Refused> {
        let queued = timeout_at(deadline, self.queue(partitions, Acks::All, &mut None, None)).await;
        let reason = "the append queues of the broker are full";
        queued.unwrap_or_else(|_| Err(Refused::because(ResponseError::RequestTimedOut, reason)))
    }
}

impl Queued {
    /// Waits for the append. `lacks_replicas` returns whether acks=all lacks in-sync replicas.
    ///
    /// After `deadline`, the wait continues until the partition has made no progress for `grace`.
    pub async fn appended(
        self,
        mut deadline: Instant,
        grace: Duration,
        lacks_replicas: impl Fn() -> bool,
    ) -> Result<Appended, Refused> {
        let Some(mut outcome) = self.outcome else {
            return Ok(Appended {
                base_offset: -1,
                log_append_time: -1,
                log_start_offset: -1,
            });
        };
        let appended = loop {
            let until = if self.awaits_replicas {
                deadline.min(Instant::now() + IN_SYNC_CHECK_INTERVAL)
            } else {
                deadline
            };
            match timeout_at(until, &mut outcome).await {
                Ok(responder) => break responder.unwrap_or(Err(AppendError::NotLeader)),
                Err(_) if self.awaits_replicas && lacks_replicas() => {
                    return Err(Refused::because(
                        ResponseError::NotEnoughReplicasAfterAppend,
                        "the batch may have been appended, but the partition has fewer in-sync \
                         replicas than min.insync.replicas",
                    ));
                }
                Err(_) if until == deadline => {
                    deadline = self.replica.appender.progressed_at() + grace;
                    if deadline <= Instant::now() {
                        return Err(AppendError::TimedOut.into());
                    }
                }
                Err(_) => {}
            }
        };
        if let Some(ticket) = self.ticket
            && let Ok(_) | Err(AppendError::Refused(_)) = appended
        {
            self.replica.resends.decided(ticket);
            if let Err(AppendError::Refused(BatchRefusal::UnexpectedOffset { .. })) = appended
                && ticket.is_probe
            {
                let reason = "batches of the producer's earlier epoch were still pending: retry";
                return Err(Refused::because(ResponseError::RequestTimedOut, reason));
            }
        }
        let appended = appended?;
        Ok(Appended {
            base_offset: appended.base_offset,
            log_append_time: (self.log_append_time)
                .map_or(-1, |it| appended.stored_timestamp.unwrap_or(it)),
            log_start_offset: appended.log_start_offset,
        })
    }
}

impl Partitions {
    /// Appends a broker-generated batch with acks=all, by the rules of this Produce version.
    /// Headers and schema ids in its records have no effect: the only condition is
    /// `expected_offset`.
    pub async fn append_own(
        self: &Arc<Self>,
        topic: &Uuid,
        index: i32,
        produce_version: i16,
        records: Bytes,
        expected_offset: Option<i64>,
        timeout: Duration,
    ) -> Result<(), Refused> {
        let deadline = Instant::now() + timeout;
        let registry = self.registry();
        let known = registry.by_id(topic);
        let known = known.ok_or_else(|| registry.missing(ResponseError::UnknownTopicId))?;
        let slot = known.partition(index);
        let slot = slot.ok_or(ResponseError::UnknownTopicOrPartition)?;
        let to = (known, slot);
        let mut incoming = Incoming::new(self, to, Acks::All, produce_version, records)?;
        incoming.wanted = ScanOptions::default();
        incoming.refuses_conditions = false;
        let inspects = self.validates_records();
        let checked = self.run_cpu_bound(move || incoming.check(inspects, u64::MAX));
        let mut checked = checked.await.ok_or(ResponseError::NotLeaderOrFollower)??;
        checked.expected_offset = expected_offset;
        let queued = checked.queue_until(self, deadline).await?;
        let lacks_replicas = || !self.has_enough_replicas(&known.settings, slot, true);
        let appended = queued.appended(deadline, Duration::ZERO, lacks_replicas);
        appended.await.map(drop)
    }
}
