//! Copies of all disks of a cluster run beside it at other addresses, as when a test environment is
//! cloned from production volumes. Neither cluster mistakes the other for an older or newer state
//! of itself.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::restored::{EACH, TOPIC, check, run_copy, write};
use crate::cluster::corruption::copy;
use crate::cluster::kafka::{Kafka, eventually};
use crate::cluster::replication::wait_fully_replicated;
use crate::cluster::{self, Cluster, Node};
use crate::recover::text;
use crate::steps::StartBrokers;

/// Starts a cluster with records, copies its disks while it is stopped, and restarts it. Returns
/// the cluster and the folder with each broker's copy.
fn copied() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &[]);
    write(&kafka, 0, EACH);
    let disks = cluster.dir().join("copies");
    for node in cluster.nodes_mut() {
        assert!(node.terminate().success());
        copy(&node.data(), &disks.join(node.id.to_string()));
    }
    cluster.start_all_and_wait();
    write(&kafka, EACH, 2 * EACH);
    (cluster, disks)
}

fn restart(cluster: &mut Cluster) {
    for node in cluster.nodes_mut() {
        assert!(node.terminate().success());
    }
    cluster.start_all_and_wait();
}

fn log(node: &Node) -> String {
    fs::read_to_string(node.log()).expect("a log")
}

/// Checks that a cluster still works and has had no contact with foreign brokers.
fn assert_undisturbed(cluster: &mut Cluster, end: i64) {
    let kafka = cluster.kafka();
    write(&kafka, end, end + EACH);
    check(&kafka, end + EACH);
    for node in cluster.nodes_mut() {
        assert_eq!(node.exit_status(), None);
        let log = log(node);
        for trouble in ["rejected a peer", "handshake with peer failed"] {
            let line = log.lines().find(|line| line.contains(trouble));
            assert_eq!(line, None, "broker {}", node.id);
        }
    }
}

#[test]
fn cloned_disks_form_a_separate_cluster() {
    let (mut original, disks) = copied();
    let mut copies = Cluster::start_on_copies(3, &disks);
    assert_undisturbed(&mut copies, EACH);
    wait_fully_replicated(&copies, 1);
    // Omit the third copy. The other two copies know only the original address of that broker.
    let mut two = Cluster::start_on_copies(2, &disks);
    assert_undisturbed(&mut two, EACH);
    for (cluster, end) in [(&mut copies, 2 * EACH), (&mut two, 2 * EACH)] {
        restart(cluster);
        assert_undisturbed(cluster, end);
    }
    assert_undisturbed(&mut original, 2 * EACH);
    wait_fully_replicated(&original, 1);
}

#[test]
fn clients_of_a_clone_are_never_sent_to_the_original_cluster() {
    let (original, disks) = copied();
    let mut copies = Cluster::on_copies(3, &disks);
    let address = copies.address(1);
    let stop = Arc::new(AtomicBool::new(false));
    let asking = {
        let (stop, theirs) = (Arc::clone(&stop), original.addresses());
        std::thread::spawn(move || {
            let kafka = Kafka::new(&address);
            let mut responses = 0;
            while !stop.load(Ordering::Relaxed) {
                let Ok(metadata) = kafka.metadata(&[TOPIC]) else {
                    std::thread::sleep(Duration::from_millis(5));
                    continue;
                };
                responses += 1;
                for broker in metadata.brokers {
                    let advertised = format!("{}:{}", &*broker.host, broker.port);
                    assert!(
                        !theirs.contains(&advertised),
                        "{advertised} after {responses} responses"
                    );
                }
            }
            responses
        })
    };
    // No broker can register until the other copies have started.
    copies.node_mut(1).start();
    std::thread::sleep(Duration::from_secs(3));
    copies.start_and_wait([2, 3]);
    stop.store(true, Ordering::Relaxed);
    assert!(asking.join().expect("never the original") > 0);
}

/// The copies replace the original, so the registered addresses now belong to the copies.
#[test]
fn cloned_brokers_that_take_over_the_original_addresses_are_advertised() {
    let (mut original, disks) = copied();
    let mut copies = Cluster::start_on_copies(3, &disks);
    assert_undisturbed(&mut copies, EACH);
    for node in original.nodes_mut() {
        assert!(node.terminate().success());
        fs::remove_dir_all(node.data()).expect("removed");
    }
    for node in copies.nodes_mut() {
        assert!(node.terminate().success());
        copy(&node.data(), &original.node(node.id).data());
    }
    original.start_all_and_wait();
    for id in 1..=3 {
        let metadata = Kafka::new(&original.address(id)).metadata(&[TOPIC]);
        assert_eq!(
            metadata.expect("Metadata").brokers.len(),
            3,
            "from broker {id}"
        );
    }
    check(&original.kafka(), 2 * EACH);
}

