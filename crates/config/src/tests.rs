//! Tests of loading settings from files, environment variables and flags.

use std::path::PathBuf;

use clap::{Args, FromArgMatches};

use super::container::Container;
use super::report::Report;
use super::table::loopback;
use super::*;

/// A broker's environment, with a temporary directory as the root of its container.
pub(crate) struct Setup {
    root: tempfile::TempDir,
    file: Option<PathBuf>,
    overrides: Overrides,
}

impl Setup {
    pub(crate) fn new() -> Setup {
        Setup {
            root: tempfile::tempdir().unwrap(),
            file: None,
            overrides: Overrides::default(),
        }
    }

    pub(crate) fn toml(text: impl AsRef<[u8]>) -> Setup {
        Setup::new().config_file("node.toml", text)
    }

    pub(crate) fn properties(text: &str) -> Setup {
        Setup::new().config_file("server.properties", text)
    }

    pub(crate) fn config_file(mut self, name: &str, text: impl AsRef<[u8]>) -> Setup {
        self.file = Some(self.root.path().join(name));
        self.write(name, text)
    }

    pub(crate) fn write(self, path: &str, text: impl AsRef<[u8]>) -> Setup {
        let path = self.root.path().join(path.trim_start_matches('/'));
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
        self
    }

    pub(crate) fn container(mut self, mount_points: &[&str]) -> Setup {
        self.overrides.container = Some(Container {
            root: self.root.path().to_owned(),
            mount_points: mount_points.iter().map(|it| (*it).to_owned()).collect(),
        });
        self
    }

    pub(crate) fn env(mut self, variables: &[(&str, &str)]) -> Setup {
        let variables = variables.iter();
        let variables = variables.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        self.overrides.variables.extend(variables);
        self
    }

    pub(crate) fn flags(mut self, flags: &[&str]) -> Setup {
        let command = Overrides::augment_args(clap::Command::new("server"));
        let matches = command.get_matches_from([&["server"], flags].concat());
        self.overrides.flags = Overrides::from_arg_matches(&matches).unwrap().flags;
        self
    }

    pub(crate) fn load(&self) -> Result<(Config, Report), ConfigError> {
        Config::load(self.file.as_deref(), &self.overrides)
    }

    pub(crate) fn config(&self) -> Config {
        self.load().unwrap().0
    }

    pub(crate) fn report(&self) -> Report {
        self.load()
            .map_or_else(|error| error.0, |(_, report)| report)
    }

    pub(crate) fn convert(&self) -> (String, Report) {
        convert(self.file.as_deref().unwrap()).unwrap()
    }
}

/// Asserts that there is exactly one message for each expected part.
#[track_caller]
pub(crate) fn assert_messages(messages: &[String], expected: &[&str]) {
    assert_eq!(messages.len(), expected.len(), "{messages:#?}");
    for part in expected {
        let is_found = messages.iter().any(|message| message.contains(part));
        assert!(is_found, "no `{part}` in {messages:#?}");
    }
}

pub(crate) fn load(file: Option<&str>, flags: &[&str]) -> Result<Config, ConfigError> {
    load_bytes(file.map(str::as_bytes), flags)
}

fn load_bytes(file: Option<&[u8]>, flags: &[&str]) -> Result<Config, ConfigError> {
    let setup = file.map_or_else(Setup::new, Setup::toml);
    setup.flags(flags).load().map(|(config, _)| config)
}

#[test]
fn a_flag_overrides_the_file_and_the_file_overrides_the_default() {
    let file = "node_id = 2\nnum.partitions = 3\nauto_create_topics_enable = false";
    let config = load(Some(file), &["--num-partitions", "5"]).unwrap();
    assert_eq!((config.node_id, config.num_partitions), (2, 5));
    assert!(!config.auto_create_topics_enable);
    assert_eq!(config.message_max_bytes, 1_048_588);
}

