//! Prints a hint after a command has failed: the advice of `drave doctor` if the brokers are
//! unreachable, or a suggestion for a misspelled topic or config.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use drave_admin::inspect::topics;
use drave_base::spelling::nearest;
use drave_client::{ClientError, Cluster};
use drave_metadata::state::group_configs::GROUP_CONFIGS;
use drave_metadata::state::topic_configs::{BROKER_CONFIGS, TOPIC_CONFIGS};

use super::doctor;
use super::explained::client_error;
use super::output::{causes, print_message};

/// For the list of topics.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// Prints a hint for the error, at most once per process, because one fault may fail several steps
/// of a command.
pub(crate) async fn print(cluster: &Cluster, error: &anyhow::Error) {
    static IS_PRINTED: AtomicBool = AtomicBool::new(false);
    if IS_PRINTED.load(Ordering::Relaxed) {
        return;
    }
    let missing = client_error(error).and_then(ClientError::missing_topic);
    let hint = if let Some(missing) = missing {
        other_topic(cluster, missing).await
    } else if let Some(near) = other_config(&causes(error)) {
        Some(near)
    } else if cluster.is_unreachable() {
        doctor::hint(cluster).await
    } else {
        None
    };
    if let Some(hint) = hint {
        IS_PRINTED.store(true, Ordering::Relaxed);
        print_message("hint", &hint);
    }
}

async fn other_topic(cluster: &Cluster, missing: &str) -> Option<String> {
    let listed = tokio::time::timeout(LIST_TIMEOUT, cluster.metadata_with_retry(None));
    let lines = topics::list(&listed.await.ok()?.ok()?);
    let near = nearest(missing, lines.iter().map(|line| &*line.name))?;
    Some(format!("did you mean `{near}`?"))
}

/// Parses the broker's message, which has Kafka's wording. The response has no typed form of it:
/// INVALID_CONFIG does not identify the config, or distinguish an unknown name from a bad value.
fn other_config(error: &str) -> Option<String> {
    let (owner, name) = error.split_once(" config name: ")?;
    let name = name.split_whitespace().next()?;
    let near = match owner.rsplit(' ').next()? {
        "topic" => nearest(name, TOPIC_CONFIGS.iter().map(|it| it.name)),
        "group" => nearest(name, GROUP_CONFIGS.iter().map(|it| it.name)),
        _ => nearest(
            name,
            TOPIC_CONFIGS
                .iter()
                .chain(&*BROKER_CONFIGS)
                .map(|it| it.broker_name),
        ),
    };
    Some(format!("did you mean `{}`?", near?))
}
