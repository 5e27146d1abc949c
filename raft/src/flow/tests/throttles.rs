//! The replication throttles.

use drave_storage::memory::Sync;
use drave_storage::{GroupId, LogStore, MemoryDisk};
use futures_util::FutureExt;

use super::*;
use crate::flow::gate::{Gate, Read, Route};
use crate::flow::throttle::Throttle;

const REPLICA: (GroupId, u32) = (GroupId(1), 2);

fn throttle(in_total: Option<u64>, to_broker: Option<u64>) -> Throttle {
    Throttle {
        in_total,
        by_broker: to_broker.map(|rate| (2, rate)).into_iter().collect(),
        replicas: [REPLICA].into(),
    }
}

#[tokio::test]
async fn the_lower_throttle_rate_applies_and_only_to_throttled_replicas() {
    for (in_total, to_broker) in [(1_000, 9_000), (9_000, 1_000)] {
        let (throttles, began) = (Throttles::default(), Instant::now());
        throttles.set(throttle(Some(in_total), Some(to_broker)));
        for _ in 0..=20 {
            throttles.admit(REPLICA, MIB).await.settle(20);
        }
        assert!(began.elapsed() >= ms(400));
        assert!(
            throttles
                .admit((GroupId(9), 2), MIB)
                .now_or_never()
                .is_some()
        );
    }
}

#[tokio::test]
async fn raising_or_removing_a_throttle_wakes_its_replicas_and_clears_the_debt() {
    for next in [Some(2_000), None] {
        let throttles = Throttles::default();
        throttles.set(throttle(Some(1_000), None));
        throttles.admit(REPLICA, MIB).await.settle(MIB);
        let mut waiting = Box::pin(throttles.admit(REPLICA, MIB));
        throttles.set(throttle(Some(1_000), None));
        assert!((&mut waiting).now_or_never().is_none());
        throttles.set(throttle(next, None));
        assert!(waiting.now_or_never().is_some());
    }
}

#[tokio::test]
async fn a_learner_that_becomes_a_voter_stops_waiting_for_the_throttle() {
    let flow = node_with(&[]);
    flow.throttles.set(throttle(Some(1_000), None));
    flow.throttles.admit(REPLICA, MIB).await.settle(MIB);
    let [leader, target] = [1, 2].map(|broker| ReplicaId {
        broker,
        directory: 1,
    });
    let route = Arc::new(Route {
        flow: flow.clone(),
        peer: flow.peer(2),
        group: REPLICA.0,
        target,
        voters: Arc::default(),
        has_records: true,
    });
    let log = &MemoryDisk::new(Sync::Always).log(REPLICA.0).unwrap();
    let gate = Gate::new(route.clone(), 0);
    let mut waiting = Box::pin(gate.admit(Read {
        log,
        from: 0,
        to: 1,
        is_committed: false,
        appended_bytes: 0,
    }));
    assert!(!flow.throttles.has_waiters(REPLICA));
    assert!((&mut waiting).now_or_never().is_none());
    assert!(flow.throttles.has_waiters(REPLICA));
    route.voters.set(&[leader, target]);
    assert!(waiting.now_or_never().is_some());
}
