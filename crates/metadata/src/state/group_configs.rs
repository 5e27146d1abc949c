//! Per-group configs, for consumer groups with broker-side assignment, share groups and streams
//! groups.

mod bounds;
mod offset_reset;

use std::collections::BTreeSet;

use drave_config::Config;
use drave_config::dynamic::split;
use kafka_protocol::ResponseError;

pub use self::bounds::Bounds;
pub use self::offset_reset::OffsetReset;
use crate::state::command::Refusal;
use crate::state::image::Image;
use crate::state::names::topic_name_fault;

/// `consumer.session.timeout.ms`
pub const SESSION_TIMEOUT_MS: &str = "consumer.session.timeout.ms";
/// `consumer.assignment.interval.ms`
pub const ASSIGNMENT_INTERVAL_MS: &str = "consumer.assignment.interval.ms";
/// `consumer.assignor.offload.enable`
pub const ASSIGNOR_OFFLOAD: &str = "consumer.assignor.offload.enable";
/// `consumer.heartbeat.interval.ms`
pub const HEARTBEAT_INTERVAL_MS: &str = "consumer.heartbeat.interval.ms";
/// `consumer.paused`
pub const PAUSED: &str = "consumer.paused";
/// `errors.deadletterqueue.topic.name`
pub const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
/// `errors.deadletterqueue.copy.record.enable`
pub const DEAD_LETTER_COPIES: &str = "errors.deadletterqueue.copy.record.enable";
/// `share.session.timeout.ms`
pub const SHARE_SESSION_TIMEOUT_MS: &str = "share.session.timeout.ms";
/// `share.assignment.interval.ms`
pub const SHARE_ASSIGNMENT_INTERVAL_MS: &str = "share.assignment.interval.ms";
/// `share.assignor.offload.enable`
pub const SHARE_ASSIGNOR_OFFLOAD: &str = "share.assignor.offload.enable";
/// `share.heartbeat.interval.ms`
pub const SHARE_HEARTBEAT_INTERVAL_MS: &str = "share.heartbeat.interval.ms";
/// `share.record.lock.duration.ms`
pub const SHARE_LOCK_MS: &str = "share.record.lock.duration.ms";
/// `share.delivery.count.limit`
pub const SHARE_DELIVERIES_MAX: &str = "share.delivery.count.limit";
/// `share.partition.max.record.locks`
pub const SHARE_LOCKS_MAX: &str = "share.partition.max.record.locks";
/// `share.auto.offset.reset`
pub const SHARE_OFFSET_RESET: &str = "share.auto.offset.reset";
/// `share.isolation.level`
pub const SHARE_ISOLATION_LEVEL: &str = "share.isolation.level";
/// `share.renew.acknowledge.enable`
pub const SHARE_RENEWAL: &str = "share.renew.acknowledge.enable";
/// `share.retry.backoff.ms`
pub const SHARE_BACKOFF_MS: &str = "share.retry.backoff.ms";
/// `share.retry.backoff.max.ms`
pub const SHARE_BACKOFF_MAX_MS: &str = "share.retry.backoff.max.ms";
/// The default of [`SHARE_BACKOFF_MAX_MS`]: 15 minutes.
pub const SHARE_BACKOFF_MAX_MS_DEFAULT: i32 = 900_000;
/// `share.ordering`
pub const SHARE_ORDERING: &str = "share.ordering";
/// The [`SHARE_ORDERING`] that delivers the records of each key in order.
pub const BY_KEY: &str = "key";
/// `share.delivery.time`
pub const SHARE_DELIVERY_TIME: &str = "share.delivery.time";
/// The [`SHARE_DELIVERY_TIME`] that delays each record until its timestamp.
pub const BY_TIMESTAMP: &str = "timestamp";
/// `streams.session.timeout.ms`
pub const STREAMS_SESSION_TIMEOUT_MS: &str = "streams.session.timeout.ms";
/// `streams.assignment.interval.ms`
pub const STREAMS_ASSIGNMENT_INTERVAL_MS: &str = "streams.assignment.interval.ms";
/// `streams.assignor.offload.enable`
pub const STREAMS_ASSIGNOR_OFFLOAD: &str = "streams.assignor.offload.enable";
/// `streams.heartbeat.interval.ms`
pub const STREAMS_HEARTBEAT_INTERVAL_MS: &str = "streams.heartbeat.interval.ms";
/// `streams.task.offset.interval.ms`
pub const STREAMS_OFFSET_INTERVAL_MS: &str = "streams.task.offset.interval.ms";
/// `streams.num.standby.replicas`
pub const STREAMS_STANDBYS: &str = "streams.num.standby.replicas";
/// `streams.num.warmup.replicas`
pub const STREAMS_WARMUPS: &str = "streams.num.warmup.replicas";
/// `streams.initial.rebalance.delay.ms`
pub const STREAMS_INITIAL_DELAY_MS: &str = "streams.initial.rebalance.delay.ms";
/// `streams.rack.aware.assignment.tags`
pub const STREAMS_TAGS: &str = "streams.rack.aware.assignment.tags";
/// `streams.acceptable.recovery.lag`
pub const STREAMS_RECOVERY_LAG: &str = "streams.acceptable.recovery.lag";
const STREAMS_RECOVERY_LAG_DEFAULT: i64 = 10_000;
const STREAMS_ASSIGNOR: &str = "streams.assignor.name";
/// The only task assignor of streams groups.
pub const STICKY: &str = "sticky";
/// The isolation level that omits the records of aborted transactions.
pub const READ_COMMITTED: &str = "read_committed";

