//! Finds and reports corrupt replicas, which must not prevent the recovery of other groups.

use drave_cli::output::print_message;
use drave_raft::{GroupId, LogError, quorum_loss, restoration};
use drave_storage::{SharedStore, StorageError};
use serde::{Deserialize, Serialize};

/// Why a replica cannot serve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Corruption {
    /// The command at this index is corrupt. The plan treats the copy like any other, because the
    /// broker can repair the entry from another survivor.
    Entry(u64),
    /// The replica's voters are unknown, for this reason. A recovery leaves the group unchanged,
    /// because this copy may be the best one.
    Unreadable(String),
}

impl Corruption {
    /// Checks a replica. Fails only if the whole store is unusable.
    pub(super) fn find(
        store: &SharedStore,
        group: GroupId,
    ) -> Result<Option<Corruption>, StorageError> {
        let log = store.log(group)?;
        match restoration::read(store, group).and_then(|_| quorum_loss::first_corrupt_entry(&log)) {
            Ok(index) => Ok(index.map(Corruption::Entry)),
            Err(LogError::Storage(error))
                if !matches!(
                    error,
                    StorageError::Corrupt { .. } | StorageError::Format { .. }
                ) =>
            {
                Err(error)
            }
            Err(error) => Ok(Some(Corruption::Unreadable(error.to_string()))),
        }
    }

    pub(super) fn is_unreadable(&self) -> bool {
        matches!(self, Corruption::Unreadable(_))
    }

    /// Prints the consequence for the group `name`.
    pub(super) fn warn(&self, name: &str, broker: u32) {
        let consequence = match self {
            Corruption::Entry(index) => {
                format!("that copy cannot lead unless another broker has entry {index}")
            }
            Corruption::Unreadable(reason) => format!("that copy cannot be used ({reason})"),
        };
        let warning = format!(
            "{name} is corrupt on broker {broker}: {consequence}. See \"Corrupt records\" in \
             docs/MAINTENANCE.md."
        );
        print_message("warning", &warning);
    }
}
