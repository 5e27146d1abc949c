//! Leaders that are alive but can't lead: paused processes, and brokers that are isolated from
//! other brokers but not from their clients. Acknowledged records must survive, and other brokers
//! must take over.

use std::time::{Duration, Instant};

use drave_bench::network::{Link, Network};

use crate::cluster::kafka::Kafka;
use crate::cluster::latency::{assert_failover, extend_measurement};
use crate::cluster::ledger::{Ledger, Writers, check, wait_in_sync};
use crate::cluster::{Cluster, signal, skipped};

const TOPIC: &str = "kept";
const PARTITIONS: i32 = 6;
/// Duration of a leader's pause.
const PAUSE_TIME: Duration = Duration::from_secs(10);
/// Longest time without writes in the lost leader's partitions.
const GAP_MAX: Duration = Duration::from_secs(8);
/// Duration of the cut between two brokers.
const CUT: Duration = Duration::from_secs(5);
/// Longest time without writes in any partition during that cut.
const CUT_GAP_MAX: Duration = Duration::from_millis(1_500);
/// Batches per partition before and after a fault.
const CALM_BATCHES: usize = 20;
/// Additional time before and after a fault when latency limits are asserted.
const CALM: Duration = Duration::from_secs(2);

#[test]
fn a_leader_that_is_paused_for_10_s_loses_no_acknowledged_record() {
    let cluster = Cluster::start();
    let pause = |id: i32| signal("STOP", cluster.node(id).pid());
    let resume = |id: i32| signal("CONT", cluster.node(id).pid());
    lose_a_leader(&cluster, pause, resume);
}

#[test]
fn an_isolated_leader_loses_no_acknowledged_record() {
    let network = match Network::new(3, 0) {
        Ok(network) => network,
        Err(why) => return skipped("a leader that is cut off", &why.to_string()),
    };
    let cluster = Cluster::start_in(&network, 3, &[]);
    let cut = |id: i32| {
        network.cut(id.unsigned_abs());
    };
    let heal = |id: i32| {
        network.heal(id.unsigned_abs());
    };
    lose_a_leader(&cluster, cut, heal);
}

/// A broken link between two brokers is harmless while a third broker reaches both. This holds for
/// any partition or metadata leader, and for one or both directions.
#[test]
fn a_broken_link_between_two_of_three_brokers_stops_no_partition() {
    let network = match Network::new(3, 0) {
        Ok(network) => network,
        Err(why) => return skipped("a cut between two brokers", &why.to_string()),
    };
    let cluster = Cluster::start_in(&network, 3, &[]);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, PARTITIONS, &[]);
    let mut writers = Writers::with_pauses(TOPIC, Duration::from_millis(5));
    for partition in 0..PARTITIONS {
        // Each writer gets metadata from one broker only.
        writers.follow(&cluster.address(partition % 3 + 1), partition);
    }
    writers.wait_acked(CALM_BATCHES);
    extend_measurement(CALM);

    let controller = kafka.metadata(&[]).expect("metadata").controller_id.0;
    let others: Vec<i32> = (1..=3).filter(|id| *id != controller).collect();
    let (one, other) = (others[0], others[1]);
    let cuts = [
        (
            "the controller and another one",
            vec![(controller, one), (one, controller)],
        ),
        (
            "the two that are not the controller",
            vec![(one, other), (other, one)],
        ),
        (
            "from the controller to another one",
            vec![(controller, other)],
        ),
        (
            "from another one to the controller",
            vec![(one, controller)],
        ),
    ];
    let mut times = Vec::new();
    for (name, ways) in cuts {
        let set = |link: Link| {
            for (from, to) in &ways {
                network.set(from.unsigned_abs(), to.unsigned_abs(), link);
            }
        };
        let began = Instant::now();
        set(Link::CUT);
        std::thread::sleep(CUT);
        // Every partition must accept writes while the cut lasts.
        writers.wait_acked(CALM_BATCHES);
        for id in 1..=3 {
            let leaders = Kafka::new(&cluster.address(id)).leaders(TOPIC);
            let named = leaders.expect("metadata").len();
            assert_eq!(
                named, PARTITIONS as usize,
                "leaders that broker {id} names, cut: {name}"
            );
        }
        set(Link::default());
        wait_in_sync(&cluster.addresses(), &[TOPIC]);
        writers.wait_acked(CALM_BATCHES);
        extend_measurement(CALM);
        times.push((name, began, Instant::now()));
    }
    let ledgers = writers.stop();
    check(&kafka, TOPIC, &ledgers);
    for (name, from, to) in times {
        let gaps = ledgers.iter().map(|ledger| longest_gap(ledger, from, to));
        let longest = gaps.max().expect("a writer");
        println!("{name}: no partition took no write for more than {longest:?}");
        assert_failover(&format!("{name}: a write"), longest, CUT_GAP_MAX);
    }
}

/// Writes to every partition while one leader is unavailable, from `lose` until `restore`.
/// Additional writers know only that leader.
fn lose_a_leader(cluster: &Cluster, lose: impl FnOnce(i32), restore: impl FnOnce(i32)) {
    let kafka = cluster.kafka();
    kafka.create(TOPIC, PARTITIONS, &[]);
    let lost = kafka.leaders(TOPIC).expect("metadata")[&0];
    let led: Vec<i32> = kafka
        .leaders(TOPIC)
        .expect("metadata")
        .into_iter()
        .filter_map(|(partition, leader)| (leader == lost).then_some(partition))
        .collect();
    let others = cluster.bootstrap_without(lost);
    let mut writers = Writers::with_pauses(TOPIC, Duration::from_millis(1));
    for partition in 0..PARTITIONS {
        writers.follow(&others, partition);
    }
    for partition in &led {
        writers.pin_to_broker(&cluster.address(lost), *partition);
    }
    writers.wait_started();
    writers.wait_acked(CALM_BATCHES);
    extend_measurement(CALM);

    let gone = Instant::now();
    lose(lost);
    std::thread::sleep(PAUSE_TIME);
    // Every partition must accept writes while the fault lasts.
    writers.wait_acked(1);
    restore(lost);
    let back = Instant::now();
    wait_in_sync(&cluster.addresses(), &[TOPIC]);
    writers.wait_acked(CALM_BATCHES);
    extend_measurement(CALM);
    let ledgers = writers.stop();

    let records = check(&Kafka::new(&others), TOPIC, &ledgers);
    let mut longest = Duration::ZERO;
    for ledger in ledgers
        .iter()
        .filter(|ledger| led.contains(&ledger.partition))
    {
        if ledger.writer.starts_with("follower") {
            longest = longest.max(longest_gap(ledger, gone, back));
        }
    }
    println!(
        "{records} records acknowledged and found; {} partitions without their leader took no write for {longest:?} at most",
        led.len()
    );
    assert_failover("leader failover", longest, GAP_MAX);
    let insisters = ledgers
        .iter()
        .filter(|ledger| ledger.writer.starts_with("insister"));
    for insister in insisters {
        assert!(!insister.acked.is_empty(), "{} wrote", insister.writer);
    }
}

/// The longest gap between acknowledgements, from `from` until the first one after `to`.
fn longest_gap(ledger: &Ledger, from: Instant, to: Instant) -> Duration {
    let mut longest = Duration::ZERO;
    let mut last = from;
    for acked in ledger.acked.iter().filter(|acked| acked.at > from) {
        longest = longest.max(acked.at - last);
        last = acked.at;
        if last > to {
            break;
        }
    }
    assert!(last > from, "{} wrote nothing more", ledger.writer);
    longest
}
