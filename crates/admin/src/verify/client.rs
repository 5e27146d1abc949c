//! Sends the requests of `drave cluster verify` to individual brokers.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use drave_api::verify::{Request, Response, ScanRequest};
use drave_client::{ClientError, Cluster};
use drave_primitives::Unpoisoned;
use kafka_protocol::ResponseError;

use crate::operate::reassignments;
use crate::query::{about, ask, is_unsupported};

/// Interval for polling the progress of a replica or a reassignment.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A partition and the brokers that it is assigned to, the preferred leader first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The topic name.
    pub topic: String,
    /// The topic id.
    pub topic_id: u128,
    /// The partition index.
    pub partition: i32,
    /// Broker ids, the preferred leader first.
    pub replicas: Vec<i32>,
}

/// Why a replica could not be compared.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Unavailable {
    /// The broker did not respond within the timeout.
    #[error(transparent)]
    Unreachable(ClientError),
    /// The broker's version does not know the query.
    #[error("the broker runs an older version of drave than this command")]
    OlderVersion,
    /// The partition was reassigned away from the broker.
    #[error("the partition is no longer assigned to the broker")]
    Unassigned,
    /// The replica cannot serve reads yet.
    #[error("the replica is not ready to be read")]
    NotReady,
    /// The replica lags behind the other replicas.
    #[error("the replica has not caught up with the others")]
    Behind,
    /// The replica's cleaner is behind, and the broker can't read or hold all keys of its backlog.
    #[error("the replica is still compacting")]
    CompactionBehind,
}

/// Requests replica digests from brokers, and remembers which brokers are unreachable.
pub struct Client<'a> {
    pub(super) cluster: &'a Cluster,
    /// Timeout for each wait for a broker or a replica, not for the whole command.
    pub(super) timeout: Duration,
    /// Brokers that were unreachable for a whole timeout. Later checks don't wait for them.
    unreachable: Mutex<BTreeMap<i32, ClientError>>,
}

impl<'a> Client<'a> {
    /// Creates a client. `timeout` limits each wait for a broker or a replica.
    pub fn new(cluster: &'a Cluster, timeout: Duration) -> Client<'a> {
        Client {
            cluster,
            timeout,
            unreachable: Mutex::default(),
        }
    }

    /// The outer error, such as an authorization failure, aborts the command. The inner error
    /// affects only this broker.
    pub(super) async fn request(
        &self,
        broker: i32,
        assignment: &Assignment,
        scan: Option<ScanRequest>,
    ) -> Result<Result<Response, Unavailable>, ClientError> {
        if let Some(error) = self.unreachable.lock().unpoisoned().get(&broker) {
            return Ok(Err(Unavailable::Unreachable(error.clone())));
        }
        let request = Request {
            topic: assignment.topic.clone(),
            partition: assignment.partition,
            scan,
        };
        let attempt = || async {
            let connection = self.cluster.broker(broker).await;
            if connection.is_err() {
                // A broker that has restarted is missing from the cached metadata.
                self.cluster.metadata(Some(&[]), false).await?;
            }
            ask(&connection?, request.clone(), self.timeout).await
        };
        match self.cluster.retry(self.timeout, attempt).await {
            Ok(response) => Ok(Ok(response)),
            Err(error) if is_unsupported(&error) => Ok(Err(Unavailable::OlderVersion)),
            Err(error) if error.is_retriable() => {
                let mut unreachable = self.unreachable.lock().unpoisoned();
                unreachable.insert(broker, error.clone());
                Ok(Err(Unavailable::Unreachable(error)))
            }
            Err(error) => {
                let topic = &assignment.topic;
                Err(about(error, format!("verifying topic {topic}")).for_topic(Some(topic)))
            }
        }
    }

    /// Returns the present assignment of a partition; `None` if its topic was deleted.
    pub(super) async fn refresh(&self, known: &Assignment) -> anyhow::Result<Option<Assignment>> {
        let topic = known.topic.as_str();
        let metadata = self.cluster.metadata_with_retry(Some(&[topic])).await?;
        let unknown = ResponseError::UnknownTopicOrPartition.code();
        if metadata.topics.iter().any(|it| it.error_code == unknown) {
            return Ok(None);
        }
        let replicas = reassignments::replicas(&metadata, topic)?.remove(&known.partition);
        Ok(replicas.map(|replicas| Assignment {
            replicas,
            topic_id: metadata.topics[0].topic_id.as_u128(),
            ..known.clone()
        }))
    }
}
