//! Creates, changes, promotes and deletes mirrors.

use drave_api::mirror::{Action, AlterMirror};
use drave_client::{ClientError, Cluster, Connection};
use drave_metadata::state::mirror_secrets;
use kafka_protocol::ResponseError;

use crate::inspect::mirrors::about_mirror;
use crate::query::ask;

/// Changes a mirror. Retries only idempotent actions.
pub async fn act(cluster: &Cluster, name: &str, action: &Action) -> Result<(), ClientError> {
    let attempt = || async {
        cluster.metadata_with_retry(Some(&[])).await?;
        let broker = cluster.any().await?;
        check_encryption(cluster, &broker, action)?;
        let question = AlterMirror {
            name: name.to_owned(),
            action: action.clone(),
        };
        let outcome = ask(&broker, question, cluster.retry_timeout()).await;
        outcome.map_err(|error| about_mirror(error, name))
    };
    match action {
        Action::Create { .. }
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
