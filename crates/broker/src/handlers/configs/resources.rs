//! The resource types that have configs, and the errors that the config handlers share.

use std::ops::RangeInclusive;

use drave_metadata::state::command::Refusal;
use kafka_protocol::ResponseError;

use crate::broker::Broker;

/// Kafka's config resource types.
pub(crate) const TOPIC: i8 = 2;
pub(crate) const BROKER: i8 = 4;
pub(crate) const BROKER_LOGGER: i8 = 8;
pub(crate) const CLIENT_METRICS: i8 = 16;
pub(crate) const GROUP: i8 = 32;
/// The types under which an outdated `drave` command requests roles, mirrors and remote storage.
pub(super) const RETIRED: RangeInclusive<i8> = 100..=102;

pub(crate) fn invalid_request(message: impl Into<String>) -> Refusal {
    Refusal::new(ResponseError::InvalidRequest, message)
}

/// The error for a resource type that has no configs.
pub(crate) fn without_configs(kind: i8) -> Refusal {
    invalid_request(match kind {
        CLIENT_METRICS => "Client metrics are not supported.".to_owned(),
        _ if RETIRED.contains(&kind) => {
            "This command is older than the broker: use the `drave` command of the broker's version.".to_owned()
        }
        other => format!("Resources of type {other} have no configs."),
    })
}

pub(super) fn invalid_config(message: impl Into<String>) -> Refusal {
    Refusal::new(ResponseError::InvalidConfig, message)
}

/// Refuses a request that is for another broker.
pub(crate) fn check_this_broker(broker: &Broker, name: &str) -> Result<(), Refusal> {
    let id = broker.config.node_id;
    if name == id.to_string() {
        Ok(())
    } else {
        Err(invalid_request(format!(
            "Unexpected broker id, expected {id} but received {name}"
        )))
    }
}
