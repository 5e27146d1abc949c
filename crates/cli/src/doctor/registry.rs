//! The checks of `drave doctor` for the schema registry.

use drave_admin::inspect::controller::REQUEST_TIMEOUT;
use drave_admin::inspect::overview::{BrokerLine, ask_live};
use drave_api::broker::{Registry, RegistryStatus};
use drave_client::Cluster;
use drave_metadata::schemas_topic::SCHEMAS_TOPIC;

/// A finding, and the advice if it is a problem.
type Finding = (String, Option<String>);

/// Returns nothing if the registry is not in use, or if the client may not describe the cluster.
pub(super) async fn check(cluster: &Cluster, brokers: &[BrokerLine]) -> Vec<Finding> {
    let mut statuses = Vec::new();
    for (id, answered) in ask_live(cluster, brokers, Registry).await {
        if let Ok(Some(status)) = answered {
            statuses.push((id, status));
        }
    }
    if statuses.is_empty() {
        return Vec::new();
    }
    findings(&statuses, replicas(cluster).await)
}

/// The numbers of in-sync replicas and of all replicas, if the topic exists and is visible.
async fn replicas(cluster: &Cluster) -> Option<(usize, usize)> {
    let topics = [SCHEMAS_TOPIC];
    let metadata = cluster.metadata(Some(&topics[..]), false);
    let metadata = tokio::time::timeout(REQUEST_TIMEOUT, metadata).await;
    let metadata = metadata.ok()?.ok()?;
    let partition = metadata.topics.first()?.partitions.first()?;
    Some((partition.isr_nodes.len(), partition.replica_nodes.len()))
}

fn findings(statuses: &[(i32, RegistryStatus)], replicas: Option<(usize, usize)>) -> Vec<Finding> {
    let mut found = Vec::new();
    let current = statuses.iter().find(|(_, status)| status.is_current);
    if current.is_none() {
        let advice = format!(
            "the schema registry is unavailable: it needs a controller, a leader for \
             {SCHEMAS_TOPIC}, and no running cluster restore. See `drave cluster status`"
        );
        found.push(("unavailable".to_owned(), Some(advice)));
    }
    for (id, status) in statuses {
        if current.is_some() && !status.is_current {
            let advice = format!(
                "the schema registry lags on broker {id}: check that broker's log, and its \
                 connections to the controller and to the leader of {SCHEMAS_TOPIC}"
            );
            found.push((format!("lags on broker {id}"), Some(advice)));
        }
        if status.is_exposed {
            let advice = format!(
                "other machines can reach the schema registry of broker {id} without \
                 authentication, unlike its Kafka listeners: set schema.registry.security.protocol \
                 to SASL_SSL, or schema.registry.listen to a loopback address"
            );
            found.push((format!("no authentication on broker {id}"), Some(advice)));
        }
    }
    if let Some((in_sync, all)) = replicas.filter(|(in_sync, all)| in_sync < all) {
        let finding = format!("{SCHEMAS_TOPIC} has {in_sync} of {all} replicas in sync");
        let advice = format!("{finding}: `drave topic describe {SCHEMAS_TOPIC}` names the brokers");
        found.push((finding, Some(advice)));
    }
    if let Some((_, status)) = current.filter(|(_, it)| it.topics_without_subject > 0) {
        let topic = &status.first_topic;
        let finding = match status.topics_without_subject - 1 {
            0 => format!("no subject for topic {topic}"),
            more => format!("no subject for topic {topic} and {more} more"),
        };
        let advice = format!(
            "topic {topic} refuses records, because it validates schemas and its key or value \
             subject does not exist: use `drave schema register`, or disable the validation"
        );
        found.push((finding, Some(advice)));
    }
    if found.is_empty() {
        found.push(("available".to_owned(), None));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(are_current: [bool; 2], replicas: Option<(usize, usize)>) -> Vec<(String, bool)> {
        let status = |is_current| RegistryStatus {
            is_current,
            ..RegistryStatus::default()
        };
        let statuses = [(1, status(are_current[0])), (2, status(are_current[1]))];
        let findings = findings(&statuses, replicas).into_iter();
        findings.map(|it| (it.0, it.1.is_some())).collect()
    }

    #[test]
    fn a_brokers_registry_counts_as_lagging_if_another_broker_is_current() {
        for (are_current, replicas, finding, has_advice) in [
            ([true, true], Some((3, 3)), "available", false),
            ([true, false], None, "lags on broker 2", true),
            ([false, false], None, "unavailable", true),
            (
                [true, true],
                Some((2, 3)),
                "__schemas has 2 of 3 replicas in sync",
                true,
            ),
        ] {
            assert_eq!(
                found(are_current, replicas),
                [(finding.to_owned(), has_advice)]
            );
        }
    }
}