fn new_cluster(data: &Path, id: i32, cluster: Option<&str>) -> Output {
    let output = Command::new(cluster::drave())
        .args(["recover", "new-cluster", "--yes"])
        .args(cluster)
        .args([
            format!("--node-id={id}"),
            format!("--data={}", data.display()),
        ])
        .output()
        .expect("drave runs");
    assert!(output.status.success(), "{output:?}");
    output
}

fn cluster_id(cluster: &Cluster) -> String {
    let metadata = cluster.kafka().metadata(&[]).expect("metadata");
    metadata.cluster_id.expect("an id").to_string()
}

#[test]
fn clones_with_a_new_cluster_id_are_rejected_by_the_original_and_keep_their_data() {
    let (mut original, disks) = copied();
    let disk = |id: i32| disks.join(id.to_string());
    // A copy is mistakenly configured with the original's brokers as peers.
    let refused = run_copy(&original, 3, &disk(3));
    assert!(refused.contains("new-cluster"), "{refused}");

    let first = new_cluster(&disk(1), 1, None);
    let first = String::from_utf8(first.stdout).expect("text");
    let id = first.split_whitespace().last().expect("an id");
    for broker in [2, 3] {
        new_cluster(&disk(broker), broker, Some(id));
    }
    let refused = run_copy(&original, 3, &disk(3));
    assert!(refused.contains("another cluster"), "{refused}");

    let mut copies = Cluster::start_on_copies(3, &disks);
    assert_undisturbed(&mut copies, EACH);
    assert_eq!(cluster_id(&copies), id);
    assert_ne!(cluster_id(&copies), cluster_id(&original));
    // A broker with an empty disk learns the new id too.
    super::lose_disk(&mut copies, 2);
    copies.start_and_wait([2]);
    wait_fully_replicated(&copies, 2);
    restart(&mut copies);
    assert_undisturbed(&mut copies, 2 * EACH);

    let kafka = original.kafka();
    write(&kafka, 2 * EACH, 3 * EACH);
    check(&kafka, 3 * EACH);
    wait_fully_replicated(&original, 3);
    assert!(
        original
            .nodes_mut()
            .iter_mut()
            .all(|node| node.exit_status().is_none())
    );
}

#[test]
fn the_status_of_a_partial_clone_has_no_address_of_the_original() {
    let (original, disks) = copied();
    let copies = Cluster::start_on_copies(2, &disks);
    let status = text(&copies.cli(1, "cluster status"));
    assert!(status.contains(&copies.address(2)), "{status}");
    assert!(!status.contains(&original.address(3)), "{status}");
    let levels = text(&copies.cli(1, "cluster upgrade status"));
    assert!(levels.contains("no response from broker 3"), "{levels}");
}

#[test]
fn a_command_does_not_continue_on_a_broker_of_another_cluster() {
    let [mut ours, theirs] = [(); 2].map(|()| Cluster::start_with(1, &["--coordinator-groups=1"]));
    for cluster in [&ours, &theirs] {
        cluster.kafka().create(TOPIC, 1, &[]);
        write(&cluster.kafka(), 0, EACH);
    }
    let own = Kafka::new(&ours.address(1));
    let node = ours.node_mut(1);
    node.kill();
    node.set_flag("advertise", &theirs.address(1));
    node.start();
    eventually("the wrong address", || {
        let broker = own.metadata(&[]).ok()?.brokers.pop()?;
        theirs
            .address(1)
            .ends_with(&format!(":{}", broker.port))
            .then_some(())
    });
    let trim = format!("topic trim {TOPIC} --before-offset 1 --yes --timeout 3");
    let expected = format!("belongs to cluster {}", cluster_id(&theirs));
    eventually("the refusal", || {
        let trimmed = ours.cli(1, &trim);
        assert!(!trimmed.status.success(), "{}", text(&trimmed));
        text(&trimmed).find(&expected)
    });
    check(&theirs.kafka(), EACH);
}
