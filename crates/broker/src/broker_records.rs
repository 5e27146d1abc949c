//! The inter-broker service that appends broker-generated records through a partition's leader.
//! Dead-letter queues and the audit log use it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drave_metadata::peer_calls::{self, PeerRequest, Service};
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
pub(crate) struct Target {
    pub topic: Uuid,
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

pub(crate) fn serve(broker: &Arc<Broker>) {
    peer_calls::serve(
        &broker.raft,
        broker,
        |broker, _, request: Request| async move {
            let Request {
                topic,
                partition,
                batch,
            } = request;
            let partitions = &broker.partitions;
            let appended =
                partitions.append_own(&topic, partition, PRODUCE_VERSION, batch, APPEND_TIMEOUT);
            appended.await.map_or_else(|refused| refused.code, |()| 0)
        },
    );
}

impl Broker {
    /// Appends a batch through the partition's leader. Returns the same errors as Produce.
    pub(crate) async fn append_records(
        &self,
        to: Target,
        batch: Bytes,
    ) -> Result<(), ResponseError> {
        let leadership = self.raft.leadership(to.group);
        let leader = leadership.ok_or(ResponseError::LeaderNotAvailable)?.leader;
        let request = Request {
            topic: to.topic,
            partition: to.partition,
            batch,
        };
        let called = peer_calls::call(&self.raft, leader.broker, &request, CALL_TIMEOUT);
        match called.await {
            Ok(0) => Ok(()),
            Ok(code) => {
                let error = ResponseError::try_from_code(code);
                Err(error.unwrap_or(ResponseError::UnknownServerError))
            }
            Err(_) => Err(ResponseError::RequestTimedOut),
        }
    }
}
