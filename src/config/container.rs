//! `drave server --in-container`: the `KAFKA_*` variables of the image apache/kafka, and defaults for a process that has a network and
//! a file system of its own. Elsewhere such a variable changes nothing: it may be there for another program.

use std::collections::{BTreeMap, BTreeSet};

use super::listeners::Addresses;
use super::value::Value;
use super::{
    Config, ConfigError, HostPort, NAMES_IN_KAFKA, OfListeners, Overrides, Setting, TopicDefaults,
    WITHOUT_MEANING, canonical, find,
};

const PREFIX: &str = "KAFKA_";
/// Kubernetes sets these in every container when a service is called `kafka`.
const FOREIGN: [&str; 2] = ["port", "service_"];

impl Overrides {
    /// Adds what `KAFKA_*` variables say and no flag or `DRAVE_*` variable does, and has [`Config::load`] take the defaults of a container.
    /// Returns the variables that mean nothing here.
    pub(crate) fn for_container(&mut self) -> Result<Vec<String>, ConfigError> {
        self.in_container = true;
        let mut kafka = of_kafka(&self.variables);
        derive(&mut kafka)?;
        let mut ignored = Vec::new();
        for (key, text) in kafka {
            let variable = format!("{PREFIX}{}", key.to_uppercase());
            if let Some(setting) = setting(&key) {
                if !self.has(setting) {
                    self.settings.push((setting, text, variable));
                }
            } else if let Some(fault) = TopicDefaults::default().set(&key, &text) {
                fault.map_err(|reason| {
                    let error = format!("{variable}: `{text}` is no value of it: {reason}");
                    ConfigError::Invalid(error)
                })?;
                self.add_variable(&key, text);
            } else if OfListeners::has(&key) {
                self.add_variable(&key, text);
            } else if !WITHOUT_MEANING.iter().any(|name| canonical(name) == key) {
                ignored.push(variable);
            }
        }
        Ok(ignored)
    }

    fn has(&self, setting: &Setting) -> bool {
        self.settings.iter().any(|(it, ..)| it.key == setting.key)
    }

    fn add_variable(&mut self, key: &str, text: String) {
        let name = format!("DRAVE_{}", key.to_uppercase());
        if !self.variables.iter().any(|(known, _)| *known == name) {
            self.variables.push((name, text));
        }
    }
}

/// What the variables say, by the names of Kafka's settings with `_` for every sign.
fn of_kafka(variables: &[(String, String)]) -> BTreeMap<String, String> {
    let kafka = variables.iter().filter_map(|(name, text)| {
        // The image writes `_` as `__`, and `-` as `___`.
        let key = name.strip_prefix(PREFIX)?.replace("___", "_");
        let key = key.replace("__", "_").to_lowercase();
        let is_foreign = FOREIGN.iter().any(|foreign| key.starts_with(foreign));
        (!is_foreign && !text.is_empty()).then(|| (key, text.clone()))
    });
    kafka.collect()
}

/// The setting that Kafka calls so.
fn setting(key: &str) -> Option<&'static Setting> {
    let mut names = NAMES_IN_KAFKA.iter();
    if let Some((_, here)) = names.find(|(name, _)| canonical(name) == key) {
        return find(here);
    }
    // Of names without a point, only these are Kafka's.
    let is_kafkas = |it: &&Setting| {
        it.key.contains('.') || ["node_id", "listeners", "authorizer"].contains(&it.key)
    };
    find(key).filter(is_kafkas)
}

/// Says in drave's settings what Kafka says in another way.
fn derive(kafka: &mut BTreeMap<String, String>) -> Result<(), ConfigError> {
    let invalid = |reason: &str| Err(ConfigError::Invalid(reason.to_owned()));
    let has = |kafka: &BTreeMap<String, String>, key| kafka.contains_key(key);
    if kafka
        .get("process_roles")
        .is_some_and(|roles| roles.trim() == "controller")
    {
        return invalid(
            "KAFKA_PROCESS_ROLES: every broker can be the controller here: leave this container out, \
             and have KAFKA_CONTROLLER_QUORUM_VOTERS name the brokers",
        );
    }
    if let (Some(id), Some(voters)) = (kafka.get("node_id"), kafka.get("controller_quorum_voters"))
        && kafka
            .get("process_roles")
            .is_some_and(|it| it.trim() == "broker")
        && !(voters.split(',')).any(|it| it.trim().split('@').next() == Some(id.trim()))
    {
        return invalid(
            "KAFKA_CONTROLLER_QUORUM_VOTERS: there are no controllers besides the brokers here: leave those containers out, \
             and have it name all brokers, as ID@HOST:9093",
        );
    }
    let bootstrap = kafka.get("controller_quorum_bootstrap_servers");
    if !has(kafka, "controller_quorum_voters") && bootstrap.is_some_and(|it| it.contains(',')) {
        return invalid(
            "KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS has no ids of brokers: \
             set KAFKA_CONTROLLER_QUORUM_VOTERS to ID@HOST:PORT of each",
        );
    }
    if kafka
        .get("log_dirs")
        .is_some_and(|folders| folders.contains(','))
    {
        return invalid("KAFKA_LOG_DIRS: a broker has one data directory here");
    }
    if let Some(advertised) = kafka.get("advertised_listeners")
        && !has(kafka, "listeners")
    {
        // As the image does: the same ports, on all addresses.
        let all = Addresses::parse(advertised).map_err(ConfigError::Invalid)?;
        kafka.insert("listeners".to_owned(), all.on_all_addresses().show());
    }
    if kafka.remove("authorizer_class_name").is_some() {
        kafka.insert("authorizer".to_owned(), "on".to_owned());
    }
    Ok(())
}

