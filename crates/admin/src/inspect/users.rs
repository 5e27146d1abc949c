//! Lists the users that have SCRAM credentials. Brokers never return the credentials themselves.

use drave_client::{Cluster, SaslMechanism, ScramHash, check};
use kafka_protocol::messages::DescribeUserScramCredentialsRequest;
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
    let request = DescribeUserScramCredentialsRequest::default().with_users(None);
    let response = cluster.call(&request).await?;
    let message = response.error_message.as_ref().map(|it| it.as_str());
    check(response.error_code, || "users".to_owned(), message)?;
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
