//! The errors of remote storage.

use std::ops::Range;
use std::sync::Arc;

use drave_metadata::broker::confirmation::Unconfirmed;
use drave_metadata::state::command::Refusal;
use drave_object_store::StoreError;
use drave_partition::log::ReadError;

/// Why an operation on remote storage failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RemoteError {
    /// The broker has no bucket.
    #[error("remote storage is disabled on this broker: set remote.log.storage.url")]
    Disabled,
    /// A call to the object store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The object with this key does not have the content that was written.
    #[error("object {0} is corrupt")]
    Corrupt(String),
    /// A block or page cannot be read.
    #[error("offsets {} to {} are unreadable: {cause}", .offsets.start, .offsets.end - 1)]
    Unreadable {
        /// The offsets in the block or page.
        offsets: Range<i64>,
        /// The underlying error.
        cause: Box<RemoteError>,
    },
    /// No node of the manifest covers this offset, which violates the manifest's invariant.
    #[error("no object holds offset {0}")]
    Uncovered(i64),
    /// A later release has written an object.
    #[error("object {key} has format version {version}, which is newer than this release supports")]
    NewerFormat {
        /// The object's key.
        key: String,
        /// Its format version.
        version: u32,
    },
    /// The marker belongs to another cluster.
    #[error(
        "{url} belongs to cluster {cluster}: use another prefix, or take it over with `drave remote restore --adopt`"
    )]
    Foreign {
        /// The bucket.
        url: String,
        /// The id of the cluster that owns the bucket.
        cluster: String,
    },
    /// The bucket at this URL should have a marker, but the marker is missing.
    #[error(
        "{0} has no cluster.json: check that the URL is right, and that all brokers reach the same bucket"
    )]
    Unmarked(String),
    /// The consistent point is old or missing. The text names the cause, but not the bucket.
    #[error("{0}")]
    PointOverdue(String),
    /// The bucket is ahead of the cluster's metadata.
    #[error(
        "the bucket has catalog {0}, which this cluster has not written: a copy of the cluster uses the bucket, or the cluster was rolled back"
    )]
    UnknownCatalog(u64),
    /// The number of partitions whose leaders have not reported their manifests.
    #[error("no leader reports the uploads of {0} of the partitions")]
    Unreported(usize),
    /// Existing topics refer to objects that the bucket has lost.
    #[error("objects are missing or corrupt, see `drave remote check`: {partition}: {cause}")]
    Lost {
        /// One of the affected partitions.
        partition: String,
        /// The partition's error.
        cause: Box<RemoteError>,
    },
    /// Objects were reported lost before this controller's first search.
    #[error("the previous controller has found missing objects, see `drave remote check`")]
    LostEarlier,
    /// The collector has failed to delete some objects, and has skipped them.
    #[error("{count} deletions have failed, the first for object {key}: {cause}")]
    Undeletable {
        /// The number of skipped objects.
        count: usize,
        /// The first key.
        key: String,
        /// The error for the first key.
        cause: StoreError,
    },
    /// The cache has no capacity for another read.
    #[error("too many remote reads are waiting")]
    Busy,
    /// The local log cannot be read.
    #[error(transparent)]
    Local(Arc<ReadError>),
    /// The controller has refused a change.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A decision was not confirmed.
    #[error(transparent)]
    Unconfirmed(#[from] Unconfirmed),
}

impl From<ReadError> for RemoteError {
    fn from(error: ReadError) -> RemoteError {
        RemoteError::Local(Arc::new(error))
    }
}

impl RemoteError {
    /// Whether the store has responded, but the object is missing or corrupt.
    pub fn is_corruption(&self) -> bool {
        match self {
            RemoteError::Unreadable { cause, .. } => cause.is_corruption(),
            RemoteError::Corrupt(_)
            | RemoteError::Store(StoreError::NotFound(_) | StoreError::WrongSize(_)) => true,
            _ => false,
        }
    }
}
