//! Effective configs of a topic.

use drave_config::Config;
use drave_config::dynamic::{
    ERASURE_LAG, ERASURE_LAG_MS_MIN, KEY_SCHEMA_VALIDATION, KEY_SUBJECT_STRATEGY,
    RECORD_NAME_STRATEGY, TOPIC_RECORD_NAME_STRATEGY, VALUE_SCHEMA_VALIDATION,
    VALUE_SUBJECT_STRATEGY,
};
use drave_config::limits::FETCH_BYTES_MAX;
use drave_protocol::compress::Compression;
use drave_protocol::conditional_append;

use super::{COMPACT, split, topic_config, topic_values};
use crate::state::image::{Image, Topic};
use crate::state::retention_holds::Holds;

/// `message.timestamp.type`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampType {
    /// The producer sets the timestamp.
    CreateTime,
    /// The leader sets the timestamp when it appends the batch.
    LogAppendTime,
}

/// How a topic treats a produced record that has the header of a conditional append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conditions {
    /// The topic sets `conditional.append.enable` to `true`.
    Checked,
    /// The topic sets the config to `false`, so the header is ordinary data.
    Ignored,
    /// The topic does not set the config. The writer may rely on a check, so the record is refused.
    Refused,
}

/// How schema validation names the subject of a key or value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SubjectStrategy {
    /// `TopicNameStrategy`: `TOPIC-key` or `TOPIC-value`.
    Topic,
    /// `RecordNameStrategy`: the full name of the record type.
    Record,
    /// `TopicRecordNameStrategy`: `TOPIC-RECORD`.
    TopicAndRecord,
}

impl SubjectStrategy {
    fn of(class: &str) -> SubjectStrategy {
        match class {
            RECORD_NAME_STRATEGY => SubjectStrategy::Record,
            TOPIC_RECORD_NAME_STRATEGY => SubjectStrategy::TopicAndRecord,
            _ => SubjectStrategy::Topic,
        }
    }
}

/// Configs of a compacted topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// `min.cleanable.dirty.ratio`, in millionths.
    pub dirty_millionths_min: u64,
    /// `min.compaction.lag.ms`
    pub lag_ms_min: i64,
    /// `max.compaction.lag.ms`
    pub lag_ms_max: i64,
    /// `delete.retention.ms`
    pub delete_retention_ms: i64,
    /// `segment.bytes`
    pub segment_bytes: u64,
    /// `segment.ms`
    pub segment_ms: i64,
}

/// How far a log may exceed its retention before the excess is deleted.
///
/// Kafka deletes whole segments. If the log start offset moved continuously, a consumer that was
/// reset to it would find its offset deleted, and by default skip to the end of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetentionStep {
    /// `segment.ms`, up to a quarter of `retention.ms`.
    pub ms: i64,
    /// `segment.bytes`, up to a quarter of `retention.bytes`.
    pub bytes: u64,
}

/// Configs of a topic whose records are copied to remote storage. `None` means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tiering {
    /// `local.retention.ms`
    pub local_retention_ms: Option<i64>,
    /// `local.retention.bytes`
    pub local_retention_bytes: Option<i64>,
    /// `remote.copy.lag.ms`. A record is copied when it has reached either lag.
    pub copy_lag_ms: Option<i64>,
    /// `remote.copy.lag.bytes`
    pub copy_lag_bytes: Option<i64>,
}

/// A topic's use of tiered storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemoteStorage {
    /// `remote.storage.enable` is false, or the topic is compacted.
    Disabled,
    /// Like `Disabled`, but the records that are not local are deleted.
    Deleted,
    /// `remote.log.copy.disable` is true: no more records leave the local disks.
    ReadOnly,
    /// Old records move to remote storage.
    Tiered(Tiering),
}

impl RemoteStorage {
    /// Whether `remote.storage.enable` is in effect.
    pub fn is_enabled(self) -> bool {
        matches!(self, RemoteStorage::ReadOnly | RemoteStorage::Tiered(_))
    }

    /// The configs, if old records move to remote storage.
    pub fn tiering(self) -> Option<Tiering> {
        match self {
            RemoteStorage::Tiered(tiering) => Some(tiering),
            _ => None,
        }
    }
}

