//! The checks of `drave doctor` for mirrors.

use std::time::Duration;

use drave_admin::inspect::mirrors::{self, State, Summary, faults};
use drave_client::Cluster;
use drave_metadata::mirror_api::{Description, Query};

/// Exceeds the 2 s that a broker waits for the other brokers when it describes a mirror.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns `None` if the cluster is Kafka or an older drave, or if the client is not authorized.
pub(super) async fn describe(cluster: &Cluster) -> Option<Vec<Description>> {
    let cluster = cluster.with_own_connections();
    let broker = cluster.any().await.ok()?;
    let described = mirrors::query(&cluster, &broker, "", &Query::Describe);
    tokio::time::timeout(DESCRIBE_TIMEOUT, described)
        .await
        .ok()?
        .ok()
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
