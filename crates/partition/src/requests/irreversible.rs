//! The commands that delete or skip records of a partition. Each is proposed only here, and only
//! with a [`Confirmed`] decision: see [`drave_metadata::broker::confirmation`].

use std::sync::Arc;
use std::time::Duration;

use drave_metadata::broker::confirmation::{Confirmed, Decision, Premise, Unconfirmed};
use drave_metadata::state::image::Image;
use drave_raft::ProposeError;

use super::Partitions;
use super::tiers::TierError;
use crate::replica::Partition;
use crate::replica::share::ShareError;
use crate::state::command::Command;
use crate::state::compaction::permit::Permit;
use crate::state::compaction::round::Order;
use crate::state::machine::Reply;
use crate::state::share::stored::ShareChange;
use crate::state::tiers::manifest::TierChange;

/// Deletes the records before an offset.
pub struct Trim {
    /// The new log start offset.
    pub offset: i64,
}

/// Deletes the local copies of uploaded records before an offset.
pub struct Evict {
    /// The new local log start offset.
    pub offset: i64,
}

/// Forgets the remote copies of a partition whose records are all local.
pub struct DropCopies;

/// Sets where a share group begins to read. The group skips all records before that.
pub struct ShareStart {
    /// Id of the share group.
    pub group: String,
    /// The group's new start offset.
    pub start_offset: i64,
    /// The topic's partition count, if this partition records it.
    pub partitions: Option<u32>,
}

impl Partitions {
    /// See [`drave_metadata::Metadata::confirm`].
    pub async fn confirm<A>(&self, decision: Decision<A>) -> Result<Confirmed<A>, Unconfirmed> {
        self.metadata.confirm(decision).await
    }
}

impl Partition {
    /// Creates a decision that depends on this replica's leadership and the configs in `image`.
    pub fn decide<A>(&self, action: A, image: &Arc<Image>) -> Decision<A> {
        let partition = Premise::Partition {
            topic: self.topic.clone(),
            index: self.index,
            group: self.group(),
        };
        Decision::new(action, Arc::clone(image))
            .with_premises([partition, Premise::leader(&self.group)])
    }

    /// Moves the log start offset up on all replicas. Returns the log start offset.
    pub async fn delete_before(
        &self,
        trim: Confirmed<Trim>,
        timeout: Duration,
    ) -> Result<i64, ProposeError> {
        let Trim { offset } = trim.into_action();
        let trim = Command::TrimAndCount { offset };
        match self.group.propose(trim, timeout).await?.reply {
            Reply::LogStart(start) => Ok(start),
            _ => unreachable!("the reply to a trim is the log start offset"),
        }
    }

    /// Moves the local log start offset up on all replicas, at most to the end of the uploads.
    pub async fn evict(&self, evict: Confirmed<Evict>) -> Result<(), TierError> {
        let Evict { offset } = evict.into_action();
        self.change_tiers(TierChange::Evict { offset }).await
    }

    /// Empties the manifest, unless some records are only in remote storage.
    pub async fn drop_copies(&self, _: Confirmed<DropCopies>) -> Result<(), TierError> {
        self.change_tiers(TierChange::Clear).await
    }

    /// Allows all replicas to compact.
    pub(crate) async fn permit_compaction(
        &self,
        permit: Confirmed<Permit>,
        timeout: Duration,
    ) -> Result<(), ProposeError> {
        let permit = Command::Permit(permit.into_action());
        self.group.propose(permit, timeout).await.map(drop)
    }

    /// Orders a round of compaction on all replicas.
    pub(crate) async fn order_round(
        &self,
        order: Confirmed<Order>,
        timeout: Duration,
    ) -> Result<(), ProposeError> {
        let clean = Command::Clean(order.into_action());
        self.group.propose(clean, timeout).await.map(drop)
    }

    /// Stores the start offset of a share group, unless the group already has a start offset.
    pub async fn start_sharing(&self, start: Confirmed<ShareStart>) -> Result<(), ShareError> {
        let ShareStart {
            group,
            start_offset,
            partitions,
        } = start.into_action();
        let begin = match partitions {
            Some(partitions) => ShareChange::BeginTopic {
                start_offset,
                partitions,
            },
            None => ShareChange::Begin { start_offset },
        };
        self.shares.change(&group, begin).await
    }
}
