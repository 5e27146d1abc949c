//! Tests of a coordinator's startup, failover, memory limit, timers and checkpoints.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use drave_groups::GroupsConfig;
use drave_storage::memory::Sync;
use drave_storage::{LogStore, MemoryDisk};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, topic, with_topic};
use super::{GROUP, LONG, call, commit, committed, group, heartbeat, join, join_alone};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_resumes_at_its_committed_offset_after_a_failover() {
    let mut cluster = Cluster::start(3).await;
    let first = cluster.coordinator().await;
    let groups = cluster.nodes[&first].groups.clone();
    let (member, generation) = join_alone(&groups, 9).await;
    let response = call(&groups, 9, commit(&member, generation, 42)).await;
    assert_eq!(response.topics[0].partitions[0].error_code, 0);
    let elsewhere = cluster
        .nodes
        .iter()
        .find(|(id, _)| **id != first)
        .unwrap()
        .1;
    let refused = call(&elsewhere.groups, 4, heartbeat(&member, generation)).await;
    assert_eq!(refused.error_code, ResponseError::NotCoordinator.code());

    let stopped = cluster.nodes.remove(&first).unwrap();
    stopped.raft.shutdown().await;
    let second = cluster.coordinator().await;
    assert_ne!(first, second);
    let groups = cluster.nodes[&second].groups.clone();
    assert_eq!(
        call(&groups, 4, heartbeat(&member, generation))
            .await
            .error_code,
        0
    );
    assert_eq!(committed(&groups, 9).await, (42, "mine".to_string()));
    let response = call(&groups, 9, commit(&member, generation, 43)).await;
    assert_eq!(response.topics[0].partitions[0].error_code, 0);
    assert_eq!(committed(&groups, 9).await.0, 43);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn existing_groups_stay_available_when_a_coordinator_is_full() {
    let config = GroupsConfig {
        coordinator_bytes_max: 5_000,
        ..GroupsConfig::default()
    };
    let disk = || Arc::new(MemoryDisk::new(Sync::Always));
    let cluster = Cluster::start_with(1, config, disk).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    let (member, generation) = join_alone(&groups, 9).await;
    call(&groups, 9, commit(&member, generation, 1)).await;
    let no_member = StrBytes::default();
    let crowd = |number: usize| GroupId(StrBytes::from_string(format!("crowd-{number}")));
    let (mut joined, mut committed) = (Vec::new(), Vec::new());
    for number in 0..200 {
        let join = join(&no_member).with_group_id(crowd(number));
        joined.push(call(&groups, 9, join).await.error_code);
        let commit = commit(&no_member, -1, 1).with_group_id(crowd(1_000 + number));
        let response = call(&groups, 9, commit).await;
        committed.push(response.topics[0].partitions[0].error_code);
    }
    let full = ResponseError::GroupMaxSizeReached.code();
    assert_eq!(joined[0], ResponseError::MemberIdRequired.code());
    assert!(joined[100..].iter().all(|code| *code == full), "{joined:?}");
    let full = ResponseError::InvalidCommitOffsetSize.code();
    assert_eq!(committed[0], 0);
    assert!(
        committed[100..].iter().all(|code| *code == full),
        "{committed:?}"
    );

    let alive = call(&groups, 4, heartbeat(&member, generation)).await;
    assert_eq!(alive.error_code, 0);
    let response = call(&groups, 9, commit(&member, generation, 2)).await;
    assert_eq!(response.topics[0].partitions[0].error_code, 0);
    assert_eq!(call(&groups, 9, join(&member)).await.error_code, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_expire_on_time_while_maintenance_waits_for_the_disk() {
    let disk = Arc::new(MemoryDisk::new(Sync::Manual));
    let stalled = Arc::new(AtomicBool::new(false));
    let syncing = tokio::spawn({
        let (disk, stalled) = (disk.clone(), stalled.clone());
        async move {
            loop {
                if !stalled.load(Ordering::Relaxed) {
                    disk.sync();
                }
                sleep(Duration::from_millis(1)).await;
            }
        }
    });
    let config = GroupsConfig {
        session_timeout_ms_min: 1,
        ..GroupsConfig::default()
    };
    let cluster = Cluster::start_with(1, config, || disk.clone()).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    let (member, generation) = join_alone(&groups, 3).await;
    call(&groups, 9, commit(&member, generation, 1)).await;
    // From now on, the session expires after 2 s without a heartbeat.
    let short_session = join(&member).with_session_timeout_ms(2_000);
    let joined = call(&groups, 3, short_session).await;
    let sync = SyncGroupRequest::default()
        .with_group_id(group())
        .with_generation_id(joined.generation_id)
        .with_member_id(member.clone());
    assert_eq!(call(&groups, 3, sync).await.error_code, 0);

    stalled.store(true, Ordering::Relaxed);
    // The coordinator is about to delete the first topic's offsets.
    let recreated = with_topic(&cluster.image.borrow(), topic(2));
    cluster.image.send(Arc::new(recreated)).unwrap();
    let since = Instant::now();
    let coordinator = groups.coordinator(GROUP).unwrap();
    let is_stable = || {
        let described = coordinator
            .describe(GROUP)
            .expect("the broker is still the leader");
        described.is_some_and(|described| described.state == "Stable")
    };
    while is_stable() {
        // Less than the 5 s for which maintenance waits for the disk.
        let limit = Duration::from_millis(4_500);
        assert!(since.elapsed() < limit, "the member was not removed");
        sleep(Duration::from_millis(20)).await;
    }
    syncing.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_group_is_stored_as_a_checkpoint_part() {
    let disk = Arc::new(MemoryDisk::new(Sync::Always));
    let cluster = Cluster::start_with(1, GroupsConfig::default(), || disk.clone()).await;
    let groups = cluster.nodes[&cluster.coordinator().await].groups.clone();
    let no_member = StrBytes::default();
    let parts = || {
        let coordinators = disk.groups().unwrap().into_iter();
        let parts = coordinators.map(|id| {
            let log = disk.log(id).unwrap();
            log.scan(b"raft/part/", b"raft/part0", 99).unwrap().len()
        });
        parts.sum::<usize>()
    };
    let deadline = Instant::now() + LONG;
    while parts() == 0 {
        assert!(Instant::now() < deadline, "nothing is stored");
        call(&groups, 9, commit(&no_member, -1, 1)).await;
    }
    assert_eq!(parts(), 1);
}
