//! A broker runs from Kafka's `server.properties`, or reports all of its problems at once.

use std::fs;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{DeleteTopicsRequest, SaslHandshakeRequest};

use super::security::{fails, run};
use crate::cluster::kafka::{eventually, text, topic_name};
use crate::cluster::wire::Wire;
use crate::cluster::{Cluster, drave};

#[test]
fn a_broker_honours_a_properties_file() {
    let mut cluster = Cluster::prepared(1, &[]);
    let file = cluster.dir().join("server.properties");
    let settings = "\u{feff}delete.topic.enable = false\r\nnum.io.threads: 8\r\n";
    fs::write(&file, settings).unwrap();
    let node = cluster.node_mut(1);
    node.set_flag("config", file.to_str().unwrap());
    let mut cluster = cluster.start_all();
    cluster.kafka().create("orders", 1, &[]);
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![topic_name("orders")]);
    let response = cluster.kafka().any(5, &delete).unwrap();
    let disabled = ResponseError::TopicDeletionDisabled.code();
    assert_eq!(response.responses[0].error_code, disabled);

    let password = cluster.dir().join("password");
    fs::write(&password, "admin-password").unwrap();
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    fs::set_permissions(&password, private).unwrap();
    fs::write(&file, "sasl.enabled.mechanisms=SCRAM-SHA-256").unwrap();
    let node = cluster.node_mut(1);
    node.kill();
    node.set_flag("listener-security-protocol", "SASL_PLAINTEXT");
    node.set_flag("sasl-admin-password-file", password.to_str().unwrap());
    node.start();
    let plain = SaslHandshakeRequest::default().with_mechanism(text("PLAIN"));
    let response = eventually("a SASL handshake", || {
        Wire::connect(&node.address()).ok()?.call(1, &plain).ok()
    });
    let unsupported = ResponseError::UnsupportedSaslMechanism.code();
    assert_eq!(response.error_code, unsupported);
    assert_eq!(response.mechanisms, [text("SCRAM-SHA-256")]);
}

#[test]
fn server_startup_and_config_conversion_print_one_line_per_problem() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("server.properties");
    let settings = "replica.selector.class=a.B\nsasl.jaas.config=a.B required password=hunter2;\n\
                    message.max.bytes=large\n";
    fs::write(&file, settings).unwrap();
    let file = file.to_str().unwrap();
    for arguments in [["server", "--config", file], ["config", "convert", file]] {
        let output = run(drave(), &arguments, "");
        let printed = fails(&output);
        let kinds: Vec<_> = printed
            .lines()
            .filter_map(|it| it.split(':').next())
            .collect();
        assert_eq!(kinds, ["warning", "error", "error"], "{printed}");
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(!format!("{printed}{stdout}").contains("hunter2"));
    }
}
