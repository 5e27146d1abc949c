//! Secure defaults: file modes, stored ACLs, and the error for a wrong password.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use kafka_protocol::messages::DeleteTopicsRequest;

use crate::cluster::Cluster;
use crate::cluster::kafka::{eventually, topic_name};
use crate::cluster::wire::Wire;
use crate::steps::StartBrokers;

/// Runs a command and returns its output, as `Err` if the command fails.
fn run(cluster: &Cluster, command: &str) -> Result<String, String> {
    let output = cluster.cli(1, command);
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() {
        Ok(text)
    } else {
        Err(text)
    }
}

fn wait_listening(cluster: &Cluster, id: i32) -> Wire {
    eventually("a connection", || Wire::connect(&cluster.address(id)).ok())
}

fn started(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepared(1, flags);
    cluster.node_mut(1).start();
    wait_listening(&cluster, 1);
    cluster
}

#[test]
fn new_data_is_private_to_its_owner_and_doctor_reports_accessible_directories() {
    let bucket = tempfile::tempdir().unwrap();
    let cluster = started(&[&format!(
        "--remote-log-storage-url=file://{}",
        bucket.path().display()
    )]);
    run(&cluster, "topic create orders").unwrap();
    let data = cluster.node(1).data();
    for entry in fs::read_dir(&data).unwrap().flatten() {
        assert_eq!(
            entry.metadata().map_or(0, |it| it.mode() & 0o007),
            0,
            "{entry:?}"
        );
    }
    let report = run(&cluster, "doctor").unwrap_or_else(|it| it);
    assert!(!report.contains("other users"), "{report}");
    let objects = bucket.path().join("data");
    fs::create_dir_all(&objects).unwrap();
    for path in [&*data, &data.join("store"), bucket.path(), &objects] {
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    }
    let report = run(&cluster, "doctor").unwrap_err();
    for text in ["data directory of broker 1", "bucket directory of broker 1"] {
        assert!(report.contains(text), "{report}");
    }
}

#[test]
fn stored_acls_are_enforced_from_the_first_request_until_authorization_is_turned_off() {
    let mut cluster = started(&["--authorizer=audit"]);
    for command in ["topic create payroll", "acl allow * describe topic:*"] {
        run(&cluster, command).unwrap();
    }
    for mode in ["", "auto", "off"] {
        let node = cluster.node_mut(1);
        node.kill();
        node.set_flag("authorizer", mode);
        node.start();
        wait_listening(&cluster, 1);
        match run(&cluster, "topic delete payroll") {
            Ok(_) => assert_eq!(mode, "off"),
            Err(error) => assert!(
                mode != "off" && error.to_lowercase().contains("authoriz"),
                "{error}"
            ),
        }
    }
}

#[test]
fn a_starting_broker_applies_the_acls_that_it_has_missed() {
    let mut cluster = Cluster::start_with(3, &["--authorizer=audit"]);
    run(&cluster, "topic create payroll").unwrap();
    cluster.node_mut(3).kill();
    eventually("an ACL", || {
        run(&cluster, "acl allow * describe topic:*").ok()
    });
    for id in [1, 2] {
        cluster.node_mut(id).kill();
    }
    cluster.node_mut(3).remove_flag("authorizer");
    cluster.node_mut(3).start();
    let mut wire = wait_listening(&cluster, 3);
    let request = DeleteTopicsRequest::default()
        .with_topic_names(vec![topic_name("payroll")])
        .with_timeout_ms(20_000);
    let deletion = std::thread::spawn(move || wire.call(5, &request).unwrap());
    cluster.start_brokers([1, 2]);
    assert_ne!(deletion.join().unwrap().responses[0].error_code, 0);
    cluster.kafka().wait_leader("payroll", 0);
}

#[test]
fn a_wrong_password_is_reported_even_with_the_longest_failure_delay() {
    let [password, config] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
    fs::write(&password, "the-right-password").unwrap();
    let wrong = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=admin\nsasl.password=x";
    fs::write(&config, wrong).unwrap();
    let cluster = &started(&[
        "--listener-security-protocol=SASL_PLAINTEXT",
        &format!("--sasl-admin-password-file={}", password.path().display()),
    ]);
    // The seventh failure gets the longest delay.
    std::thread::scope(|scope| {
        for command in ["topic list", "cluster status"].repeat(4) {
            let command = format!("{command} --command-config {}", config.path().display());
            scope.spawn(move || {
                let error = run(cluster, &command).unwrap_err();
                assert!(
                    error.contains("authentication of user admin") && !error.contains("gave up"),
                    "{error}"
                );
            });
        }
    });
}
