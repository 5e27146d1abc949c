//! Inter-broker RPCs: the service ids, and the functions that send and serve requests.
//!
//! A request type implements [`PeerRequest`] to name its service and its response type. The owner
//! of a service registers it with [`serve`]. Callers use [`call`], or [`notify`] if the response is
//! empty.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drave_raft::{CallError, FormatError, RaftNode, ReplicaId, codec};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing::warn;

/// Version of requests and responses.
const VERSION: u8 = 1;

/// Inter-broker services and their wire ids. Never reuse an id; 8, 15 and 26 are retired.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub enum Service {
    /// Requests to the controller.
    Metadata = 1,
    /// Queries the status of an initial voter while a cluster is bootstrapped.
    Bootstrap = 2,
    /// Waits until a broker has applied a metadata entry.
    WaitApplied = 3,
    /// Lists the brokers and their peer addresses, for a new broker.
    Brokers = 4,
    /// Checks whether a broker can safely discard its data.
    Redundancy = 5,
    /// Transaction verification and transaction markers.
    Transactions = 6,
    /// Reports the progress of compaction, and copies compacted logs between replicas.
    Compaction = 7,
    /// Reads and alters a share group's offsets at the partition leaders.
    Share = 9,
    /// Queries a partition leader for a share group's waiting records.
    ShareWaiting = 129,
    /// Fetches the log end of each metadata replica from the leader.
    ReplicaEnds = 10,
    /// Appends records that brokers produce, such as dead letters.
    BrokerRecords = 11,
    /// Publishes a leader's out-of-sync replicas to the other brokers.
    InSync = 12,
    /// Like `InSync`, but with the adding replicas that have caught up.
    InSyncAdding = 95,
    /// Forwards a Kafka request on behalf of a principal.
    Envelope = 13,
    /// Reads records for HTTP consume.
    RestReads = 120,
    /// Waits for records for HTTP consume.
    RestWaits = 121,
    /// Fetches a broker's recent metrics for the console.
    History = 14,
    /// Queries a partition leader for consumer lag, and the number of records that expired unread.
    UnreadAndExpired = 126,
    /// Queries a coordinator for the offsets that hold retention.
    HoldingOffsets = 125,
    /// Fetches a broker's recent consumer lag samples for the console.
    LagHistory = 16,
    /// Counts the records in the partitions that a broker leads, for the console.
    RecordCounts = 69,
    /// Fetches a broker's disk usage.
    DescribeDisk = 21,
    /// Fetches the progress of a broker's mirrored partitions.
    MirrorStatus = 22,
    /// Stores the group offsets that a mirror has read from its source.
    MirrorOffsets = 23,
    /// Grants followers the leases to serve consumers.
    ReadLeases = 24,
    /// Makes a leader offer read leases to the caller.
    RequestReadLeases = 70,
    /// Makes a broker upload the newest records of the partitions that it leads.
    RemoteFlush = 25,
    /// Reads group offsets for a backup, and stores restored offsets.
    RemoteOffsets = 27,
    /// Fetches the progress of a restore.
    RemoteRestore = 28,
    /// Fetches a broker's status of remote storage.
    RemoteStatus = 29,
    /// Makes a broker move its partitions' blocks out of sparse objects.
    RemoteRepack = 40,
    /// Makes a broker upload the records of missing objects again.
    RemoteRepair = 41,
    /// Pauses and resumes transaction commits for a backup.
    RemoteCommits = 44,
    /// Reads the log ends of a backup's consistent point.
    RemoteEnds = 45,
    /// Fetches the manifests and the last transaction markers of partitions from their leader.
    RemoteReports = 46,
    /// Reads the schema registry's topic on its leader.
    SchemaLog = 60,
    /// Like `RemoteFlush`, but for one partition.
    RemoteFlushPartition = 52,
    /// Queries whether a broker has an unreadable table.
    UnreadableTables = 35,
    /// Queries whether a broker's replica of an internal topic is empty or corrupt.
    IsCopyLost = 110,
    /// Fetches the controller's latest readiness check of a mirror.
    MirrorReadiness = 36,
    /// Lists a coordinator's offsets in mirrored topics.
    MirrorStoredOffsets = 37,
    /// Deletes copied group offsets that the source no longer has.
    MirrorDeletedOffsets = 38,
    /// Queries which records retention would delete after a promotion.
    MirrorPreview = 39,
    /// As `BrokerRecords`, on condition of the log end offset.
    ConditionalRecords = 61,
    /// Fetches the time of the controller's latest copy of a mirror's schemas.
    MirrorSchemas = 53,
    /// Stores the start offsets that a mirror has read from a share group of its source.
    MirrorShareOffsets = 80,
    /// Queries a leader for a share group's start offsets in mirrored partitions.
    MirrorShareStarts = 81,
    /// Raises a coordinator's copied offsets to the log start offsets of promoted partitions.
    MirrorRaiseOffsets = 82,
    /// Queries whether a broker's requests use the configs of a metadata entry.
    IsServed = 62,
    /// Describes a running broker's replicas to `drave recover`.
    RunningReplicas = 63,
    /// Rewinds a coordinator's offsets to the ends of recovered partitions.
    RewindOffsets = 64,
    /// Queries a coordinator for the transactions that are open in a partition or group.
    TransactionStatus = 65,
    /// Restarts a coordinator of which no copy has survived.
    RestartCoordinator = 66,
    /// Queries a leader for the groups in which it has a quorum.
    CheckQuorums = 67,
    /// Appends the records of HTTP produce.
    RestRecords = 68,
}

