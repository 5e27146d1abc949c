//! The inter-broker service for transactions. The leaders of partitions and groups send
//! verification requests to the transaction coordinator, and the coordinator sends them markers to
//! write.

use std::sync::Arc;
use std::time::Duration;

use drave_groups::transactions::Participants;
use drave_metadata::peer_calls::{self, PeerRequest, Service};
use drave_protocol::marker::Marker;
use drave_raft::FormatError;
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{TransactionalProducer, Transactions, routing};

/// Maximum time to retry a verification while the coordinator has no leader or changes its leader.
const COORDINATOR_WAIT: Duration = Duration::from_secs(4);
/// The timeout of one verification RPC. It exceeds the wait for the transactional id's lock.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The timeout of one attempt to write markers.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

/// Sent between brokers: never reorder the variants.
#[derive(Debug, Serialize, Deserialize)]
enum Request {
    /// 0.7.0 sends this request until its first handshake with the receiver.
    Verify(Verification),
    /// Keeps its number unused.
    Reserved1,
    /// A verification request, with the sender's [`routing::group_ids`] of its partitions.
    VerifyWithIds(Verification, Vec<Option<u64>>),
    /// Markers, with the revision of the prepared transaction.
    WriteNamedMarkers(Markers, u64),
}

/// A request to the leaders of partitions and group coordinators to write a marker. Sent between
/// brokers: never reorder the fields.
#[derive(Debug, Serialize, Deserialize)]
struct Markers {
    producer_id: i64,
    producer_epoch: i16,
    coordinator_epoch: i32,
    committed: bool,
    participants: Participants,
}

/// A request to verify that participants are in the producer's open transaction, and with `adds` to
/// add them. Sent between brokers: never reorder the fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Verification {
    producer: TransactionalProducer,
    participants: Participants,
    adds: bool,
}

/// Sent between brokers: never reorder the variants.
#[derive(Debug, Serialize, Deserialize)]
enum Response {
    /// Kafka's error code.
    ErrorCode(i16),
    /// Participants that have no marker yet.
    Missing(Participants),
    /// The participants are in the transaction, which has this revision.
    Verified(u64),
}

impl PeerRequest for Request {
    type Response = Response;
    const SERVICE: Service = Service::Transactions;

    fn refuse(error: Option<FormatError>) -> Response {
        Response::ErrorCode(match error {
            None => ResponseError::NotCoordinator.code(),
            Some(_) => ResponseError::InvalidRequest.code(),
        })
    }
}

pub(super) fn serve(transactions: &Arc<Transactions>) {
    let raft = &transactions.raft;
    peer_calls::serve(raft, transactions, |transactions, _, request| async move {
        handle(&transactions, request).await
    });
}

async fn handle_request(
    transactions: &Arc<Transactions>,
    verification: Verification,
    group_ids: &[Option<u64>],
) -> Response {
    let (producer, participants) = (&verification.producer, &verification.participants);
    let image = transactions.metadata.image();
    (transactions.routing).compare(&image, participants, group_ids);
    if !participants.groups.is_empty() {
        transactions.awaited_offsets.cancel(producer.producer_id);
    }
    let verified = if verification.adds {
        transactions.add(producer, participants).await
    } else {
        transactions.check(producer, participants).await
    };
    match verified {
        Ok(revision) => Response::Verified(revision),
        Err(error) => Response::ErrorCode(error.code()),
    }
}

async fn write(transactions: &Transactions, markers: Markers, revision: u64) -> Response {
    let marker = Marker {
        producer_id: markers.producer_id,
        producer_epoch: markers.producer_epoch,
        coordinator_epoch: markers.coordinator_epoch,
        committed: markers.committed,
    };
    let missing = transactions.write_markers_here(marker, Some(revision), markers.participants);
    Response::Missing(missing.await)
}

async fn handle(transactions: &Arc<Transactions>, request: Request) -> Response {
    match request {
        Request::Verify(verification) => handle_request(transactions, verification, &[]).await,
        Request::VerifyWithIds(verification, ids) => {
            handle_request(transactions, verification, &ids).await
        }
        Request::Reserved1 => Response::ErrorCode(ResponseError::InvalidRequest.code()),
        Request::WriteNamedMarkers(markers, revision) => {
            write(transactions, markers, revision).await
        }
    }
}

impl Transactions {
    /// Sends a verification to the id's coordinator, which may be remote or about to change.
    pub(super) async fn verify_with_coordinator(
        &self,
        producer: &TransactionalProducer,
        participants: Participants,
        adds: bool,
    ) -> Result<u64, ResponseError> {
        let verification = Verification {
            producer: producer.clone(),
            participants,
            adds,
        };
        let deadline = Instant::now() + COORDINATOR_WAIT;
        loop {
            let verified = match self.groups.leader(&producer.transactional_id) {
                Ok(leader) => self.verify_at(leader, verification.clone()).await,
                Err(error) => Err(error),
            };
            match verified {
                Err(
                    ResponseError::NotCoordinator
                    | ResponseError::CoordinatorNotAvailable
                    | ResponseError::CoordinatorLoadInProgress,
                ) if Instant::now() + RETRY_PAUSE < deadline => sleep(RETRY_PAUSE).await,
                verified => return verified,
            }
        }
    }

    async fn verify_at(
        &self,
        broker: u32,
        verification: Verification,
    ) -> Result<u64, ResponseError> {
        let ids = routing::group_ids(&self.metadata.image(), &verification.participants).collect();
        let request = Request::VerifyWithIds(verification, ids);
        match peer_calls::call(&self.raft, broker, &request, REQUEST_TIMEOUT).await {
            Ok(Response::Verified(revision)) => Ok(revision),
            Ok(Response::ErrorCode(code)) => {
                let error = ResponseError::try_from_code(code);
                Err(error.unwrap_or(ResponseError::UnknownServerError))
            }
            _ => Err(ResponseError::CoordinatorNotAvailable),
        }
    }

    /// Writes a marker through the broker that leads the participants. Returns the participants
    /// that may lack it.
    pub(super) async fn write_markers_at(
        &self,
        broker: u32,
        marker: Marker,
        revision: u64,
        participants: Participants,
    ) -> Participants {
        let markers = Markers {
            producer_id: marker.producer_id,
            producer_epoch: marker.producer_epoch,
            coordinator_epoch: marker.coordinator_epoch,
            committed: marker.committed,
            participants: participants.clone(),
        };
        let request = Request::WriteNamedMarkers(markers, revision);
        match peer_calls::call(&self.raft, broker, &request, WRITE_TIMEOUT).await {
            Ok(Response::Missing(missing)) => missing,
            _ => participants,
        }
    }
}
