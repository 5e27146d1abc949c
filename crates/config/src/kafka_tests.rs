//! A configuration that was written for Kafka is honoured or refused, and never silently changed.

use super::classify::{Classification, classify};
use super::sources::{Entry, Source};
use super::tests::{Setup, assert_messages};
use super::value::Value;
use super::{AuthorizerMode, Config, listeners};
use crate::authorization::mode_of;

const THREE_VOTERS: &str = "controller.quorum.voters=1@a:9093,2@b:9093,3@c:9093\n";
const PEER_TLS: &str = "peer.ssl.keystore.location=k.pem\npeer.ssl.truststore.location=ca.pem\n";
const SASL: &str = "listeners=SASL_PLAINTEXT://:9092\nsasl.admin.password.file=p\nauthorizer=on\n";

fn container(variables: &[(&str, &str)]) -> Setup {
    Setup::new().container(&[]).env(variables)
}

fn data(setup: &Setup) -> String {
    setup.config().data.display().to_string()
}

/// The list has the keys of `KafkaConfig.configDef()`, including the internal ones.
#[test]
fn every_setting_of_kafka_4_4_is_classified() {
    let keys: Vec<_> = include_str!("kafka-4.4.txt").lines().collect();
    assert_eq!(keys.len(), 379);
    for key in keys {
        let entry = Entry {
            key: key.to_owned(),
            value: "x".to_owned(),
            source: Source::Properties,
            origin: String::new(),
        };
        if let Classification::Warning(message) = classify(&entry) {
            assert!(
                message.contains(&format!("{key} is ignored: ")),
                "{message}"
            );
        }
    }
}

#[test]
fn replica_selectors_other_than_the_rack_aware_selector_are_ignored() {
    let rack_aware = crate::RACK_AWARE_SELECTOR;
    for (prefix, class, is_enabled) in [
        ("", rack_aware, true),
        ("", "", false),
        ("", "a.B", false),
        ("listener.name.plaintext.", rack_aware, false),
    ] {
        let file = format!("{prefix}replica.selector.class={class}");
        let config = Setup::properties(&file).config();
        assert_eq!(
            config.replica_selector_class.is_some(),
            is_enabled,
            "{file}"
        );
    }
}

#[test]
fn values_that_act_differently_than_in_kafka_cause_a_warning() {
    let report =
        Setup::properties("default.replication.factor=2\nmessage.max.bytes=2147483647").report();
    assert_messages(
        &report.warnings,
        &["either of their brokers restarts", "acts as 57671680"],
    );
    assert_messages(&report.errors, &[]);
}

#[test]
fn kafka_settings_are_reported_as_irrelevant_ignored_or_unsupported() {
    let report = Setup::properties(
        "num.io.threads=8\nlog.flush.interval.ms=1\nlog.cleaner.enable=TRUE\nreplica.selector.class=a.B\n\
         unclean.leader.election.enable=true\nvendor.feature=1\ncreate.topic.policy.class.name=a.B\n\
         alter.config.policy.class.name=\nmetadata.log.dir=/meta\nauthorizer.class.name=a.B\n\
         listener.name.plaintext.principal.builder.class=a.B\n\
         listener.name.plaintext.connections.max.reauth.ms=1",
    )
    .report();
    let irrelevant = [
        "num.io.threads",
        "log.cleaner.enable",
        "log.flush.interval.ms",
        "unclean.leader.election.enable",
    ];
    assert_eq!(report.irrelevant, irrelevant);
    let warnings = [
        "line 4: replica.selector.class is ignored",
        "unclean.leader.election.enable is ignored",
        "vendor.feature is not a known setting",
        "metadata.log.dir is ignored",
    ];
    assert_messages(&report.warnings, &warnings);
    let errors = [
        "create.topic.policy.class.name is not supported",
        "authorizer.class.name is not supported",
        "principal.builder.class is not supported",
        "Set connections.max.reauth.ms for the broker",
    ];
    assert_messages(&report.errors, &errors);
}