impl Tiering {
    fn of(number: impl Fn(&str) -> i64) -> Tiering {
        // Each config's minimum (-2 or -1) means that it inherits another config's value.
        let or = |name, lowest, other| {
            Some(number(name))
                .filter(|it| *it != lowest)
                .unwrap_or(other)
        };
        let limit = |value: i64| Some(value).filter(|it| *it >= 0);
        let local_ms = or("local.retention.ms", -2, number("retention.ms"));
        let local_bytes = or("local.retention.bytes", -2, number("retention.bytes"));
        Tiering {
            local_retention_ms: limit(local_ms),
            local_retention_bytes: limit(local_bytes),
            copy_lag_ms: limit(or("remote.copy.lag.ms", -1, local_ms)),
            copy_lag_bytes: limit(or("remote.copy.lag.bytes", -1, local_bytes)),
        }
    }
}

/// Effective configs of a topic. Valid until the topic's or the brokers' dynamic configs change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicSettings {
    /// `max.message.bytes`
    pub max_message_bytes: usize,
    /// `max.decompressed.message.bytes`
    pub max_decompressed_record_bytes: u64,
    /// `compression.type` with its level; `None` for `producer`.
    pub compression: Option<Compression>,
    /// `message.timestamp.type`
    pub timestamp_type: TimestampType,
    /// How far a record's timestamp may be behind the broker's clock, in ms.
    pub timestamp_before_max_ms: i64,
    /// How far a record's timestamp may be ahead of the broker's clock, in ms.
    pub timestamp_after_max_ms: i64,
    /// Compaction settings, or `None` if the log is not compacted.
    pub compaction: Option<Compaction>,
    /// `erasure.lag.ms`. Unless the topic sets it, `max.compaction.lag.ms` can shorten it.
    pub erasure_lag_ms: i64,
    /// Whether `cleanup.policy` includes `delete`.
    pub deletes: bool,
    /// Age in ms above which records are deleted; `None` for no limit.
    pub retention_ms: Option<i64>,
    /// Size of a partition above which records are deleted; `None` for no limit.
    pub retention_bytes: Option<i64>,
    /// The steps in which retention deletes records.
    pub retention_step: RetentionStep,
    /// The holds that delay retention.
    pub holds: Holds,
    /// `min.insync.replicas`
    pub min_insync_replicas: usize,
    /// The use of tiered storage.
    pub remote: RemoteStorage,
    /// `conditional.append.enable`
    pub conditions: Conditions,
    /// Set if the schema ids of keys are validated.
    pub key_schemas: Option<SubjectStrategy>,
    /// Set if the schema ids of values are validated.
    pub value_schemas: Option<SubjectStrategy>,
}

impl TopicSettings {
    /// The number of live replicas that acks=all requires: `min.insync.replicas`, capped at
    /// `replicas`.
    pub fn replicas_needed(&self, replicas: usize) -> usize {
        self.min_insync_replicas.min(replicas)
    }

    /// The number of replicas that must sync a record before consumers see it; 0 if Raft's majority
    /// is enough.
    pub fn replicas_awaited(&self, replicas: usize) -> usize {
        let needed = self.replicas_needed(replicas);
        if needed > replicas / 2 + 1 { needed } else { 0 }
    }

