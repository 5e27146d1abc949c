//! The queries of drave's own tools, which arrive in a DescribeCluster request; see [`drave_api`].
//!
//! Each query has an arm in three matches: its authorization in `authorization/queries.rs`, its
//! audit events in `changes/queries.rs`, and its handler in [`answer`].

mod broker;
mod groups;
mod mirrors;
mod partitions;
mod remote;
mod roles;

use std::sync::Arc;

use bytes::Bytes;
use drave_api::{Query, Question};
use drave_kafka_server::CloseConnection;
use drave_metadata::state::command::Refusal;
use kafka_protocol::messages::DescribeClusterResponse;

use super::authorization::queries::{authorize, authorize_size};
use super::changes::Operator;
use super::changes::queries::as_mutating;
use super::context::Context;
use super::outcome::nullable_text;
use crate::broker::Broker;

/// Authorizes, audits and answers the query in the tagged `field` of a request.
pub(super) async fn handle(
    broker: Arc<Broker>,
    operator: Operator,
    context: Context,
    field: Bytes,
) -> Result<DescribeClusterResponse, CloseConnection> {
    if let Err(refusal) = authorize_size(field.len(), &context.permissions) {
        return Ok(response(Err(refusal)));
    }
    let query = match Query::decode(&field, broker.config.node_id) {
        Ok(query) => query,
        Err(refusal) => return Ok(response(Err(refusal))),
    };
    if as_mutating(&query).is_some()
        && let Some(refusal) = operator.catch_up(&context).await?
    {
        return Ok(response(Err(refusal)));
    }
    Ok(response(run(&broker, &operator, &context, query).await))
}

async fn run(
    broker: &Arc<Broker>,
    operator: &Operator,
    context: &Context,
    query: Query,
) -> Result<Bytes, Refusal> {
    authorize(&query, &context.permissions)?;
    let changes = match as_mutating(&query) {
        Some(mutating) => operator.announce_query(context, mutating).await?,
        None => Vec::new(),
    };
    let answered = answer(broker, context, query).await;
    let code = answered.as_ref().map_or_else(|refusal| refusal.code, |_| 0);
    operator.record(changes, &[code]);
    answered
}

/// Calls the handler of an authorized query.
async fn answer(broker: &Arc<Broker>, context: &Context, query: Query) -> Result<Bytes, Refusal> {
    match query {
        Query::Status(it) => call(broker, context, it, broker::status).await,
        Query::Registry(it) => call(broker, context, it, broker::registry).await,
        Query::Report(it) => call(broker, context, it, broker::report).await,
        Query::Compaction(it) => call(broker, context, it, partitions::compaction).await,
        Query::Readers(it) => call(broker, context, it, partitions::readers).await,
        Query::Holds(it) => call(broker, context, it, partitions::holds).await,
        Query::Verify(it) => call(broker, context, it, partitions::verify).await,
        Query::Rebalances(it) => call(broker, context, it, groups::rebalances).await,
        Query::ShareGroup(it) => call(broker, context, it, groups::share_group).await,
        Query::ExposedDirectories(it) => {
            call(broker, context, it, broker::exposed_directories).await
        }
        Query::DescribeMirrors(it) => call(broker, context, it, mirrors::describe).await,
        Query::AlterMirror(it) => call(broker, context, it, mirrors::alter).await,
        Query::VerifyMirrorRecords(it) => call(broker, context, it, mirrors::verify_records).await,
        Query::VerifyMirrorKeys(it) => call(broker, context, it, mirrors::verify_keys).await,
        Query::DescribeRemote(it) => call(broker, context, it, remote::describe).await,
        Query::OperateRemote(it) => call(broker, context, it, remote::operate).await,
        Query::DescribeCheck(it) => call(broker, context, it, remote::describe_check).await,
        Query::DescribeRestore(it) => call(broker, context, it, remote::describe_restore).await,
        Query::PreviewRestore(it) => call(broker, context, it, remote::preview_restore).await,
        Query::ListBackup(it) => call(broker, context, it, remote::list_backup).await,
        Query::DescribeRoles(it) => call(broker, context, it, roles::describe).await,
        Query::AlterRole(it) => call(broker, context, it, roles::alter).await,
    }
}

/// Encodes the result of `handler`, which must have the answer type of its query.
async fn call<'a, Q, Fut>(
    broker: &'a Arc<Broker>,
    context: &'a Context,
    question: Q,
    handler: impl FnOnce(&'a Arc<Broker>, &'a Context, Q) -> Fut,
) -> Result<Bytes, Refusal>
where
    Q: Question,
    Fut: Future<Output = Result<Q::Answer, Refusal>>,
{
    let answer = handler(broker, context, question).await?;
    let json = serde_json::to_vec(&answer).expect("all map keys are strings or numbers");
    Ok(json.into())
}

fn response(answered: Result<Bytes, Refusal>) -> DescribeClusterResponse {
    let response = DescribeClusterResponse::default();
    match answered {
        Ok(answer) => response
            .with_error_message(None)
            .with_unknown_tagged_field(drave_api::TAG, answer),
        Err(refusal) => response
            .with_error_code(refusal.code)
            .with_error_message(nullable_text(refusal.message)),
    }
}
