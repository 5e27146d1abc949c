//! Compaction before and after an upgrade is finalized. Until then, brokers of both versions run
//! the same rounds and copy each other's compacted logs. Afterwards they compact in pieces.

use std::fs;
use std::path::Path;

use drave_metadata::state::feature_level::BASELINE;

use super::before_levels::{TRIMMED, unpacked};
use super::{earlier, level, newest_level, roll, upgrade};
use crate::cluster::corruption::noise;
use crate::cluster::kafka::eventually;
use crate::cluster::keyed::read;
use crate::cluster::keyed_writer::KeyedWriter;
use crate::cluster::ledger::wait_in_sync;
use crate::cluster::reassignments::{partition_sizes, partitions};
use crate::cluster::{Cluster, drave, skipped};
use crate::lost_disk::lose_disk;
use crate::steps::StartBrokers;

const TOPIC: &str = "accounts";
/// Each broker leads one partition, and follows the others.
const PARTITIONS: i32 = 3;
const BROKERS: [i32; 3] = [1, 2, 3];
/// The cleaner rate in bytes per second at which no round finishes.
const STUCK: u64 = 1;
const UNLIMITED: u64 = 1_000_000_000;

/// The producers of the compacted topic.
struct Updates {
    writers: Vec<KeyedWriter>,
    /// The number of calls of [`Updates::write`].
    step: u64,
}

impl Updates {
    /// Creates the topic. Its tombstones expire at once, so a value that outlives its tombstone
    /// reappears.
    fn start(cluster: &Cluster) -> Updates {
        let configs = [
            ("cleanup.policy", "compact"),
            ("max.compaction.lag.ms", "1"),
            ("delete.retention.ms", "1"),
        ];
        cluster.kafka().create(TOPIC, PARTITIONS, &configs);
        Updates {
            writers: KeyedWriter::all(TOPIC, PARTITIONS, || cluster.kafka()),
            step: 0,
        }
    }

    /// Updates and deletes hot keys. Also writes keys that no later update could repair: one that
    /// stays, and one that the next call deletes.
    fn write(&mut self) {
        self.step += 1;
        let step = self.step;
        for writer in &mut self.writers {
            writer.write(format!("kept-{step}"), Some(step.to_string()));
            writer.write(format!("deleted-{step}"), Some(step.to_string()));
            writer.write(format!("deleted-{}", step - 1), None);
        }
        for number in step * 30..(step + 1) * 30 {
            let value = (number % 4 > 0).then(|| noise(number, 200_000));
            let writer = &mut self.writers[number as usize % PARTITIONS as usize];
            writer.write(format!("k{}", number % 13), value);
        }
    }

    /// Waits until the leaders have compacted all records, and compares the remaining keys.
    fn check(&self, cluster: &Cluster) {
        for writer in &self.writers {
            writer.check(&cluster.kafka());
        }
    }

    /// Like [`Updates::check`], but also waits for the followers.
    fn check_on_all_brokers(&self, cluster: &Cluster) {
        for id in BROKERS {
            eventually(&format!("broker {id} to compact all records"), || {
                has_compacted_all(cluster, id).then_some(())
            });
        }
        self.check(cluster);
    }

    /// Makes all brokers purge the first entries of partition 0.
    fn purge_first_partition(&mut self, cluster: &Cluster) {
        // These records exceed one checkpoint interval.
        const RECORDS: u64 = 24;
        const VALUE_BYTES: usize = 800_000;
        for number in 0..RECORDS {
            self.writers[0].write("large".to_owned(), Some(noise(number, VALUE_BYTES)));
        }
        self.check_on_all_brokers(cluster);
        for address in cluster.addresses() {
            eventually("the start of the log to be purged", || {
                let bytes = *partition_sizes(&address, TOPIC).get(&0)?;
                (bytes < RECORDS as i64 * VALUE_BYTES as i64).then_some(())
            });
        }
    }

    /// Triggers compactions until no tombstone is left.
    fn expire_tombstones(&mut self, cluster: &Cluster) {
        let kafka = cluster.kafka();
        for (partition, writer) in (0..).zip(&mut self.writers) {
            eventually("the tombstones to expire", || {
                writer.write("trigger".to_owned(), Some("1".to_owned()));
                let records = read(&kafka, TOPIC, partition);
                records.iter().all(|it| it.pair.1.is_some()).then_some(())
            });
        }
    }
}

fn has_compacted_all(cluster: &Cluster, id: i32) -> bool {
    let kafka = cluster.kafka();
    let metrics = cluster.node(id).metrics();
    (0..PARTITIONS).all(|partition| {
        let labels = format!("{{topic=\"{TOPIC}\",partition=\"{partition}\"}}");
        let end = kafka.end(TOPIC, partition);
        metrics.contains(&format!("drave_partition_compacted_offset{labels} {end}\n"))
    })
}

/// Starts three prepared brokers with this binary.
fn start(mut cluster: Cluster, program: &Path) -> Cluster {
    for node in cluster.nodes_mut() {
        node.set_binary(program);
        node.set_flag("log-cleaner-backoff-ms", "50");
    }
    cluster.start_all()
}

/// Starts three brokers of this version whose upgrade is not finalized.
fn start_unfinalized() -> Cluster {
    let mut cluster = unpacked();
    // The new records have the current time.
    for node in cluster.nodes_mut() {
        node.set_clock_ahead("+0");
    }
    let cluster = start(cluster, drave());
    wait_in_sync(&cluster.addresses(), &[super::TOPIC, TRIMMED]);
    cluster
}