#[test]
fn messages_and_converted_files_never_contain_a_secret() {
    let jaas =
        "org.apache.kafka.common.security.plain.PlainLoginModule required password='hunter2';";
    let keys = [
        "sasl.jaas.config",
        "listener.name.a.plain.sasl.jaas.config",
        "listener.name.a.unknown",
        "ssl.keystore.password",
        "listener.name.a.ssl.key.password",
        "ssl.keystore.key",
        "vendor.token",
    ];
    for key in keys {
        let name = key.replace('.', "_").to_uppercase();
        let properties = Setup::properties(&format!("{key}={jaas}\n  \"hunter2\";\nhunter2"));
        assert!(!properties.convert().0.contains("hunter2"), "{key}");
        for setup in [
            properties,
            Setup::toml(format!("{key} = \"{jaas}\"")),
            Setup::toml(format!("{key} = hunter2")),
            container(&[(&format!("KAFKA_{name}"), jaas)]),
            container(&[(&format!("DRAVE_{name}"), jaas)]),
        ] {
            let report = format!("{:?}", setup.report());
            assert!(!report.contains("hunter2"), "{report}");
        }
    }
}

#[test]
fn config_providers_are_resolved_and_refused_only_where_a_value_is_needed() {
    let setup = |rack| {
        container(&[
            ("KAFKA_CONFIG_PROVIDERS", "my-env,vault"),
            (
                "KAFKA_CONFIG_PROVIDERS_MY___ENV_CLASS",
                "org.apache.kafka.common.config.provider.EnvVarConfigProvider",
            ),
            ("KAFKA_CONFIG_PROVIDERS_VAULT_CLASS", "a.B"),
            ("KAFKA_NUM_IO_THREADS", "${vault:a:b}"),
            ("KAFKA_BROKER_RACK", rack),
            ("ZONE", "east"),
        ])
    };
    assert_eq!(setup("${my-env:ZONE}-1").config().rack.unwrap(), "east-1");
    for rack in ["${vault:a:b}", "${my-env:OTHER}"] {
        assert_messages(
            &setup(rack).report().errors,
            &["KAFKA_BROKER_RACK cannot be resolved"],
        );
    }
}

#[test]
fn jaas_is_refused_only_if_it_defines_users_or_options() {
    let errors = |module: &str| {
        let key = "listener.name.sasl_plaintext.scram-sha-256.sasl.jaas.config";
        let file = format!("{SASL}{key}=org.apache.kafka.common.security.{module}");
        Setup::properties(&file).report().errors
    };
    assert_messages(&errors("scram.ScramLoginModule required;"), &[]);
    let plain = errors("plain.PlainLoginModule required user_a=\"b\";");
    assert_messages(&plain, &["`drave user add`"]);
}

