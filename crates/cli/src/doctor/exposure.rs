//! Checks whether other users of each broker's machine can read its data.

use drave_admin::inspect::controller::REQUEST_TIMEOUT;
use drave_admin::inspect::overview::{BrokerLine, State};
use drave_client::Cluster;
use drave_protocol::extensions::EXPOSED_DIRECTORIES;
use drave_protocol::refusals;
use futures_util::future::join_all;
use kafka_protocol::messages::DescribeClusterRequest;

/// Returns the name of each exposed directory and the advice for it. The path is omitted, because
/// it cannot be anonymized in a bundle.
pub(super) async fn check(cluster: &Cluster, brokers: &[BrokerLine]) -> Vec<(String, String)> {
    let request = &DescribeClusterRequest::default()
        .with_unknown_tagged_field(EXPOSED_DIRECTORIES, Vec::new().into());
    let fetch_settings = async |broker: &BrokerLine| {
        let connection = cluster.connection(&broker.address).await.ok()?;
        let response = connection.call(request, REQUEST_TIMEOUT).await.ok()?;
        let settings = response.unknown_tagged_fields.get(&EXPOSED_DIRECTORIES)?;
        Some((broker.id, refusals::decode(settings)))
    };
    let up = brokers.iter().filter(|it| it.state == State::Up);
    let mut found = Vec::new();
    for (id, settings) in join_all(up.map(fetch_settings)).await.into_iter().flatten() {
        for setting in settings {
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
