//! The queries of drave's own tools on the wire: a helper that sends them, and bad input.

use std::io;

use bytes::Bytes;
use drave_api::Question;
use drave_api::broker::Status;
use drave_api::limits::QUERY_BYTES_MAX;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::DescribeClusterRequest;

use crate::cluster::Cluster;
use crate::cluster::wire::Wire;

/// Sends a query. Returns its answer, or else its error code.
pub(crate) fn ask<Q: Question>(wire: &mut Wire, question: Q) -> io::Result<Result<Q::Answer, i16>> {
    let response = wire.call(1, &question.into().to_request())?;
    let answer = response.unknown_tagged_fields.get(&drave_api::TAG);
    if response.error_code != 0 {
        assert_eq!(answer, None, "a refusal has no answer");
        return Ok(Err(response.error_code));
    }
    Ok(Ok(serde_json::from_slice(answer.expect("an answer"))?))
}

#[test]
fn a_bad_query_is_refused_and_the_connection_stays_usable() {
    let cluster = Cluster::start_with(1, &[]);
    let mut wire = Wire::connect(&cluster.address(1)).unwrap();
    let invalid = ResponseError::InvalidRequest.code();
    let unknown = ResponseError::UnsupportedVersion.code();
    let oversized = format!(
        r#"{{"readers":{{"topic":"{}"}}}}"#,
        "t".repeat(QUERY_BYTES_MAX)
    );
    let nested = format!(r#"{{"holds":{{"topics":{}"#, "[".repeat(100_000));
    for (query, code, reason) in [
        ("", invalid, "malformed"),
        (r#"{"readers":{"topic":"#, invalid, "malformed"),
        (&oversized, invalid, "exceeds"),
        (&nested, unknown, "Broker 1"),
        (r#"{"of_a_later_version":null}"#, unknown, "older version"),
        (
            r#"{"readers":{"topic":"t","later":1}}"#,
            unknown,
            "older version",
        ),
    ] {
        let field = Bytes::copy_from_slice(query.as_bytes());
        let request =
            DescribeClusterRequest::default().with_unknown_tagged_field(drave_api::TAG, field);
        let response = wire.call(1, &request).unwrap();
        let message = response.error_message.unwrap_or_default();
        assert_eq!(response.error_code, code, "{message}");
        assert!(message.contains(reason), "{message}");
        assert!(response.unknown_tagged_fields.is_empty());
    }
    let status = ask(&mut wire, Status).unwrap().unwrap();
    assert_ne!(status.open_files_max, 0);
}
