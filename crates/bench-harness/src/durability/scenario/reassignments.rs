//! Reassigns the partitions to other brokers and back, with or without killing brokers during the
//! reassignment.

use std::time::Duration;

use drave_client::{Cluster, check, topic_name};
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, ListPartitionReassignmentsRequest,
};

use super::processes::{join_ids, restart};
use crate::durability::testbed::Testbed;

/// Number of additional brokers.
pub(super) const MORE_BROKERS: u32 = 3;
/// The two sets of brokers that partitions are reassigned between. Partitions start on the second
/// set.
pub(super) const SIDES: [[u32; 3]; 2] = [[4, 5, 6], [1, 2, 3]];
/// Time limit for a request and for its retries.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

/// The broker to kill during a reassignment.
#[derive(Clone, Copy)]
enum Victim {
    Leader,
    Target,
    Controller,
}

pub(super) async fn there_and_back(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    for _ in 0..2 {
        for side in SIDES {
            let to = join_ids(&side);
            testbed.begin_fault(format!("the partitions are reassigned to brokers {to}"));
            start(testbed, side, 3).await?;
            wait_reassigned(testbed).await?;
            testbed.end_fault().await?;
            testbed.pause(500, 1_500).await;
        }
    }
    Ok(())
}

/// Kills a broker at a random moment of each reassignment.
pub(super) async fn with_kills(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let victims = [Victim::Leader, Victim::Target, Victim::Controller];
    for (number, victim) in victims.into_iter().chain(victims).enumerate() {
        let side = SIDES[number % 2];
        let (id, who) = match victim {
            Victim::Leader => (testbed.leader().await?, "the leader"),
            Victim::Target => (side[number % side.len()], "a target replica"),
            Victim::Controller => (testbed.controller().await?, "the controller"),
        };
        let to = join_ids(&side);
        let name = format!("kill -9 of broker {id} ({who}) during a reassignment to brokers {to}");
        testbed.begin_fault(name);
        start(testbed, side, 3).await?;
        testbed.pause(0, 400).await;
        testbed.local()?.kill(id);
        testbed.pause(500, 3_000).await;
        testbed.local()?.start_process(id)?;
        wait_reassigned(testbed).await?;
        restart(testbed, &[]).await?;
    }
    Ok(())
}

/// Starts reassigning each partition to `replicas` of the brokers in `to`, rotating the preferred
/// leader.
pub(super) async fn start(
    testbed: &Testbed<'_>,
    to: [u32; 3],
    replicas: usize,
) -> anyhow::Result<()> {
    let partitions = testbed.leaders().await?.len();
    let assignments = (0..partitions).map(|index| {
        let mut brokers = to;
        brokers.rotate_left(index % to.len());
        brokers[..replicas].to_vec()
    });
    reassign(&testbed.cluster, testbed.topic, assignments).await
}

/// Starts a reassignment. `assignments` has the new replicas of each partition.
pub(super) async fn reassign(
    cluster: &Cluster,
    topic: &str,
    assignments: impl Iterator<Item = Vec<u32>>,
) -> anyhow::Result<()> {
    let partitions = assignments.enumerate().map(|(index, brokers)| {
        let brokers = brokers.into_iter().map(|id| BrokerId(id as i32));
        ReassignablePartition::default()
            .with_partition_index(index as i32)
            .with_replicas(Some(brokers.collect()))
    });
    let topic = ReassignableTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(partitions.collect());
    let request = AlterPartitionReassignmentsRequest::default()
        .with_timeout_ms(10_000)
        .with_topics(vec![topic]);
    let about = || "partition reassignment".to_owned();
    let attempt = || async {
        let answer = cluster.call(&request).await?;
        check(answer.error_code, about, None)?;
        let topics = answer.responses.iter();
        for partition in topics.flat_map(|topic| &topic.partitions) {
            check(partition.error_code, about, None)?;
        }
        Ok(())
    };
    Ok(cluster.retry(TIMEOUT, attempt).await?)
}

pub(super) async fn wait_reassigned(testbed: &Testbed<'_>) -> anyhow::Result<()> {
    let wait = testbed.patience.begin(POLL);
    while is_moving(&testbed.cluster).await != Some(false) {
        wait.pause("a reassignment has not completed").await?;
    }
    Ok(())
}

/// Whether any partition is being reassigned; `None` if unknown.
pub(super) async fn is_moving(cluster: &Cluster) -> Option<bool> {
    let request = ListPartitionReassignmentsRequest::default()
        .with_timeout_ms(10_000)
        .with_topics(None);
    let answer = cluster.call(&request).await.ok()?;
    (answer.error_code == 0).then_some(!answer.topics.is_empty())
}
