//! Values, sources and effective configs of topics.

use std::collections::BTreeMap;

use drave_config::dynamic::RETENTION_GROUPS;
use drave_protocol::compress::Compression;
use uuid::Uuid;

use super::*;
use crate::state::image::Placement;

fn topic(configs: &[(&str, &str)]) -> Topic {
    let configs = configs
        .iter()
        .map(|(k, v)| (k.to_string(), v.to_string()))
        .collect();
    Topic {
        id: Uuid::nil(),
        name: "t".into(),
        partitions: vec![],
        configs,
    }
}

#[test]
fn all_defaults_are_valid_and_names_are_sorted_and_unique() {
    for row in TOPIC_CONFIGS {
        assert_eq!(
            check_topic_config(row.name, row.default),
            Ok(()),
            "{}",
            row.name
        );
        assert_eq!(check_broker_config(row.broker_name, row.default), Ok(()));
    }
    assert!(
        TOPIC_CONFIGS
            .windows(2)
            .all(|pair| pair[0].name < pair[1].name)
    );
}

#[test]
fn dynamic_configs_have_the_same_defaults_as_their_settings() {
    let config = Config::default();
    for row in TOPIC_CONFIGS.iter().chain(&*BROKER_CONFIGS) {
        assert_eq!(check_broker_config(row.broker_name, row.default), Ok(()));
        if let Some(setting) = setting(row) {
            assert_eq!(setting.value(&config), row.default, "{}", setting.key);
        }
    }
    assert_eq!(effective_config(&Image::default(), &config), config);
}

#[test]
fn invalid_and_unsupported_values_are_refused_with_the_config_name() {
    for (name, value) in [
        ("cleanup.policy", "burn"),
        ("cleanup.policy", "delete,"),
        ("cleanup.policy", ""),
        ("compression.type", "brotli"),
        ("compression.gzip.level", "0"),
        ("remote.storage.enable", "yes"),
        ("follower.replication.throttled.replicas", "1"),
        ("no.such.config", "1"),
        ("retention.ms", "soon"),
        ("retention.ms", "-2"),
        ("max.message.bytes", "2147483648"),
        ("message.timestamp.type", "createtime"),
        ("min.insync.replicas", "0"),
        ("preallocate", "yes"),
        ("min.cleanable.dirty.ratio", "NaN"),
    ] {
        let refusal = check_topic_config(name, value).expect_err(name);
        assert_eq!(refusal.code, ResponseError::InvalidConfig.code());
        assert!(refusal.message.contains(name), "{}", refusal.message);
    }
    for (name, value) in [
        ("cleanup.policy", "delete, compact"),
        ("segment.bytes", "1048576"),
        ("compression.type", "zstd"),
        ("compression.gzip.level", "-1"),
        ("unclean.leader.election.enable", "TRUE"),
        ("max.message.bytes", "2147483647"),
        ("retention.bytes", "-1"),
        ("leader.replication.throttled.replicas", "0:1,0:2"),
        ("follower.replication.throttled.replicas", "*"),
    ] {
        assert_eq!(check_topic_config(name, value), Ok(()));
    }
}

#[test]
fn the_minimum_compaction_lag_must_not_exceed_the_maximum() {
    let mut image = Image::default();
    let check = |configs: &[(&str, &str)], image: &Image| {
        check_together(&topic(configs).configs, image, &Config::default())
    };
    let (min, max) = ("min.compaction.lag.ms", "max.compaction.lag.ms");
    assert_eq!(check(&[(min, "100"), (max, "100")], &image), Ok(()));
    let refusal = check(&[(min, "100"), (max, "99")], &image).unwrap_err();
    assert_eq!(refusal.code, ResponseError::InvalidConfig.code());
    assert_eq!(
        refusal.message,
        "min.compaction.lag.ms (100) must not be greater than max.compaction.lag.ms (99)"
    );
    let default = ("log.cleaner.min.compaction.lag.ms", "500");
    let all = BTreeMap::from([(default.0.to_owned(), default.1.to_owned())]);
    image.broker_configs.insert(String::new(), all);
    assert!(check(&[(max, "499")], &image).is_err());
    assert_eq!(check(&[(max, "499"), (min, "0")], &image), Ok(()));
    assert_eq!(check(&[], &image), Ok(()));
}

