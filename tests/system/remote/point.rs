//! What holds back the consistent point of a backup.

use super::TRANSACTION_TIMEOUT_MS;
use super::fixture::Site;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::reassignments::{start_reassignment, wait_reassigned};
use crate::cluster::transactions::{Producer, Protocol};

#[test]
fn status_and_health_name_the_offline_partition_that_holds_back_the_point() {
    let mut site = Site::prepared(3, &[]);
    site.restart();
    site.create("ledger", &[]);
    site.create("unrelated", &[("min.insync.replicas", "1")]);
    start_reassignment(&site.kafka, "unrelated", 1, &[3]);
    wait_reassigned(&site.kafka, "unrelated");
    let mut producer = Producer::start(&site.kafka, Protocol::Two, "id", TRANSACTION_TIMEOUT_MS);
    let errors = [producer.produce("ledger", 0, "entry"), producer.end(true)];
    assert_eq!(errors, [code::NONE; 2]);
    site.wait_backup();

    let wait = |site: &Site, text: &str, is_present| {
        for command in ["remote status", "cluster health"] {
            eventually(&format!("{command}: {text}"), || {
                let output: serde_json::Value = site.json(command).ok()?;
                (output.to_string().contains(text) == is_present).then_some(())
            });
        }
    };
    site.cluster.node_mut(3).kill();
    wait(&site, "because partition unrelated-0 has no leader", true);
    site.cluster.node_mut(3).start();
    site.wait_backup();
    wait(&site, "consistent point", false);
}
