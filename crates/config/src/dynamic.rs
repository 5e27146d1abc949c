//! The table of topic configs.

use std::sync::LazyLock;

use crate::limits::FETCH_BYTES_MAX;
use crate::{Config, SETTINGS, Setting, ValueType};

/// Splits a list value into its elements.
pub fn split(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim)
}

/// Type and range of a config's values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    /// `true` or `false`.
    Boolean,
    /// A 32-bit integer in a range.
    Int(i64, i64),
    /// `IntOr(special, min, max)`: a 32-bit integer in a range, or the special value.
    IntOr(i64, i64, i64),
    /// A 64-bit integer in a range.
    Long(i64, i64),
    /// A number in a range.
    Double(f64, f64),
    /// Exactly one of these words.
    Word(&'static [&'static str]),
    /// Words separated by commas.
    List,
    /// A comma-separated list of these words.
    Words(&'static [&'static str]),
    /// Replicas as `PARTITION:BROKER`, separated by commas, or `*`.
    Replicas,
}

impl Kind {
    /// Kafka's number of the type in DescribeConfigs.
    pub fn number(self) -> i8 {
        match self {
            Kind::Boolean => 1,
            Kind::Word(_) => 2,
            Kind::Int(..) | Kind::IntOr(..) => 3,
            Kind::Long(..) => 5,
            Kind::Double(..) => 6,
            Kind::List | Kind::Words(_) | Kind::Replicas => 7,
        }
    }

    /// Explains why a value is invalid; `None` if it is valid.
    pub fn fault(self, value: &str) -> Option<String> {
        let within = |min: i64, max: i64, bound_max: i64| match value.parse::<i64>() {
            Err(_) => Some("not an integer".to_owned()),
            Ok(number) if number < min => Some(format!("must be at least {min}")),
            Ok(number) if number > max.min(bound_max) => {
                Some(format!("must be at most {}", max.min(bound_max)))
            }
            Ok(_) => None,
        };
        match self {
            Kind::Boolean => {
                let known =
                    value.eq_ignore_ascii_case("true") || value.eq_ignore_ascii_case("false");
                (!known).then(|| "must be true or false".to_owned())
            }
            Kind::Int(min, max) => within(min, max, i64::from(i32::MAX)),
            Kind::IntOr(other, ..) if value.parse() == Ok(other) => None,
            Kind::IntOr(_, min, max) => within(min, max, i64::from(i32::MAX)),
            Kind::Long(min, max) => within(min, max, i64::MAX),
            Kind::Double(min, max) => match value.parse::<f64>() {
                Ok(number) if (min..=max).contains(&number) => None,
                _ => Some(format!("must be a number from {min} to {max}")),
            },
            Kind::Word(words) => {
                (!words.contains(&value)).then(|| format!("must be one of {}", words.join(", ")))
            }
            Kind::List => None,
            Kind::Replicas => {
                let is_replica = |word: &str| {
                    let pair = word.split_once(':');
                    pair.is_some_and(|(partition, broker)| {
                        partition.parse::<u32>().is_ok() && broker.parse::<u32>().is_ok()
                    })
                };
                let known = value.is_empty() || value == "*" || split(value).all(is_replica);
                (!known).then(|| "must be PARTITION:BROKER,… or *".to_owned())
            }
            Kind::Words(words) => {
                let known = split(value).all(|word| words.contains(&word));
                (!known).then(|| format!("must be one or more of {}", words.join(", ")))
            }
        }
    }
}

/// How drave supports a config.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// Acts as in Kafka.
    Acts,
    /// Stored and shown, but has no effect. Holds the reason.
    NoEffect(&'static str),
}

const NO_UNCLEAN_LEADERS: &str =
    "a replica that lacks acknowledged records is never elected leader";

/// How an accepted value of a topic or broker config acts differently than in Kafka, if it does. The
/// text follows the config's name.
pub fn caveat(name: &str, value: &str) -> Option<String> {
    let (value, number) = (value.trim(), value.trim().parse::<usize>().unwrap_or(0));
    match &*crate::canonical(name) {
        "unclean_leader_election_enable" if value.eq_ignore_ascii_case("true") => {
            Some(format!("is ignored: {NO_UNCLEAN_LEADERS}"))
        }
        "max_message_bytes" | "message_max_bytes" if number > FETCH_BYTES_MAX => Some(format!(
            "acts as {FETCH_BYTES_MAX}, which is the size limit of a batch"
        )),
        "default_replication_factor" if number == 2 => Some(
            "is 2, so new topics stop while either of their brokers restarts: use 3".to_owned(),
        ),
        _ => None,
    }
}

