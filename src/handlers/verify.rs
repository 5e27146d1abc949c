//! The variant of DescribeLogDirs that `drave cluster verify` sends.

use drave_raft::FormatError;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::DescribeLogDirsResponse;

use super::context::Context;
use crate::broker::Broker;
use crate::metadata::state::acls::Operation;
use crate::security::authorizer::Resource;
use crate::verify::message::{self, Request};
use crate::verify::replica;

/// Handles the request's tagged field. DescribeLogDirs needs Describe on the cluster. A digest also
/// needs Read on the topic, because it can confirm a guess of a record.
pub(super) async fn digests(
    broker: &Broker,
    context: &Context,
    field: &[u8],
) -> DescribeLogDirsResponse {
    let mut response = DescribeLogDirsResponse::default();
    let request: Result<Request, FormatError> = message::decode(field);
    let Ok(request) = request else {
        return response.with_error_code(ResponseError::InvalidRequest.code());
    };
    if !(context.rights).may(Operation::Read, Resource::Topic(&request.topic)) {
        return response.with_error_code(ResponseError::TopicAuthorizationFailed.code());
    }
    let field = message::encode(&replica::answer(broker, request).await);
    response.unknown_tagged_fields.insert(message::TAG, field);
    response
}
