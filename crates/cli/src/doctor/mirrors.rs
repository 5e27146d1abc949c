//! The checks of `drave doctor` for mirrors.

use std::time::Duration;

use drave_admin::inspect::mirrors::{self, State, Summary, faults};
use drave_client::Cluster;
use drave_metadata::mirror_api::{Description, Query};

/// A broker waits up to 2 s for the other brokers' parts of a description.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns `None` for Kafka, for an older drave, and without permission.
pub(super) async fn describe(cluster: &Cluster) -> Option<Vec<Description>> {
    let cluster = cluster.with_own_connections();
    let broker = cluster.any().await.ok()?;
    let described = mirrors::query(&cluster, &broker, "", &Query::Describe);
    tokio::time::timeout(DESCRIBE_TIMEOUT, described)
        .await
        .ok()?
        .ok()
}

/// Returns the finding and the advice. Both omit the messages of problems, which contain names of
/// the source cluster that a bundle cannot anonymize.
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