/// A row of [`TOPIC_CONFIGS`].
#[derive(Clone, Copy, Debug)]
pub struct TopicConfig {
    /// Name of the topic config.
    pub name: &'static str,
    /// Broker config that is the default for topics.
    pub broker_name: &'static str,
    /// Type and range of its values.
    pub kind: Kind,
    /// Default value.
    pub default: &'static str,
    /// How drave supports the config.
    pub support: Support,
    /// Description for DescribeConfigs.
    pub doc: &'static str,
}

/// The topic config that enables tiered storage.
pub const REMOTE_STORAGE_ENABLE: &str = "remote.storage.enable";

/// The topic config that keeps records until the listed groups have consumed them.
pub const RETENTION_GROUPS: &str = "retention.groups";
/// The topic config that enables conditional append.
const CONDITIONAL_APPEND_ENABLE: &str = "conditional.append.enable";
/// The topic config that enables schema validation for keys.
pub const KEY_SCHEMA_VALIDATION: &str = "confluent.key.schema.validation";
/// The topic config that enables schema validation for values.
pub const VALUE_SCHEMA_VALIDATION: &str = "confluent.value.schema.validation";
/// The topic config that selects the subject name strategy for keys.
pub const KEY_SUBJECT_STRATEGY: &str = "confluent.key.subject.name.strategy";
/// The topic config that names the subjects of values.
pub const VALUE_SUBJECT_STRATEGY: &str = "confluent.value.subject.name.strategy";
/// The strategy for subjects that are named after the topic.
pub const TOPIC_NAME_STRATEGY: &str = "io.confluent.kafka.serializers.subject.TopicNameStrategy";
/// The strategy for subjects that are named after the record type.
pub const RECORD_NAME_STRATEGY: &str = "io.confluent.kafka.serializers.subject.RecordNameStrategy";
/// The strategy for subjects that are named after the topic and the record type.
pub const TOPIC_RECORD_NAME_STRATEGY: &str =
    "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy";
const SUBJECT_STRATEGIES: &[&str] = &[
    TOPIC_NAME_STRATEGY,
    RECORD_NAME_STRATEGY,
    TOPIC_RECORD_NAME_STRATEGY,
];

/// Whether this config and value enable a per-topic flag. These flags have no broker default,
/// because a default would bypass the per-topic checks, or make successive leaders of a partition
/// accept different records.
pub fn sets_topic_switch(name: &str, value: &str) -> bool {
    let switches = [
        CONDITIONAL_APPEND_ENABLE,
        KEY_SCHEMA_VALIDATION,
        VALUE_SCHEMA_VALIDATION,
    ];
    sets_tiering_switch(name, value)
        || (name == RETENTION_GROUPS && !value.trim().is_empty())
        || (switches.contains(&name) && value.trim().eq_ignore_ascii_case("true"))
}

/// Whether the config is a tiered storage flag that is set to `true`.
fn sets_tiering_switch(name: &str, value: &str) -> bool {
    let switches = [
        REMOTE_STORAGE_ENABLE,
        "remote.log.copy.disable",
        "remote.log.delete.on.disable",
    ];
    switches.contains(&name) && value.trim().eq_ignore_ascii_case("true")
}

const NO_FILES: &str = "partition logs are kept in one store per broker, not in segment files";
const ALWAYS_SYNCED: &str = "every acknowledged record is synced to disk on a majority";

const fn row(
    name: &'static str,
    broker_name: &'static str,
    kind: Kind,
    default: &'static str,
    support: Support,
    doc: &'static str,
) -> TopicConfig {
    TopicConfig {
        name,
        broker_name,
        kind,
        default,
        support,
        doc,
    }
}

