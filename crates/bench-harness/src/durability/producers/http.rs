//! Producers that post to drave's `rest.listen`, as log shippers do.
//!
//! A producer reads only the status of a response, and never repeats a request. It moves to the
//! next broker only if its connection is refused. Each broker has one producer at the start.

use std::io::ErrorKind;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use hyper::{Request, StatusCode};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{ProducerHistory, ProducerTask};
use crate::history::{Outcome, Write};
use crate::poison::Unpoisoned;
use crate::record::{self, RecordId};

/// The time between a response and the next request.
const PAUSE: Duration = Duration::from_millis(10);
const REQUEST_RECORDS: u64 = 3;
/// Longer than a broker retries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);

/// The results of the requests of all HTTP producers.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    succeeded: u64,
    /// Error statuses and timeouts.
    failed: Vec<String>,
    /// Connections that were closed without a response.
    interrupted: Vec<String>,
}

impl Requests {
    /// Fails if a request has failed. Only a killed broker may leave a request without a response.
    pub(crate) fn check(&self, has_kills: bool, notes: &mut Vec<String>) -> anyhow::Result<()> {
        notes.push(format!(
            "HTTP requests: {} succeeded, {} failed, {} got no response",
            self.succeeded,
            self.failed.len(),
            self.interrupted.len()
        ));
        let interrupted = self.interrupted.first().filter(|_| !has_kills);
        match self.failed.first().or(interrupted) {
            Some(error) => bail!("an HTTP request failed: {error}"),
            None if self.succeeded == 0 => bail!("no HTTP request succeeded"),
            None => Ok(()),
        }
    }
}

/// Writes until the scenario stops, first to the first of `addresses`.
pub(in crate::durability) async fn produce(
    task: ProducerTask,
    mut addresses: Vec<String>,
    stop: watch::Receiver<bool>,
) -> ProducerHistory {
    let client = Client::builder(TokioExecutor::new()).build_http();
    let mut produced = ProducerHistory::default();
    let (mut kind, mut next) = (task.next_producer(), 0);
    produced.kinds.push(kind);
    while !*stop.borrow() {
        sleep(PAUSE).await;
        let (producer, sent_us) = (kind.producer, task.clock.now_us());
        let records = Vec::from_iter((next..next + REQUEST_RECORDS).map(|sequence| {
            let partition = (sequence % u64::from(task.partitions)) as u32;
            (RecordId { producer, sequence }, partition)
        }));
        let posted = post(&client, &addresses[0], &task, &records);
        let posted = timeout(REQUEST_TIMEOUT, posted).await;
        let requests = &mut *task.counters.http_requests.lock().unpoisoned();
        let failure = match posted {
            Ok(Ok(status)) if status.is_success() => None,
            Ok(Ok(status)) => Some((&mut requests.failed, format!("status {status}"))),
            Ok(Err(error)) if is_refused(&error) => {
                addresses.rotate_left(1);
                continue;
            }
            Ok(Err(error)) => Some((&mut requests.interrupted, format!("{error:#}"))),
            Err(_) => Some((&mut requests.failed, "timed out".to_owned())),
        };
        let outcome = if let Some((errors, error)) = failure {
            errors.push(error.clone());
            // These records may still be written, after those of the next request.
            (kind, next) = (task.next_producer(), 0);
            produced.kinds.push(kind);
            Outcome::GivenUp { error }
        } else {
            requests.succeeded += 1;
            (task.counters.acknowledged).fetch_add(REQUEST_RECORDS, Ordering::Relaxed);
            next += REQUEST_RECORDS;
            Outcome::Acknowledged { offset: None }
        };
        let writes = records.into_iter().map(|(id, partition)| Write {
            id,
            partition,
            transaction: None,
            sent_us,
            answered_us: task.clock.now_us(),
            outcome: outcome.clone(),
        });
        produced.writes.extend(writes);
    }
    produced
}

async fn post(
    client: &Client<HttpConnector, String>,
    address: &str,
    task: &ProducerTask,
    records: &[(RecordId, u32)],
) -> anyhow::Result<StatusCode> {
    let records = Vec::from_iter(records.iter().map(|(id, partition)| {
        let value = BASE64_STANDARD.encode(record::encode(*id, task.value_bytes));
        json!({ "partition": partition, "value": value })
    }));
    let request = Request::post(format!("http://{address}/topics/{}", task.topic))
        .header("content-type", "application/vnd.kafka.binary.v2+json")
        .body(json!({ "records": records }).to_string())?;
    let response = client.request(request).await;
    Ok(response.with_context(|| address.to_owned())?.status())
}

fn is_refused(error: &anyhow::Error) -> bool {
    let cause = error.root_cause().downcast_ref::<std::io::Error>();
    cause.is_some_and(|it| it.kind() == ErrorKind::ConnectionRefused)
}
