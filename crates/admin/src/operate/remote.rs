//! Starts checks of remote storage and restores from it.

use drave_api::remote::Action;
use drave_client::{ClientError, Cluster};

use crate::inspect::remote::{SUBJECT, connect};
use crate::query::{about, ask};

/// Sends an action, with retries. Returns the address of the broker that has accepted it.
pub async fn act(cluster: &Cluster, action: &Action) -> Result<String, ClientError> {
    let attempt = || async {
        let broker = connect(cluster, None).await?;
        let outcome = ask(&broker, action.clone(), cluster.retry_timeout()).await;
        outcome.map_err(|error| about(error, SUBJECT))?;
        Ok(broker.address().to_owned())
    };
    cluster.retry(cluster.retry_timeout(), attempt).await
}
