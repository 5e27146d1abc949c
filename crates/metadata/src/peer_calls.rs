//! Inter-broker RPCs: the service ids, and the functions that send and serve requests.
//!
//! A request type implements [`PeerRequest`] to name its service and its response type. The owner
//! of a service registers it with [`serve`]. Callers use [`call`], or [`tell`] if they need no
//! response.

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

/// The services, by the numbers that are sent: never reuse one. 8 was that of moves.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub enum Service {
    Metadata = 1,
    Bootstrap = 2,
    WaitApplied = 3,
    Brokers = 4,
    Redundancy = 5,
    Transactions = 6,
    Compaction = 7,
    Share = 9,
    ReplicaEnds = 10,
    /// Dead letters, and since then other records of brokers.
    BrokerRecords = 11,
    InSync = 12,
    Envelope = 13,
    History = 14,
    Unread = 15,
    LagHistory = 16,
    DescribeDisk = 21,
}

/// A request of one broker to another. Its fields and variants are sent: never reorder them.
pub trait PeerRequest: Serialize + DeserializeOwned + Send + 'static {
    type Response: Serialize + DeserializeOwned + Send;
    const SERVICE: Service;

    /// What is answered to a request that can't be decoded, or with `None` by a broker that stops.
    fn refuse(error: Option<FormatError>) -> Self::Response;

    fn encode(&self) -> Bytes {
        codec::encode(VERSION, self)
    }

    fn decode(bytes: &Bytes) -> Result<Self, FormatError> {
        codec::decode(VERSION, bytes)
    }

    fn decode_response(bytes: &Bytes) -> Result<Self::Response, FormatError> {
        codec::decode(VERSION, bytes)
    }
}

/// Has `owner` answer the requests of all brokers, as long as it exists.
pub fn serve<R: PeerRequest, O: Send + Sync + 'static, F>(
    raft: &RaftNode,
    owner: &Arc<O>,
    answer: impl Fn(Arc<O>, ReplicaId, R) -> F + Clone + Send + Sync + 'static,
) where
    F: Future<Output = R::Response> + Send + 'static,
{
    let owner = Arc::downgrade(owner);
    raft.serve(
        R::SERVICE as u8,
        Arc::new(move |from, request: Bytes| {
            let (owner, answer) = (owner.upgrade(), answer.clone());
            Box::pin(async move {
                let response = match (owner, R::decode(&request)) {
                    (Some(owner), Ok(request)) => answer(owner, from, request).await,
                    (None, _) => R::refuse(None),
                    (Some(_), Err(error)) => {
                        warn!(broker = %from, service = ?R::SERVICE, %error, "refusing a malformed request from another broker");
                        R::refuse(Some(error))
                    }
                };
                codec::encode(VERSION, &response)
            })
        }),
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

/// The same without a response.
pub(crate) async fn tell<R: PeerRequest<Response = ()>>(
    raft: &RaftNode,
    broker: u32,
    request: &R,
    timeout: Duration,
) -> Result<(), CallError> {
    let called = raft.call(broker, R::SERVICE as u8, request.encode(), timeout);
    called.await.map(drop)
}
