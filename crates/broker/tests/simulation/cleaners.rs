//! Cleaners that lag by several rounds, and key maps that end rounds early.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::cluster::Cluster;

pub(crate) fn inject(cluster: &Arc<Cluster>) {
    if cluster.random(0..2) == 0 {
        // Room for 3, 6 and 12 keys.
        cluster.key_buffer_bytes.store(96, Ordering::Relaxed);
    }
    let (slowest, shared) = (cluster.random(0..3) as usize, Arc::clone(cluster));
    let set = cluster.local_clients.set(Box::new(move |node, broker| {
        let cluster = Arc::clone(&shared);
        let (busy_ms, idle_ms) = if node == slowest {
            (5_000, 500)
        } else {
            (1_000, 3_000)
        };
        tokio::spawn(async move {
            while cluster.is_writing() {
                tokio::time::sleep(cluster.random_ms(1, idle_ms)).await;
                broker.occupy_cleaner(cluster.random_ms(1, busy_ms)).await;
            }
        });
    }));
    assert!(set.is_ok());
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_simulation_finds_the_planted_bug_of_a_lagging_cleaner() {
    let (test, seeds) = ("seeds_uphold_all_client", [("SIM_SEEDS", "20")]);
    // A round without its input cannot finish, and a replica that reads that input fails.
    let finds = |violation| crate::seeds::finds_bug(test, "purge-round-input", violation, &seeds);
    assert!(finds("an open round") || finds("does not have the records"));
}
