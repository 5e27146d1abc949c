//! Tests of ConsumerGroupHeartbeat on a broker that has not loaded the cluster's metadata yet.

use std::sync::Arc;

use drave_config::MigrationPolicy;
use drave_groups::GroupsConfig;
use drave_metadata::state::image::Image;
use drave_storage::MemoryDisk;
use drave_storage::memory::Sync;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::ConsumerGroupHeartbeatRequest;
use kafka_protocol::protocol::StrBytes;

use super::cluster::Cluster;
use super::{call, group, join_alone, orders};

/// A heartbeat that joins with epoch 0, and leaves with -1.
pub(super) fn member(id: &str, epoch: i32) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest::default()
        .with_group_id(group())
        .with_member_id(StrBytes::from_string(id.to_owned()))
        .with_member_epoch(epoch)
        .with_rebalance_timeout_ms(10_000)
        .with_subscribed_topic_names(Some(vec![orders()]))
        .with_topic_partitions(Some(Vec::new()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_starting_broker_does_not_permanently_reject_a_member() {
    let cluster = Cluster::start(1).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    let caught_up = Image::clone(&cluster.image.borrow());
    let response = async |image: &Image, epoch| {
        cluster.image.send_replace(Arc::new(image.clone()));
        call(&groups, 1, member("one", epoch)).await.error_code
    };
    let retriable = ResponseError::CoordinatorLoadInProgress.code();
    let mut behind = caught_up.clone();
    behind.brokers.clear();
    assert_eq!(response(&behind, 0).await, retriable);
    let unknown = ResponseError::GroupIdNotFound.code();
    assert_eq!(response(&behind, 1).await, unknown);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_cannot_mix_protocols_if_migration_is_disabled() {
    let config = GroupsConfig {
        migration_policy: MigrationPolicy::Disabled,
        ..GroupsConfig::default()
    };
    let disk = || Arc::new(MemoryDisk::new(Sync::Always));
    let cluster = Cluster::start_with(1, config, disk).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    join_alone(&groups, 9).await;
    let refused = call(&groups, 1, member("one", 0)).await.error_code;
    assert_eq!(refused, ResponseError::GroupIdNotFound.code());
}
