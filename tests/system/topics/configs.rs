//! Configs of topics, brokers and groups: described, altered and refused as in Kafka.

use std::collections::BTreeMap;

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResult;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};

use super::{one, shared, unique};
use crate::cluster;
use crate::cluster::kafka::{Kafka, code, eventually, text};

/// Resource type of a topic in the config APIs.
const TOPIC_RESOURCE: i8 = 2;
/// Resource type of a broker.
const BROKER_RESOURCE: i8 = 4;
/// Resource type of a broker's log levels.
const LOGGER_RESOURCE: i8 = 8;
/// Resource type of a consumer group.
const GROUP_RESOURCE: i8 = 32;

#[test]
fn unsupported_configs_are_rejected_and_named_in_the_error() {
    let kafka = shared();
    let topic = unique("configured");
    for (name, value) in [
        ("no.such.config", "1"),
        ("max.message.bytes", "many"),
        ("cleanup.policy", "burn"),
    ] {
        let (error, message) = kafka.try_create(&topic, 1, -1, &[(name, value)]);
        assert_eq!(error, code::INVALID_CONFIG, "{name}={value}: {message}");
        assert!(message.contains(name), "{name}: {message}");
    }
    kafka.create(
        &topic,
        1,
        &[("max.message.bytes", "3000"), ("segment.bytes", "1048576")],
    );
    assert_eq!(
        describe(&kafka, &topic, "max.message.bytes").as_deref(),
        Some("3000")
    );
    let (error, message) = alter(&kafka, &topic, "no.such.config", "1");
    assert_eq!(error, code::INVALID_CONFIG, "{message}");
    assert!(message.contains("no.such.config"), "{message}");
    let (error, _) = alter(&kafka, "not a name", "retention.ms", "1");
    assert_eq!(error, code::INVALID_TOPIC_EXCEPTION);

    assert_eq!(
        alter(&kafka, &topic, "max.message.bytes", "500").0,
        code::NONE
    );
    eventually("the new config to be shown", || {
        (describe(&kafka, &topic, "max.message.bytes")? == "500").then_some(())
    });
    eventually("the new limit to hold", || {
        (kafka.produce(&topic, 0, one(&"x".repeat(1_000))).error_code == code::MESSAGE_TOO_LARGE)
            .then_some(())
    });
}

/// IncrementalAlterConfigs: sets one config of a topic.
pub(crate) fn alter(kafka: &Kafka, topic: &str, name: &str, value: &str) -> (i16, String) {
    alter_resource(kafka, (TOPIC_RESOURCE, topic), name, value)
}

/// IncrementalAlterConfigs: sets one config of all brokers.
pub(crate) fn alter_brokers(kafka: &Kafka, name: &str, value: &str) -> (i16, String) {
    alter_resource(kafka, (BROKER_RESOURCE, ""), name, value)
}

