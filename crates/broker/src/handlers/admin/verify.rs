//! The variant of DescribeLogDirs that `drave cluster verify` sends.

use drave_auth::authorizer::Resource;
use drave_metadata::state::acls::Operation;
use drave_metadata::verify_message::{self, Request};
use drave_raft::FormatError;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::DescribeLogDirsResponse;

use crate::broker::Broker;
use crate::handlers::context::Context;
use crate::replica_digests;

/// Handles the request's tagged field. DescribeLogDirs needs Describe on the cluster. A digest also
/// needs Read on the topic, because it can confirm a guess of a record.
pub(crate) async fn digests(
    broker: &Broker,
    context: &Context,
    field: &[u8],
) -> DescribeLogDirsResponse {
    let mut response = DescribeLogDirsResponse::default();
    let request: Result<Request, FormatError> = verify_message::decode(field);
    let Ok(request) = request else {
        return response.with_error_code(ResponseError::InvalidRequest.code());
    };
    if !(context.permissions).authorize(Operation::Read, Resource::Topic(&request.topic)) {
        return response.with_error_code(ResponseError::TopicAuthorizationFailed.code());
    }
    let field = verify_message::encode(&replica_digests::handle(broker, request).await);
    response
        .unknown_tagged_fields
        .insert(verify_message::TAG, field);
    response
}