/// Kafka describes these configs only if they are set.
pub const OMITTED_BY_DEFAULT: [&str; 6] = [
    ASSIGNOR_OFFLOAD,
    SHARE_ASSIGNOR_OFFLOAD,
    STREAMS_ASSIGNOR_OFFLOAD,
    STREAMS_WARMUPS,
    STREAMS_OFFSET_INTERVAL_MS,
    STREAMS_RECOVERY_LAG,
];

/// The source of a config's default value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupDefault {
    /// The value of this numeric broker setting.
    Setting(&'static str),
    /// A fixed string.
    Text(&'static str),
    /// A fixed 32-bit integer.
    Int(i32),
    /// A fixed 64-bit integer.
    Long(i64),
    /// A fixed boolean.
    Switch(bool),
}

/// A config of a group.
pub struct GroupConfig {
    /// Kafka's name of the config.
    pub name: &'static str,
    /// The value for groups that do not set the config.
    pub default: GroupDefault,
    /// Description for DescribeConfigs.
    pub doc: &'static str,
}

const ASSIGNOR_OFFLOAD_DOC: &str = "Whether the assignor runs on a background thread. Has no \
    effect in drave: the coordinator computes assignments itself.";

/// All configs of groups, in order of their names.
pub const GROUP_CONFIGS: &[GroupConfig] = &[
    GroupConfig {
        name: ASSIGNMENT_INTERVAL_MS,
        default: GroupDefault::Setting("group.consumer.assignment.interval.ms"),
        doc: "Minimum time between two target assignments of the consumer group.",
    },
    GroupConfig {
        name: ASSIGNOR_OFFLOAD,
        default: GroupDefault::Switch(true),
        doc: ASSIGNOR_OFFLOAD_DOC,
    },
    GroupConfig {
        name: HEARTBEAT_INTERVAL_MS,
        default: GroupDefault::Setting("group.consumer.heartbeat.interval.ms"),
        doc: "Heartbeat interval for the members of the consumer group.",
    },
    GroupConfig {
        name: PAUSED,
        default: GroupDefault::Switch(false),
        doc: "Whether the share group is paused. Its members stay in the group, but receive no \
            records. Other groups cannot be paused.",
    },
    GroupConfig {
        name: SESSION_TIMEOUT_MS,
        default: GroupDefault::Setting("group.consumer.session.timeout.ms"),
        doc: "Session timeout: a member of the consumer group that sends no heartbeat for this \
            long is removed.",
    },
    GroupConfig {
        name: DEAD_LETTER_COPIES,
        default: GroupDefault::Switch(false),
        doc: "Whether dead-letter records include the key and value of the original record. If \
            false, they only identify the original.",
    },
    GroupConfig {
        name: DEAD_LETTER_TOPIC,
        default: GroupDefault::Text(""),
        doc: "Dead-letter queue topic for records that the share group can't process. If empty, \
            such records are dropped.",
    },
    GroupConfig {
        name: SHARE_ASSIGNMENT_INTERVAL_MS,
        default: GroupDefault::Setting("group.share.assignment.interval.ms"),
        doc: "Minimum time between two target assignments of the share group.",
    },
    GroupConfig {
        name: SHARE_ASSIGNOR_OFFLOAD,
        default: GroupDefault::Switch(true),
        doc: ASSIGNOR_OFFLOAD_DOC,
    },
    GroupConfig {
        name: SHARE_OFFSET_RESET,
        default: GroupDefault::Text("latest"),
        doc: "Initial offset of the share group: earliest, latest, or by_duration: followed by an \
            ISO 8601 duration.",
    },
    GroupConfig {
        name: SHARE_DELIVERIES_MAX,
        default: GroupDefault::Setting("group.share.delivery.count.limit"),
        doc: "Maximum number of delivery attempts for a record in the share group.",
    },
    GroupConfig {
        name: SHARE_DELIVERY_TIME,
        default: GroupDefault::Text("immediate"),
        doc: "When the share group delivers a record: immediate, or timestamp to delay each \
            record until its timestamp.",
    },
    GroupConfig {
        name: SHARE_HEARTBEAT_INTERVAL_MS,
        default: GroupDefault::Setting("group.share.heartbeat.interval.ms"),
        doc: "Heartbeat interval for the members of the share group.",
    },
    GroupConfig {
        name: SHARE_ISOLATION_LEVEL,
        default: GroupDefault::Text("read_uncommitted"),
        doc: "Isolation level of the share group: read_uncommitted delivers records of open and \
            aborted transactions, and read_committed does not.",
    },
    GroupConfig {
        name: SHARE_ORDERING,
        default: GroupDefault::Text("none"),
        doc: "Delivery order of the share group: none, or key to delay each record until all \
            earlier records of its key in the partition are settled.",
    },
    GroupConfig {
        name: SHARE_LOCKS_MAX,
        default: GroupDefault::Setting("group.share.partition.max.record.locks"),
        doc: "Maximum number of records per partition that the share group's members can have \
            acquired at the same time.",
    },
    GroupConfig {
        name: SHARE_LOCK_MS,
        default: GroupDefault::Setting("group.share.record.lock.duration.ms"),
        doc: "Duration of a share group member's acquisition lock on a record.",
    },
    GroupConfig {
        name: SHARE_RENEWAL,
        default: GroupDefault::Switch(true),
        doc: "Whether members of the share group can renew their acquisition locks.",
    },
    GroupConfig {
        name: SHARE_BACKOFF_MAX_MS,
        default: GroupDefault::Int(SHARE_BACKOFF_MAX_MS_DEFAULT),
        doc: "The retry backoff of the share group stops doubling at this value.",
    },
    GroupConfig {
        name: SHARE_BACKOFF_MS,
        default: GroupDefault::Int(0),
        doc: "How long a released or expired record waits before its second delivery. The wait \
            doubles with each further delivery. 0 disables the backoff.",
    },
    GroupConfig {
        name: SHARE_SESSION_TIMEOUT_MS,
        default: GroupDefault::Setting("group.share.session.timeout.ms"),
        doc: "Session timeout: a member of the share group that sends no heartbeat for this long \
            is removed.",
    },
    GroupConfig {
        name: STREAMS_RECOVERY_LAG,
        default: GroupDefault::Long(STREAMS_RECOVERY_LAG_DEFAULT),
        doc: "Recovery lag that heartbeat responses report to the members of the streams group. \
            It does not affect task assignment, which has no warm-up tasks.",
    },
    GroupConfig {
        name: STREAMS_ASSIGNMENT_INTERVAL_MS,
        default: GroupDefault::Setting("group.streams.assignment.interval.ms"),
        doc: "Minimum time between two target assignments of the streams group.",
    },
    GroupConfig {
        name: STREAMS_ASSIGNOR,
        default: GroupDefault::Text(STICKY),
        doc: "Task assignor of the streams group. The only assignor is sticky.",
    },
    GroupConfig {
        name: STREAMS_ASSIGNOR_OFFLOAD,
        default: GroupDefault::Switch(true),
        doc: ASSIGNOR_OFFLOAD_DOC,
    },
    GroupConfig {
        name: STREAMS_HEARTBEAT_INTERVAL_MS,
        default: GroupDefault::Setting("group.streams.heartbeat.interval.ms"),
        doc: "Heartbeat interval for the members of the streams group.",
    },
    GroupConfig {
        name: STREAMS_INITIAL_DELAY_MS,
        default: GroupDefault::Setting("group.streams.initial.rebalance.delay.ms"),
        doc: "How long a previously empty streams group waits for more members before it assigns \
            tasks.",
    },
    GroupConfig {
        name: STREAMS_STANDBYS,
        default: GroupDefault::Setting("group.streams.num.standby.replicas"),
        doc: "Number of standby replicas of each stateful task. They run on other instances than \
            the active task.",
    },
    GroupConfig {
        name: STREAMS_WARMUPS,
        default: GroupDefault::Int(2),
        doc: "Maximum number of warm-up tasks of the streams group. Has no effect in drave: the \
            sticky assignor has no warm-up tasks.",
    },
    GroupConfig {
        name: STREAMS_TAGS,
        default: GroupDefault::Text(""),
        doc: "Comma-separated client tags for rack-aware assignment. A task and its standby \
            replicas are spread over different values of these tags.",
    },
    GroupConfig {
        name: STREAMS_SESSION_TIMEOUT_MS,
        default: GroupDefault::Setting("group.streams.session.timeout.ms"),
        doc: "Session timeout: a member of the streams group that sends no heartbeat for this \
            long is removed.",
    },
    GroupConfig {
        name: STREAMS_OFFSET_INTERVAL_MS,
        default: GroupDefault::Setting("group.streams.task.offset.interval.ms"),
        doc: "Interval at which the members of the streams group report their task offsets.",
    },
];

/// Returns the value that is set for a group's config.
pub fn text<'a>(image: &'a Image, group: &str, name: &str) -> Option<&'a str> {
    let configs = image.group_configs.get(group)?;
    configs.get(name).map(String::as_str)
}

