//! The allowed range of each per-group timeout, interval and limit, derived from the broker's
//! settings.

use super::Config;

/// The minimum, the broker's default value, and the maximum.
pub type Range = [u32; 3];

/// The maximum of an unbounded range: the largest value of a config.
pub const NO_MAX: u32 = i32::MAX as u32;

/// A group config, and a function that derives its range from the broker's settings.
type Ranged = (&'static str, fn(&Config) -> Range);

/// The configs of groups that have a range.
pub const GROUP_RANGES: [Ranged; 16] = [
    ("consumer.assignment.interval.ms", |config| {
        [
            config.group_consumer_min_assignment_interval_ms,
            config.group_consumer_assignment_interval_ms,
            config.group_consumer_max_assignment_interval_ms,
        ]
    }),
    ("consumer.session.timeout.ms", |config| {
        [
            config.group_consumer_min_session_timeout_ms,
            config.group_consumer_session_timeout_ms,
            config.group_consumer_max_session_timeout_ms,
        ]
    }),
    ("consumer.heartbeat.interval.ms", |config| {
        [
            config.group_consumer_min_heartbeat_interval_ms,
            config.group_consumer_heartbeat_interval_ms,
            config.group_consumer_max_heartbeat_interval_ms,
        ]
    }),
    ("share.assignment.interval.ms", |config| {
        [
            config.group_share_min_assignment_interval_ms,
            config.group_share_assignment_interval_ms,
            config.group_share_max_assignment_interval_ms,
        ]
    }),
    ("share.session.timeout.ms", |config| {
        [
            config.group_share_min_session_timeout_ms,
            config.group_share_session_timeout_ms,
            config.group_share_max_session_timeout_ms,
        ]
    }),
    ("share.heartbeat.interval.ms", |config| {
        [
            config.group_share_min_heartbeat_interval_ms,
            config.group_share_heartbeat_interval_ms,
            config.group_share_max_heartbeat_interval_ms,
        ]
    }),
    ("share.record.lock.duration.ms", |config| {
        [
            config.group_share_min_record_lock_duration_ms,
            config.group_share_record_lock_duration_ms,
            config.group_share_max_record_lock_duration_ms,
        ]
    }),
    ("share.delivery.count.limit", |config| {
        [
            config.group_share_min_delivery_count_limit.into(),
            config.group_share_delivery_count_limit.into(),
            config.group_share_max_delivery_count_limit.into(),
        ]
    }),
    ("share.partition.max.record.locks", |config| {
        [
            config.group_share_min_partition_max_record_locks,
            config.group_share_partition_max_record_locks,
            config.group_share_max_partition_max_record_locks,
        ]
    }),
    ("streams.assignment.interval.ms", |config| {
        [
            config.group_streams_min_assignment_interval_ms,
            config.group_streams_assignment_interval_ms,
            config.group_streams_max_assignment_interval_ms,
        ]
    }),
    ("streams.session.timeout.ms", |config| {
        [
            config.group_streams_min_session_timeout_ms,
            config.group_streams_session_timeout_ms,
            config.group_streams_max_session_timeout_ms,
        ]
    }),
    ("streams.heartbeat.interval.ms", |config| {
        [
            config.group_streams_min_heartbeat_interval_ms,
            config.group_streams_heartbeat_interval_ms,
            config.group_streams_max_heartbeat_interval_ms,
        ]
    }),
    ("streams.task.offset.interval.ms", |config| {
        [
            config.group_streams_min_task_offset_interval_ms,
            config.group_streams_task_offset_interval_ms,
            NO_MAX,
        ]
    }),
    ("streams.num.standby.replicas", |config| {
        [
            0,
            config.group_streams_num_standby_replicas.into(),
            config.group_streams_max_standby_replicas.into(),
        ]
    }),
    ("streams.num.warmup.replicas", |_| [0, 2, 20]),
    ("streams.initial.rebalance.delay.ms", |config| {
        [0, config.group_streams_initial_rebalance_delay_ms, NO_MAX]
    }),
];

/// The session timeout and heartbeat interval configs of each group type. The timeout must exceed
/// the interval.
pub const SESSIONS_AND_HEARTBEATS: [[&str; 2]; 3] = [
    [
        "consumer.session.timeout.ms",
        "consumer.heartbeat.interval.ms",
    ],
    ["share.session.timeout.ms", "share.heartbeat.interval.ms"],
    [
        "streams.session.timeout.ms",
        "streams.heartbeat.interval.ms",
    ],
];

impl Config {
    /// Reports an empty range, or a session timeout that does not exceed its heartbeat interval.
    pub(crate) fn group_settings_error(&self) -> Option<String> {
        let ranges = GROUP_RANGES.map(|(name, range)| (name, range(self)));
        let empty = ranges.iter().find(|(_, [min, _, max])| min > max);
        if let Some((kind, rest)) = empty.and_then(|(name, _)| name.split_once('.')) {
            return Some(format!(
                "group.{kind}.min.{rest} is larger than group.{kind}.max.{rest}"
            ));
        }
        let own = |name| {
            let mut ranges = ranges.iter();
            ranges
                .find(|(known, _)| *known == name)
                .map(|(_, [_, own, _])| own)
        };
        let mut pairs = SESSIONS_AND_HEARTBEATS.into_iter();
        let [session, heartbeat] = pairs.find(|names| own(names[0]) <= own(names[1]))?;
        Some(format!(
            "group.{session} must be greater than group.{heartbeat}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::load;

    #[test]
    fn inconsistent_group_timeouts_are_refused() {
        let refused = |flags: &[&str]| load(None, flags).unwrap_err().to_string();
        let error = refused(&["--group-share-min-session-timeout-ms", "70000"]);
        let expected =
            "group.share.min.session.timeout.ms is larger than group.share.max.session.timeout.ms";
        assert!(error.contains(expected), "{error}");
        let error = refused(&["--group-consumer-session-timeout-ms", "5000"]);
        let expected = "group.consumer.session.timeout.ms must be greater than group.consumer.heartbeat.interval.ms";
        assert!(error.contains(expected), "{error}");
        let error = refused(&["--group-share-min-assignment-interval-ms", "20000"]);
        assert!(
            error.contains("is larger than group.share.max.assignment"),
            "{error}"
        );
        let shorter = ["--group-consumer-session-timeout-ms", "6000"];
        load(None, &shorter).unwrap();
    }
}
