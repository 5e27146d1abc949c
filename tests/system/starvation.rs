//! Brokers that get CPU time less often than their heartbeats are due.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;
use std::{fs, thread};

use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::Cluster;
use crate::cluster::batch::Batch;
use crate::cluster::kafka::{code, eventually};

/// Limits a process as a cgroup with a long period does, until the sender of `done` is dropped.
fn throttle(pid: u32, pause: Duration, done: &Receiver<()>) {
    let pid = Pid::from_raw(pid.cast_signed()).unwrap();
    // Each turn is longer than the grace period that follows a single stall.
    while done.recv_timeout(Duration::from_millis(700)) == Err(RecvTimeoutError::Timeout) {
        kill_process(pid, Signal::STOP).unwrap();
        thread::sleep(pause);
        kill_process(pid, Signal::CONT).unwrap();
    }
}

#[test]
fn starved_brokers_elect_leaders_acknowledge_records_and_stay_connected() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create("orders", 3, &[]);
    cluster.nodes_mut().iter_mut().for_each(|node| node.kill());
    thread::scope(|scope| {
        let mut throttles = Vec::new();
        // The first broker has whole turns during which the last one is silent.
        for (node, pause_ms) in cluster.nodes_mut().iter_mut().zip([1_100, 2_000, 3_600]) {
            node.start();
            let (pid, (running, done)) = (node.pid(), mpsc::channel());
            throttles.push(running);
            scope.spawn(move || throttle(pid, Duration::from_millis(pause_ms), &done));
        }
        let produce = |partition| {
            eventually("an acknowledgement", || {
                let batch = Batch::of(&[("k", "v")]).encode();
                let response = kafka.try_produce("orders", partition, &batch).ok()?;
                (response.error_code == code::NONE).then_some(())
            });
        };
        (0..3).for_each(produce);
        let log = |id| fs::read_to_string(cluster.node(id).log()).unwrap();
        // A broker extends its timeouts only after its second stall.
        let is_extended = |id| log(id).matches("this node was stalled").count() >= 2;
        eventually("two stalls of each broker", || {
            (1..=3).all(is_extended).then_some(())
        });
        let is_healthy = || cluster.cli(1, "cluster health").status.success();
        eventually("a healthy cluster", || is_healthy().then_some(()));

        let count = |message| {
            (1..=3)
                .map(|id| log(id).matches(message).count())
                .sum::<usize>()
        };
        let (disconnects, stalls) = (count("peer is down"), count("this node was stalled"));
        (0..3).for_each(produce);
        eventually("15 more stalls", || {
            (count("this node was stalled") >= stalls + 15).then_some(())
        });
        assert_eq!(count("peer is down"), disconnects);
    });
}
