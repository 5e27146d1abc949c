//! All partitions of a busy topic are reassigned to other brokers and back, while a source, a
//! target and the controller are killed. No send fails, no record is lost, and a cancelled
//! reassignment restores the original replicas.
//!
//! `DRAVE_MOVES_BYTES_PER_SECOND` sets the load.

pub(crate) mod traffic;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use self::traffic::Traffic;
use crate::cluster::Cluster;
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::ledger::wait_in_sync;
use crate::cluster::reassignments::{
    ongoing, partitions, stored_partitions, try_reassign, wait_reassigned_within,
};
use crate::print_line;
use crate::retention_load::disk_bytes;

const TOPIC: &str = "moving";
const PARTITIONS: i32 = 200;
/// The brokers that the partitions move between.
const SIDES: [[i32; 3]; 2] = [[4, 5, 6], [1, 2, 3]];
/// Total produce rate over all partitions.
const BYTES_PER_SECOND: u64 = 10_000_000;
/// How long a killed broker is down.
const DOWN: Duration = Duration::from_secs(3);
/// Time limit for a reassignment, far above the measured time.
const MOVED_MAX: Duration = Duration::from_secs(300);

/// The broker to kill during a reassignment.
#[derive(Clone, Copy, Debug)]
enum Victim {
    /// A broker that leads partitions that are moving away from it.
    Source,
    Target,
    Controller,
}

#[test]
fn busy_partitions_are_reassigned_and_moved_back_while_brokers_are_killed() {
    let _alone = crate::lock_machine();
    let mut cluster = Cluster::start_with(6, &[]);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, PARTITIONS, &[]);
    start_reassignment(&kafka, SIDES[1]);
    wait_reassigned_within(&kafka, TOPIC, MOVED_MAX);

    let given = std::env::var("DRAVE_MOVES_BYTES_PER_SECOND").ok();
    let rate = given.map_or(BYTES_PER_SECOND, |given| given.parse().expect("a number"));
    let traffic = Traffic::start(&cluster.bootstrap(), TOPIC, rate);
    std::thread::sleep(Duration::from_secs(10));
    print_line(&format!("baseline: {}", traffic.latencies()));
    let victims = [Victim::Source, Victim::Target, Victim::Controller];
    let victims = [None].into_iter().chain(victims.map(Some));
    for (victim, to) in victims.zip(SIDES.into_iter().cycle()) {
        let began = Instant::now();
        start_reassignment(&kafka, to);
        if let Some(victim) = victim {
            wait_until_some_moved(&kafka);
            kill(&mut cluster, victim, to);
        }
        wait_reassigned_within(&kafka, TOPIC, MOVED_MAX);
        let (took, latencies) = (began.elapsed(), traffic.latencies());
        print_line(&format!(
            "{victim:?} killed, to {to:?}: {took:.1?}; {latencies}"
        ));
        check_placed(&kafka, |_| to);
    }
    let cancelled = cancel_in_the_middle(&kafka);
    print_line(&format!(
        "{cancelled} moves cancelled; {}",
        traffic.latencies()
    ));
    start_reassignment(&kafka, SIDES[0]);
    wait_reassigned_within(&kafka, TOPIC, MOVED_MAX);

    let written = traffic.stop();
    let bytes = written.check(&cluster.bootstrap(), TOPIC);
    check_placed(&kafka, |_| SIDES[0]);
    for broker in SIDES[1] {
        eventually("its data to be deleted", || {
            let held = stored_partitions(&cluster.address(broker), TOPIC);
            held.is_empty().then_some(())
        });
    }
    wait_until_freed(&cluster);
    print_line(&format!(
        "{} MB read back; batches sent again: {:?}",
        bytes / 1_000_000,
        written.retries
    ));
    wait_in_sync(&cluster.addresses(), &[TOPIC]);
}

/// Returns a partition's replicas on the brokers `side`, with preferred leaders spread evenly.
fn replicas(partition: i32, mut side: [i32; 3]) -> [i32; 3] {
    side.rotate_left(partition as usize % 3);
    side
}

