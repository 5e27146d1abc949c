//! A binary refuses a data directory whose feature level it does not support.

use std::fs;

use drave_storage::DataDirectory;

use super::newest_level;
use crate::cluster::Cluster;
use crate::cluster::kafka::eventually;
use crate::recover::recover;
use crate::security::fails;

#[test]
fn a_single_broker_exits_above_its_feature_level() {
    let mut cluster = Cluster::start_with(1, &[]);
    let node = cluster.node_mut(1);
    eventually("the level to be stored", || {
        let bytes = fs::read(node.data().join("identity.json")).unwrap();
        let identity: serde_json::Value = serde_json::from_slice(&bytes).unwrap();
        (identity["feature_level"] == newest_level()).then_some(())
    });
    node.kill();
    let next = newest_level() as u16 + 1;
    let directory = DataDirectory::open_stopped(&node.data(), 1).unwrap();
    directory.set_feature_level(next).unwrap();
    drop(directory);
    node.start();
    assert_eq!(node.wait().code(), Some(1));
    let log = fs::read_to_string(node.log()).unwrap();
    for printed in [log, fails(&recover(node, &["--lost=2"]))] {
        let expected = format!("finalized at feature level {next}");
        assert!(printed.contains(&expected), "{printed}");
    }
}
