//! Answers the queries about this broker.

use std::sync::Arc;

use drave_api::broker::ExposedDirectories;
use drave_metadata::state::command::Refusal;
use kafka_protocol::ResponseError;

use crate::broker::Broker;
use crate::exposure;
use crate::handlers::context::Context;

pub(super) async fn exposed_directories(
    broker: &Arc<Broker>,
    _: &Context,
    _: ExposedDirectories,
) -> Result<Vec<String>, Refusal> {
    let settings = exposure::exposed_directories(&broker.config).await;
    settings.ok_or_else(|| {
        let message = "A file system of the broker does not respond.";
        Refusal::new(ResponseError::KafkaStorageError, message)
    })
}
