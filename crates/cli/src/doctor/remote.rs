//! The check of `drave doctor` for tiered storage and backup.

use std::collections::BTreeSet;
use std::time::Duration;

use drave_admin::inspect::remote;
use drave_client::Cluster;

/// Exceeds the 3 s that a broker waits for the other brokers when it collects the status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(6);

/// Returns the finding and the advice; `None` without remote storage or without permission. Both
/// omit the URL and the store's messages, which a bundle cannot anonymize.
pub(super) async fn check(cluster: &Cluster) -> Option<(String, Option<String>)> {
    let cluster = cluster.with_own_connections();
    // The empty name matches no topic, so the response omits the topics.
    let status = tokio::time::timeout(STATUS_TIMEOUT, remote::status(&cluster, Some(""), false));
    let status = status
        .await
        .ok()?
        .ok()
        .filter(|it| !it.brokers.is_empty())?;
    let mut finding = match status.backup {
        None => "backup is off".to_owned(),
        Some(it) if it.exists => format!("the backup is {} s behind", it.lag_ms / 1000),
        Some(_) => "no backup yet".to_owned(),
    };
    let mut fault = status.backup.and_then(|it| it.overdue());
    let problems = status.brokers.iter().flat_map(|it| &it.problems);
    let failing = BTreeSet::from_iter(problems.map(|it| it.activity.as_str()));
    if !failing.is_empty() {
        finding += &format!("; failing: {}", Vec::from_iter(failing).join(", "));
        fault = Some("remote storage is failing".to_owned());
    }
    Some((
        finding,
        fault.map(|it| format!("{it}: `drave remote status` shows the details")),
    ))
}
