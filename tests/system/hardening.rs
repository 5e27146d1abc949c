//! Secure defaults: file modes, stored ACLs, the peer and HTTP ports, and the error for a wrong
//! password.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::Command;

use kafka_protocol::messages::DeleteTopicsRequest;

use crate::cluster::kafka::{eventually, topic_name};
use crate::cluster::ports::free_ports;
use crate::cluster::wire::Wire;
use crate::cluster::{Cluster, drave};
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
fn deleting_the_last_acl_does_not_open_the_cluster() {
    let mut cluster = started(&["--authorizer=audit"]);
    for command in ["topic create payroll", "acl allow * alter cluster"] {
        run(&cluster, command).unwrap();
    }
    cluster.node_mut(1).remove_flag("authorizer");
    cluster.restart_and_wait(1);
    let error = run(&cluster, "acl remove * alter cluster").unwrap_err();
    assert!(error.contains("set authorizer=on"), "{error}");
    assert!(!run(&cluster, "topic list").unwrap().contains("payroll"));

    cluster.node_mut(1).set_flag("authorizer", "on");
    cluster.restart_and_wait(1);
    run(&cluster, "acl remove * alter cluster").unwrap();
    assert!(!run(&cluster, "topic list").unwrap().contains("payroll"));
}

/// Prepares a broker with an open listener and a SASL listener.
fn with_two_listeners() -> Cluster {
    let mut cluster = Cluster::prepared(1, &["--super-users=User:ANONYMOUS"]);
    let password = cluster.dir().join("admin.password");
    fs::write(&password, "the-right-password").unwrap();
    fs::set_permissions(&password, Permissions::from_mode(0o600)).unwrap();
    let node = cluster.node_mut(1);
    let open = node.address();
    let secured = format!("127.0.0.1:{}", free_ports(1)[0]);
    node.remove_flag("listen");
    node.remove_flag("advertise");
    let listeners = format!("PLAINTEXT://{open},SASL_PLAINTEXT://{secured}");
    node.set_flag("listeners", &listeners);
    node.set_flag("sasl-admin-password-file", password.to_str().unwrap());
    cluster
}

#[test]
fn one_open_listener_opens_no_http_route() {
    let cluster = with_two_listeners().start_all();
    let node = cluster.node(1);
    for path in ["/metrics", "/", "/api/v1/topics"] {
        let response = node.get(path);
        assert!(response.starts_with("HTTP/1.1 401"), "{path}: {response}");
    }
    eventually("only the readiness", || {
        node.get("/health").find("\r\n\r\n{\"ready\":true}")
    });
}

#[test]
fn metrics_need_an_acl_even_if_no_listener_authenticates() {
    let flags = ["--authorizer=on", "--allow-everyone-if-no-acl-found=true"];
    let mut cluster = Cluster::start_with(1, &flags);
    assert!(cluster.node(1).metrics().starts_with("HTTP/1.1 200"));
    run(&cluster, "acl allow alice describe cluster").unwrap();
    eventually("the ACL to apply", || {
        cluster.node(1).metrics().find("HTTP/1.1 403")
    });
    let health = cluster.node(1).get("/health");
    assert!(health.ends_with("{\"ready\":true}"), "{health}");

    cluster
        .node_mut(1)
        .set_flag("http-security-protocol", "PLAINTEXT");
    cluster.restart_and_wait(1);
    assert!(cluster.node(1).metrics().starts_with("HTTP/1.1 200"));
}

#[test]
fn an_open_peer_port_is_refused_unless_it_is_chosen_and_then_the_doctor_reports_it() {
    let mut cluster = with_two_listeners();
    let file = cluster.dir().join("node.toml");
    // A forwarded port counts as open, so the broker can stay on loopback.
    let forwarded = "peer_advertise = 'proxy.invalid:9093'\n";
    let node = cluster.node_mut(1);
    let listeners = node.flag("listeners");
    let password = node.flag("sasl-admin-password-file");
    let settings =
        format!("{forwarded}listeners = '{listeners}'\nsasl.admin.password.file = '{password}'\n");
    fs::write(&file, &settings).unwrap();
    let mut check = Command::new(drave());
    let checked = check.args(["config", "check"]).arg(&file).output().unwrap();
    let error = String::from_utf8(checked.stderr).unwrap();
    assert!(!checked.status.success(), "{error}");
    assert!(error.contains("peer.ssl.keystore.location"), "{error}");
    node.set_flag("config", file.to_str().unwrap());
    node.start();
    assert!(!node.wait().success());

    fs::write(
        &file,
        settings + "security.inter.broker.protocol = 'PLAINTEXT'",
    )
    .unwrap();
    cluster.start_and_wait([1]);
    eventually("the doctor's warning", || {
        let report = run(&cluster, "doctor").ok()?;
        report.find("any process that reaches peer_listen")
    });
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
