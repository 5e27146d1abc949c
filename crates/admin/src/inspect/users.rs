//! Lists the users that have SCRAM credentials. Brokers never return the credentials themselves.

use drave_client::{Cluster, SaslMechanism, ScramHash, check, str_bytes};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::DescribeUserScramCredentialsRequest;
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use serde::Serialize;

/// Kafka's codes for the SCRAM mechanisms.
pub const HASHES: [(i8, ScramHash); 2] = [(1, ScramHash::Sha256), (2, ScramHash::Sha512)];

/// One row of `drave user list`.
#[derive(Serialize)]
pub struct UserLine {
    /// The user name, without `User:`.
    pub name: String,
    /// The SASL mechanisms for which the user has a credential.
    pub mechanisms: Vec<&'static str>,
}

/// Lists all users.
pub async fn list(cluster: &Cluster) -> anyhow::Result<Vec<UserLine>> {
    describe(cluster, None).await
}

/// Returns a user, or `None` if the user has no credentials.
pub async fn find(cluster: &Cluster, name: &str) -> anyhow::Result<Option<UserLine>> {
    let users = vec![UserName::default().with_name(str_bytes(name))];
    Ok(describe(cluster, Some(users)).await?.pop())
}

async fn describe(
    cluster: &Cluster,
    users: Option<Vec<UserName>>,
) -> anyhow::Result<Vec<UserLine>> {
    let request = DescribeUserScramCredentialsRequest::default().with_users(users);
    let mut response = cluster.wait_and_call(&request).await?;
    let message = response.error_message.as_deref();
    check(response.error_code, || "users".to_owned(), message)?;
    (response.results).retain(|user| user.error_code != ResponseError::ResourceNotFound.code());
    let users = response.results.into_iter().map(|user| {
        let mechanisms = user.credential_infos.iter().filter_map(|info| {
            let (_, hash) = HASHES
                .iter()
                .find(|(number, _)| *number == info.mechanism)?;
            Some(SaslMechanism::Scram(*hash).name())
        });
        UserLine {
            name: user.user.to_string(),
            mechanisms: mechanisms.collect(),
        }
    });
    Ok(users.collect())
}
