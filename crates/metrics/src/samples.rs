//! Builds labelled samples from a snapshot, for the rows of [`super::series`].

use std::borrow::Cow;
use std::collections::BTreeMap;

use drave_api::partitions::CleaningStatus;
use drave_auth::quotas::ThrottledUser;
use drave_groups::rebalances::Count;
use drave_kafka_server::request_metrics::ApiRequestMetrics;
use drave_metadata::broker::catch_up::LaggingFollower;
use drave_protocol::api_versions;

use crate::aggregation::label;
use crate::mirrors::MirrorMetrics;
use crate::snapshot::{GroupLag, PartitionMetrics, Snapshot};
use crate::types::{Sample, Value};

pub(crate) fn api_name(key: i16) -> Cow<'static, str> {
    let api = api_versions::find(key);
    Cow::Owned(api.map_or_else(|| key.to_string(), |api| format!("{:?}", api.key)))
}

/// One sample for each value of a single label.
pub(crate) fn per_label<L: ToString, T>(
    values: impl IntoIterator<Item = (L, T)>,
    value: fn(T) -> Value<'static>,
) -> Vec<Sample<'static>> {
    let sample = |(label, it): (L, T)| Sample {
        labels: vec![Cow::Owned(label.to_string())],
        value: value(it),
    };
    values.into_iter().map(sample).collect()
}

pub(crate) fn per_reason(counts: &[Count]) -> Vec<Sample<'static>> {
    let sample = |(labels, count): &Count| Sample {
        labels: labels.map(Cow::Borrowed).into(),
        value: Value::Counter(*count),
    };
    counts.iter().map(sample).collect()
}

pub(crate) fn per_peer(values: &[(u32, usize)]) -> Vec<Sample<'static>> {
    per_label(values.iter().copied(), |it| Value::Gauge(it as i64))
}

/// Omits the lagging followers without a value.
pub(crate) fn per_follower(
    now: &Snapshot,
    value: fn(&LaggingFollower) -> Option<u64>,
) -> Vec<Sample<'static>> {
    let followers = now.lagging_followers.iter();
    let values = followers.filter_map(|it| Some((it.broker, value(it)?)));
    per_label(values, |it| {
        Value::Gauge(i64::try_from(it).unwrap_or(i64::MAX))
    })
}

/// One sample for each lagging follower that has an estimate.
pub(crate) fn follower_limits(now: &Snapshot) -> Vec<Sample<'_>> {
    let samples = now.lagging_followers.iter().filter_map(|follower| {
        let limit = follower.estimate.as_ref()?.bottleneck.name();
        Some(Sample {
            labels: vec![
                Cow::Owned(follower.broker.to_string()),
                Cow::Borrowed(limit),
            ],
            value: Value::Gauge(1),
        })
    });
    samples.collect()
}

pub(crate) fn whole(value: Option<u64>) -> Vec<Sample<'static>> {
    let value = value.map(|value| i64::try_from(value).unwrap_or(i64::MAX));
    value.map_or_else(Vec::new, |value| one(Value::Gauge(value)))
}

pub(crate) fn real(value: Option<f64>) -> Vec<Sample<'static>> {
    value.map_or_else(Vec::new, |value| one(Value::Real(value)))
}

pub(crate) fn per_lag(
    now: &Snapshot,
    value: fn(&GroupLag) -> Option<Value<'static>>,
) -> Vec<Sample<'_>> {
    let sample = |lag: &'_ GroupLag| {
        let value = value(lag)?;
        let labels = vec![
            Cow::Owned(lag.group.clone()),
            Cow::Owned(lag.topic.clone()),
            label(lag.partition),
        ];
        Some(Sample { labels, value })
    };
    now.lags.iter().filter_map(sample).collect()
}

pub(crate) fn held_bytes(now: &Snapshot) -> Vec<Sample<'_>> {
    let samples = now.holds.iter().map(|hold| {
        let group = hold.group.as_deref().unwrap_or_default();
        let labels = [hold.topic.as_str(), hold.holder.name(), group];
        Sample {
            labels: labels.map(Cow::Borrowed).into(),
            value: Value::Gauge(i64::try_from(hold.bytes).unwrap_or(i64::MAX)),
        }
    });
    samples.collect()
}

