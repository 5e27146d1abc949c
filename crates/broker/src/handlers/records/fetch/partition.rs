//! Reads one partition of a Fetch request, with all its checks.
//!
//! A consumer with a rack can be redirected between the leader and a follower, and a consumer
//! without a leader epoch can stay with a follower; see [`drave_partition::follower_fetch`].

use std::sync::Arc;

use drave_base::planted_bugs::READ_UNCOMMITTED;
use drave_base::response_budget::BudgetPermit;
use drave_metadata::state::acls::Operation;
use drave_partition::Partitions;
use drave_partition::fetch_context::Revision;
use drave_partition::follower_fetch::ReadReplica;
use drave_partition::isolation::Isolation;
use drave_partition::log::read::{ReadRange, Records};
use drave_partition::registry::{PartitionSlot, Registry, TopicHandle};
use drave_partition::view::{Offsets, PartitionView};
use drave_protocol::fetch::{EpochEndOffset, FetchPartition};
use drave_protocol::wire::TopicRef;
use kafka_protocol::ResponseError;

use super::range_checks::RangeChecks;
use crate::handlers::context::Context;
use crate::handlers::lookup::{self, Readable};
use crate::handlers::records::disk_reads::DiskReads;
use crate::handlers::records::record_reads::{self, RemoteReads};

/// Kafka's followers serve consumers since this version, which kafkajs uses. kafkajs rejoins its
/// group after NOT_LEADER_OR_FOLLOWER. The clients of later versions merely find the new leader.
pub(super) const STAYS_WITH_FOLLOWER: i16 = 11;

/// Why this broker does not serve a partition.
pub(super) enum NotServed {
    Error(ResponseError),
    /// The consumer should fetch from `broker`. Only the leader reports `offsets`.
    Redirect {
        broker: u32,
        offsets: Option<Offsets>,
    },
    /// This follower has requested a lease. Without one, the error is NOT_LEADER_OR_FOLLOWER.
    RequestsLease,
}

impl From<ResponseError> for NotServed {
    fn from(error: ResponseError) -> NotServed {
        NotServed::Error(error)
    }
}

/// The limits that apply to the remainder of a response.
pub(super) struct Limit<'a> {
    pub bytes_max: usize,
    /// Whether the next batch may exceed the limits.
    pub at_least_one: bool,
    pub disk: DiskReads,
    pub remote: RemoteReads<'a>,
    pub range_checks: &'a mut RangeChecks,
}

pub(super) struct PartitionRead {
    pub from: Readable,
    /// The partition's revision, captured before its offsets and records were read.
    pub revision: Revision,
    /// The end offset for this reader, taken before the records were read.
    pub end_offset: i64,
    pub records: Records,
    _permit: Option<BudgetPermit>,
    /// Set if the client's log diverges from the leader's.
    pub diverging: Option<EpochEndOffset>,
    /// Nothing was read, because a follower is about to accept or decline its lease.
    pub awaits_lease: bool,
}

impl PartitionRead {
    fn empty(from: Readable, isolation: Isolation) -> PartitionRead {
        let revision = from.view.waiters.revision();
        PartitionRead {
            revision,
            end_offset: from.view.end_offset(isolation),
            from,
            records: Records::default(),
            _permit: None,
            diverging: None,
            awaits_lease: false,
        }
    }

    /// Whether readable records follow the returned ones. That is assumed after remote records.
    pub(super) fn is_behind(&self, requested: &FetchPartition) -> bool {
        self.records.next_offset.unwrap_or(requested.fetch_offset) < self.end_offset
    }

    /// Whether the partition need not be read again until it changes. A coordinator's partition is
    /// never idle, because it does not notify fetches of changes.
    pub(super) fn is_idle(&self, requested: &FetchPartition) -> bool {
        requested.fetch_offset >= self.end_offset
            && self.records.bytes == 0
            && self.diverging.is_none()
            && !self.awaits_lease
            && self.from.replica.is_some()
    }
}

/// Reads the partitions of one request.
#[derive(Clone, Copy)]
pub(super) struct PartitionReader<'a> {
    pub partitions: &'a Arc<Partitions>,
    pub context: &'a Context,
    pub isolation: Isolation,
    /// The consumer's `client.rack`.
    pub rack: Option<&'a str>,
}

