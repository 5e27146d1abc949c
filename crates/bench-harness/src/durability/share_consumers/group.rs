//! Configures the benchmark's share group, and waits until the group has no records left to
//! deliver.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::durability::clock::Clock;
use crate::durability::producers::{Counters, PAUSE};
use drave_client::{ClientError, Cluster, ShareMember, set_group_config};

/// Group configs that the checker's rules depend on.
const CONFIGS: [(&str, &str); 2] = [
    ("share.auto.offset.reset", "earliest"),
    ("share.isolation.level", "read_committed"),
];
/// The acquisition lock duration, short enough that a member's pause can exceed it.
const LOCK: (&str, Duration) = ("share.record.lock.duration.ms", Duration::from_secs(3));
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
const QUIET: Duration = Duration::from_secs(2);
/// Time limit for the group to finish all records after the last fault.
const SETTLED_TIMEOUT: Duration = Duration::from_secs(90);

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
        let (name, lock) = LOCK;
        let lock_ms = lock.as_millis().to_string();
        if set_group_config(cluster, &group, name, &lock_ms)
            .await
            .is_ok()
        {
            prepared.lock = lock;
        }
        let (name, limit) = DELIVERIES_MAX;
        let set = set_group_config(cluster, &group, name, &limit.to_string()).await;
        prepared.deliveries_max = set.map_or(DELIVERIES_MAX_DEFAULT, |()| limit);
        wait_until_assigned(cluster, topic).await?;
        Ok(prepared)
    }

    /// Waits until deliveries stop, or until the time limit for finishing all records has passed.
    pub(in crate::durability) async fn wait_settled(self, counters: &Counters, clock: Clock) {
        let deadline = Instant::now() + SETTLED_TIMEOUT;
        let quiet_us = (self.lock + QUIET).as_micros() as u64;
        let began_us = clock.now_us();
        while self.members > 0 && Instant::now() < deadline {
            let last_us = counters.last_shared_us.load(Ordering::Relaxed);
            if clock.now_us() >= last_us.max(began_us) + quiet_us {
                break;
            }
            sleep(PAUSE).await;
        }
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
