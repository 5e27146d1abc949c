//! Checks whether other users of each broker's machine can read its data.

use drave_admin::inspect::overview::{BrokerLine, ask_live};
use drave_api::broker::ExposedDirectories;
use drave_client::Cluster;

/// Returns the name of each exposed directory and the advice for it. The path is omitted, because
/// it cannot be anonymized in a bundle.
pub(super) async fn check(cluster: &Cluster, brokers: &[BrokerLine]) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (id, settings) in ask_live(cluster, brokers, ExposedDirectories).await {
        for setting in settings.into_iter().flatten() {
            let kind = if setting == "data" { "data" } else { "bucket" };
            let name = format!("{kind} directory of broker {id}");
            let advice = format!(
                "other users of the machine can read the records and credentials in the {name}: \
                 run chmod -R o-rwx on the directory that its setting `{setting}` names"
            );
            found.push((name, advice));
        }
    }
    found
}
