//! Sends the queries of [`drave_api`] to a broker.

use std::time::Duration;

use drave_api::{Query, Question};
use drave_client::{ClientError, Cluster, Connection, check};
use drave_metadata::state::feature_level::FEATURE;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ApiVersionsRequest, DescribeClusterRequest};

/// Sends a query to the broker of `connection`, without retries.
///
/// A refusal is a [`ClientError::Refused`] whose subject is the broker's address; see [`about`].
pub async fn ask<Q: Question>(
    connection: &Connection,
    question: Q,
    timeout: Duration,
) -> Result<Q::Answer, ClientError> {
    let answer = send(connection, question.into(), timeout).await?;
    serde_json::from_slice(&answer).map_err(|error| ClientError::Malformed {
        address: connection.address().to_owned(),
        reason: error.to_string(),
    })
}

async fn send(
    connection: &Connection,
    query: Query,
    timeout: Duration,
) -> Result<bytes::Bytes, ClientError> {
    if connection.version::<DescribeClusterRequest>().is_err() {
        return Err(unsupported(connection));
    }
    let mut response = connection.call(&query.to_request(), timeout).await?;
    let message = response.error_message.as_deref();
    check(response.error_code, || broker_at(connection), message)?;
    let answer = response.unknown_tagged_fields.remove(&drave_api::TAG);
    answer.ok_or_else(|| unsupported(connection))
}

fn broker_at(connection: &Connection) -> String {
    format!("broker at {}", connection.address())
}

/// The error for a broker that has ignored the query's tagged field.
fn unsupported(connection: &Connection) -> ClientError {
    let message = "The broker does not know this request: it runs an older version of drave than \
                   this client, or it is not drave. Upgrade the broker, or use the command of its \
                   version.";
    ClientError::Refused {
        about: broker_at(connection),
        topic: None,
        code: ResponseError::UnsupportedVersion.code(),
        message: Some(message.to_owned()),
    }
}

/// Whether a query has failed because the broker does not know it.
pub fn is_unsupported(error: &ClientError) -> bool {
    error.code() == Some(ResponseError::UnsupportedVersion.code())
}

/// Whether a broker of the cluster is drave, of any version. Tells an older drave from Kafka after
/// an error that [`is_unsupported`].
pub async fn is_drave(cluster: &Cluster) -> Result<bool, ClientError> {
    let request = ApiVersionsRequest::default()
        .with_client_software_name("drave".into())
        .with_client_software_version(env!("CARGO_PKG_VERSION").into());
    let features = cluster.wait_and_call(&request).await?.supported_features;
    Ok(features.iter().any(|it| it.name.as_str() == FEATURE))
}

/// Replaces the subject of a refusal, for example with `mirror east`. An error that
/// [`is_unsupported`] still names the broker.
pub fn about(mut error: ClientError, subject: impl Into<String>) -> ClientError {
    if !is_unsupported(&error)
        && let ClientError::Refused { about, .. } = &mut error
    {
        *about = subject.into();
    }
    error
}
