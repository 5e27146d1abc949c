//! Answers the queries about the partitions on this broker.

use std::collections::BTreeMap;
use std::sync::Arc;

use drave_api::holds::{Hold, Holds};
use drave_api::partitions::{CleaningStatus, Compaction, Reader, Readers};
use drave_api::verify;
use drave_auth::authorizer::Resource;
use drave_metadata::state::acls::Operation;
use drave_metadata::state::command::Refusal;
use drave_primitives::CollectTree;
use kafka_protocol::ResponseError;

use crate::broker::Broker;
use crate::handlers::context::Context;
use crate::replica_digests;

pub(super) async fn compaction(
    broker: &Arc<Broker>,
    _: &Context,
    Compaction { topic }: Compaction,
) -> Result<BTreeMap<i32, CleaningStatus>, Refusal> {
    let status = |index| broker.partitions.cleaning_status(&topic, index);
    Ok(by_partition(broker, &topic, status))
}

pub(super) async fn readers(
    broker: &Arc<Broker>,
    _: &Context,
    Readers { topic }: Readers,
) -> Result<BTreeMap<i32, Vec<Reader>>, Refusal> {
    let readers = |index| broker.partitions.readers(&topic, index);
    Ok(by_partition(broker, &topic, readers))
}

/// Collects what `find` returns for each partition of a topic. Empty for an unknown topic.
fn by_partition<T>(
    broker: &Broker,
    topic: &str,
    find: impl Fn(i32) -> Option<T>,
) -> BTreeMap<i32, T> {
    let image = broker.metadata.image();
    let count = image.topic(topic).map_or(0, |it| it.partitions.len());
    (0..)
        .take(count)
        .filter_map(|index| Some((index, find(index)?)))
        .collect_tree()
}

/// Omits the topics whose configs the principal may not describe, because holds reveal configs.
pub(super) async fn holds(
    broker: &Arc<Broker>,
    context: &Context,
    Holds { topics }: Holds,
) -> Result<Vec<Hold>, Refusal> {
    let permissions = &context.permissions;
    let is_selected = |name: &str| {
        topics.as_ref().is_none_or(|it| it.contains(name))
            && permissions.allows(Operation::DescribeConfigs, Resource::Topic(name))
    };
    let holds = broker.partitions.holds(is_selected).await;
    holds.ok_or_else(|| {
        let message = "The broker cannot measure the held records.";
        Refusal::new(ResponseError::KafkaStorageError, message)
    })
}

pub(super) async fn verify(
    broker: &Arc<Broker>,
    _: &Context,
    request: verify::Request,
) -> Result<verify::Response, Refusal> {
    Ok(replica_digests::handle(broker, request).await)
}
