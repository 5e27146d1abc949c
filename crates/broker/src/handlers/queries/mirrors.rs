//! Answers the queries that describe, change and verify mirrors.

use std::io;
use std::sync::Arc;

use drave_api::mirror::{
    AlterMirror, DescribeMirrors, Description, Verified, VerifiedKeys, VerifyKeys, VerifyRecords,
};
use drave_metadata::state::command::Refusal;
use drave_partition::Partition;
use futures_util::FutureExt;

use crate::broker::Broker;
use crate::handlers::context::Context;

pub(super) async fn describe(
    broker: &Arc<Broker>,
    _: &Context,
    query: DescribeMirrors,
) -> Result<Vec<Description>, Refusal> {
    broker.mirrors.describe(&query.name).await
}

pub(super) async fn alter(
    broker: &Arc<Broker>,
    _: &Context,
    query: AlterMirror,
) -> Result<(), Refusal> {
    broker.mirrors.act(&query.name, query.action).await
}

pub(super) async fn verify_records(
    broker: &Arc<Broker>,
    _: &Context,
    query: VerifyRecords,
) -> Result<Verified, Refusal> {
    let read_tier = |replica: Arc<Partition>, range| {
        let reader = broker.remote.reader.clone();
        async move {
            let loaded = reader.load(&replica, range).await?;
            Some(loaded.map_err(io::Error::other))
        }
        .boxed()
    };
    let VerifyRecords {
        mirror,
        topic,
        partition,
        from,
    } = query;
    broker
        .mirrors
        .verify(&mirror, &topic, partition, from, &read_tier)
        .await
}

pub(super) async fn verify_keys(
    broker: &Arc<Broker>,
    _: &Context,
    query: VerifyKeys,
) -> Result<VerifiedKeys, Refusal> {
    broker.mirrors.verify_keys(
        &query.mirror,
        &query.topic,
        query.partition,
        query.is_continued,
    )
}