#[test]
fn a_secured_controller_listener_requires_inter_broker_tls() {
    for protocol in ["SSL", "SASL_SSL", "SASL_PLAINTEXT"] {
        let map = format!("CONTROLLER:{protocol}");
        let listeners = "PLAINTEXT://:9092,CONTROLLER://:9093";
        let file = format!(
            "listeners={listeners}\ncontroller.listener.names=CONTROLLER\n\
             listener.security.protocol.map={map}\n{THREE_VOTERS}"
        );
        let variables = container(&[
            ("KAFKA_LISTENERS", listeners),
            ("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
            ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", &map),
        ]);
        let flags = Setup::new().flags(&[
            "--listeners=PLAINTEXT://:9092",
            &format!("--controller-listener-names={protocol}"),
        ]);
        for setup in [Setup::properties(&file), variables, flags] {
            assert_messages(&setup.report().errors, &["Set peer.ssl.keystore.location"]);
        }
        Setup::properties(&format!("{file}{PEER_TLS}")).config();
        let optional = Setup::properties(&format!("{file}{PEER_TLS}peer.ssl.optional=true"));
        assert_messages(&optional.report().errors, &["Remove peer.ssl.optional"]);
    }
}

#[test]
fn secured_replication_requires_peer_tls_except_on_a_single_broker() {
    for key in [
        "inter.broker.listener.name",
        "security.inter.broker.protocol",
    ] {
        let file = format!("{SASL}{key}=SASL_PLAINTEXT\n");
        let three = Setup::properties(&format!("{file}{THREE_VOTERS}"));
        assert_messages(&three.report().errors, &["selects SASL_PLAINTEXT"]);
        Setup::properties(&format!("{file}{THREE_VOTERS}{PEER_TLS}")).config();
        let alone = Setup::properties(&format!("{file}controller.quorum.voters=1@a:9093"));
        assert_eq!(alone.config().peer_listen.to_string(), "127.0.0.1:9093");
        let exposed = alone.flags(&["--peer-listen", "0.0.0.0:9093"]);
        assert_messages(&exposed.report().errors, &["selects SASL_PLAINTEXT"]);
    }
}

#[test]
fn one_authenticating_listener_requires_peer_tls_unless_plaintext_is_chosen() {
    let mixed = SASL.replace("=SASL_PLAINTEXT:", "=PLAINTEXT://:9094,SASL_PLAINTEXT:");
    let certificates = "listeners=SSL://:9092\nssl.keystore.location=k.pem\nauthorizer=on\n\
                        ssl.truststore.location=ca.pem\nssl.client.auth=required\n";
    for clients in [SASL, &mixed, certificates] {
        let file = format!("{clients}{THREE_VOTERS}");
        let refused = Setup::properties(&file).report();
        assert_messages(&refused.errors, &["could join the cluster"]);
        for (lines, warnings) in [
            (PEER_TLS.to_owned(), &[][..]),
            (
                format!("{PEER_TLS}peer.ssl.optional=true"),
                &["remove peer.ssl.optional"],
            ),
            (
                "security.inter.broker.protocol=PLAINTEXT".to_owned(),
                &["can join the cluster"],
            ),
        ] {
            let setup = Setup::properties(&format!("{file}{lines}"));
            assert_messages(&setup.load().unwrap().1.warnings, warnings);
            assert_eq!(Setup::toml(setup.convert().0).config(), setup.config());
        }
    }
    let choice = format!("{THREE_VOTERS}inter.broker.listener.name=PLAINTEXT");
    let chosen = Setup::properties(&format!("{mixed}{choice}"));
    assert_eq!(Setup::toml(chosen.convert().0).config(), chosen.config());
    let leftover = Setup::properties(&format!("{SASL}{choice}")).report();
    assert_messages(&leftover.errors, &["could join the cluster"]);
}

#[test]
fn a_peer_port_that_only_this_machine_reaches_needs_no_tls() {
    let sole_voter = format!("{SASL}controller.quorum.voters=1@a:9093");
    let local = format!("{SASL}peer_listen=127.0.0.1:9093\npeers=1@127.0.0.1:9093,2@[::1]:9093");
    for file in [SASL, &sole_voter, &local] {
        let setup = Setup::properties(file);
        let (config, report) = setup.load().unwrap();
        assert_eq!(config.peer_listen.to_string(), "127.0.0.1:9093");
        assert_messages(&report.warnings, &[]);
        let forwarded = setup.flags(&["--peer-advertise", "10.0.0.1:9093"]);
        assert_messages(&forwarded.report().errors, &["could join the cluster"]);
    }
}

#[test]
fn the_peer_port_is_no_more_exposed_than_the_controller_listener() {
    for (controller, voters, expected) in [
        ("localhost:9094", "1@localhost:9094", "localhost:9094"),
        (":9094", "1@a:19094,2@b:19094", "0.0.0.0:9094"),
        (":9094", "1@0.0.0.0:9094", "0.0.0.0:9094"),
        (":9094", "", "127.0.0.1:9094"),
    ] {
        let config = container(&[
            (
                "KAFKA_LISTENERS",
                &format!("PLAINTEXT://:9093,C://{controller}"),
            ),
            ("KAFKA_CONTROLLER_LISTENER_NAMES", "C"),
            ("KAFKA_CONTROLLER_QUORUM_VOTERS", voters),
        ])
        .config();
        assert_eq!(config.peer_listen.to_string(), expected);
        assert!(!config.peer_advertised().is_unspecified());
    }
}

#[test]
fn only_the_enabled_sasl_mechanisms_are_offered() {
    let offered = |lines: &str| -> Vec<&str> {
        let config = Setup::properties(&format!("{SASL}{lines}")).config();
        let enabled = &listeners::of(&config).unwrap()[0].mechanisms;
        enabled.iter().map(|it| it.name()).collect()
    };
    let all = "sasl.enabled.mechanisms=PLAIN, scram-sha-512\n";
    assert_eq!(offered(all), ["PLAIN", "SCRAM-SHA-512"]);
    let own = format!("{all}listener.name.sasl_plaintext.sasl.enabled.mechanisms=SCRAM-SHA-256");
    assert_eq!(offered(&own), ["SCRAM-SHA-256"]);
    for (mechanism, error) in [
        ("NTLM", "NTLM is not supported"),
        (
            "GSSAPI",
            "listener.name.sasl_plaintext.gssapi.sasl.jaas.config",
        ),
        ("OAUTHBEARER", "jwks"),
    ] {
        let setup = Setup::properties(&format!("{SASL}sasl.enabled.mechanisms={mechanism}"));
        assert_messages(&setup.report().errors, &[error]);
    }
}

#[test]
fn acls_are_off_as_in_kafka_unless_a_setting_relies_on_them() {
    let standard = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    for (name, value, mode, warnings) in [
        (
            "PATH",
            "/bin",
            AuthorizerMode::Auto,
            &["has all permissions"][..],
        ),
        (
            "KAFKA_AUTHORIZER_CLASS_NAME",
            standard,
            AuthorizerMode::On,
            &[],
        ),
        (
            "KAFKA_SUPER_USERS",
            "User:a",
            AuthorizerMode::On,
            &["super.users is set"],
        ),
        ("DRAVE_AUTHORIZER", "audit", AuthorizerMode::Audit, &[]),
        ("DRAVE_SSL_CLIENT_AUTH", "required", AuthorizerMode::On, &[]),
    ] {
        let setup = container(&[
            ("KAFKA_LISTENERS", "SSL://:9092"),
            ("KAFKA_SSL_KEYSTORE_LOCATION", "key.pem"),
            ("KAFKA_SSL_TRUSTSTORE_LOCATION", "ca.pem"),
            ("KAFKA_SSL_CLIENT_AUTH", "required"),
            (name, value),
        ]);
        let (config, report) = setup.load().unwrap();
        assert_eq!(mode_of(&config), mode, "{name}");
        assert_messages(&report.warnings, warnings);
    }
}

#[test]
fn a_bitnami_ssl_listener_requires_an_explicit_client_auth_setting() {
    let setup = container(&[
        ("KAFKA_CFG_LISTENERS", "SSL://:9092"),
        ("KAFKA_CFG_SSL_KEYSTORE_LOCATION", "key.pem"),
    ]);
    assert_messages(&setup.report().errors, &["KAFKA_CFG_SSL_CLIENT_AUTH"]);
    setup.env(&[("KAFKA_CFG_SSL_CLIENT_AUTH", "none")]).config();
}

#[test]
fn a_broker_never_forms_its_own_cluster_when_it_should_join_another() {
    let controller = "listeners=PLAINTEXT://:9092,C://:9093\ncontroller.listener.names=C\n";
    let bootstrap = "controller.quorum.bootstrap.servers";
    let zookeeper = "zookeeper.connect=zk:2181\n";
    for lines in [
        format!("{controller}{bootstrap}=192.0.2.1:9093"),
        format!("{controller}{bootstrap}=127.0.0.1:19093"),
        format!("{zookeeper}broker.id=1"),
        format!("{zookeeper}broker.id=2\noffsets.topic.replication.factor=1"),
        format!("{zookeeper}offsets.topic.replication.factor=3"),
    ] {
        let setup = Setup::properties(&lines).container(&[]);
        assert_messages(&setup.report().errors, &["controller.quorum.voters"]);
        let voters = [("KAFKA_CONTROLLER_QUORUM_VOTERS", "1@a:9093,2@b:9093")];
        assert_eq!(setup.env(&voters).config().brokers().len(), 2);
    }
    let formed = container(&[("KAFKA_ZOOKEEPER_CONNECT", "zk:2181")]);
    let (_, report) = formed
        .write("/var/lib/drave/identity.json", "")
        .load()
        .unwrap();
    assert_messages(&report.warnings, &["a cluster of one"]);
}

#[test]
fn data_goes_to_the_mounted_volume_unless_the_default_directory_has_data() {
    for (mount_point, expected) in [
        ("/tmp/kafka-logs", "/tmp/kafka-logs"),
        ("/var/lib/kafka", "/var/lib/kafka/data"),
        ("/var/lib/kafka/data", "/var/lib/kafka/data"),
        ("/bitnami/kafka", "/bitnami/kafka/data"),
    ] {
        let setup = Setup::new().container(&["/", "/tmp", "/var/lib/drave", mount_point]);
        let setup = setup.write("/var/lib/drave/lost+found/x", "");
        assert_eq!(data(&setup), expected);
        assert_messages(&setup.report().warnings, &[]);
        let setup = setup.write("/var/lib/drave/identity.json", "");
        assert_eq!(data(&setup), "/var/lib/drave");
        assert_messages(&setup.report().warnings, &["is not used"]);
    }
    assert_eq!(data(&Setup::new().container(&["/tmp"])), "/var/lib/drave");
    let two = Setup::new().container(&["/bitnami", "/tmp/kafka-logs"]);
    assert_messages(&two.report().errors, &["set KAFKA_LOG_DIRS"]);
}

#[test]
fn an_upgrade_never_abandons_a_data_directory() {
    let bitnami = container(&[("KAFKA_CFG_LOG_DIRS", "/data")]);
    assert_eq!(data(&bitnami), "/data");
    assert_eq!(
        data(&bitnami.write("/var/lib/drave/identity.json", "")),
        "/var/lib/drave"
    );
    let both = container(&[("KAFKA_LOG_DIR", "/a"), ("KAFKA_LOG_DIRS", "/b")]);
    assert_eq!(data(&both), "/b");
    let errors = both.write("/a/identity.json", "").report().errors;
    assert_messages(&errors, &["KAFKA_LOG_DIRS contradicts KAFKA_LOG_DIR"]);
}

#[test]
fn environment_variables_override_the_mounted_properties_file() {
    let file = "num.partitions=2\nnum.partitions=3\nbroker.rack=a\nnode.id=4\nlog.retention.ms=5\n\
                max.connections=6";
    let config = container(&[
        ("KAFKA_BROKER_RACK", "b"),
        ("KAFKA_NODE_ID", "5"),
        ("KAFKA_CFG_NODE_ID", "6"),
        ("KAFKA_LOG_RETENTION_HOURS", "1"),
        ("KAFKA_MAX_CONNECTIONS", "many"),
        ("DRAVE_MAX_CONNECTIONS", "7"),
        ("KAFKA_GROUP_MIN_SESSION_TIMEOUT_MS", "1000"),
        ("KAFKA_DATA", "/for/another/program"),
    ])
    .write("/mnt/shared/config/server.properties", file)
    .config();
    assert_eq!(
        (config.num_partitions, config.rack.as_deref()),
        (3, Some("b"))
    );
    assert_eq!((config.node_id, config.max_connections), (6, 7));
    assert_eq!(config.topic_defaults.get("log.retention.ms"), Some("5"));
    assert_eq!(config.group_min_session_timeout_ms, 1_000);
    assert_eq!(config.data.to_str(), Some("/var/lib/drave"));
}

#[test]
fn a_container_derives_its_listeners_from_defaults_or_advertised_listeners() {
    let (config, report) = container(&[("KAFKA_PORT", "tcp://10.0.0.1:9092")])
        .load()
        .unwrap();
    assert_eq!(config.listen.to_string(), "0.0.0.0:9092");
    assert_eq!(config.advertise.unwrap().to_string(), "localhost:9092");
    assert_eq!(report, super::report::Report::default());
    let config = container(&[("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://kafka:9093")]).config();
    assert_eq!(config.listeners.show(), "PLAINTEXT://:9093");
    assert_eq!(config.peer_listen.to_string(), "127.0.0.1:9094");
}

#[test]
fn a_converted_file_lists_omitted_settings_and_is_unusable_if_it_has_errors() {
    let file = "log=debug\nlog.retention.hours=1\nbroker.rack=a\"b\\\\\nnum.io.threads=8\n";
    let setup = Setup::properties(file);
    let (toml, _) = setup.convert();
    assert!(toml.contains("\"log.retention.hours\" = 1\n"), "{toml}");
    assert!(toml.contains("# - num.io.threads\n"), "{toml}");
    let converted: Config = Setup::toml(toml).config();
    assert_eq!(converted, setup.config());

    let (toml, report) = Setup::properties("principal.builder.class=a.B").convert();
    assert_messages(&report.errors, &["principal.builder.class"]);
    assert_messages(&Setup::toml(toml).report().errors, &["unresolved_errors"]);
}

#[test]
fn assignors_are_listed_by_their_short_names_or_class_names() {
    let package = "org.apache.kafka.coordinator.group.assignor";
    let classes = format!("{package}.RangeAssignor, {package}.UniformAssignor");
    for (value, expected) in [
        ("range", "range"),
        ("range,range", "range"),
        (classes.as_str(), "range,uniform"),
        ("", "uniform,range"),
    ] {
        let config = Setup::properties(&format!("group.consumer.assignors={value}")).config();
        assert_eq!(config.group_consumer_assignors.show(), expected);
    }
}

#[test]
fn an_invalid_value_of_a_group_setting_is_refused() {
    for (key, value) in [
        ("group.consumer.assignors", "com.example.Assignor,range"),
        ("group.max.size", "0"),
        ("group.consumer.max.size", "2147483648"),
        ("offset.metadata.max.bytes", "-1"),
        ("offsets.retention.check.interval.ms", "0"),
        (
            "group.share.max.assignment.interval.ms",
            "${vault:interval}",
        ),
    ] {
        let errors = Setup::properties(&format!("{key}={value}")).report().errors;
        assert!(
            errors.iter().any(|it| it.contains(key)),
            "{key}: {errors:?}"
        );
    }
}
