//! Runs the work of a command and reports delays.
//!
//! After 2 seconds without progress, the command prints what it is waiting for. After `--timeout`,
//! the command fails.

use std::pin::{Pin, pin};
use std::time::Duration;

use anyhow::bail;
use drave_admin::inspect::controller::{REQUEST_TIMEOUT, outage};
use drave_client::{ClientError, Cluster, WaitReason};
use futures_util::future::join;
use tokio::time::{Instant, sleep};

use super::explained::{Explained, client_error};
use super::hints;
use super::output::{causes, print_message};

/// Time without progress before a message.
const MESSAGE_AFTER: Duration = Duration::from_secs(2);
/// Time limit for finding the cause of a delay; part of `MESSAGE_AFTER`.
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Minimum time between two messages.
const MESSAGE_INTERVAL: Duration = Duration::from_secs(10);

struct Message {
    reason: String,
    explained: String,
    at: Instant,
}

/// Runs work without a time limit, and prints what it is waiting for.
pub(crate) async fn with_messages<T>(
    cluster: &Cluster,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    with_hints(cluster, None, pin!(work)).await
}

/// Like [`with_messages`], but gives up after `timeout`.
pub(crate) async fn with_timeout<T>(
    cluster: &Cluster,
    timeout: Duration,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    with_hints(cluster, Some(timeout), pin!(work)).await
}

async fn with_hints<T>(
    cluster: &Cluster,
    timeout: Option<Duration>,
    work: Pin<&mut dyn Future<Output = anyhow::Result<T>>>,
) -> anyhow::Result<T> {
    let outcome = tokio::select! {
        biased;
        outcome = run(cluster, timeout, work) => outcome,
        never = hints::print_while_waiting(cluster) => match never {},
    };
    if let Err(error) = &outcome {
        hints::print(cluster, error).await;
    }
    outcome
}

async fn run<T>(
    cluster: &Cluster,
    timeout: Option<Duration>,
    mut work: Pin<&mut dyn Future<Output = anyhow::Result<T>>>,
) -> anyhow::Result<T> {
    let started = Instant::now();
    let expiry = move || {
        let expired = timeout.filter(|timeout| started.elapsed() >= *timeout)?;
        Some(format!("gave up after {} s", expired.as_secs_f64()))
    };
    let mut last: Option<Message> = None;
    loop {
        let left = timeout.map(|timeout| timeout.saturating_sub(started.elapsed()));
        tokio::select! {
            biased;
            outcome = &mut work => return explain_error(cluster, outcome, expiry()).await,
            () = sleep(left.unwrap_or(CHECK_INTERVAL).min(CHECK_INTERVAL)) => {}
        }
        if let Some(gave_up) = expiry() {
            let Some(reason) = cluster.waits().longest(Duration::ZERO) else {
                bail!(gave_up);
            };
            let explained = match last {
                Some(last) if last.reason == reason.to_string() => last.explained,
                _ => explain_wait(cluster, &reason).await,
            };
            let message = format!("{gave_up}: {explained}");
            let cause = reason.error().cloned();
            return Err(Explained { message, cause }.into());
        }
        // Print each reason once, not at every check.
        match cluster.waits().longest(MESSAGE_AFTER - EXPLAIN_TIMEOUT) {
            Some(reason) => {
                let is_news = last.as_ref().is_none_or(|last| {
                    last.reason != reason.to_string() && last.at.elapsed() >= MESSAGE_INTERVAL
                });
                if is_news {
                    let explaining = join(explain_wait(cluster, &reason), sleep(EXPLAIN_TIMEOUT));
                    let (explained, ()) = tokio::select! {
                        biased;
                        explained = explaining => explained,
                        outcome = &mut work => {
                            return explain_error(cluster, outcome, expiry()).await;
                        }
                    };
                    // The wait may have ended, and another one may have begun.
                    if cluster
                        .waits()
                        .longest(MESSAGE_AFTER - CHECK_INTERVAL)
                        .is_some()
                    {
                        print_message("waiting", &explained);
                        let at = Instant::now();
                        last = Some(Message {
                            reason: reason.to_string(),
                            explained,
                            at,
                        });
                    }
                }
            }
            None if cluster.waits().longest(Duration::ZERO).is_none() => last = None,
            None => {}
        }
    }
}

/// Adds an explanation to retriable errors. `gave_up` is the message of an expired timeout, because
/// on a busy machine the client's retries can end before the command notices its timeout.
async fn explain_error<T>(
    cluster: &Cluster,
    outcome: anyhow::Result<T>,
    gave_up: Option<String>,
) -> anyhow::Result<T> {
    match outcome {
        Err(error) if is_retriable(&error) => {
            let cause = client_error(&error).cloned();
            let prefix = gave_up.map_or_else(String::new, |it| format!("{it}: "));
            let reason = format!("{prefix}{}", causes(&error));
            let message = explain(cluster, reason, cause.as_ref()).await;
            Err(Explained { message, cause }.into())
        }
        outcome => outcome,
    }
}

/// Whether the command may succeed if it is repeated later.
fn is_retriable(error: &anyhow::Error) -> bool {
    let mut causes = error.chain();
    causes.any(|cause| {
        let known = cause.downcast_ref::<ClientError>();
        known.is_some_and(ClientError::is_retriable)
    })
}

async fn explain_wait(cluster: &Cluster, reason: &WaitReason) -> String {
    explain(cluster, reason.to_string(), reason.error()).await
}

/// Appends the cause of a controller outage, if there is one, to `reason`.
async fn explain(cluster: &Cluster, reason: String, cause: Option<&ClientError>) -> String {
    // The reason already names the missing brokers.
    if cause.is_some_and(ClientError::names_offline_replicas) {
        return reason;
    }
    match outage(cluster, EXPLAIN_TIMEOUT).await {
        Some(outage) => format!("{reason}; {outage}"),
        None => reason,
    }
}

/// Prints a note that the result may be outdated if there is no controller.
pub(crate) async fn warn_if_outdated(cluster: &Cluster, controller_id: i32) {
    if controller_id < 0
        && let Some(reason) = outage(cluster, REQUEST_TIMEOUT).await
    {
        print_message("note", &format!("this information may be stale: {reason}"));
    }
}