#[test]
fn a_file_must_be_utf8_or_have_a_byte_order_mark() {
    let text = "# für uns\r\nrack = \"küche\"\r\n";
    let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes);
    let marked = [&b"\xff\xfe"[..], &utf16.collect::<Vec<u8>>()].concat();
    for file in [text.as_bytes(), &marked] {
        let config = load_bytes(Some(file), &[]).unwrap();
        assert_eq!(config.rack.as_deref(), Some("küche"));
    }
    let legacy = b"node_id = 1\nrack = \"k\xfcche\"\n";
    let error = load_bytes(Some(legacy), &[]).unwrap_err().to_string();
    assert!(
        error.contains("line 2 is not valid UTF-8: save the file as UTF-8"),
        "{error}"
    );
}

#[test]
fn a_latin1_password_in_a_properties_file_is_refused_with_the_file_and_the_line() {
    let file = b"node.id=1\nssl.key.password=p\xe4ss\n";
    let setup = Setup::new().config_file("server.properties", file);
    let error = setup.load().err().unwrap().to_string();
    assert!(
        error.contains("server.properties: line 2 is not valid UTF-8"),
        "{error}"
    );
}

#[test]
fn a_setting_is_accepted_in_every_source() {
    for setup in [
        Setup::toml("on.corruption = \"stop\""),
        Setup::properties("on.corruption=stop"),
        Setup::new().env(&[("DRAVE_ON_CORRUPTION", "stop")]),
        Setup::new()
            .container(&[])
            .env(&[("KAFKA_ON_CORRUPTION", "stop")]),
        Setup::new().flags(&["--on-corruption=stop"]),
    ] {
        assert_eq!(setup.config().on_corruption, OnCorruption::Stop);
    }
}

#[test]
fn the_consoles_api_lists_allowed_reassignments_as_moves() {
    let config = load(None, &["--console-allow", "reassignments"]).unwrap();
    let shown = find("console.allow").unwrap().value(&config);
    assert_eq!(shown, "reassignments");
    assert_eq!(config.console_allow.names(), ["moves"]);
}

#[test]
fn every_default_round_trips() {
    for setting in SETTINGS {
        let mut config = Config::default();
        let text = setting.value(&config);
        if !(text.is_empty() && setting.key == "peers") {
            setting.set(&mut config, &text).unwrap();
        }
        assert_eq!(config, Config::default(), "{}", setting.key);
    }
    assert_eq!(load(None, &[]).unwrap(), Config::default());
}

#[test]
fn an_unknown_key_is_refused_by_name_in_one_line() {
    let error = load(Some("node_id = 1\nnum.partition = 3\n"), &[])
        .unwrap_err()
        .to_string();
    assert!(error.contains("unknown key `num.partition`"), "{error}");
    assert!(error.contains("did you mean `num.partitions`?"), "{error}");
    assert_eq!(error.lines().count(), 1);
    let error = load(Some("log.retention.huors = 1\n"), &[]).unwrap_err();
    assert!(
        error.to_string().contains("`log.retention.hours`?"),
        "{error}"
    );
}

#[test]
fn a_malformed_file_is_refused_with_its_line() {
    let error = load(Some("node_id = 1\nlisten = = 3\n"), &[])
        .unwrap_err()
        .to_string();
    assert!(error.contains("line 2"), "{error}");
    assert_eq!(error.lines().count(), 1, "{error}");
}

#[test]
fn an_invalid_value_is_reported_with_its_source() {
    let error = load(None, &["--listen", "localhost"])
        .unwrap_err()
        .to_string();
    assert_eq!(
        error,
        "--listen: invalid value `localhost` for listen: HOST:PORT is expected"
    );
}

#[test]
fn every_listener_is_on_loopback_by_default() {
    let config = Config::default();
    for address in [config.listen, config.peer_listen, config.http_listen] {
        assert!(address.ip().unwrap().is_loopback());
    }
    let error = load(None, &["--listen", "0.0.0.0:9092"])
        .unwrap_err()
        .to_string();
    assert!(error.contains("advertise must be set"), "{error}");
}

#[test]
fn a_broker_without_peers_is_a_single_node_cluster() {
    let config = load(None, &["--node-id", "7"]).unwrap();
    assert_eq!(config.brokers(), vec![(7, loopback(9093))]);
}