impl Config {
    /// Listens where other containers and published ports reach the broker, unless something was `given`.
    pub(super) fn complete_for_container(&mut self, given: &BTreeSet<&'static str>) {
        let everywhere = |port| HostPort {
            host: "0.0.0.0".to_owned(),
            port,
        };
        let has = |key| given.contains(key);
        if !has("listen") && !has("listeners") {
            self.listen = everywhere(9092);
            self.advertise.get_or_insert_with(|| HostPort {
                host: "localhost".to_owned(),
                port: 9092,
            });
        }
        if !has("http_listen") {
            self.http_listen = everywhere(9644);
        }
        if !has("peer_listen") && !self.peers.0.is_empty() {
            // The port of Kafka's listener for controllers, which the others are told in `peers`.
            self.peer_listen = everywhere(self.peer_advertised().port);
        }
        if !has("data") {
            self.data = "/var/lib/drave".into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(variables: &[(&str, &str)]) -> Result<(Config, Vec<String>), ConfigError> {
        let variables = variables.iter();
        let mut overrides = Overrides {
            variables: variables
                .map(|(name, text)| ((*name).to_owned(), (*text).to_owned()))
                .collect(),
            ..Overrides::default()
        };
        let ignored = overrides.for_container()?;
        Ok((Config::load(None, &overrides)?, ignored))
    }

    /// The variables of Apache Kafka's example of a compose file.
    const EXAMPLE: [(&str, &str); 14] = [
        ("KAFKA_NODE_ID", "1"),
        (
            "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP",
            "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT",
        ),
        (
            "KAFKA_ADVERTISED_LISTENERS",
            "PLAINTEXT_HOST://localhost:9092,PLAINTEXT://broker:19092",
        ),
        ("KAFKA_PROCESS_ROLES", "broker,controller"),
        ("KAFKA_CONTROLLER_QUORUM_VOTERS", "1@broker:29093"),
        (
            "KAFKA_LISTENERS",
            "CONTROLLER://:29093,PLAINTEXT_HOST://:9092,PLAINTEXT://:19092",
        ),
        ("KAFKA_INTER_BROKER_LISTENER_NAME", "PLAINTEXT"),
        ("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
        ("CLUSTER_ID", "4L6g3nShT-eMCtK--X86sw"),
        ("KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR", "1"),
        ("KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS", "0"),
        ("KAFKA_LOG_RETENTION_HOURS", "2"),
        ("KAFKA_NUM_PARTITIONS", "3"),
        ("KAFKA_LOG_DIRS", "/tmp/kraft-combined-logs"),
    ];

    #[test]
    fn a_broker_that_looks_for_controllers_is_told_that_there_are_none() {
        let broker = |voters| {
            load(&[
                ("KAFKA_NODE_ID", "4"),
                ("KAFKA_PROCESS_ROLES", "broker"),
                ("KAFKA_CONTROLLER_QUORUM_VOTERS", voters),
            ])
        };
        let refused = broker("1@controller:9093").unwrap_err().to_string();
        assert!(refused.contains("have it name all brokers"), "{refused}");
        broker("4@broker-1:9093,5@broker-2:9093").unwrap();
    }

    #[test]
    fn a_compose_file_for_kafka_is_understood() {
        let (config, ignored) = load(&EXAMPLE).unwrap();
        assert_eq!(
            config.listeners.show(),
            "CONTROLLER://:29093,PLAINTEXT_HOST://:9092,PLAINTEXT://:19092"
        );
        assert_eq!(config.peer_listen.to_string(), "0.0.0.0:29093");
        assert_eq!(config.peer_advertised().to_string(), "broker:29093");
        assert_eq!(config.num_partitions, 3);
        assert_eq!(config.data.to_str(), Some("/tmp/kraft-combined-logs"));
        assert_eq!(
            config.topic_defaults.get("log.retention.ms"),
            Some("7200000")
        );
        assert!(ignored.contains(&"KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR".to_owned()));
        assert!(
            !ignored
                .iter()
                .any(|it| it.contains("LISTENER") || it.contains("ROLES")),
            "{ignored:?}"
        );
    }

    #[test]
    fn without_variables_a_published_port_is_enough() {
        let (config, ignored) = load(&[("KAFKA_PORT_9092_TCP", "tcp://10.0.0.1:9092")]).unwrap();
        assert_eq!(config.listen.to_string(), "0.0.0.0:9092");
        assert_eq!(config.advertise.unwrap().to_string(), "localhost:9092");
        assert_eq!(ignored, [""; 0]);
    }

    #[test]
    fn advertised_listeners_are_enough_too() {
        let (config, _) =
            load(&[("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://kafka:19092")]).unwrap();
        assert_eq!(config.listeners.show(), "PLAINTEXT://:19092");
    }

    #[test]
    fn what_would_form_another_cluster_than_meant_is_refused() {
        for (name, text, reason) in [
            (
                "KAFKA_PROCESS_ROLES",
                "controller",
                "leave this container out",
            ),
            (
                "KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS",
                "a:9093,b:9093",
                "set KAFKA_CONTROLLER_QUORUM_VOTERS",
            ),
            ("KAFKA_LOG_DIRS", "/a,/b", "one data directory"),
            (
                "KAFKA_LOG_RETENTION_HOURS",
                "x",
                "KAFKA_LOG_RETENTION_HOURS: `x`",
            ),
            ("KAFKA_NUM_PARTITIONS", "x", "KAFKA_NUM_PARTITIONS: `x`"),
        ] {
            let error = load(&[(name, text)]).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
