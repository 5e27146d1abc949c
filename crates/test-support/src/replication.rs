//! Checks whether a cluster is fully replicated, and which data directories its brokers use.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::Cluster;

/// Time limit for rebuilding a broker while other tests keep the machine busy.
const REBUILT_MAX: Duration = Duration::from_secs(120);

/// Runs `drave cluster status --output json` against one broker.
pub fn status(address: &str) -> Option<Value> {
    let output = Command::new(super::drave())
        .args([
            "cluster",
            "status",
            "--output",
            "json",
            "--bootstrap",
            address,
        ])
        .output()
        .expect("drave runs");
    serde_json::from_slice(&output.stdout).ok()
}

/// Waits until the cluster is fully replicated. Returns whether broker `id` was ever shown as
/// catching up.
pub fn wait_fully_replicated(cluster: &Cluster, id: i32) -> bool {
    let deadline = Instant::now() + REBUILT_MAX;
    let mut seen = false;
    loop {
        let status = status(&cluster.address(id)).unwrap_or_default();
        let brokers = status["brokers"].as_array().cloned().unwrap_or_default();
        let line = brokers.iter().find(|broker| broker["id"] == id);
        seen |= line.is_some_and(|line| line["catching_up"].as_i64().is_none_or(|count| count > 0));
        let whole = |broker: &Value| {
            broker["alive"] == true && broker["behind"] == 0 && broker["catching_up"] == 0
        };
        let complete = status["without_leader"] == 0 && status["under_replicated"] == 0;
        if complete && brokers.len() == 3 && brokers.iter().all(whole) {
            return seen;
        }
        assert!(
            Instant::now() < deadline,
            "the cluster is not fully replicated: {status:#}"
        );
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Reads the id of a data directory.
pub fn directory_id(data: &Path) -> String {
    let identity = fs::read(data.join("identity.json")).expect("an identity");
    let identity: Value = serde_json::from_slice(&identity).expect("json");
    identity["directory_id"].as_str().expect("an id").to_owned()
}
