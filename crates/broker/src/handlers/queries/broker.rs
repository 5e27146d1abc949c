//! Answers the queries about this broker.

use std::sync::Arc;
use std::time::Duration;

use drave_api::broker::{
    BrokerStatus, ExposedDirectories, Files, RefusedClient, Registry, RegistryStatus, Report,
    Status,
};
use drave_auth::authorizer::Resource;
use drave_metadata::state::acls::Operation;
use drave_metadata::state::command::Refusal;
use kafka_protocol::ResponseError;
use rustix::process::Resource::Nofile;
use rustix::process::getrlimit;

use crate::broker::Broker;
use crate::handlers::context::Context;
use crate::{diagnostics, exposure, schema_registry};

/// How long a client is reported after its last unsupported request.
const REFUSED_CLIENT_AGE_MAX: Duration = Duration::from_hours(24);

/// The erasure status names only topics that the principal may describe.
pub(super) async fn status(
    broker: &Arc<Broker>,
    context: &Context,
    _: Status,
) -> Result<BrokerStatus, Refusal> {
    let permissions = &context.permissions;
    let is_visible = |name: &str| permissions.allows(Operation::Describe, Resource::Topic(name));
    Ok(BrokerStatus {
        now_ms: drave_base::utc::now_ms(),
        open_files_max: getrlimit(Nofile).current.unwrap_or(u64::MAX),
        erasure: broker.partitions.erasure_status(is_visible),
        refused_clients: refused_clients(broker),
        stale_brokers: broker.raft.outdated_peers(),
    })
}

fn refused_clients(broker: &Broker) -> Vec<RefusedClient> {
    let all = broker.request_metrics.refused_clients.all();
    all.into_iter()
        .filter(|client| client.at.elapsed() < REFUSED_CLIENT_AGE_MAX)
        .map(|client| RefusedClient {
            client_id: client.request.client_id.to_string(),
            host: client.address.to_string(),
            request: client.request.to_string(),
            seconds_ago: client.at.elapsed().as_secs(),
        })
        .collect()
}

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

pub(super) async fn registry(
    broker: &Arc<Broker>,
    context: &Context,
    _: Registry,
) -> Result<Option<RegistryStatus>, Refusal> {
    Ok(schema_registry::status::of(broker, &context.permissions).await)
}

pub(super) async fn report(broker: &Arc<Broker>, _: &Context, _: Report) -> Result<Files, Refusal> {
    Ok(diagnostics::of(broker).await)
}