/// An inter-broker request. Its field and variant order is the wire format: never reorder them.
pub trait PeerRequest: Serialize + DeserializeOwned + Send + 'static {
    /// The response type, which is also part of the wire format.
    type Response: Serialize + DeserializeOwned + Send;
    /// The service that handles this request type.
    const SERVICE: Service;

    /// The response to a request that cannot be decoded. `error` is `None` if the broker is
    /// stopping.
    fn refuse(error: Option<FormatError>) -> Self::Response;

    /// Encodes the request, prefixed with the format version.
    fn encode(&self) -> Bytes {
        codec::encode(VERSION, self)
    }

    /// Decodes a request on the serving broker.
    fn decode(bytes: &Bytes) -> Result<Self, FormatError> {
        codec::decode(VERSION, bytes)
    }

    /// Decodes a response on the calling broker.
    fn decode_response(bytes: &Bytes) -> Result<Self::Response, FormatError> {
        codec::decode(VERSION, bytes)
    }
}

/// Implements [`PeerRequest`], given the request type, the response type and the service. The
/// response to a refused request is the default value of the response type, such as `None`.
#[macro_export]
macro_rules! peer_request {
    ($request:ty, $response:ty, $service:expr) => {
        impl $crate::peer_calls::PeerRequest for $request {
            type Response = $response;
            const SERVICE: $crate::peer_calls::Service = $service;

            fn refuse(_: Option<::drave_raft::FormatError>) -> Self::Response {
                Default::default()
            }
        }
    };
}
pub use crate::peer_request;

/// Registers `handler` for requests from all brokers, for as long as `owner` exists.
pub fn serve<R: PeerRequest, O: Send + Sync + 'static, F>(
    raft: &RaftNode,
    owner: &Arc<O>,
    handler: impl Fn(Arc<O>, ReplicaId, R) -> F + Clone + Send + Sync + 'static,
) where
    F: Future<Output = R::Response> + Send + 'static,
{
    let owner = Arc::downgrade(owner);
    let handle = move |from, request: Bytes| {
        let (owner, handler) = (owner.upgrade(), handler.clone());
        async move {
            let response = match (owner, R::decode(&request)) {
                (Some(owner), Ok(request)) => handler(owner, from, request).await,
                (None, _) => R::refuse(None),
                (Some(_), Err(error)) => {
                    warn!(broker = %from, service = ?R::SERVICE, %error, "refusing a malformed request from another broker");
                    R::refuse(Some(error))
                }
            };
            codec::encode(VERSION, &response)
        }
    };
    #[cfg(feature = "simulation")]
    let handle = move |from, request: Bytes| {
        let handle = handle.clone();
        tokio::calls::deliver(R::SERVICE as u8, move || handle(from, request.clone()))
    };
    raft.serve(
        R::SERVICE as u8,
        Arc::new(move |from, request| Box::pin(handle(from, request))),
    );
}

/// Calls a broker, which may be this one. A response that can't be decoded counts as lost.
pub async fn call<R: PeerRequest>(
    raft: &RaftNode,
    broker: u32,
    request: &R,
    timeout: Duration,
) -> Result<R::Response, CallError> {
    let called = raft.call(broker, R::SERVICE as u8, request.encode(), timeout);
    R::decode_response(&called.await?).map_err(|error| {
        warn!(broker, service = ?R::SERVICE, %error, "cannot decode a response from another broker");
        CallError::Lost(broker)
    })
}

/// Like `call`, but for a request whose response is empty.
pub(crate) async fn notify<R: PeerRequest<Response = ()>>(
    raft: &RaftNode,
    broker: u32,
    request: &R,
    timeout: Duration,
) -> Result<(), CallError> {
    let called = raft.call(broker, R::SERVICE as u8, request.encode(), timeout);
    called.await.map(drop)
}
