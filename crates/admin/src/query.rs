//! Sends the queries of [`drave_api`] to a broker.

use std::time::Duration;

use bytes::Bytes;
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
) -> Result<Bytes, ClientError> {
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use drave_api::holds::Holds;
    use drave_client::Security;
    use kafka_protocol::messages::api_versions_response::ApiVersion;
    use kafka_protocol::messages::{ApiVersionsResponse, DescribeClusterResponse, ResponseHeader};
    use kafka_protocol::protocol::{
        Encodable, HeaderVersion, Request, decode_request_header_from_buffer,
    };
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

    use super::*;

    /// Responds to DescribeCluster as a broker that ignores its tagged fields.
    async fn serve_without_queries(mut stream: DuplexStream) -> anyhow::Result<()> {
        loop {
            let mut request = vec![0; stream.read_u32().await? as usize];
            stream.read_exact(&mut request).await?;
            let header = decode_request_header_from_buffer(&mut Bytes::from(request))?;
            let version = header.request_api_version;
            let reply = ResponseHeader::default().with_correlation_id(header.correlation_id);
            let mut response = Vec::new();
            if header.request_api_key == DescribeClusterRequest::KEY {
                reply.encode(
                    &mut response,
                    DescribeClusterResponse::header_version(version),
                )?;
                DescribeClusterResponse::default().encode(&mut response, version)?;
            } else {
                let api = ApiVersion::default()
                    .with_api_key(DescribeClusterRequest::KEY)
                    .with_max_version(2);
                let versions = ApiVersionsResponse::default().with_api_keys(vec![api]);
                reply.encode(&mut response, ApiVersionsResponse::header_version(version))?;
                versions.encode(&mut response, version)?;
            }
            stream.write_u32(u32::try_from(response.len())?).await?;
            stream.write_all(&response).await?;
        }
    }

    #[tokio::test]
    async fn a_broker_that_ignores_the_query_causes_an_error_that_names_it() {
        let security = Security::dialed(Arc::new(|_| {
            let (client, server) = tokio::io::duplex(4_096);
            tokio::spawn(serve_without_queries(server));
            Ok(client)
        }));
        let timeout = Duration::from_secs(5);
        let cluster = Cluster::secured("old:9092", "test", timeout, security);
        let connection = cluster.connection("old:9092").await.unwrap();
        let answered = ask(&connection, Holds { topics: None }, timeout).await;
        let error = about(answered.unwrap_err(), "holds");
        assert!(is_unsupported(&error) && !error.is_retriable());
        let message = error.to_string();
        assert!(message.starts_with("broker at old:9092"), "{message}");
        assert!(message.contains("older version of drave"), "{message}");
    }
}
