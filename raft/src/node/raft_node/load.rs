//! The limits on this node's replication, and the state of the brokers' disks.

use std::collections::BTreeMap;
use std::time::Duration;

use drave_storage::GroupId;

use super::RaftNode;
use crate::flow::bottleneck::Bottleneck;
use crate::flow::health::DiskHealth;
use crate::flow::throttle::Throttle;
use crate::node::disk_states::DiskState;

impl RaftNode {
    /// Sets the disk state of each broker, including this one. Leadership of groups with records is
    /// kept off brokers that lack disk space.
    pub fn set_disk_states(&self, states: BTreeMap<u32, DiskState>) {
        (self.inner.disk_states).set(self.inner.replica.broker, states);
    }

    /// Sets the replication throttle for catching-up replicas of the groups that this node leads.
    pub fn set_throttle(&self, throttle: Throttle) {
        self.inner.flow.throttles.set(throttle);
    }

    /// Whether appends wait for a throttle that applies to the group's replica on `broker`.
    pub fn is_throttled(&self, group: GroupId, broker: u32) -> bool {
        self.inner.flow.throttles.has_waiters((group, broker))
    }

    /// What currently limits the replicas on `broker` that are behind and not throttled.
    pub fn bottleneck(&self, broker: u32) -> Bottleneck {
        self.inner.flow.bottleneck(broker)
    }

    /// Waits until the replication throttle allows `bytes` of side data for a group's learner.
    pub async fn wait_for_throttle(&self, group: GroupId, broker: u32, bytes: usize) {
        let throttles = &self.inner.flow.throttles;
        throttles.admit((group, broker), bytes).await.settle(bytes);
    }

    /// Bounds the record bytes in flight to this node's disk and to its peers.
    pub fn set_flow_budget(&self, bytes: usize) {
        self.inner.flow.set_budget(bytes);
    }

    /// The health of this node's disk, or of a live peer's disk.
    pub fn disk_health(&self, broker: u32) -> DiskHealth {
        self.inner.flow.disk_health(broker)
    }

    /// The duration of the current or last sync, while this node's disk
    /// [delays writes](DiskHealth::delays_writes).
    pub fn disk_stall(&self) -> Option<Duration> {
        let health = self.disk_health(self.inner.replica.broker);
        health
            .delays_writes()
            .then(|| self.inner.flow.disk.times().sync)
    }

    /// The bytes that this node's disk has recently written per second of its busy time.
    pub fn disk_bytes_per_second(&self) -> u64 {
        self.inner.flow.disk.times().bytes_per_second
    }

    /// The total time for which this node has paused producers, so that followers could catch up.
    pub fn catch_up_pause_time(&self) -> Duration {
        self.inner.flow.paused_time()
    }
}
