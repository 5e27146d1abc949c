//! The folder and ports of a cluster that a test starts with `drave up`.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use super::ports::free_ports_in_a_row;
use super::{drave, show_log};

/// A local cluster of up to three brokers. Dropping it runs `drave down`, and prints the brokers'
/// logs after a failed test.
pub struct LocalCluster {
    pub folder: TempDir,
    /// The value for `--base-port`.
    pub base_port: u16,
}

impl LocalCluster {
    /// Chooses the folder and the ports, without starting the cluster.
    pub fn prepared() -> LocalCluster {
        LocalCluster {
            folder: tempfile::tempdir().expect("a temporary folder"),
            base_port: free_ports_in_a_row(25),
        }
    }

    /// The value for `--data`.
    pub fn data(&self) -> String {
        self.folder.path().join("data").display().to_string()
    }

    /// Address of the first broker's schema registry.
    pub fn registry(&self) -> String {
        format!("127.0.0.1:{}", self.base_port + 3)
    }

    /// Client address of the first broker.
    pub fn bootstrap(&self) -> String {
        format!("127.0.0.1:{}", self.base_port)
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        let data = self.data();
        let mut down = Command::new(drave());
        down.args(["down", "--data", &data]).output().ok();
        if std::thread::panicking() {
            for id in 1..=3 {
                show_log(&Path::new(&data).join(format!("node-{id}/log")));
            }
        }
    }
}