    /// Resolves each config in this order: topic, broker, cluster, static configuration, default.
    pub fn of(topic: &Topic, image: &Image, config: &Config) -> Self {
        let text = |name: &str| valid_value(name, topic, image, config);
        let number = |name: &str| -> i64 {
            text(name)
                .and_then(|value| value.parse().ok())
                .unwrap_or_default()
        };
        let word = text("compression.type");
        let compression = match word.as_deref() {
            Some("uncompressed") => Some(Compression::Uncompressed),
            Some("gzip") => Some(Compression::Gzip(
                number("compression.gzip.level").try_into().ok(),
            )),
            Some("snappy") => Some(Compression::Snappy),
            Some("lz4") => Some(Compression::Lz4(number("compression.lz4.level") as u32)),
            Some("zstd") => Some(Compression::Zstd(number("compression.zstd.level") as i32)),
            _ => None,
        };
        let append_time =
            text("message.timestamp.type").is_some_and(|value| value == "LogAppendTime");
        let policy = text("cleanup.policy").unwrap_or_default();
        let has = |word| split(&policy).any(|policy| policy == word);
        let dirty_ratio = text("min.cleanable.dirty.ratio");
        let dirty_ratio = dirty_ratio.and_then(|value| value.parse::<f64>().ok());
        let compaction = has(COMPACT).then(|| Compaction {
            dirty_millionths_min: (dirty_ratio.unwrap_or_default() * 1e6) as u64,
            lag_ms_min: number("min.compaction.lag.ms"),
            lag_ms_max: number("max.compaction.lag.ms"),
            delete_retention_ms: number("delete.retention.ms"),
            segment_bytes: number("segment.bytes") as u64,
            segment_ms: number("segment.ms"),
        });
        let limit = |name| Some(number(name)).filter(|limit| *limit >= 0 && has("delete"));
        let step = |segment, total| number(segment).min(limit(total).unwrap_or(i64::MAX) / 4);
        let flag = |name| text(name).is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let remote = match flag("remote.storage.enable") {
            false if flag("remote.log.delete.on.disable") => RemoteStorage::Deleted,
            false => RemoteStorage::Disabled,
            true if compaction.is_some() => RemoteStorage::Disabled,
            true if flag("remote.log.copy.disable") => RemoteStorage::ReadOnly,
            true => RemoteStorage::Tiered(Tiering::of(number)),
        };
        let schemas = |switch: &'static str, strategy: &'static str| {
            let class = flag(switch).then_some(strategy).and_then(text);
            class.map(|class| SubjectStrategy::of(&class))
        };
        let conditions = match flag(conditional_append::TOPIC_CONFIG) {
            true => Conditions::Checked,
            false if topic.configs.contains_key(conditional_append::TOPIC_CONFIG) => {
                Conditions::Ignored
            }
            false => Conditions::Refused,
        };
        Self {
            remote,
            conditions,
            key_schemas: schemas(KEY_SCHEMA_VALIDATION, KEY_SUBJECT_STRATEGY),
            value_schemas: schemas(VALUE_SCHEMA_VALIDATION, VALUE_SUBJECT_STRATEGY),
            max_message_bytes: FETCH_BYTES_MAX.min(number("max.message.bytes") as usize),
            max_decompressed_record_bytes: number("max.decompressed.message.bytes") as u64,
            compression,
            timestamp_type: if append_time {
                TimestampType::LogAppendTime
            } else {
                TimestampType::CreateTime
            },
            timestamp_before_max_ms: number("message.timestamp.before.max.ms"),
            timestamp_after_max_ms: number("message.timestamp.after.max.ms"),
            compaction,
            erasure_lag_ms: number(ERASURE_LAG),
            deletes: has("delete"),
            retention_ms: limit("retention.ms"),
            retention_bytes: limit("retention.bytes"),
            retention_step: RetentionStep {
                ms: step("segment.ms", "retention.ms"),
                bytes: step("segment.bytes", "retention.bytes") as u64,
            },
            holds: Holds::of(&topic.configs),
            min_insync_replicas: number("min.insync.replicas") as usize,
        }
    }
}

/// The erasure lag that `max.compaction.lag.ms` implies for a compacted topic. It is at least 1 day,
/// because each erasure rewrites tables that all topics share. Only the topics that were created at
/// feature level 14 keep the shorter deadlines that they were promised.
pub(super) fn implied_erasure_lag_ms(topic: &Topic, image: &Image, config: &Config) -> Option<i64> {
    let text = |name| valid_value(name, topic, image, config);
    split(&text("cleanup.policy")?).find(|it| *it == COMPACT)?;
    let compaction_lag_ms: i64 = text("max.compaction.lag.ms")?.parse().ok()?;
    let group = topic.partitions.first().map_or(u64::MAX, |it| it.group);
    let is_exempt = (image.first_erasure_group..image.first_lag_floor_group).contains(&group);
    let floor_ms = if is_exempt {
        ERASURE_LAG_MS_MIN
    } else {
        24 * 60 * 60 * 1_000
    };
    Some(compaction_lag_ms.saturating_mul(2).max(floor_ms))
}

fn valid_value(name: &str, topic: &Topic, image: &Image, config: &Config) -> Option<String> {
    let row = topic_config(name).expect("the config is in the table");
    let values = topic_values(row, Some(topic), image, config).into_iter();
    values
        .map(|it| it.1)
        .find(|it| row.kind.fault(it).is_none())
}
