//! Which cluster a command uses if `--command-config` names one.

use std::process::Output;

use super::{drave, unique};
use crate::cluster::{self, Cluster};
use crate::security::{fails, succeeds};

/// Runs a command with this file, and with the shared cluster in `DRAVE_BOOTSTRAP`.
fn run_with(file_text: &str, arguments: &[&str]) -> Output {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, file_text).unwrap();
    let mut command = drave(arguments);
    command.arg("--command-config").arg(file.path());
    command.output().unwrap()
}

#[test]
fn the_brokers_of_a_command_config_apply_unless_a_flag_names_others() {
    let staging = Cluster::start_with(1, &[]);
    let local = cluster::shared().bootstrap();
    let topic = unique("staged");
    staging.kafka().create(&topic, 1, &[]);
    let address = staging.bootstrap();
    for text in [
        format!("bootstrap.servers={address}"),
        format!("metadata.broker.list = PLAINTEXT://{address}"),
    ] {
        assert!(succeeds(&run_with(&text, &["topic", "list"])).contains(&topic));
        assert!(!succeeds(&run_with(&text, &["topic", "list", "-b", &local])).contains(&topic));
    }
}

#[test]
fn a_command_config_with_unusable_brokers_does_not_select_another_cluster() {
    let local = cluster::shared().bootstrap();
    for text in [
        "bootstrap.servers=",
        "bootstrap.servers={{ BROKER }}",
        "bootstrap = \"localhost:1\"",
        "export BOOTSTRAP_SERVERS=localhost:1",
    ] {
        let error = fails(&run_with(text, &["topic", "list"]));
        assert!(error.contains("bootstrap.servers"), "{error}");
        succeeds(&run_with(text, &["topic", "list", "-b", &local]));
    }
    succeeds(&run_with("client.id=tool", &["topic", "list"]));
}

#[test]
fn a_jaas_file_is_refused_as_a_command_config() {
    let module = "org.apache.kafka.common.security.plain.PlainLoginModule required";
    for separator in [" ", "\n"] {
        let parts = [
            "KafkaClient {",
            module,
            "username=a password=hunter2;",
            "};",
        ];
        let error = fails(&run_with(&parts.join(separator), &["topic", "list"]));
        assert!(
            error.contains("JAAS") && !error.contains("hunter2"),
            "{error}"
        );
    }
}
