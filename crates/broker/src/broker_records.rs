//! The inter-broker service that appends broker-generated records through a partition's leader.
//! Dead-letter queues, the audit log and the schema registry use it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drave_metadata::peer_calls::{self, PeerRequest, Service};
use drave_partition::batch_error::Refused;
use drave_raft::{FormatError, GroupId};
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::broker::Broker;

/// The version of Produce whose rules the records follow.
const PRODUCE_VERSION: i16 = 13;
/// The timeout for a quorum to store the records.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// The RPC timeout, which exceeds `APPEND_TIMEOUT`.
const CALL_TIMEOUT: Duration = Duration::from_secs(8);

/// A partition that brokers write to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    /// The topic id.
    pub topic: Uuid,
    /// The partition index.
    pub partition: i32,
    /// The partition's Raft group.
    pub group: GroupId,
}

/// An inter-broker append request. The response is Kafka's error code, or 0 on success.
#[derive(Debug, Serialize, Deserialize)]
struct Request {
    topic: Uuid,
    partition: i32,
    batch: Bytes,
}

impl PeerRequest for Request {
    type Response = i16;
    const SERVICE: Service = Service::BrokerRecords;

    fn refuse(error: Option<FormatError>) -> i16 {
        match error {
            None => ResponseError::NotLeaderOrFollower.code(),
            Some(_) => ResponseError::InvalidRequest.code(),
        }
    }
}

/// A conditional append. The response is whether the condition held, or Kafka's error code.
#[derive(Debug, Serialize, Deserialize)]
struct ConditionalRequest {
    request: Request,
    expected_offset: i64,
}

impl PeerRequest for ConditionalRequest {
    type Response = Result<bool, i16>;
    const SERVICE: Service = Service::ConditionalRecords;

    fn refuse(error: Option<FormatError>) -> Result<bool, i16> {
        Err(Request::refuse(error))
    }
}

impl Request {
    fn new(to: Target, batch: Bytes) -> Request {
        Request {
            topic: to.topic,
            partition: to.partition,
            batch,
        }
    }

    async fn append(self, broker: &Broker, expected_offset: Option<i64>) -> Result<(), Refused> {
        let appended = broker.partitions.append_own(
            &self.topic,
            self.partition,
            PRODUCE_VERSION,
            self.batch,
            expected_offset,
            APPEND_TIMEOUT,
        );
        appended.await
    }
}

pub(crate) fn serve(broker: &Arc<Broker>) {
    peer_calls::serve(
        &broker.raft,
        broker,
        |broker, _, request: Request| async move {
            let appended = request.append(&broker, None).await;
            appended.map_or_else(|refused| refused.code, |()| 0)
        },
    );
    peer_calls::serve(
        &broker.raft,
        broker,
        |broker, _, conditional: ConditionalRequest| async move {
            let expected_offset = Some(conditional.expected_offset);
            match conditional.request.append(&broker, expected_offset).await {
                Ok(()) => Ok(true),
                Err(refused) if refused.is_conflict => Ok(false),
                Err(refused) => Err(refused.code),
            }
        },
    );
}

fn error_of(code: i16) -> ResponseError {
    ResponseError::try_from_code(code).unwrap_or(ResponseError::UnknownServerError)
}

impl Broker {
    /// Appends a batch through the partition's leader. Returns the same errors as Produce.
    pub(crate) async fn append_records(
        &self,
        to: Target,
        batch: Bytes,
    ) -> Result<(), ResponseError> {
        match self.call_leader_of(to, Request::new(to, batch)).await? {
            0 => Ok(()),
            code => Err(error_of(code)),
        }
    }

    /// Like [`Broker::append_records`], but only if the log ends at `expected_offset`. Otherwise it
    /// appends nothing and returns `false`. After an error, the batch may still be appended.
    pub(crate) async fn append_records_at(
        &self,
        to: Target,
        batch: Bytes,
        expected_offset: i64,
    ) -> Result<bool, ResponseError> {
        let request = ConditionalRequest {
            request: Request::new(to, batch),
            expected_offset,
        };
        self.call_leader_of(to, request).await?.map_err(error_of)
    }

    async fn call_leader_of<R: PeerRequest + Sync>(
        &self,
        to: Target,
        request: R,
    ) -> Result<R::Response, ResponseError> {
        let leadership = self.raft.need_leader(to.group);
        let leader = leadership.ok_or(ResponseError::LeaderNotAvailable)?.leader;
        let called = peer_calls::call(&self.raft, leader.broker, &request, CALL_TIMEOUT);
        called.await.map_err(|_| ResponseError::RequestTimedOut)
    }
}