#[test]
fn all_configuration_errors_are_reported_together() {
    let file = "num.partition = 3\nnum.partitions = 0\nmax.connections = \"many\"\n\
                listener.security.protocol = \"SASL_SSL\"\npeers = \"2@b:9093\"\n\
                log.retention.hours = \"x\"\nreplica.selector.class = \"x\"";
    let report = Setup::toml(file).report();
    let expected = [
        "unknown key `num.partition`",
        "num.partitions must be at least 1",
        "invalid value `many` for max.connections",
        "needs ssl.keystore.location",
        "needs sasl.admin.password.file",
        "peers must include this broker",
        "invalid value `x` for log.retention.hours",
    ];
    assert_messages(&report.errors, &expected);
    assert_messages(&report.warnings, &["replica.selector.class is ignored"]);
}

#[test]
fn an_invalid_value_causes_no_further_errors() {
    let file = "listeners = \"9092\"\nadvertised.listeners = \"A://a:1\"\nnode_id = \"x\"\n\
                peers = \"2@b:9093\"";
    let errors = Setup::toml(file).report().errors;
    assert_messages(&errors, &["for listeners", "for node_id"]);
}

#[test]
fn a_hint_is_given_only_for_a_similar_name() {
    let error = |key: &str| {
        load(Some(&format!("{key} = 1")), &[])
            .unwrap_err()
            .to_string()
    };
    for (key, hint) in [
        ("num.io.thread", "(did you mean `num.io.threads`?)"),
        ("retention.ms", "(did you mean `log.retention.ms`?)"),
        ("broker.id", "(use `node_id`)"),
        ("num.worker.threads", "`num.worker.threads`"),
        ("ssl.something", "`ssl.something`"),
    ] {
        assert!(error(key).ends_with(hint), "{}", error(key));
    }
}

#[test]
fn misspelled_variables_are_reported_and_kubernetes_variables_are_ignored() {
    let setup = Setup::new().env(&[
        ("PATH", "/bin"),
        ("DRAVE_NUM_PARTITION", "3"),
        ("DRAVE_XYZ", "1"),
        ("DRAVE_CONFIG", "x"),
        ("DRAVE_PORT", "tcp://10.0.0.1:9092"),
        ("DRAVE_PORT_9092_TCP_PORT", "9092"),
        ("DRAVE_CONSOLE_SERVICE_HOST", "10.0.0.2"),
        ("KAFKA_NUM_PARTITIONS", "only read in a container"),
    ]);
    let (config, report) = setup.load().unwrap();
    assert_eq!(config, Config::default());
    let expected = [
        "DRAVE_NUM_PARTITION is not a known setting (did you mean `DRAVE_NUM_PARTITIONS`?)",
        "DRAVE_XYZ is not a known setting",
    ];
    assert_messages(&report.warnings, &expected);
}

#[test]
fn a_value_outside_its_dynamic_config_range_is_refused_at_startup() {
    let config = load(None, &["--message-max-bytes", "57671680"]).unwrap();
    assert_eq!(config.message_max_bytes, 57_671_680);
    for (flag, value, limit) in [
        ("--message-max-bytes", "2147483648", "2147483647"),
        ("--log-cleaner-threads", "2147483648", "at most 2147483647"),
    ] {
        assert_messages(
            &Setup::new().flags(&[flag, value]).report().errors,
            &[limit],
        );
    }
}

#[test]
fn a_comma_in_the_data_directory_is_refused_unless_that_directory_exists() {
    let setup = Setup::toml("data = \"/a,/b\"").container(&[]);
    assert_messages(&setup.report().errors, &["one data directory"]);
    let config = setup.write("/a,/b/identity.json", "").config();
    assert_eq!(config.data.to_str(), Some("/a,/b"));
}

#[test]
fn a_properties_file_without_the_properties_extension_gets_a_hint() {
    let errors = Setup::new()
        .config_file("kafka.conf", "log.dirs=/data")
        .report()
        .errors;
    assert_messages(&errors, &["does not end in .properties"]);
}

