//! Creates, changes, promotes and deletes mirrors.

use drave_client::{ClientError, Cluster, Connection, str_bytes};
use drave_extensions::{MIRROR, RESOURCE_MESSAGE};
use drave_metadata::mirror_api::Action;
use drave_metadata::state::mirror_secrets;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;

use crate::inspect::mirrors::check_response;

/// Changes a mirror. Retries only idempotent actions.
pub async fn act(cluster: &Cluster, name: &str, action: &Action) -> Result<(), ClientError> {
    let message = serde_json::to_vec(action).expect("all map keys are strings");
    let resource = AlterConfigsResource::default()
        .with_resource_type(MIRROR)
        .with_resource_name(str_bytes(name))
        .with_unknown_tagged_field(RESOURCE_MESSAGE, message.into());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let attempt = || async {
        cluster.metadata_with_retry(Some(&[])).await?;
        let broker = cluster.any().await?;
        check_encryption(cluster, &broker, action)?;
        for response in broker
            .call(&request, cluster.retry_timeout())
            .await?
            .responses
        {
            check_response(name, response.error_code, response.error_message.as_deref())?;
        }
        Ok(())
    };
    match action {
        Action::Create { .. }
        | Action::CreateWithSchemas { .. }
        | Action::Delete
        | Action::DeleteWithTopics { .. }
        | Action::Resync { .. } => attempt().await,
        _ => cluster.retry(cluster.retry_timeout(), attempt).await,
    }
}

/// Refuses to send the secrets of a source unencrypted to another machine.
fn check_encryption(
    cluster: &Cluster,
    broker: &Connection,
    action: &Action,
) -> Result<(), ClientError> {
    let credentials = action.credentials();
    let has_secrets = credentials.is_some_and(mirror_secrets::need_encryption);
    let address = broker.address();
    if !has_secrets || cluster.security().has_tls() || mirror_secrets::is_loopback(address) {
        return Ok(());
    }
    let remedy = mirror_secrets::remedy("connect with TLS or to localhost, or use --mirror-secret");
    Err(ClientError::Refused {
        about: "--mirror-config".to_owned(),
        topic: None,
        code: ResponseError::PolicyViolation.code(),
        message: Some(format!(
            "the credentials would be sent to {address} unencrypted: {remedy}"
        )),
    })
}
