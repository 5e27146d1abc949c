//! Checks the schema registry on this broker, for `drave doctor`.

use std::sync::Arc;
use std::time::Duration;

use drave_api::broker::RegistryStatus;
use drave_auth::authorizer::{Permissions, Resource};
use drave_metadata::schemas_topic;
use drave_metadata::state::acls::Operation;
use drave_metadata::state::topic_configs::{SubjectStrategy, TopicSettings};

use crate::broker::Broker;

/// Shorter than the client's timeout, so that a lagging broker can still report that it lags.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns `None` if the registry is not in use. Omits topics that the caller may not describe.
pub(crate) async fn of(broker: &Arc<Broker>, permissions: &Permissions) -> Option<RegistryStatus> {
    let owned = broker.clone();
    let listing = (broker.partitions).run_cpu_bound(move || required_subjects(&owned));
    let mut required = listing.await?;
    let has_topic = schemas_topic::find(&broker.metadata.image()).is_some();
    if !has_topic && broker.config.schema_registry_listen.is_none() && required.is_empty() {
        return None;
    }
    let caught_up = tokio::time::timeout(CATCH_UP_TIMEOUT, broker.registry.catch_up()).await;
    let is_current = matches!(caught_up, Ok(Ok(())));
    // Only a current state proves that a subject is missing.
    required.retain(|(topic, subject)| {
        is_current
            && !broker.registry.has_subject(subject)
            && permissions.allows(Operation::Describe, Resource::Topic(topic))
    });
    let mut topics: Vec<String> = required.into_iter().map(|(topic, _)| topic).collect();
    topics.dedup();
    Some(RegistryStatus {
        is_current,
        is_exposed: broker.collectors.collect().is_only_registry_open,
        topics_without_subject: u32::try_from(topics.len()).unwrap_or(u32::MAX),
        first_topic: topics.into_iter().next().unwrap_or_default(),
    })
}

/// Returns the topics that validate schemas with the topic name strategy, each with a subject that
/// it requires. With the other strategies, the subject depends on the record.
fn required_subjects(broker: &Broker) -> Vec<(String, String)> {
    let image = broker.metadata.image();
    let mut required = Vec::new();
    for topic in image.topics.values() {
        let settings = TopicSettings::of(topic, &image, &broker.config);
        let strategies = [
            ("key", settings.key_schemas),
            ("value", settings.value_schemas),
        ];
        for (part, strategy) in strategies {
            if strategy == Some(SubjectStrategy::Topic) {
                required.push((topic.name.clone(), format!("{}-{part}", topic.name)));
            }
        }
    }
    required
}
