//! Brokers that get CPU time less often than their heartbeats are due.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use crate::cluster::batch::Batch;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::{Cluster, signal};

/// Limits a process as a cgroup with a long period does, until the sender of `done` is dropped.
fn throttle(pid: u32, pause: Duration, done: &Receiver<()>) {
    while done.recv_timeout(Duration::from_millis(100)) == Err(RecvTimeoutError::Timeout) {
        signal("STOP", pid);
        thread::sleep(pause);
        signal("CONT", pid);
    }
}

#[test]
fn starved_brokers_connect_elect_leaders_and_acknowledge_records() {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create("orders", 3, &[]);
    cluster.nodes_mut().iter_mut().for_each(|node| node.kill());
    thread::scope(|scope| {
        let mut throttles = Vec::new();
        // With different periods, the brokers rarely run at the same time.
        for (node, pause_ms) in cluster.nodes_mut().iter_mut().zip([1_500, 1_850, 2_200]) {
            node.start();
            let (pid, (running, done)) = (node.pid(), mpsc::channel());
            throttles.push(running);
            scope.spawn(move || throttle(pid, Duration::from_millis(pause_ms), &done));
        }
        for partition in 0..3 {
            eventually("an acknowledgement", || {
                let batch = Batch::of(&[("k", "v")]).encode();
                let response = kafka.try_produce("orders", partition, &batch).ok()?;
                (response.error_code == code::NONE).then_some(())
            });
        }
        let is_healthy = || cluster.cli(1, "cluster health").status.success();
        eventually("a healthy cluster", || is_healthy().then_some(()));
    });
}