pub(crate) fn alter_resource(
    kafka: &Kafka,
    (kind, of): (i8, &str),
    name: &str,
    value: &str,
) -> (i16, String) {
    let config = AlterableConfig::default()
        .with_name(text(name))
        .with_value(Some(text(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(of))
        .with_configs(vec![config]);
    let response = kafka
        .any(
            1,
            &IncrementalAlterConfigsRequest::default().with_resources(vec![resource]),
        )
        .expect("AlterConfigs");
    let reply = &response.responses[0];
    (
        reply.error_code,
        reply
            .error_message
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default(),
    )
}

/// DescribeConfigs: one config of a topic.
fn describe(kafka: &Kafka, topic: &str, name: &str) -> Option<String> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(text(topic))
        .with_configuration_keys(None);
    let response = kafka
        .any(
            4,
            &DescribeConfigsRequest::default().with_resources(vec![resource]),
        )
        .expect("DescribeConfigs");
    let config = response.results[0]
        .configs
        .iter()
        .find(|config| config.name.as_str() == name)?;
    config.value.as_ref().map(ToString::to_string)
}

/// The broker configs of each type code, as DescribeConfigs of Kafka 4.4.0 reports them.
const KAFKA_TYPES: &[(i8, &str)] = &[
    (
        1,
        "auto.create.topics.enable delete.topic.enable log.preallocate unclean.leader.election.enable",
    ),
    (2, "broker.rack compression.type log.message.timestamp.type"),
    (
        3,
        "broker.id compression.gzip.level compression.lz4.level compression.zstd.level \
         default.replication.factor group.initial.rebalance.delay.ms group.max.session.timeout.ms \
         group.min.session.timeout.ms log.cleaner.threads log.index.interval.bytes log.index.size.max.bytes log.segment.bytes \
         max.connections max.connections.per.ip max.decompressed.message.bytes message.max.bytes min.insync.replicas node.id num.partitions \
         offsets.retention.minutes socket.request.max.bytes",
    ),
    (
        5,
        "connections.max.idle.ms log.cleaner.backoff.ms log.cleaner.dedupe.buffer.size log.cleaner.delete.retention.ms \
         log.cleaner.max.compaction.lag.ms \
         log.cleaner.min.compaction.lag.ms log.flush.interval.messages log.flush.interval.ms \
         log.local.retention.bytes log.local.retention.ms log.message.timestamp.after.max.ms \
         log.message.timestamp.before.max.ms log.remote.copy.lag.bytes log.remote.copy.lag.ms log.retention.bytes log.retention.ms log.roll.jitter.ms \
         log.roll.ms log.segment.delete.delay.ms replica.lag.time.max.ms",
    ),
    (
        6,
        "log.cleaner.io.max.bytes.per.second log.cleaner.min.cleanable.ratio",
    ),
    (
        7,
        "advertised.listeners listeners log.cleanup.policy log.dirs",
    ),
];

/// DescribeConfigs: type and value of every config of the first broker.
fn broker_configs(kafka: &Kafka) -> BTreeMap<String, (i8, Option<String>)> {
    let response = describe_resource(kafka, BROKER_RESOURCE, "1");
    assert_eq!(
        response.error_code,
        code::NONE,
        "{:?}",
        response.error_message
    );
    let configs = response.configs.into_iter();
    configs
        .map(|config| {
            let value = config.value.map(|value| value.to_string());
            (config.name.to_string(), (config.config_type, value))
        })
        .collect()
}

fn describe_resource(kafka: &Kafka, kind: i8, name: &str) -> DescribeConfigsResult {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    // A broker describes only its own configs.
    let target = cluster::shared().address();
    let mut response = match kind {
        BROKER_RESOURCE | LOGGER_RESOURCE => Kafka::new(&target).any(4, &request),
        _ => kafka.any(4, &request),
    }
    .expect("DescribeConfigs");
    response.results.remove(0)
}

/// Kafka UI parses the value as a number, and disables quotas and other features below 2.6.
#[test]
fn a_broker_describes_the_kafka_version_that_it_implements() {
    if cluster::shared().is_external() {
        return;
    }
    let described = broker_configs(&shared()).remove("inter.broker.protocol.version");
    let version = described.and_then(|(_, value)| value?.parse::<f32>().ok());
    assert!(version >= Some(4.0), "{version:?}");
}

#[test]
fn broker_configs_are_described_with_kafkas_names_and_types() {
    let kafka = shared();
    let configs = broker_configs(&kafka);
    for (number, names) in KAFKA_TYPES {
        for name in names.split_whitespace() {
            let found = configs.get(name).map(|(number, _)| *number);
            assert_eq!(found, Some(*number), "{name}");
        }
    }
    let value = |name: &str| configs[name].1.clone();
    let address = cluster::shared().address();
    assert_eq!(value("broker.rack"), None, "it is not set");
    assert_eq!(
        value("advertised.listeners"),
        Some(format!("PLAINTEXT://{address}"))
    );
    // On Kafka, `listeners` also includes the controller listener, so the values can differ.
    assert!(value("listeners") >= value("advertised.listeners"));
    assert_eq!(value("delete.topic.enable").as_deref(), Some("true"));
    let longest = value("group.max.session.timeout.ms");
    assert_eq!(longest.as_deref(), Some("1800000"));
}

#[test]
fn group_configs_are_described_unless_the_group_name_is_empty() {
    let kafka = shared();
    let response = describe_resource(&kafka, GROUP_RESOURCE, "readers");
    assert_eq!(response.error_code, code::NONE);
    let mut names = response.configs.iter().map(|config| config.name.as_str());
    assert!(names.any(|name| name == "consumer.session.timeout.ms"));
    let response = describe_resource(&kafka, GROUP_RESOURCE, "");
    assert_eq!(response.error_code, code::INVALID_REQUEST);
}

#[test]
fn log_levels_can_be_altered_at_runtime() {
    if cluster::shared().is_external() {
        return; // Kafka's loggers have other names.
    }
    let broker = Kafka::new(&cluster::shared().address());
    let alter = |name: &str, level: &str| {
        let (error, message) = alter_resource(&broker, (LOGGER_RESOURCE, "1"), name, level);
        assert_eq!(error == code::NONE, message.is_empty(), "{message}");
        error
    };
    let level = |name: &str| {
        let response = describe_resource(&broker, LOGGER_RESOURCE, "1");
        let mut configs = response.configs.into_iter();
        let found = configs.find(|config| config.name.as_str() == name);
        found
            .and_then(|config| config.value)
            .map(|it| it.to_string())
    };
    assert_eq!(level("root").as_deref(), Some("INFO"));
    assert_eq!(level("drave_protocol"), level("root"));
    assert_eq!(alter("drave_protocol", "WARN"), code::NONE);
    assert_eq!(level("drave_protocol").as_deref(), Some("WARN"));
    assert_eq!(alter("root", "LOUD"), code::INVALID_CONFIG);
    assert_eq!(alter("kafka.server", "INFO"), code::INVALID_CONFIG);
    let response = describe_resource(&broker, LOGGER_RESOURCE, "2");
    assert_eq!(response.error_code, code::INVALID_REQUEST);
}

#[test]
fn log_cleaner_threads_can_be_altered_at_runtime() {
    let kafka = shared();
    let name = "log.cleaner.threads";
    let (refused, _) = alter_brokers(&kafka, name, "0");
    assert_ne!(refused, code::NONE);
    for threads in ["2", "1"] {
        let (error, message) = alter_brokers(&kafka, name, threads);
        assert_eq!(error, code::NONE, "{message}");
        eventually("the broker to know it", || {
            let shown = broker_configs(&kafka).remove(name)?.1;
            (shown.as_deref() == Some(threads)).then_some(())
        });
    }
}

#[test]
fn throttles_and_internal_configs_are_described_only_when_set() {
    let kafka = shared();
    assert!(!broker_configs(&kafka).contains_key("leader.replication.throttled.rate"));
    let (group, name) = (unique("internal"), "streams.task.offset.interval.ms");
    let described = || {
        let configs = describe_resource(&kafka, GROUP_RESOURCE, &group).configs;
        configs.into_iter().find(|it| it.name.as_str() == name)
    };
    assert_eq!(described(), None);
    alter_resource(&kafka, (GROUP_RESOURCE, &group), name, "45000");
    eventually("the config to be described", described);
}

#[test]
fn streams_group_configs_are_validated() {
    let (kafka, group) = (shared(), unique("validated"));
    for (name, valid, invalid) in [
        ("streams.rack.aware.assignment.tags", "a, b", "a,,b"),
        ("streams.rack.aware.assignment.tags", "", "a,a"),
        ("streams.assignor.name", "sticky", "other"),
        ("streams.acceptable.recovery.lag", "0", "-1"),
    ] {
        let set = |value| alter_resource(&kafka, (GROUP_RESOURCE, &group), name, value).0;
        assert_eq!(
            (set(valid), set(invalid)),
            (code::NONE, code::INVALID_CONFIG),
            "{name}"
        );
    }
}

#[test]
fn configs_are_described_with_their_parsed_values() {
    let (kafka, topic) = (shared(), unique("parsed"));
    let configs = [
        ("cleanup.policy", "delete, compact", "delete,compact"),
        ("min.cleanable.dirty.ratio", "1", "1.0"),
        ("preallocate", "FALSE", "false"),
        ("retention.ms", "+5", "5"),
    ];
    kafka.create(&topic, 1, &configs.map(|(name, set, _)| (name, set)));
    for (name, _, expected) in configs {
        assert_eq!(
            eventually(name, || describe(&kafka, &topic, name)),
            expected
        );
    }
}