fn start_reassignment(kafka: &Kafka, to: [i32; 3]) {
    let all: Vec<_> = (0..PARTITIONS).map(|index| replicas(index, to)).collect();
    let all: Vec<_> = (0..).zip(all.iter().map(|to| Some(&to[..]))).collect();
    let codes = try_reassign(kafka, TOPIC, &all);
    assert!(codes.iter().all(|error| *error == code::NONE), "{codes:?}");
}

/// Waits until a quarter of the partitions have moved.
fn wait_until_some_moved(kafka: &Kafka) {
    let deadline = Instant::now() + MOVED_MAX;
    while ongoing(kafka, TOPIC).len() > PARTITIONS as usize * 3 / 4 {
        assert!(Instant::now() < deadline, "hardly anything has moved");
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn kill(cluster: &mut Cluster, victim: Victim, to: [i32; 3]) {
    let kafka = cluster.kafka();
    let id = match victim {
        Victim::Source => {
            let leaders = kafka.leaders(TOPIC).expect("leaders");
            let mut leaders = leaders.into_values();
            leaders.find(|leader| !to.contains(leader))
        }
        Victim::Target => Some(to[1]),
        Victim::Controller => {
            let metadata = kafka.metadata(&[]).expect("metadata");
            Some(metadata.controller_id.0)
        }
    };
    let id = id.expect("partitions that have not moved");
    cluster.node_mut(id).kill();
    std::thread::sleep(DOWN);
    cluster.node_mut(id).start();
}

/// Starts a reassignment to the other set of brokers and cancels it midway. Returns the number of
/// cancelled partitions.
fn cancel_in_the_middle(kafka: &Kafka) -> usize {
    let [to, from] = SIDES;
    start_reassignment(kafka, to);
    wait_until_some_moved(kafka);
    let left: Vec<_> = ongoing(kafka, TOPIC).into_keys().collect();
    let cancel: Vec<_> = left.iter().map(|partition| (*partition, None)).collect();
    let codes = try_reassign(kafka, TOPIC, &cancel);
    let is_cancelled: BTreeMap<i32, bool> = left
        .into_iter()
        .zip(codes.iter().map(|error| *error == code::NONE))
        .collect();
    // Some reassignments may have just completed.
    const NO_REASSIGNMENT: i16 = 85;
    let expected = [code::NONE, NO_REASSIGNMENT];
    assert!(codes.iter().all(|it| expected.contains(it)), "{codes:?}");
    wait_reassigned_within(kafka, TOPIC, MOVED_MAX);
    let stays = |partition: i32| is_cancelled.get(&partition) == Some(&true);
    check_placed(kafka, |partition| if stays(partition) { from } else { to });
    is_cancelled.into_values().filter(|it| *it).count()
}

/// Checks each partition's replicas, and waits until the leader is one of them. The wait is needed
/// because a reassignment that is cancelled late has to be rolled back.
fn check_placed(kafka: &Kafka, on: impl Fn(i32) -> [i32; 3]) {
    let deadline = Instant::now() + MOVED_MAX;
    loop {
        let mut elsewhere = Vec::new();
        for (index, shown) in partitions(kafka, TOPIC) {
            let shown_on: Vec<i32> = shown.replica_nodes.iter().map(|it| it.0).collect();
            assert_eq!(shown_on, replicas(index, on(index)), "partition {index}");
            if !shown_on.contains(&shown.leader_id.0) {
                elsewhere.push(index);
            }
        }
        if elsewhere.is_empty() {
            return;
        }
        assert!(Instant::now() < deadline, "led elsewhere: {elsewhere:?}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Waits until the source brokers have freed most of their disk space. Freeing blocks is throttled.
fn wait_until_freed(cluster: &Cluster) {
    let deadline = Instant::now() + MOVED_MAX;
    let bytes = |side: [i32; 3]| side.map(|broker| disk_bytes(&cluster.node(broker).data()));
    let [held, given_up] = SIDES;
    let most = bytes(held).into_iter().min().expect("three brokers") / 4;
    while bytes(given_up).into_iter().any(|left| left > most) {
        let left = bytes(given_up);
        assert!(Instant::now() < deadline, "{left:?} bytes are left");
        std::thread::sleep(Duration::from_millis(500));
    }
}
