//! The errors of starting a node and of opening a replica.

use std::io;

use drave_storage::{GroupId, StorageError};

use crate::log::error::LogError;
use crate::transport::ConfigError;

/// A node cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot record the new incarnation.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A setting of the transport is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The thread that accesses the data directory failed.
    #[error(transparent)]
    Thread(#[from] io::Error),
}

/// A replica cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The stored log cannot be read or initialized.
    #[error("cannot open {0}: {1}")]
    Log(GroupId, LogError),
    /// openraft cannot start on the stored log.
    #[error(transparent)]
    Raft(Box<dyn std::error::Error + Send + Sync>),
    /// The thread that reads the log failed.
    #[error(transparent)]
    Thread(#[from] io::Error),
}
