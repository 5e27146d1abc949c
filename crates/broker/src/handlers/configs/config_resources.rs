//! ListConfigResources: lists the resources that DescribeConfigs accepts.

use std::sync::Arc;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::list_config_resources_response::ConfigResource;
use kafka_protocol::messages::{ListConfigResourcesRequest, ListConfigResourcesResponse};
use kafka_protocol::protocol::StrBytes;

use super::resources::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, RETIRED, TOPIC};
use crate::broker::Broker;
use crate::handlers::context::Context;
use crate::handlers::duplicates::distinct_by;

/// Lists the resources of the requested types. A request without types selects all types that its
/// version supports.
pub(crate) async fn list_config_resources(
    broker: Arc<Broker>,
    context: Context,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let types = match (context.version, request.resource_types.is_empty()) {
        // Version 0 lists only client metrics subscriptions.
        (0, _) => vec![CLIENT_METRICS],
        (_, true) => vec![TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP],
        (_, false) => distinct_by(request.resource_types, |it| *it),
    };
    let image = broker.metadata.image();
    let mut resources = Vec::new();
    for resource_type in types {
        let names: Vec<String> = match resource_type {
            TOPIC => image.all_topics().map(|topic| topic.name.clone()).collect(),
            BROKER | BROKER_LOGGER => image.brokers.keys().map(u32::to_string).collect(),
            GROUP => image.group_configs.keys().cloned().collect(),
            // drave has no client metrics subscriptions.
            CLIENT_METRICS => Vec::new(),
            // An outdated command would conclude from UNSUPPORTED_VERSION that there are no roles.
            _ if RETIRED.contains(&resource_type) => {
                return ListConfigResourcesResponse::default()
                    .with_error_code(ResponseError::InvalidRequest.code());
            }
            _ => {
                return ListConfigResourcesResponse::default()
                    .with_error_code(ResponseError::UnsupportedVersion.code());
            }
        };
        resources.extend(names.into_iter().map(|name| {
            ConfigResource::default()
                .with_resource_name(StrBytes::from_string(name))
                .with_resource_type(resource_type)
        }));
    }
    ListConfigResourcesResponse::default().with_config_resources(resources)
}