#[test]
fn only_dynamic_broker_configs_can_be_altered() {
    assert_eq!(check_broker_config("log.retention.ms", "5"), Ok(()));
    let read_only = check_broker_config("num.partitions", "5").unwrap_err();
    assert!(read_only.message.contains("dynamically"));
    let of_kafka = check_broker_config("log.dirs", "/data").unwrap_err();
    assert_eq!(
        of_kafka.message,
        "Cannot update these configs dynamically: [log.dirs]"
    );
    assert!(
        check_broker_config("bogus", "5")
            .unwrap_err()
            .message
            .contains("Unknown")
    );
}

#[test]
fn the_static_configuration_provides_topic_defaults() {
    let mut config = Config::default();
    let set = config.topic_defaults.set("min.insync.replicas", "2");
    assert_eq!(set, Some(Ok(())));
    let image = Image::default();
    let min = |topic: Topic| TopicSettings::of(&topic, &image, &config).min_insync_replicas;
    assert_eq!(min(topic(&[])), 2);
    assert_eq!(min(topic(&[("min.insync.replicas", "1")])), 1);
    let row = topic_config("min.insync.replicas").unwrap();
    assert_eq!(broker_values(row, &image, &config)[0].2, Source::Static);
}

#[test]
fn config_precedence_is_topic_then_broker_then_cluster_then_file() {
    let mut config = Config {
        node_id: 1,
        ..Config::default()
    };
    let mut image = Image::default();
    let defaults = TopicSettings::of(&topic(&[]), &image, &config);
    assert_eq!(
        defaults,
        TopicSettings {
            remote: RemoteStorage::Disabled,
            conditions: Conditions::Refused,
            key_schemas: None,
            value_schemas: None,
            max_message_bytes: 1_048_588,
            max_decompressed_record_bytes: 2_147_483_639,
            compression: None,
            timestamp_type: TimestampType::CreateTime,
            timestamp_before_max_ms: i64::MAX,
            timestamp_after_max_ms: 3_600_000,
            compaction: None,
            erasure_lag_ms: 2_419_200_000,
            deletes: true,
            retention_ms: Some(604_800_000),
            retention_bytes: None,
            retention_step: RetentionStep {
                ms: 151_200_000,
                bytes: 1 << 30
            },
            holds: Holds::default(),
            min_insync_replicas: 1,
        }
    );
    // The topic was created at feature level 14.
    image.first_lag_floor_group = 2;
    for (change, expected) in [
        (("cleanup.policy", "compact"), 12_000),
        (("cleanup.policy", "delete"), 2_419_200_000),
        (("max.compaction.lag.ms", "1"), 10_000),
        (("erasure.lag.ms", "20000"), 20_000),
    ] {
        let mut own = topic(&[
            ("cleanup.policy", "compact"),
            ("max.compaction.lag.ms", "6000"),
            change,
        ]);
        own.partitions.push(Placement::new(1, Vec::new()));
        assert_eq!(
            TopicSettings::of(&own, &image, &config).erasure_lag_ms,
            expected
        );
    }
    let largest = |topic: &Topic, image: &Image, config: &Config| {
        TopicSettings::of(topic, image, config).max_message_bytes
    };
    config.message_max_bytes = 2_000;
    assert_eq!(largest(&topic(&[]), &image, &config), 2_000);
    for (of, value) in [("", "3000"), ("2", "1"), ("1", "4000")] {
        let set = BTreeMap::from([("message.max.bytes".to_string(), value.to_string())]);
        image.broker_configs.insert(of.into(), set);
        let expected = if of == "1" { 4_000 } else { 3_000 };
        assert_eq!(largest(&topic(&[]), &image, &config), expected);
    }
    let own = topic(&[
        ("max.message.bytes", "5000"),
        ("message.timestamp.type", "LogAppendTime"),
    ]);
    assert_eq!(largest(&own, &image, &config), 5_000);
    let settings = TopicSettings::of(&own, &image, &config);
    assert_eq!(settings.timestamp_type, TimestampType::LogAppendTime);
}

