//! The checks of `drave doctor` for mirrors.

use std::time::Duration;

use drave_admin::inspect::mirrors::{self, State, Summary, faults};
use drave_admin::query::{is_drave, is_unsupported};
use drave_api::mirror::{DescribeMirrors, Description};
use drave_client::{ClientError, Cluster};

/// Exceeds the 2 s that a broker waits for the other brokers when it describes a mirror.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns no mirrors if the cluster is Kafka, if it does not respond, or if the client is not
/// authorized. Fails if the broker is a version of drave that does not know the query.
pub(super) async fn describe(cluster: &Cluster) -> Result<Vec<Description>, ClientError> {
    let described = tokio::time::timeout(DESCRIBE_TIMEOUT, query(cluster)).await;
    described.unwrap_or(Ok(Vec::new()))
}

async fn query(cluster: &Cluster) -> Result<Vec<Description>, ClientError> {
    let cluster = cluster.with_own_connections();
    let Ok(broker) = cluster.any().await else {
        return Ok(Vec::new());
    };
    let all = DescribeMirrors {
        name: String::new(),
    };
    match mirrors::query(&cluster, &broker, "", all).await {
        Err(error) if is_unsupported(&error) && is_drave(&cluster).await.unwrap_or(false) => {
            Err(error)
        }
        described => Ok(described.unwrap_or_default()),
    }
}

/// Returns the finding and the advice. Problem messages are omitted, because they contain names
/// from the source cluster that cannot be anonymized in a bundle.
pub(super) fn check(mirror: &Description) -> (String, Option<String>) {
    let (name, Summary { state, lag, .. }) = (&mirror.name, Summary::of(mirror));
    if state == State::Promoted && mirrors::late_writes(mirror).next().is_none() {
        return (
            format!("promoted; remove it with `drave mirror delete {name}`"),
            None,
        );
    }
    let fault = faults(mirror).into_iter().next().filter(|_| !mirror.paused);
    let advice = fault.map(|it| {
        format!(
            "mirror {name} is failing: {}. `drave mirror describe {name}` shows the cause",
            it.problem.remedy
        )
    });
    (format!("{state}, last known lag: {lag}"), advice)
}
