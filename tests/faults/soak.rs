//! Injects kills, pauses, network partitions and restarts in random order under load, and then
//! checks every acknowledged record.
//!
//! `make soak` runs it for 30 minutes; the normal suite runs it for seconds. `DRAVE_SOAK_MINUTES`
//! sets the duration, and `DRAVE_SOAK_SEED` selects the faults. The seed is printed.

use std::io::Write;
use std::time::{Duration, Instant};

use drave_bench::network::Network;

use crate::cluster::ledger::{Writers, check, wait_in_sync};
use crate::cluster::{self, Cluster, signal};

const TOPIC: &str = "soaked";
const PARTITIONS: i32 = 12;
/// Pause between a writer's batches, so that the records of half an hour fit in memory.
const PAUSE: Duration = Duration::from_millis(50);
const SECONDS_IN_CI: u64 = 30;
/// Pause between a broker's return and the next fault.
const CALM: Duration = Duration::from_secs(1);

/// Random numbers from a seed.
struct Draw(u64);

impl Draw {
    fn below(&mut self, end: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % end
    }

    fn broker(&mut self) -> i32 {
        1 + self.below(3) as i32
    }

    /// A fault duration of up to 8 s, which can be below, near or far above `peer_dead_after_ms`.
    fn fault_duration(&mut self) -> Duration {
        Duration::from_millis(match self.below(3) {
            0 => 100 + self.below(700),
            1 => 800 + self.below(1_200),
            _ => 2_000 + self.below(6_000),
        })
    }
}

#[test]
fn acknowledged_records_survive_random_faults() {
    let setting = |name| {
        let value = std::env::var(name).ok();
        value.map(|value| value.parse::<u64>().expect("a number"))
    };
    let lasts = setting("DRAVE_SOAK_MINUTES").map_or(SECONDS_IN_CI, |minutes| minutes * 60);
    let seed = setting("DRAVE_SOAK_SEED").unwrap_or(cluster::batch::now_ms() as u64);
    print_line(&format!("soak of {lasts} s, DRAVE_SOAK_SEED={seed}"));
    let mut draw = Draw(seed | 1);
    // Without a simulated network, all faults except network partitions are injected.
    let network = Network::new(3, seed);
    if let Err(why) = &network {
        print_line(&format!("without cuts: {why}"));
    }
    let network = network.ok();
    let mut cluster = match &network {
        Some(network) => Cluster::start_in(network, 3, &[]),
        None => Cluster::start(),
    };
    if lasts > SECONDS_IN_CI {
        cluster.disable_timeout();
    }
    cluster.kafka().create(TOPIC, PARTITIONS, &[]);
    let mut writers = Writers::with_pauses(TOPIC, PAUSE);
    for partition in 0..PARTITIONS {
        writers.follow(&cluster.bootstrap(), partition);
    }
    writers.wait_started();

    let began = Instant::now();
    let mut faults = 0;
    while began.elapsed() < Duration::from_secs(lasts) {
        std::thread::sleep(CALM);
        let what = fault(&mut cluster, network.as_ref(), &mut draw);
        cluster.wait_ready();
        wait_in_sync(&cluster.addresses(), &[TOPIC]);
        faults += 1;
        print_line(&format!("{:>5} s  {what}", began.elapsed().as_secs()));
    }
    let ledgers = writers.stop();
    let records = check(&cluster.kafka(), TOPIC, &ledgers);
    print_line(&format!(
        "{faults} faults, {records} records acknowledged and found at their offsets"
    ));
    assert!(records > 0, "nothing was acknowledged");
}

/// Injects and repairs one fault. Returns its description.
fn fault(cluster: &mut Cluster, network: Option<&Network>, draw: &mut Draw) -> String {
    let (id, lasts) = (draw.broker(), draw.fault_duration());
    match (draw.below(6), network) {
        (0, _) => {
            cluster.node_mut(id).kill();
            std::thread::sleep(lasts);
            cluster.node_mut(id).start();
            format!("kill -9 of broker {id}, down for {lasts:.1?}")
        }
        (1, _) => {
            let status = cluster.node_mut(id).terminate();
            assert!(status.success(), "broker {id}: {status}");
            std::thread::sleep(lasts);
            cluster.node_mut(id).start();
            format!("broker {id} stopped, down for {lasts:.1?}")
        }
        (2, _) => {
            let nodes = cluster.nodes_mut();
            nodes.iter_mut().for_each(cluster::Node::kill);
            std::thread::sleep(lasts.min(Duration::from_secs(2)));
            nodes.iter_mut().for_each(cluster::Node::start);
            "kill -9 of all brokers".to_owned()
        }
        (3, _) => {
            let other = 1 + id % 3;
            cluster.node_mut(id).kill();
            cluster.node_mut(other).kill();
            std::thread::sleep(lasts.min(Duration::from_secs(2)));
            cluster.node_mut(id).start();
            cluster.node_mut(other).start();
            format!("kill -9 of brokers {id} and {other}")
        }
        (4, Some(network)) => {
            network.cut(id.unsigned_abs());
            std::thread::sleep(lasts);
            network.heal(id.unsigned_abs());
            format!("broker {id} cut off for {lasts:.1?}")
        }
        _ => {
            signal("STOP", cluster.node(id).pid());
            std::thread::sleep(lasts);
            signal("CONT", cluster.node(id).pid());
            format!("broker {id} was paused for {lasts:.1?}")
        }
    }
}

/// Writes to stderr, because the test runner hides the output of passing tests.
fn print_line(line: &str) {
    writeln!(std::io::stderr(), "{line}").expect("standard error");
}