#[test]
fn each_codec_uses_its_configured_compression_level() {
    let of = |configs: &[(&str, &str)]| {
        TopicSettings::of(&topic(configs), &Image::default(), &Config::default()).compression
    };
    let kind = |word| of(&[("compression.type", word)]);
    assert_eq!(kind("producer"), None);
    assert_eq!(kind("uncompressed"), Some(Compression::Uncompressed));
    assert_eq!(kind("gzip"), Some(Compression::Gzip(None)));
    assert_eq!(kind("snappy"), Some(Compression::Snappy));
    assert_eq!(kind("lz4"), Some(Compression::Lz4(9)));
    assert_eq!(kind("zstd"), Some(Compression::Zstd(3)));
    let fast = [
        ("compression.type", "zstd"),
        ("compression.zstd.level", "-5"),
    ];
    assert_eq!(of(&fast), Some(Compression::Zstd(-5)));
    let small = [
        ("compression.type", "gzip"),
        ("compression.gzip.level", "9"),
    ];
    assert_eq!(of(&small), Some(Compression::Gzip(Some(9))));
}

#[test]
fn retention_applies_only_with_the_delete_cleanup_policy() {
    let of = |configs: &[(&str, &str)]| {
        TopicSettings::of(&topic(configs), &Image::default(), &Config::default())
    };
    let compacted = of(&[
        ("cleanup.policy", "compact"),
        ("retention.bytes", "5"),
        ("min.cleanable.dirty.ratio", "0.25"),
        ("segment.ms", "100"),
    ]);
    assert_eq!(
        (compacted.retention_ms, compacted.retention_bytes),
        (None, None)
    );
    let compaction = Compaction {
        dirty_millionths_min: 250_000,
        lag_ms_min: 0,
        lag_ms_max: i64::MAX,
        delete_retention_ms: 86_400_000,
        segment_bytes: 1 << 30,
        segment_ms: 100,
    };
    assert_eq!(compacted.compaction, Some(compaction));
    let both = of(&[("cleanup.policy", "compact, delete"), ("retention.ms", "5")]);
    assert!(both.compaction.is_some() && both.retention_ms == Some(5));
}

#[test]
fn conditional_append_and_schema_validation_are_enabled_per_topic() {
    let switches = [
        conditional_append::TOPIC_CONFIG,
        KEY_SCHEMA_VALIDATION,
        VALUE_SCHEMA_VALIDATION,
    ];
    for name in switches {
        assert_eq!(check_topic_config(name, "true"), Ok(()));
        assert!(check_broker_config(name, "true").is_err());
        let mut config = Config::default();
        assert!(matches!(
            config.topic_defaults.set(name, "true"),
            Some(Err(_))
        ));
    }
    let class = "io.confluent.kafka.serializers.subject.RecordNameStrategy";
    assert!(check_topic_config(VALUE_SUBJECT_STRATEGY, "RecordNameStrategy").is_err());
    let mut configs = switches.map(|name| (name, "true")).to_vec();
    configs.push((VALUE_SUBJECT_STRATEGY, class));
    let settings = TopicSettings::of(&topic(&configs), &Image::default(), &Config::default());
    assert_eq!(settings.conditions, Conditions::Checked);
    assert_eq!(settings.key_schemas, Some(SubjectStrategy::Topic));
    assert_eq!(settings.value_schemas, Some(SubjectStrategy::Record));
}

#[test]
fn the_internal_topic_accepts_only_configs_that_do_not_affect_records() {
    let now = topic(&[("cleanup.policy", "compact")]).configs;
    let is_taken = |name, value| check_internal(&now, name, value).is_ok();
    assert!(is_taken("follower.replication.throttled.replicas", "0:1"));
    assert!(is_taken("cleanup.policy", "compact"));
    assert!(is_taken("retention.ms", "604800000"), "the default");
    assert!(is_taken("index.interval.bytes", "5"), "has no meaning");
    assert!(!is_taken("cleanup.policy", "delete"));
    assert!(!is_taken("retention.ms", "5"));
}

#[test]
fn retention_groups_need_an_uncompacted_topic_and_are_limited() {
    assert!(check_broker_config(RETENTION_GROUPS, "a").is_err());
    let list = |count: usize| Vec::from_iter((0..count).map(|it| it.to_string())).join(",");
    for (groups, policy, is_valid) in [
        (list(32), "delete", true),
        (list(33), "delete", false),
        ("g".repeat(255), "delete", true),
        ("g".repeat(256), "delete", false),
        (list(1), "compact,delete", false),
        (list(0), "compact", true),
    ] {
        let own = topic(&[
            (RETENTION_GROUPS, groups.as_str()),
            ("cleanup.policy", policy),
        ])
        .configs;
        let checked = check_together(&own, &Image::default(), &Config::default());
        assert_eq!(checked.is_ok(), is_valid, "{groups} {policy}");
    }
}