fn limit_cleaners(cluster: &Cluster, brokers: &[i32], rate: u64) {
    for &id in brokers {
        let limit = format!("log.cleaner.io.max.bytes.per.second={rate}");
        let line = format!("cluster config --broker {id} --config {limit}");
        eventually(&line, || {
            cluster.cli(id, &line).status.success().then_some(())
        });
    }
}

/// Restarts the preferred leader of partition 0 with this binary and an empty disk, so that it must
/// copy the compacted log. Checks the records that it then serves, and returns its id.
fn replace_disk(cluster: &mut Cluster, updates: &mut Updates, program: &Path) -> i32 {
    updates.purge_first_partition(cluster);
    let kafka = cluster.kafka();
    let id = partitions(&kafka, TOPIC)[&0].replica_nodes[0].0;
    lose_disk(cluster, id);
    cluster.node_mut(id).set_binary(program);
    cluster.start_and_wait([id]);
    eventually("the copy of the compacted log", || {
        has_compacted_all(cluster, id).then_some(())
    });
    eventually("the broker to lead again", || {
        (kafka.leaders(TOPIC).ok()?.get(&0) == Some(&id)).then_some(())
    });
    wait_in_sync(&cluster.addresses(), &[TOPIC]);
    updates.check(cluster);
    id
}

/// Finalizes while the `stuck` brokers have open rounds, and then kills one of them. Checks that
/// compaction continues on all brokers, and that no key is lost or resurrected.
fn finalize_with_open_rounds(cluster: &mut Cluster, updates: &mut Updates, stuck: &[i32]) {
    limit_cleaners(cluster, stuck, STUCK);
    updates.write();
    for &id in stuck {
        eventually("an unfinished round", || {
            (cluster.node(id).metric("drave_cleaner_backlog_bytes") > 0.0).then_some(())
        });
        assert!(!has_compacted_all(cluster, id), "broker {id} is not stuck");
    }
    assert_eq!(level(cluster), i64::from(BASELINE.0));
    upgrade(cluster, "finalize");
    assert_eq!(level(cluster), newest_level());
    updates.write();
    cluster.restart_and_wait(stuck[0]);
    limit_cleaners(cluster, stuck, UNLIMITED);
    updates.check_on_all_brokers(cluster);

    updates.write();
    updates.expire_tombstones(cluster);
    updates.check_on_all_brokers(cluster);
    assert_verified(cluster);
}

fn assert_verified(cluster: &Cluster) {
    wait_in_sync(&cluster.addresses(), &[TOPIC]);
    let verified = cluster.cli(1, "cluster verify");
    assert!(verified.status.success(), "{verified:?}");
}

/// The previous release logs these words if its digest of a round differs from another broker's.
fn assert_same_digests(cluster: &Cluster) {
    for id in BROKERS {
        let log = fs::read_to_string(cluster.node(id).log()).expect("a log");
        for words in ["differs from the majority", "agrees on the result"] {
            assert!(!log.contains(words), "broker {id}: {words}");
        }
    }
}

#[test]
fn open_rounds_survive_each_step_of_an_upgrade_and_a_rollback() {
    let Some(earlier) = earlier() else {
        return skipped("an upgrade", "TEST_EARLIER is not set: see scripts/earlier");
    };
    let mut cluster = start(Cluster::prepared(3, &[]), &earlier);
    let mut updates = Updates::start(&cluster);
    for program in [drave(), &earlier, drave()] {
        for id in BROKERS {
            limit_cleaners(&cluster, &BROKERS, STUCK);
            updates.write();
            assert!(cluster.node_mut(id).terminate().success());
            cluster.node_mut(id).set_binary(program);
            cluster.start_and_wait([id]);
            limit_cleaners(&cluster, &BROKERS, UNLIMITED);
            updates.write();
            updates.check(&cluster);
        }
    }
    assert_same_digests(&cluster);
    finalize_with_open_rounds(&mut cluster, &mut updates, &BROKERS);
    updates.write();
    roll(&mut cluster, drave(), &[TOPIC]);
    updates.check_on_all_brokers(&cluster);
    assert_verified(&cluster);
}

#[test]
fn each_version_copies_the_compacted_log_of_the_other() {
    let Some(earlier) = earlier() else {
        return skipped("an upgrade", "TEST_EARLIER is not set: see scripts/earlier");
    };
    let mut cluster = start(Cluster::prepared(3, &[]), &earlier);
    let mut updates = Updates::start(&cluster);
    updates.write();
    replace_disk(&mut cluster, &mut updates, drave());
    updates.write();
    updates.check_on_all_brokers(&cluster);

    roll(&mut cluster, drave(), &[TOPIC]);
    replace_disk(&mut cluster, &mut updates, &earlier);
    updates.write();
    updates.check_on_all_brokers(&cluster);
    assert_same_digests(&cluster);
}

#[test]
fn an_unfinalized_cluster_replaces_a_disk_and_is_finalized_with_one_stuck_cleaner() {
    let mut cluster = start_unfinalized();
    let mut updates = Updates::start(&cluster);
    updates.write();
    let replaced = replace_disk(&mut cluster, &mut updates, drave());
    finalize_with_open_rounds(&mut cluster, &mut updates, &[replaced]);
}

#[test]
fn an_unfinalized_cluster_replaces_a_disk_and_is_finalized_with_all_cleaners_stuck() {
    let mut cluster = start_unfinalized();
    let mut updates = Updates::start(&cluster);
    updates.write();
    replace_disk(&mut cluster, &mut updates, drave());
    finalize_with_open_rounds(&mut cluster, &mut updates, &BROKERS);
}
