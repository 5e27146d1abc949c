//! Groups with many members converge quickly, and no partition of a consumer group has two owners.
//! A storm is a period in which members join and leave at random.

mod claims;
mod kinds;
mod scenario;
mod storm;
mod streams;

use std::time::Duration;

use self::kinds::Kind;
use self::scenario::Gathering;

const TOPIC: &str = "crowded";
const PARTITIONS: usize = 200;
/// Concurrent members in a storm, unless `DRAVE_STORM_MEMBERS` is set.
const MEMBERS: usize = 50;
/// Duration of a storm, unless `DRAVE_STORM_SECONDS` is set.
const SECONDS: usize = 15;
/// The shortest session timeout that brokers allow for classic groups.
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
/// Size of a group with stable members, unless `DRAVE_CROWD_MEMBERS` is set.
const CROWD: usize = 2_000;
/// Kafka's default session timeout.
const CROWD_SESSION_TIMEOUT: Duration = Duration::from_secs(45);

#[test]
fn classic_group_churn_leaves_every_partition_with_one_owner() {
    storm(Kind::Classic, 0);
}

#[test]
fn consumer_group_churn_leaves_every_partition_with_one_owner() {
    storm(Kind::Consumer, 0);
}

#[test]
fn share_group_churn_leaves_every_partition_assigned() {
    storm(Kind::Share, 0);
}

#[test]
fn streams_group_churn_leaves_every_task_with_one_owner() {
    storm(Kind::Streams, 0);
}

#[test]
fn no_streams_task_has_two_owners_during_churn_and_coordinator_kills() {
    storm(Kind::Streams, 2);
}

#[test]
fn no_classic_group_partition_has_two_owners_during_churn_and_coordinator_kills() {
    storm(Kind::Classic, 2);
}

#[test]
fn no_consumer_group_partition_has_two_owners_during_churn_and_coordinator_kills() {
    storm(Kind::Consumer, 2);
}

#[test]
fn a_classic_group_of_2000_members_converges_quickly() {
    crowd(Kind::Classic);
}

#[test]
fn a_consumer_group_of_2000_members_converges_quickly() {
    crowd(Kind::Consumer);
}

fn storm(kind: Kind, kills: u32) {
    let seconds = number("DRAVE_STORM_SECONDS").unwrap_or(SECONDS);
    let gathering = Gathering {
        kind,
        members: number("DRAVE_STORM_MEMBERS").unwrap_or(MEMBERS),
        lasts: Duration::from_secs(seconds as u64),
        session_timeout: SESSION_TIMEOUT,
        kills,
    };
    gathering.run();
}

fn crowd(kind: Kind) {
    let gathering = Gathering {
        kind,
        members: number("DRAVE_CROWD_MEMBERS").unwrap_or(CROWD),
        lasts: Duration::ZERO,
        session_timeout: CROWD_SESSION_TIMEOUT,
        kills: 0,
    };
    gathering.run();
}

fn number(variable: &str) -> Option<usize> {
    let given = std::env::var(variable).ok()?;
    Some(given.parse().expect("a number"))
}