impl PartitionReader<'_> {
    /// Finds and authorizes a topic.
    pub(super) fn topic<'r>(
        &self,
        registry: &'r Registry,
        topic: &TopicRef,
    ) -> Result<&'r Arc<TopicHandle>, ResponseError> {
        let found = lookup::readable_topic(registry, topic);
        lookup::granted(&self.context.permissions, Operation::Read, topic, found)
    }

    /// Reads a partition of a topic from [`Self::topic`].
    pub(super) async fn read(
        &self,
        registry: &Registry,
        topic: &TopicHandle,
        requested: &FetchPartition,
        limit: &mut Limit<'_>,
    ) -> Result<PartitionRead, NotServed> {
        let (partitions, context) = (self.partitions, self.context);
        let slot = lookup::slot(registry, topic, requested.index)?;
        let from = lookup::readable(partitions, slot, requested.current_leader_epoch);
        let stays = context.version == STAYS_WITH_FOLLOWER && requested.current_leader_epoch < 0;
        if matches!(from, Err(ResponseError::NotLeaderOrFollower)) && (stays || self.rack.is_some())
        {
            return self.read_follower(slot, requested, limit).await;
        }
        let mut read = PartitionRead::empty(from?, self.isolation);
        if let Some(rack) = self.rack
            && partitions.has_follower_fetch()
            && requested.fetch_offset >= read.from.view.local_start_offset()
            && is_valid_position(&read.from.view, requested)
        {
            match partitions.select_replica(registry, slot, rack, &context.listener) {
                ReadReplica::Leader => {}
                ReadReplica::Follower(broker) => {
                    let offsets = Some(read.from.view.offsets());
                    return Err(NotServed::Redirect { broker, offsets });
                }
                ReadReplica::Pending => {
                    read.awaits_lease = true;
                    return Ok(read);
                }
            }
        }
        let result = self.read_replica(&mut read, requested, limit).await;
        let (Err(ResponseError::OffsetOutOfRange), Some(replica)) = (result, &read.from.replica)
        else {
            return Ok(result.map(|()| read)?);
        };
        Err(limit.range_checks.error_of(replica).into())
    }

    /// Reads a partition that this broker does not lead.
    async fn read_follower(
        &self,
        slot: &PartitionSlot,
        requested: &FetchPartition,
        limit: &mut Limit<'_>,
    ) -> Result<PartitionRead, NotServed> {
        let client_epoch = requested.current_leader_epoch;
        let send_back = || match self.rack {
            Some(_) => back_to_leader(self.partitions, slot, client_epoch),
            // kafkajs keeps the target of a redirect for 5 minutes, even if that broker stops.
            None => ResponseError::NotLeaderOrFollower.into(),
        };
        let Some((replica, epoch)) = self.partitions.serving_follower(slot, self.rack) else {
            if self.rack.is_none() && self.partitions.request_lease(slot) {
                return Err(NotServed::RequestsLease);
            }
            return Err(send_back());
        };
        let from = Readable {
            view: Arc::clone(&replica.view),
            replica: Some(Arc::clone(&replica)),
            epoch,
        };
        let mut read = PartitionRead::empty(lookup::in_epoch(from, client_epoch)?, self.isolation);
        let is_served = if requested.fetch_offset > replica.view.high_watermark() {
            replica.expects_offset(requested.fetch_offset)
        } else {
            let restores = replica.view.read().restores;
            let has_failed = self
                .read_replica(&mut read, requested, limit)
                .await
                .is_err();
            if has_failed && !limit.remote.has_failed && is_valid_position(&replica.view, requested)
            {
                replica.give_up_lease();
            }
            !has_failed && read.diverging.is_none() && replica.view.read().restores == restores
        };
        is_served.then_some(read).ok_or_else(send_back)
    }

    /// Fills an empty `read` from this broker's replica.
    async fn read_replica(
        &self,
        read: &mut PartitionRead,
        requested: &FetchPartition,
        limit: &mut Limit<'_>,
    ) -> Result<(), ResponseError> {
        let (view, offset) = (&read.from.view, requested.fetch_offset);
        read.diverging = diverging(view, requested.last_fetched_epoch, offset)?;
        let is_at_end = offset == read.end_offset && offset >= view.local_start_offset();
        let reads_past_end = READ_UNCOMMITTED.is_planted() && read.from.replica.is_some();
        if (is_at_end && !reads_past_end) || read.diverging.is_some() {
            return Ok(());
        }
        let replica = (read.from.replica.as_ref()).ok_or(ResponseError::OffsetOutOfRange)?;
        let wanted = ReadRange {
            offset,
            bytes_max: usize::try_from(requested.max_bytes)
                .unwrap_or(0)
                .min(limit.bytes_max),
            at_least_one: limit.at_least_one,
            isolation: self.isolation,
        };
        let (disk, remote) = (&mut limit.disk, &mut limit.remote);
        (read.records, read._permit) =
            record_reads::read(self.partitions, replica, wanted, disk, remote).await?;
        Ok(())
    }
}

/// Whether the fetch offset is in range, and the client's log does not diverge. Only the leader
/// handles an invalid position, because the response makes the consumer reset its offset.
fn is_valid_position(view: &PartitionView, requested: &FetchPartition) -> bool {
    let (epoch, offset) = (requested.last_fetched_epoch, requested.fetch_offset);
    (view.log_start_offset()..=view.high_watermark()).contains(&offset)
        && matches!(diverging(view, epoch, offset), Ok(None))
}

/// Sends a consumer back to the leader.
///
/// After an error, franz-go leaves a follower only if the leader or its epoch has changed. A client
/// that knows the current epoch is therefore redirected, even if follower fetch was disabled
/// meanwhile. A client with another epoch needs the error, to refresh its metadata.
fn back_to_leader(partitions: &Partitions, slot: &PartitionSlot, client_epoch: i32) -> NotServed {
    let is_current =
        |epoch| client_epoch == epoch || (client_epoch < 0 && partitions.has_follower_fetch());
    match partitions.last_known_leader(slot) {
        Some((broker, epoch)) if broker != partitions.broker() && is_current(epoch) => {
            NotServed::Redirect {
                broker,
                offsets: None,
            }
        }
        _ => ResponseError::NotLeaderOrFollower.into(),
    }
}

/// Returns where the client's log diverges from this replica's log, if it does (KIP-595).
fn diverging(
    view: &PartitionView,
    last_fetched_epoch: i32,
    fetch_offset: i64,
) -> Result<Option<EpochEndOffset>, ResponseError> {
    if last_fetched_epoch < 0 {
        return Ok(None);
    }
    let (epoch, end_offset) = view.read().log.end_of_epoch(last_fetched_epoch);
    if epoch < 0 {
        return Err(ResponseError::OffsetOutOfRange);
    }
    let diverges = epoch < last_fetched_epoch || end_offset < fetch_offset;
    Ok(diverges.then_some(EpochEndOffset { epoch, end_offset }))
}
