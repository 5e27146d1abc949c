//! A client that sends one request at a time and records every operation.
//!
//! It never retries: the result of a second attempt would hide the result of the first.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::history::Client;
use crate::operation::{Object, Operation, OperationKind, OperationResult};
use kafka_protocol::ResponseError;
use kafka_protocol::protocol::Request;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior, interval, sleep};

use super::clock::Clock;
use super::producers::Counters;
use drave_client::{ClientError, Cluster, Connection};

/// Time limit for a response.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Time between a client's operations.
const PACE: Duration = Duration::from_millis(250);
/// Below this many records per second, the operations are rarer too.
const FULL_PACE_RATE: u32 = 200;
const PAUSE: Duration = Duration::from_millis(100);

/// Sends requests to randomly chosen brokers and records the operations.
pub(super) struct OperationClient {
    client: u32,
    cluster: Cluster,
    clock: Clock,
    counters: Arc<Counters>,
    /// The broker of the latest connection, which gets the next request.
    connected: i32,
    /// Broker ids, from the first metadata response.
    brokers: Vec<i32>,
    operations: Vec<Operation>,
    ticks: Interval,
    stop: watch::Receiver<bool>,
    /// Chooses operations and brokers.
    pub(super) rng: StdRng,
}

impl OperationClient {
    pub(super) fn new(
        client: u32,
        cluster: Cluster,
        clock: Clock,
        counters: Arc<Counters>,
        rate: u32,
        stop: watch::Receiver<bool>,
    ) -> OperationClient {
        let mut ticks = interval(PACE * (FULL_PACE_RATE / rate).clamp(1, 10));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        OperationClient {
            client,
            cluster,
            clock,
            counters,
            connected: -1,
            brokers: Vec::new(),
            operations: Vec::new(),
            ticks,
            stop,
            rng: StdRng::seed_from_u64(u64::from(client)),
        }
    }

    pub(super) fn client(&self) -> u32 {
        self.client
    }

    /// Waits until the next operation is due. Returns `false` if the scenario stops.
    pub(super) async fn next_turn(&mut self) -> bool {
        loop {
            tokio::select! {
                _ = self.ticks.tick() => {}
                _ = self.stop.changed() => return false,
            }
            if !self.brokers.is_empty() {
                return true;
            }
            self.load_brokers().await;
        }
    }

    /// All recorded operations, in order.
    pub(super) fn operations(self) -> Vec<Operation> {
        self.operations
    }

    async fn load_brokers(&mut self) {
        if let Ok(known) = self.cluster.metadata(Some(&[]), false).await {
            self.brokers = known.brokers.iter().map(|broker| *broker.node_id).collect();
        }
    }

    /// Connects to a random broker. Returns `None` if it is unreachable.
    pub(super) async fn any(&mut self) -> Option<(i32, Connection)> {
        let id = *self.brokers.choose(&mut self.rng)?;
        Some((id, self.broker(id).await?))
    }

    /// Connects to a broker. Returns `None` if it is unreachable.
    pub(super) async fn broker(&mut self, id: i32) -> Option<Connection> {
        self.connected = id;
        let connected = self.cluster.broker(id).await;
        if connected.is_err() {
            sleep(PAUSE).await;
        }
        connected.ok()
    }

    /// Sends a request and records the operation. `interpret` derives the result from the
    /// response.
    pub(super) async fn execute<R: Request>(
        &mut self,
        connection: &Connection,
        request: &R,
        object: &Object,
        asked: OperationKind,
        interpret: impl FnOnce(R::Response) -> Result<OperationResult, ClientError>,
    ) -> OperationResult {
        let called_us = self.clock.now_us();
        let answer = connection.call(request, RESPONSE_TIMEOUT).await;
        let answered_us = self.clock.now_us();
        let answer = answer
            .and_then(interpret)
            .unwrap_or_else(|error| result_of_error(&error));
        let client = Client::Caller(self.client);
        self.counters
            .responded(client, 0, self.connected, answered_us);
        if matches!(asked, OperationKind::CommitOffset(_)) && answer == OperationResult::Done {
            let last_us = &self.counters.last_offset_commit_us;
            last_us.fetch_max(answered_us, Ordering::Relaxed);
        }
        self.operations.push(Operation {
            client: self.client,
            object: object.clone(),
            asked,
            called_us,
            answered_us,
            answer: answer.clone(),
        });
        answer
    }
}

/// Converts an error to an operation result. A retriable error leaves the result unknown, because a
/// broker also returns one if it loses its leadership while committing the change.
fn result_of_error(error: &ClientError) -> OperationResult {
    let refused = error.code().is_some_and(|code| {
        code != ResponseError::UnknownServerError.code() && !error.is_retriable()
    });
    if refused {
        OperationResult::Refused(error.to_string())
    } else {
        OperationResult::Unknown(error.to_string())
    }
}

/// Returns the first of a response's results. Fails if the response has no result.
pub(super) fn first_result<T>(
    connection: &Connection,
    results: impl IntoIterator<Item = T>,
) -> Result<T, ClientError> {
    let missing = || ClientError::Malformed {
        address: connection.address().to_owned(),
        reason: "the response has no result for the request".to_owned(),
    };
    results.into_iter().next().ok_or_else(missing)
}

#[cfg(test)]
mod tests {
    use super::*;
    use drave_client::check;

    #[test]
    fn only_a_non_retriable_error_means_that_the_operation_had_no_effect() {
        let interpret = |error: ResponseError| {
            result_of_error(&check(error.code(), || "t".to_owned(), None).expect_err("an error"))
        };
        for error in [
            ResponseError::NotController,
            ResponseError::NotCoordinator,
            ResponseError::RequestTimedOut,
            ResponseError::UnknownServerError,
        ] {
            assert!(
                matches!(interpret(error), OperationResult::Unknown(_)),
                "{error}"
            );
        }
        for error in [
            ResponseError::InvalidReplicationFactor,
            ResponseError::IllegalGeneration,
        ] {
            assert!(
                matches!(interpret(error), OperationResult::Refused(_)),
                "{error}"
            );
        }
        let lost = ClientError::TimedOut("127.0.0.1:9092".to_owned());
        assert!(matches!(
            result_of_error(&lost),
            OperationResult::Unknown(_)
        ));
    }
}
