//! Proposes the commands of an import on a partition's leader.

use bytes::Bytes;
use drave_metadata::state::mirrors::Phase;
use drave_raft::{PendingProposal, ProposeError};

use crate::replica::Partition;
use crate::requests::Partitions;
use crate::requests::registry::{PartitionSlot, Registry};
use crate::state::command::Command;
use crate::state::machine::Reply;

/// Why a command failed or has an unknown outcome. The caller resumes from the log's state.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The proposal failed, or its outcome is unknown.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The command was computed from an outdated state of the log.
    #[error("the batches do not continue the local log")]
    Outdated,
    /// The disk of this broker is full.
    #[error("the disk of broker {0} is full")]
    DiskFull(u32),
}

/// A submitted command.
pub struct PendingImport(PendingProposal<Reply>);

impl PendingImport {
    /// Waits until a majority has synced the command and this replica has applied it.
    pub async fn committed(self) -> Result<(), ImportError> {
        match self.0.await?.reply {
            Reply::Imported(true) => Ok(()),
            _ => Err(ImportError::Outdated),
        }
    }
}

impl Registry {
    /// Whether only an import may append to this replica. Unlike the replica's own state, this also
    /// covers the time before the import begins.
    pub fn is_importing(&self, replica: &Partition) -> bool {
        let is_imported = self.by_name(&replica.topic).is_some_and(|it| {
            it.is_restoring || it.mirror_phase.is_some_and(|it| it != Phase::Promoted)
        });
        is_imported && !replica.has_import_ended()
    }
}

impl Partitions {
    /// Reserves disk space for imported batches, with the same priority as produced batches.
    pub fn admit_import(&self, slot: &PartitionSlot, bytes: usize) -> Result<(), ImportError> {
        if let Some(broker) = self.blocking_full_broker(slot) {
            return Err(ImportError::DiskFull(broker));
        }
        self.disk
            .accept(bytes)
            .map_err(|_| ImportError::DiskFull(self.broker()))
    }
}

impl Partition {
    /// Makes an unused log start at `offset`.
    pub async fn begin_import(&self, offset: i64) -> Result<PendingImport, ImportError> {
        self.submit_import(Command::BeginImport { offset }).await
    }

    /// Submits validated batches with consecutive offsets, followed by the big-endian CRC of the
    /// last imported batch, or by 0.
    pub async fn import(&self, batches: Bytes) -> Result<PendingImport, ImportError> {
        self.submit_import(Command::Import(batches)).await
    }

    /// Aborts the open transactions and makes the log writable. This needs no confirmation: a topic
    /// whose promotion is decided never returns to mirroring.
    pub async fn end_import(&self) -> Result<PendingImport, ImportError> {
        let markers = self.view.read().abort_markers(self.clock.now_ms());
        self.submit_import(Command::EndImport(markers.into())).await
    }

    /// Whether a promotion has ended the import.
    pub fn has_import_ended(&self) -> bool {
        (self.view.read().import.as_ref()).is_some_and(|import| import.ended.is_some())
    }

    async fn submit_import(&self, command: Command) -> Result<PendingImport, ImportError> {
        Ok(PendingImport(self.appender.submit(command).await?))
    }
}