#[test]
fn all_settings_can_be_written_in_one_file_without_quotes() {
    let mut keys: Vec<&str> = SETTINGS.iter().map(|it| it.key).collect();
    keys.extend(TopicDefaults::keys());
    keys.sort_unstable();
    keys.dedup();
    for _ in 0..2 {
        let lines: Vec<String> = keys.iter().map(|key| format!("{key} = '{key}'")).collect();
        let setup = Setup::toml(lines.join("\r\n"));
        let entries = sources::toml_file(setup.file.as_deref().unwrap()).unwrap();
        assert_eq!(entries.len(), keys.len());
        assert!(entries.iter().all(|it| it.key == it.value));
        keys.reverse();
    }
    for (repeated, line) in [
        ("log = 'warn'\nlog = 'info'", "line 2"),
        ("log = 'warn'\n[log]\n[log]", "line 3"),
        ("log.retention.ms = 1\nlog = 'warn'\nlog = 'info'", "line 3"),
    ] {
        let error = load(Some(repeated), &[]).unwrap_err().to_string();
        assert!(error.contains(line), "{error}");
    }
}

#[test]
fn variables_whose_neglect_could_lose_or_expose_records_are_refused() {
    for (name, remedy) in [
        ("DRAVE_LOG_DIR", "use `DRAVE_DATA`"),
        ("DRAVE_LOG_RETENTION_HOUR", "`DRAVE_LOG_RETENTION_HOURS`"),
        ("DRAVE_CLEANUP_POLICY", "`DRAVE_LOG_CLEANUP_POLICY`"),
        ("DRAVE_SSL_CLIENTAUTH", "`DRAVE_SSL_CLIENT_AUTH`"),
        ("KAFKA_CREATE_TOPICS", "`drave topic create`"),
        ("KAFKA_LOG_CLEANER_ENABLE", "always compacted"),
    ] {
        let setup = Setup::new().container(&[]).env(&[(name, "false")]);
        assert_messages(&setup.report().errors, &[remedy]);
    }
}

#[test]
fn a_mounted_properties_file_is_not_ignored_for_another_config_file() {
    let setup = Setup::toml("").container(&[]);
    let setup = setup.write("/mnt/shared/config/server.properties", "");
    assert_messages(&setup.report().errors, &["would not be read"]);
}

#[test]
fn the_default_cluster_id_file_belongs_to_one_broker_outside_a_container() {
    let file_of = |mut setup: Setup| {
        setup.overrides.state_directory = Some("/state".into());
        setup.config().cluster_id_file
    };
    let file = file_of(Setup::toml("node_id = 2\ndata = '/../mnt/a/../b/'"));
    assert_eq!(file.as_deref(), Some("/state/drave/mnt/b/broker-2.json"));
    assert_eq!(file_of(Setup::toml("cluster.id.file = ''")), None);
    assert_eq!(file_of(Setup::new().container(&[])), None);
}

#[test]
fn a_second_spelling_with_another_value_is_refused() {
    let variables = [("DRAVE_LOG_ROLL_MS", "1"), ("DRAVE_log_roll_ms", "2")];
    for setup in [
        Setup::toml("log.roll.ms = 1\nlog_roll_ms = 2"),
        Setup::toml("log.roll.ms = 1\n[log.roll]\nms = 2"),
        Setup::properties("log.roll.ms=1\nlog-roll-ms=2"),
        Setup::new().env(&variables),
    ] {
        assert_messages(&setup.report().errors, &["remove one of them"]);
    }
    for setup in [
        Setup::toml("log.roll.ms = 1000\nlog_roll_ms = '1s'"),
        Setup::toml("log.roll.ms = 2").env(&variables[..1]),
    ] {
        assert_eq!(setup.report(), Report::default());
    }
}

#[test]
fn the_error_about_two_spellings_omits_passwords() {
    let file = "listener.name.a.ssl.key.password=hunter2\nlistener.name.A.ssl.key.password=hunter3";
    let errors = Setup::properties(file).report().errors.join("\n");
    assert!(errors.contains("contradicts"), "{errors}");
    assert!(!errors.contains("hunter"), "{errors}");
}

#[test]
fn a_table_that_contradicts_a_dotted_key_is_refused() {
    let setup = Setup::toml("num.partitions = 1\n[num]\npartitions = 2");
    assert_messages(&setup.report().errors, &["contradicts the same key"]);
}
