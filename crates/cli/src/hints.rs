//! Prints hints: the advice of `drave doctor` if the brokers are unreachable, or a suggestion for a
//! misspelled topic or config.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use drave_admin::inspect::configs::Owner;
use drave_admin::inspect::topics;
use drave_base::spelling::nearest;
use drave_base::units::Unit;
use drave_client::{ClientError, Cluster, WaitReason};
use drave_metadata::state::topic_configs::{BROKER_CONFIGS, TOPIC_CONFIGS};
use kafka_protocol::ResponseError;

use super::doctor;
use super::explained::client_error;
use super::output::print_message;

/// Timeout for listing the topics.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long connections must have failed before a command that still waits prints a hint.
const UNREACHABLE_FOR: Duration = Duration::from_millis(500);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Warns of the values that drave limits or ignores.
pub(crate) fn print_caveats(configs: &[(String, String)]) {
    for (name, value) in configs {
        if let Some(caveat) = drave_config::dynamic::caveat(name, value) {
            print_message("warning", &format!("{name}={value} {caveat}"));
        }
    }
}

/// Prints a hint for the error. Each kind of hint is printed at most once per process, because one
/// fault may fail several steps of a command.
pub(crate) async fn print(cluster: &Cluster, error: &anyhow::Error) {
    static IS_PRINTED: AtomicBool = AtomicBool::new(false);
    if let Some(missing) = client_error(error).and_then(ClientError::missing_topic) {
        print_once(&IS_PRINTED, other_topic(cluster, missing)).await;
    } else if cluster.is_unreachable() {
        print_connection_advice(cluster).await;
    }
}

/// Runs beside a command, and prints a hint as soon as the command cannot connect to its bootstrap
/// brokers. Never returns.
pub(crate) async fn print_while_waiting(cluster: &Cluster) -> Infallible {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if let Some(WaitReason::Failed(ClientError::Unreachable { address, .. })) =
            cluster.waits().longest(UNREACHABLE_FOR)
            && cluster.bootstrap().contains(&address)
        {
            print_connection_advice(cluster).await;
            std::future::pending::<()>().await;
        }
    }
}

async fn print_connection_advice(cluster: &Cluster) {
    static IS_PRINTED: AtomicBool = AtomicBool::new(false);
    // Boxed, because the future is large and would be part of every command's future.
    print_once(&IS_PRINTED, Box::pin(doctor::hint(cluster))).await;
}

async fn print_once(is_printed: &AtomicBool, hint: impl Future<Output = Option<String>>) {
    if !is_printed.load(Ordering::Relaxed)
        && let Some(hint) = hint.await
    {
        is_printed.store(true, Ordering::Relaxed);
        print_message("hint", &hint);
    }
}

async fn other_topic(cluster: &Cluster, missing: &str) -> Option<String> {
    let listed = tokio::time::timeout(LIST_TIMEOUT, cluster.metadata_with_retry(None));
    let lines = topics::list(&listed.await.ok()?.ok()?);
    let near = nearest(missing, lines.iter().map(|line| &*line.name))?;
    Some(format!("did you mean `{near}`?"))
}

/// Suggests a correction for a misspelled config name or unit, if the broker rejected the configs
/// that were `sent` for `owner`.
pub(crate) fn print_config(error: Option<&ClientError>, owner: Owner, sent: &[(String, String)]) {
    if error.and_then(ClientError::code) != Some(ResponseError::InvalidConfig.code()) {
        return;
    }
    let known: Vec<&str> = match owner {
        Owner::Topic(_) => TOPIC_CONFIGS.iter().map(|it| it.name).collect(),
        _ => (TOPIC_CONFIGS.iter().chain(&*BROKER_CONFIGS))
            .map(|it| it.broker_name)
            .collect(),
    };
    for (name, value) in sent {
        if let Some(unit) = Unit::of_key(name)
            && value.parse::<i64>().is_err()
        {
            let hint = format!("{name} takes a whole number, or {}", unit.examples());
            print_message("hint", &hint);
        }
    }
    let unknown = sent.iter().find(|(name, _)| !known.contains(&&**name));
    if let Some(near) = unknown.and_then(|(name, _)| nearest(name, known.iter().copied())) {
        print_message("hint", &format!("did you mean `{near}`?"));
    }
}