/// Whether the controller chooses the voters of the metadata.
pub const QUORUM_AUTO_JOIN: &str = "controller.quorum.auto.join.enable";
/// The broker config that keeps new replicas off a broker.
pub const CORDONED: &str = "cordoned.log.dirs";
/// The broker config that makes the balancer fill a broker or leave it empty.
pub const FILL: &str = "balancer.fill";
/// Lets a topic be the dead-letter queue of share groups.
pub const DEAD_LETTERS_ENABLE: &str = "errors.deadletterqueue.group.enable";
/// The topic config that limits how long deleted records stay on the disks.
pub const ERASURE_LAG: &str = "erasure.lag.ms";
/// The shortest erasure lag. The steps of an erasure take a few seconds even on an empty broker.
pub const ERASURE_LAG_MS_MIN: i64 = 10_000;
const LONG_MAX: &str = "9223372036854775807";

/// All topic configs, including all of Kafka's, ordered by name.
#[rustfmt::skip]
pub const TOPIC_CONFIGS: &[TopicConfig] = {
    use Kind::*;
    use Support::*;
    &[
        row("cleanup.policy", "log.cleanup.policy", Words(&["compact", "delete"]), "delete", Acts,
            "delete removes old records by retention.ms and retention.bytes; compact keeps the \
             latest record of each key."),
        row("compression.gzip.level", "compression.gzip.level", IntOr(-1, 1, 9), "-1",
            Acts,
            "Level of gzip, from 1 to 9. -1 means 6."),
        row("compression.lz4.level", "compression.lz4.level", Int(1, 17), "9",
            Acts, "Level of lz4. As in Kafka, 9 is the fastest."),
        row("compression.type", "compression.type",
            Word(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]), "producer",
            Acts,
            "Codec with which the broker recompresses batches; producer keeps the producer's \
             codec."),
        row("compression.zstd.level", "compression.zstd.level", Int(-131_072, 22), "3",
            Acts, "Level of zstd."),
        row(CONDITIONAL_APPEND_ENABLE, CONDITIONAL_APPEND_ENABLE, Boolean, "false", Acts,
            "Whether a record with the header drave.expected.offset is appended only at that \
             offset. A topic that does not set this config refuses such records."),
        row(KEY_SCHEMA_VALIDATION, KEY_SCHEMA_VALIDATION, Boolean, "false", Acts,
            "Whether each key must have a schema id of its subject."),
        row(KEY_SUBJECT_STRATEGY, KEY_SUBJECT_STRATEGY, Word(SUBJECT_STRATEGIES),
            TOPIC_NAME_STRATEGY, Acts,
            "Full class name of TopicNameStrategy, RecordNameStrategy or TopicRecordNameStrategy, \
             for validating keys."),
        row(VALUE_SCHEMA_VALIDATION, VALUE_SCHEMA_VALIDATION, Boolean, "false", Acts,
            "Whether each value must have a schema id of its subject."),
        row(VALUE_SUBJECT_STRATEGY, VALUE_SUBJECT_STRATEGY, Word(SUBJECT_STRATEGIES),
            TOPIC_NAME_STRATEGY, Acts,
            "Full class name of TopicNameStrategy, RecordNameStrategy or TopicRecordNameStrategy, \
             for validating values."),
        row("delete.retention.ms", "log.cleaner.delete.retention.ms", Long(0, i64::MAX),
            "86400000", Acts,
            "How long tombstones are retained after all replicas have compacted them."),
        row(ERASURE_LAG, "log.erasure.lag.ms", Long(ERASURE_LAG_MS_MIN, i64::MAX), "2419200000",
            Acts,
            "Time within which deleted records are erased from the disks. A compacted topic's \
             max.compaction.lag.ms can shorten the default."),
        row(DEAD_LETTERS_ENABLE, DEAD_LETTERS_ENABLE, Boolean, "false", Acts,
            "Whether share groups may use this topic as their dead-letter queue."),
        row("file.delete.delay.ms", "log.segment.delete.delay.ms", Long(0, i64::MAX), "60000",
            NoEffect(NO_FILES), "Delay before a deleted segment file is removed."),
        row("flush.messages", "log.flush.interval.messages", Long(1, i64::MAX), LONG_MAX,
            NoEffect(ALWAYS_SYNCED), "Number of records after which the log is synced to disk."),
        row("flush.ms", "log.flush.interval.ms", Long(0, i64::MAX), LONG_MAX,
            NoEffect(ALWAYS_SYNCED), "Time after which the log is synced to disk."),
        row("follower.replication.throttled.replicas", "follower.replication.throttled.replicas",
            Replicas, "", Acts,
            "New replicas that are throttled to follower.replication.throttled.rate until they \
             have caught up. A list of PARTITION:BROKER, or * for all."),
        row("index.interval.bytes", "log.index.interval.bytes", Int(0, i64::MAX), "4096",
            NoEffect(NO_FILES), "Bytes between entries of the offset index."),
        row("leader.replication.throttled.replicas", "leader.replication.throttled.replicas",
            Replicas, "", Acts,
            "Leaders that throttle replication to new replicas to \
             leader.replication.throttled.rate. A list of PARTITION:BROKER, or * for all."),
        row("local.retention.bytes", "log.local.retention.bytes", Long(-2, i64::MAX), "-2",
            Acts,
            "Size limit of a tiered partition's local log. -2 means retention.bytes."),
        row("local.retention.ms", "log.local.retention.ms", Long(-2, i64::MAX), "-2",
            Acts,
            "Age at which the uploaded records of a tiered topic leave the local disks. -2 means \
             retention.ms."),
        row("max.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms", Long(1, i64::MAX),
            LONG_MAX, Acts,
            "Maximum time that a record remains uncompacted, regardless of the dirty ratio."),
        row("max.decompressed.message.bytes", "max.decompressed.message.bytes", Int(1, 2_147_483_639),
            "2147483639", Acts, "Maximum decompressed size of a record in a compressed batch."),
        row("max.message.bytes", "message.max.bytes", Int(0, i64::MAX), "1048588",
            Acts,
            "Maximum size of a compressed batch, both as sent and as stored. Values above 55 MiB \
             act as 55 MiB."),
        row("message.timestamp.after.max.ms", "log.message.timestamp.after.max.ms",
            Long(0, i64::MAX), "3600000", Acts,
            "How far a record's timestamp may be ahead of the broker's clock. Ignored with \
             LogAppendTime."),
        row("message.timestamp.before.max.ms", "log.message.timestamp.before.max.ms",
            Long(0, i64::MAX), LONG_MAX, Acts,
            "How far a record's timestamp may be behind the broker's clock. Ignored with \
             LogAppendTime."),
        row("message.timestamp.type", "log.message.timestamp.type",
            Word(&["CreateTime", "LogAppendTime"]), "CreateTime", Acts,
            "Whether records keep the producer's timestamp (CreateTime) or get the broker's \
             (LogAppendTime)."),
        row("min.cleanable.dirty.ratio", "log.cleaner.min.cleanable.ratio", Double(0.0, 1.0),
            "0.5", Acts,
            "Uncompacted fraction of a log (the dirty ratio) that triggers compaction. A filling \
             disk triggers it earlier."),
        row("min.compaction.lag.ms", "log.cleaner.min.compaction.lag.ms", Long(0, i64::MAX), "0",
            Acts, "Minimum time that a record remains uncompacted."),
        row("min.insync.replicas", "min.insync.replicas", Int(1, i64::MAX), "1", Acts,
            "Replicas that must have synced a record before acks=all succeeds and consumers can \
             read it. A majority is always required."),
        row("preallocate", "log.preallocate", Boolean, "false", NoEffect(NO_FILES),
            "Whether segment files are preallocated."),
        row("remote.copy.lag.bytes", "log.remote.copy.lag.bytes", Long(-1, i64::MAX), "-1",
            Acts,
            "Bytes of newer data after which records are copied to remote storage. -1 means \
             local.retention.bytes."),
        row("remote.copy.lag.ms", "log.remote.copy.lag.ms", Long(-1, i64::MAX), "0",
            Acts,
            "Age at which records are copied to remote storage. -1 means local.retention.ms."),
        row("remote.log.copy.disable", "remote.log.copy.disable", Boolean, "false",
            Acts, "Whether copying to remote storage is disabled."),
        row("remote.log.delete.on.disable", "remote.log.delete.on.disable", Boolean, "false",
            Acts,
            "Whether remote data is deleted when remote storage is disabled."),
        row("remote.storage.enable", "remote.storage.enable", Boolean, "false",
            Acts, "Whether old records are moved to remote storage."),
        row("retention.bytes", "log.retention.bytes", Long(-1, i64::MAX), "-1", Acts,
            "Maximum size of a partition before old records are deleted. -1 means no limit."),
        row(RETENTION_GROUPS, RETENTION_GROUPS, List, "", Acts,
            "Consumer and share groups that must consume a record before retention.ms deletes it. \
             retention.bytes still applies."),
        row("retention.ms", "log.retention.ms", Long(-1, i64::MAX), "604800000", Acts,
            "How long records are retained. -1 means no limit."),
        row("segment.bytes", "log.segment.bytes", Int(14, i64::MAX), "1073741824", Acts,
            "Size of a step of retention, up to 25% of retention.bytes. This amount of new data, or \
             16 MiB if that is less, also makes a compacted log eligible for compaction."),
        row("segment.index.bytes", "log.index.size.max.bytes", Int(4, i64::MAX), "10485760",
            NoEffect(NO_FILES), "Size of an index file."),
        row("segment.jitter.ms", "log.roll.jitter.ms", Long(0, i64::MAX), "0",
            NoEffect(NO_FILES),
            "Maximum random jitter of the time at which a new segment is rolled."),
        row("segment.ms", "log.roll.ms", Long(1, i64::MAX), "604800000", Acts,
            "Duration of a step of retention, up to 25% of retention.ms. A new record of this age, or \
             of 10 minutes if that is less, also makes a compacted log eligible for compaction."),
        row("unclean.leader.election.enable", "unclean.leader.election.enable", Boolean, "false",
            NoEffect(NO_UNCLEAN_LEADERS),
            "Whether a replica that lacks acknowledged records may be elected leader."),
    ]
};

