//! The Helm chart's scale-down check, and the commands that must not trust responses that are
//! filtered by ACLs. The brokers have a plaintext listener and a SASL listener.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::cluster::kafka::eventually;
use crate::cluster::ports::free_ports;
use crate::cluster::{Cluster, drave};

/// A password with characters that the shell or TOML would interpret, and a CRLF line ending.
const PASSWORD_FILE: &str = "a \"b\" \\n $HOME `c`\r\n";

#[derive(Clone, Copy)]
enum Principal {
    Admin,
    Anonymous,
}

struct Release {
    cluster: Cluster,
    admin_bootstrap: String,
}

/// Runs a script of the chart as its pods do.
fn script(name: &str) -> Command {
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("packages/helm/drave/files");
    let mut command = Command::new("sh");
    command.arg("-e").arg(files.join(name));
    command
}

fn write(path: PathBuf, content: &str, mode: u32) {
    fs::write(&path, content).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

#[track_caller]
fn assert_fails(output: &Output, status: i32, reason: &str) {
    let printed = printed(output);
    assert_eq!(output.status.code(), Some(status), "{printed}");
    assert!(printed.contains(reason), "{printed}");
}

impl Release {
    fn start(brokers: u16, flags: &[&str]) -> Release {
        let mut cluster = Cluster::prepared(brokers, flags);
        let dir = cluster.dir().to_owned();
        let password = dir.join("admin.password");
        write(password.clone(), PASSWORD_FILE, 0o600);
        let mut profile = script("admin-profile.sh");
        profile.env("DRAVE_PROFILE", dir.join("admin.toml"));
        profile.env("ADMIN_PROTOCOL", "SASL_PLAINTEXT");
        assert!(profile.env("KEYS", &dir).status().unwrap().success());
        // This script replaces the cluster's DNS.
        let getent = "#!/bin/sh\n[ \"$2\" = existing ]\n";
        write(dir.join("getent"), getent, 0o700);
        let ports = free_ports(brokers.into());
        for (node, port) in cluster.nodes_mut().iter_mut().zip(&ports) {
            let plain = node.address();
            node.remove_flag("listen");
            node.remove_flag("advertise");
            let listeners = format!("PLAINTEXT://{plain},SASL_PLAINTEXT://127.0.0.1:{port}");
            node.set_flag("listeners", &listeners);
            node.set_flag("sasl-admin-password-file", password.to_str().unwrap());
        }
        let release = Release {
            cluster: cluster.start_all(),
            admin_bootstrap: format!("127.0.0.1:{}", ports[0]),
        };
        release.until_done("cluster health");
        release
    }

    fn run(&self, principal: Principal, mut command: Command) -> Output {
        let dir = self.cluster.dir();
        let inherited = std::env::var("PATH").unwrap();
        let built = drave().parent().unwrap();
        let path = format!("{}:{}:{inherited}", dir.display(), built.display());
        match principal {
            Principal::Admin => command
                .env("DRAVE_BOOTSTRAP", &self.admin_bootstrap)
                .env("DRAVE_PROFILE", dir.join("admin.toml")),
            Principal::Anonymous => command.env("DRAVE_BOOTSTRAP", self.cluster.address(1)),
        };
        command.env("PATH", path).output().unwrap()
    }

    fn drave(&self, principal: Principal, arguments: &str) -> Output {
        let mut command = Command::new(drave());
        command.args(arguments.split(' '));
        self.run(principal, command)
    }

    /// Repeats a command as admin until it succeeds.
    fn until_done(&self, arguments: &str) {
        eventually(arguments, || {
            let output = self.drave(Principal::Admin, arguments);
            output.status.success().then_some(())
        });
    }

    fn upgrade_check(&self, principal: Principal, replicas: &str) -> Output {
        let mut check = script("check-drained.sh");
        check.env("REPLICAS", replicas);
        self.run(principal, check)
    }

    /// Waits until the upgrade check prints `expected`, or succeeds if `expected` is empty.
    fn await_upgrade_check(&self, replicas: &str, expected: &str) {
        eventually(&format!("the check to report `{expected}`"), || {
            let output = self.upgrade_check(Principal::Admin, replicas);
            let is_expected = output.status.success() == expected.is_empty();
            (is_expected && printed(&output).contains(expected)).then_some(())
        });
    }

    /// Runs the drain check for a rollback to 3 brokers, given the DNS names of two Services.
    fn rollback_check(&self, principal: Principal, service: &str, removed: &str) -> Output {
        let mut check = script("check-drained.sh");
        check.env("REPLICAS", "3").env("SERVICE", service);
        check.env("FIRST_REMOVED_SERVICE", removed);
        self.run(principal, check)
    }
}

#[test]
fn cluster_wide_commands_fail_on_a_view_filtered_by_acls() {
    let release = Release::start(1, &[]);
    let anonymous = |arguments: &str| release.drave(Principal::Anonymous, arguments);
    let all_fail = |reason: &str| {
        eventually(reason, || {
            let status = printed(&anonymous("cluster status"));
            status.contains(reason).then_some(())
        });
        let status = anonymous("cluster status --output json");
        assert_fails(&status, 1, reason);
        assert!(status.stdout.is_empty());
        assert_fails(&anonymous("cluster health"), 2, reason);
        assert_fails(&anonymous("cluster verify"), 1, reason);
        assert_fails(&anonymous("cluster balance --dry-run"), 1, reason);
    };
    release.until_done("topic create orders --if-not-exists");

    let reason = "not authorized to describe the cluster";
    all_fail(reason);
    assert_fails(&anonymous("cluster remove 1"), 1, reason);
    assert!(!anonymous("cluster drain 1").status.success());
    let doctor = printed(&anonymous("doctor"));
    assert!(doctor.contains(reason), "{doctor}");

    release.until_done("acl allow ANONYMOUS describe cluster");
    release.until_done("acl allow ANONYMOUS describe topic:*");
    eventually("a complete view", || {
        anonymous("cluster health").status.success().then_some(())
    });
    release.until_done("acl deny ANONYMOUS describe topic:orders");
    all_fail("not authorized to describe 1 topic:");
}

#[test]
fn the_scale_down_check_passes_only_after_a_drain() {
    use Principal::Anonymous;
    // The audit topic would need all three brokers.
    let mut release = Release::start(3, &["--audit-topic-enable=false"]);
    let (not_drained, unconfirmed) = ("broker 3 is not drained", "did not confirm");
    release.until_done("topic create orders --partitions 3 --replication-factor 1 --if-not-exists");
    release.await_upgrade_check("4", "");
    release.await_upgrade_check("3", not_drained);

    // Without a complete status, only a rollback that removes no broker passes.
    assert_fails(&release.upgrade_check(Anonymous, "3"), 1, unconfirmed);
    for (service, removed) in [("existing", "existing"), ("unresolved", "unresolved")] {
        let check = release.rollback_check(Anonymous, service, removed);
        assert_fails(&check, 1, unconfirmed);
    }
    let check = release.rollback_check(Anonymous, "existing", "unresolved");
    assert!(check.status.success(), "{}", printed(&check));

    release.until_done("cluster drain 3");
    release.await_upgrade_check("3", "");
    // An empty broker that accepts replicas again is not drained.
    release.until_done("cluster drain 3 --cancel");
    release.await_upgrade_check("3", not_drained);
    release.until_done("cluster drain 3");
    release.cluster.node_mut(3).terminate();
    release.await_upgrade_check("3", "");
}
