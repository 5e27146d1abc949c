//! `drave group delete-offsets`: deletes a group's offsets for a topic.

use clap::Args;
use drave_admin::inspect::groups::{TopicOffsets, call_coordinator, fetch_offsets, members, share};
use drave_client::{ClientError, Cluster, check, str_bytes};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetDeleteRequest, OffsetDeleteResponse};
use serde_json::json;

use crate::Connect;
use crate::output::{OutputArgs, count, print_done};

/// GROUP_SUBSCRIBED_TO_TOPIC
const SUBSCRIBED: i16 = 86;

/// Arguments of `drave group delete-offsets`.
#[derive(Args)]
pub struct DeleteOffsetsArgs {
    /// The group; none of its members may be subscribed to the topics
    name: String,
    /// Topic whose offsets are deleted; may be repeated
    #[arg(long, required = true, value_name = "NAME")]
    topic: Vec<String>,
    #[command(flatten)]
    pub(super) connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn run(cluster: &Cluster, args: DeleteOffsetsArgs) -> anyhow::Result<()> {
    let name = &args.name;
    let is_share = members::describe(cluster, name).await?.protocol == share::PROTOCOL;
    let committed = if is_share {
        share::fetch_offsets(cluster, name).await?
    } else {
        fetch_offsets(cluster, name).await?
    };
    let mut wanted = committed;
    wanted.retain(|(topic, _)| args.topic.iter().any(|name| *name == topic.as_str()));
    let deleted: usize = wanted.iter().map(|(_, partitions)| partitions.len()).sum();
    match is_share {
        _ if deleted == 0 => {}
        true => {
            let topics: Vec<_> = wanted.into_iter().map(|(topic, _)| topic).collect();
            share::delete_offsets(cluster, name, &topics).await?;
        }
        false => delete(cluster, name, wanted).await?,
    }
    let offsets = count(deleted, "offset");
    let sentence = format!("deleted {offsets} of group {name}");
    let value = json!({ "group": name, "deleted": deleted });
    print_done(args.output, &sentence, value)
}

async fn delete(
    cluster: &Cluster,
    name: &str,
    offsets: Vec<TopicOffsets>,
) -> Result<(), ClientError> {
    let topics = offsets.into_iter().map(|(topic, partitions)| {
        let partitions = partitions.iter().map(|(partition, _)| {
            OffsetDeleteRequestPartition::default().with_partition_index(*partition)
        });
        OffsetDeleteRequestTopic::default()
            .with_name(topic)
            .with_partitions(partitions.collect())
    });
    let request = OffsetDeleteRequest::default()
        .with_group_id(GroupId(str_bytes(name)))
        .with_topics(topics.collect());
    let about = || format!("offsets of group {name}");
    let reason = |code| {
        (code == SUBSCRIBED)
            .then_some("the group is subscribed to the topic: stop its consumers first")
    };
    let check = |response: &OffsetDeleteResponse| {
        check(response.error_code, about, None)?;
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.try_for_each(|it| check(it.error_code, about, reason(it.error_code)))
    };
    call_coordinator(cluster, name, &request, check)
        .await
        .map(|_| ())
}