/// Dynamic broker configs that are not topic defaults, including the alterable settings, ordered by
/// name.
pub static BROKER_CONFIGS: LazyLock<Vec<TopicConfig>> = LazyLock::new(|| {
    let defaults = Config::default();
    let settings = SETTINGS.iter().filter(|setting| setting.is_alterable);
    let settings = settings.map(|setting| {
        let default = setting.value(&defaults).leak();
        row(
            "",
            setting.key,
            kind(setting),
            default,
            Support::Acts,
            setting.help,
        )
    });
    let mut all: Vec<_> = ONLY_ALTERED.iter().copied().chain(settings).collect();
    all.sort_by_key(|row| row.broker_name);
    all
});

fn kind(setting: &Setting) -> Kind {
    let min = setting.min.unwrap_or_default();
    match setting.value_type {
        ValueType::Int => Kind::Int(min as i64, i64::MAX),
        ValueType::Long => Kind::Long(min as i64, i64::MAX),
        ValueType::Double => {
            Kind::Double(min as f64, setting.max.map_or(f64::MAX, |max| max as f64))
        }
        ValueType::Boolean => Kind::Boolean,
        ValueType::String | ValueType::List | ValueType::Password => Kind::List,
    }
}

#[rustfmt::skip]
const ONLY_ALTERED: &[TopicConfig] = {
    use Kind::{Boolean, Long, Words};
    use Support::{Acts, NoEffect};
    &[
        row("", QUORUM_AUTO_JOIN, Boolean, "true", Acts,
            "Whether the controller selects the metadata voters automatically: 3 voters for 3 or \
             4 brokers, and 5 voters for 5 or more."),
        row("", CORDONED, Words(&["", "*"]), "", Acts,
            "Set to * to cordon the broker: it keeps its replicas but gets no new ones. A broker \
             has one data directory, so it can't be cordoned in part."),
        row("", FILL, Boolean, "false", Acts,
            "If true, the broker is new or has lost its replicas, and the balancer moves replicas \
             to it. If explicitly false, an operator has emptied the broker, and the balancer \
             leaves it empty."),
        row("", "follower.replication.throttled.rate", Long(0, i64::MAX), LONG_MAX, Acts,
            "Maximum bytes per second that this broker receives for throttled replicas that are \
             catching up."),
        row("", "leader.replication.throttled.rate", Long(0, i64::MAX), LONG_MAX, Acts,
            "Maximum bytes per second that this broker sends to throttled replicas that are \
             catching up."),
        row("", "replica.alter.log.dirs.io.max.bytes.per.second", Long(0, i64::MAX), LONG_MAX,
            NoEffect("a broker has one data directory"), "Bytes per second that are moved between data directories."),
    ]
};

/// Finds a dynamic broker config by name, including the broker defaults of topic configs.
pub fn by_broker_name(name: &str) -> Option<&'static TopicConfig> {
    (TOPIC_CONFIGS.iter().chain(&*BROKER_CONFIGS)).find(|config| config.broker_name == name)
}