/// Whether any group has its own value for a config.
pub fn is_set_anywhere(image: &Image, name: &str) -> bool {
    let mut groups = image.group_configs.values();
    groups.any(|configs| configs.contains_key(name))
}

/// Whether a config is true for a group. It is false unless it is set.
pub fn is_on(image: &Image, group: &str, name: &str) -> bool {
    text(image, group, name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// A streams group's `streams.acceptable.recovery.lag`.
pub fn acceptable_recovery_lag(image: &Image, group: &str) -> i64 {
    let set = text(image, group, STREAMS_RECOVERY_LAG).and_then(|value| value.parse().ok());
    set.unwrap_or(STREAMS_RECOVERY_LAG_DEFAULT)
}

/// Completes "the dead-letter topic ..." if no dead-letter topic can have this name.
pub fn dead_letter_name_fault(name: &str, config: &Config) -> Option<String> {
    let prefix = &config.errors_deadletterqueue_topic_name_prefix;
    if !name.starts_with(prefix.as_str()) {
        let setting = "errors.deadletterqueue.topic.name.prefix";
        return Some(format!(
            "must begin with '{prefix}' (the broker's {setting})"
        ));
    }
    (name.starts_with("__") || topic_name_fault(name).is_some())
        .then(|| "has an invalid name".into())
}

/// Checks the name of a config and its value.
pub fn check(name: &str, value: &str) -> Result<(), Refusal> {
    let invalid = |message: String| Err(Refusal::new(ResponseError::InvalidConfig, message));
    if !GROUP_CONFIGS.iter().any(|config| config.name == name) {
        return invalid(format!("Unknown group config name: {name}"));
    }
    let (is_valid, rule) = match name {
        SHARE_OFFSET_RESET => (
            OffsetReset::parse(value).is_some(),
            "must be earliest, latest, or by_duration: followed by a duration such as PT1H",
        ),
        SHARE_ISOLATION_LEVEL => (
            [READ_COMMITTED, "read_uncommitted"].contains(&value),
            "must be read_committed or read_uncommitted",
        ),
        SHARE_ORDERING => (["none", BY_KEY].contains(&value), "must be none or key"),
        SHARE_DELIVERY_TIME => (
            ["immediate", BY_TIMESTAMP].contains(&value),
            "must be immediate or timestamp",
        ),
        STREAMS_TAGS => {
            let mut seen = BTreeSet::new();
            let are_distinct = split(value).all(|tag| !tag.is_empty() && seen.insert(tag));
            (
                value.is_empty() || are_distinct,
                "a tag must not be empty or repeated",
            )
        }
        STREAMS_ASSIGNOR => (
            value == STICKY,
            &*format!("'{value}' is not a registered task assignor; use {STICKY}"),
        ),
        STREAMS_RECOVERY_LAG => (
            value.parse::<i64>().is_ok_and(|number| number >= 0),
            "must be an integer of at least 0",
        ),
        DEAD_LETTER_TOPIC => (
            !value.starts_with("__"),
            "the topic name must not start with __",
        ),
        DEAD_LETTER_COPIES
        | PAUSED
        | SHARE_RENEWAL
        | ASSIGNOR_OFFLOAD
        | SHARE_ASSIGNOR_OFFLOAD
        | STREAMS_ASSIGNOR_OFFLOAD => (
            ["true", "false"].contains(&value.to_ascii_lowercase().as_str()),
            "must be true or false",
        ),
        STREAMS_STANDBYS
        | STREAMS_WARMUPS
        | STREAMS_INITIAL_DELAY_MS
        | SHARE_BACKOFF_MS
        | ASSIGNMENT_INTERVAL_MS
        | SHARE_ASSIGNMENT_INTERVAL_MS
        | STREAMS_ASSIGNMENT_INTERVAL_MS => (
            value.parse::<i32>().is_ok_and(|number| number >= 0),
            "must be an integer of at least 0",
        ),
        _ => (
            value.parse::<i32>().is_ok_and(|number| number >= 1),
            "must be an integer of at least 1",
        ),
    };
    if is_valid {
        Ok(())
    } else {
        invalid(format!("Invalid value {value} for {name}: {rule}."))
    }
}
