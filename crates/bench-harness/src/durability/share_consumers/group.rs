//! Configures the benchmark's share group, and waits until the group has no records left to
//! deliver.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{DescribeShareGroupOffsetsRequest, IncrementalAlterConfigsRequest};
use tokio::time::{Instant, sleep};

use crate::durability::clock::Clock;
use crate::durability::producers::{Counters, PAUSE};
use drave_client::{
    ClientError, Cluster, LATEST, ShareMember, list_offsets, set_group_config, str_bytes,
};

/// Group configs that the checker's rules depend on.
const CONFIGS: [(&str, &str); 2] = [
    ("share.auto.offset.reset", "earliest"),
    ("share.isolation.level", "read_committed"),
];
const LOCK: &str = "share.record.lock.duration.ms";
/// The first accepted lock duration is used. A member's pause can exceed the first one. The second
/// is the minimum of a broker with default settings.
const LOCKS: [Duration; 2] = [Duration::from_secs(3), Duration::from_secs(15)];
/// The delivery count limit, high enough that faults alone don't exhaust it.
const DELIVERIES_MAX: (&str, u16) = ("share.delivery.count.limit", 10);
/// Kafka's defaults, for clusters that reject the configs above.
const LOCK_DEFAULT: Duration = Duration::from_secs(30);
const DELIVERIES_MAX_DEFAULT: u16 = 5;
/// Clusters advertise new features some time after they have started.
const FEATURE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for the group's first assignment.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(90);
/// The group has finished all records if it receives none for the lock duration plus this time.
/// A paused member resumes earlier.
const QUIET: Duration = Duration::from_secs(3);
/// A group whose fetches fail for this long after the last fault is stuck.
const SETTLED_US: u64 = 90_000_000;
const GROUP_RESOURCE: i8 = 32;
const DELETE_CONFIG: i8 = 1;

/// The share group that reads a topic.
#[derive(Clone, Copy, Debug)]
pub(in crate::durability) struct ShareGroup {
    /// Number of members; 0: there is no group.
    pub(in crate::durability) members: u32,
    /// `share.delivery.count.limit`
    pub(in crate::durability) deliveries_max: u16,
    lock: Duration,
}

pub(in crate::durability) fn group(topic: &str) -> String {
    format!("{topic}-sharers")
}

impl ShareGroup {
    /// Configures a group with this many members. If the cluster does not support share groups, the
    /// group has no members and the report gets a note.
    pub(in crate::durability) async fn prepare(
        cluster: &Cluster,
        topic: &str,
        members: u32,
        notes: &mut Vec<String>,
    ) -> Result<ShareGroup, ClientError> {
        let mut prepared = ShareGroup {
            members,
            deliveries_max: 0,
            lock: LOCK_DEFAULT,
        };
        if members == 0 || !are_supported(cluster).await? {
            if members > 0 {
                notes.push(
                    "no share consumers were run: the target does not support share groups"
                        .to_owned(),
                );
            }
            prepared.members = 0;
            return Ok(prepared);
        }
        let group = group(topic);
        for (name, value) in CONFIGS {
            set_group_config(cluster, &group, name, value).await?;
        }
        for lock in LOCKS {
            let lock_ms = lock.as_millis().to_string();
            if set_group_config(cluster, &group, LOCK, &lock_ms)
                .await
                .is_ok()
            {
                prepared.lock = lock;
                break;
            }
        }
        let (name, limit) = DELIVERIES_MAX;
        let set = set_group_config(cluster, &group, name, &limit.to_string()).await;
        prepared.deliveries_max = set.map_or(DELIVERIES_MAX_DEFAULT, |()| limit);
        wait_until_assigned(cluster, topic).await?;
        Ok(prepared)
    }

    /// Waits until deliveries stop. Returns `false` if they continue at the time limit, which grows
    /// with the duration of the load.
    pub(in crate::durability) async fn wait_settled(
        self,
        counters: &Counters,
        clock: Clock,
    ) -> bool {
        let began_us = clock.now_us();
        let deadline_us = began_us + SETTLED_US.max(3 * began_us);
        let quiet_us = (self.lock + QUIET).as_micros() as u64;
        let since_us = |last_us: &AtomicU64| {
            (clock.now_us()).saturating_sub(last_us.load(Ordering::Relaxed).max(began_us))
        };
        while self.members > 0
            && since_us(&counters.last_shared_us) < quiet_us
            && since_us(&counters.last_delivery_us) < SETTLED_US
        {
            if counters.last_delivery_us.load(Ordering::Relaxed) > deadline_us {
                return false;
            }
            sleep(PAUSE).await;
        }
        true
    }
}

/// Resolves once the group's start offsets have reached the log ends. That is much earlier than
/// [`ShareGroup::wait_settled`], but a broker need not advance them past aborted records.
pub(in crate::durability) async fn reached_ends(cluster: &Cluster, topic: &str) {
    let group = group(topic);
    let wanted = DescribeShareGroupOffsetsRequestGroup::default()
        .with_group_id(str_bytes(&group).into())
        .with_topics(None);
    let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![wanted]);
    let is_done = async || {
        let coordinator = cluster.coordinator(&group).await?;
        let groups = coordinator.call(&request, QUIET).await?.groups;
        let partitions = groups
            .iter()
            .flat_map(|it| &it.topics)
            .flat_map(|it| &it.partitions);
        let starts =
            BTreeMap::from_iter(partitions.map(|it| (it.partition_index, it.start_offset)));
        Ok::<_, ClientError>(starts == list_offsets(cluster, topic, LATEST).await?)
    };
    while !is_done().await.unwrap_or(false) {
        sleep(5 * PAUSE).await;
    }
}

/// Deletes the group's configs, which outlast the group.
pub(in crate::durability) async fn remove_configs(cluster: &Cluster, topic: &str) {
    let configs = [CONFIGS[0].0, CONFIGS[1].0, LOCK, DELIVERIES_MAX.0].map(|name| {
        let config = AlterableConfig::default().with_name(str_bytes(name));
        config.with_config_operation(DELETE_CONFIG)
    });
    // One request each, because a cluster refuses a request with a config that it does not know.
    for config in configs {
        let resource = AlterConfigsResource::default()
            .with_resource_type(GROUP_RESOURCE)
            .with_resource_name(str_bytes(&group(topic)))
            .with_configs(vec![config]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        cluster.call(&request).await.ok();
    }
}

/// Joins the group until the topic is assigned. Apache Kafka creates its share coordinators and the
/// group's state only for the first member, and a fault at that time would stop all deliveries.
async fn wait_until_assigned(cluster: &Cluster, topic: &str) -> Result<(), ClientError> {
    let deadline = Instant::now() + ASSIGNMENT_TIMEOUT;
    let mut member = ShareMember::new(cluster, &group(topic), topic);
    loop {
        match member.heartbeat().await {
            Ok(()) if !member.partitions().is_empty() => break,
            Err(error) if !error.is_retriable() => return Err(error),
            _ if Instant::now() < deadline => sleep(PAUSE).await,
            _ => return Err(ClientError::TimedOut(format!("group {}", group(topic)))),
        }
    }
    // A member that fails to leave does no harm, because the others fetch from all partitions.
    member.leave().await.ok();
    Ok(())
}

async fn are_supported(cluster: &Cluster) -> Result<bool, ClientError> {
    let deadline = Instant::now() + FEATURE_TIMEOUT;
    loop {
        // A broker reports its features only when a connection is opened.
        let supported = ShareMember::are_supported(&cluster.with_own_connections()).await?;
        if supported || Instant::now() > deadline {
            return Ok(supported);
        }
        sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests;