pub(crate) fn per_waiting_reason(now: &Snapshot) -> Vec<Sample<'_>> {
    let backoff = per_lag(now, |it| Some(Value::Gauge(it.waiting?.backoff)));
    let key = per_lag(now, |it| Some(Value::Gauge(it.waiting?.key)));
    let timestamp = per_lag(now, |it| Some(Value::Gauge(it.waiting?.timestamp)));
    let mut all = Vec::new();
    for (reason, samples) in [("backoff", backoff), ("key", key), ("timestamp", timestamp)] {
        for mut sample in samples {
            sample.labels.push(Cow::Borrowed(reason));
            all.push(sample);
        }
    }
    all
}

pub(crate) fn per_mirror(
    now: &Snapshot,
    value: fn(&MirrorMetrics) -> Option<Value<'static>>,
) -> Vec<Sample<'_>> {
    let sample = |mirror: &MirrorMetrics| {
        let labels = vec![Cow::Owned(mirror.name.clone())];
        value(mirror).map(|value| Sample { labels, value })
    };
    now.mirrors.iter().filter_map(sample).collect()
}

pub(crate) fn one(value: Value<'_>) -> Vec<Sample<'_>> {
    let labels = Vec::new();
    vec![Sample { labels, value }]
}

pub(crate) fn per_throttled(
    now: &Snapshot,
    value: fn(&ThrottledUser) -> Value<'static>,
) -> Vec<Sample<'_>> {
    let sample = |user: &ThrottledUser| Sample {
        labels: vec![Cow::Borrowed(user.quota), Cow::Owned(user.user.to_string())],
        value: value(user),
    };
    now.throttled.iter().map(sample).collect()
}

pub(crate) fn per_api<'a>(
    now: &'a Snapshot,
    value: fn(&'a ApiRequestMetrics) -> Value<'a>,
) -> Vec<Sample<'a>> {
    let sample = |requests: &'a ApiRequestMetrics| Sample {
        labels: vec![Cow::Owned(format!("{:?}", requests.api))],
        value: value(requests),
    };
    now.requests.iter().map(sample).collect()
}

pub(crate) fn dirty_ratio(status: &CleaningStatus) -> f64 {
    f64::from(status.dirty_millionths) / 1e6
}

/// Samples of the compacted partitions that this broker leads.
pub(crate) fn per_compacted(
    now: &Snapshot,
    value: fn(&CleaningStatus) -> Option<f64>,
) -> Vec<Sample<'_>> {
    of_partitions(now, |it| value(it.cleaning.as_ref()?).map(Value::Real))
}

pub(crate) fn per_partition(
    now: &Snapshot,
    value: fn(&PartitionMetrics) -> i64,
) -> Vec<Sample<'_>> {
    of_partitions(now, |it| Some(Value::Gauge(value(it))))
}

/// Omits the partitions without a value.
pub(crate) fn per_known_partition(
    now: &Snapshot,
    value: fn(&PartitionMetrics) -> Option<i64>,
) -> Vec<Sample<'_>> {
    of_partitions(now, |it| value(it).map(Value::Gauge))
}

pub(crate) fn per_partition_total(
    now: &Snapshot,
    value: fn(&PartitionMetrics) -> u64,
) -> Vec<Sample<'_>> {
    of_partitions(now, |it| Some(Value::Counter(value(it))))
}

fn of_partitions<'a>(
    now: &'a Snapshot,
    value: impl Fn(&PartitionMetrics) -> Option<Value<'static>>,
) -> Vec<Sample<'a>> {
    let sample = |it: &'a PartitionMetrics| {
        let value = value(it)?;
        let labels = vec![Cow::Borrowed(it.topic.as_str()), label(it.partition)];
        Some(Sample { labels, value })
    };
    now.partitions.iter().filter_map(sample).collect()
}

/// One counter for each HTTP status.
pub(crate) fn per_status(responses: &BTreeMap<u16, u64>) -> Vec<Sample<'static>> {
    per_label(responses, |count| Value::Counter(*count))
}
