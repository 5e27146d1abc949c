//! Settings that determine when a log is compacted, and the compaction metrics.

use serde_json::Value;

use super::*;
use crate::cli;
use crate::topics::configs::{alter, alter_brokers};

/// Returns the values of a series in `/metrics` across all brokers.
fn metric(cluster: &Cluster, series: &str) -> Vec<f64> {
    let all = (1..=3).map(|id| cluster.node(id).metrics());
    let lines = all.flat_map(|text| text.lines().map(str::to_owned).collect::<Vec<_>>());
    let values = lines.filter_map(|line| {
        let (name, value) = line.rsplit_once(' ')?;
        (name == series).then(|| value.parse().expect("a number"))
    });
    values.collect()
}

fn describe(topic: &str) -> Value {
    let arguments = ["topic", "describe", topic, "--output", "json"];
    let output = cli::run_at(&shared().bootstrap(), &arguments);
    let described: Value = serde_json::from_slice(&output.stdout).expect("json");
    described["partitions"][0].clone()
}

#[test]
fn a_min_compaction_lag_above_the_max_is_rejected() {
    let kafka = shared().kafka();
    let topic = unique("lags");
    let (min, max) = ("min.compaction.lag.ms", "max.compaction.lag.ms");
    let (error, message) = kafka.try_create(&topic, 1, -1, &[(max, "50"), (min, "100")]);
    assert_eq!(error, code::INVALID_CONFIG, "{message}");
    assert!(message.contains(min) && message.contains(max), "{message}");
    kafka.create(&topic, 1, &[(min, "100")]);
    assert_eq!(alter(&kafka, &topic, max, "50").0, code::INVALID_CONFIG);
    assert_eq!(alter(&kafka, &topic, max, "100").0, code::NONE);
}

#[test]
fn compaction_follows_the_topic_configs_and_is_visible_to_operators() {
    let Target::Own(brokers) = shared() else {
        return;
    };
    let kafka = shared().kafka();
    let (cleaned, recent, clean) = (unique("cleaned"), unique("recent"), unique("clean"));
    kafka.create(&cleaned, 1, &COMPACTED);
    // One topic has a minimum lag of 1 hour. The other needs a dirty ratio of 50%, which a few
    // records don't reach.
    let lag = [
        COMPACTED[0],
        ("segment.ms", "1"),
        ("min.cleanable.dirty.ratio", "0"),
        ("min.compaction.lag.ms", "3600000"),
    ];
    kafka.create(&recent, 1, &lag);
    kafka.create(&clean, 1, &COMPACTED[..1]);
    for topic in [&recent, &clean, &cleaned] {
        for value in ["1", "2", "3"] {
            write(&kafka, topic, &[pair("a", value)]);
        }
    }
    wait_remaining(&kafka, &cleaned, &[(2, pair("a", "3"))]);
    // A pass advances the compacted offset just after it has replaced its last piece.
    let described = eventually("the end of the pass", || {
        Some(describe(&cleaned)).filter(|it| it["compacted_offset"] == 3)
    });
    assert_eq!(described["dirty_ratio"], 0.0);
    assert!(described["cleaned_seconds_ago"].as_f64().is_some());
    let of = |series: &str, topic: &str| {
        let labels = format!("{{topic=\"{topic}\",partition=\"0\"}}");
        metric(brokers, &format!("drave_partition_{series}{labels}"))
    };
    assert_eq!(of("dirty_ratio", &cleaned), [0.0]);
    assert_eq!(of("cleaned_seconds", &cleaned).len(), 1);
    let total = |series: &str| metric(brokers, series).iter().sum::<f64>();
    eventually("three passes that write less than they read", || {
        let passes = total("drave_cleaner_rounds_total");
        let read = total("drave_cleaner_read_bytes_total");
        let written = total("drave_cleaner_left_bytes_total");
        (passes >= 3.0 && 0.0 < written && written < read).then_some(())
    });

    for (topic, dirty) in [(&recent, 0.0), (&clean, 1.0)] {
        assert_eq!(read_offsets(&kafka, topic), [0, 1, 2]);
        eventually("the leader to look at it", || {
            let described = describe(topic);
            assert_eq!(described["compacted_offset"], 0);
            assert_eq!(described["cleaned_seconds_ago"], Value::Null);
            (described["dirty_ratio"] == dirty).then_some(())
        });
        assert_eq!(of("dirty_ratio", topic), [dirty]);
        assert!(of("cleaned_seconds", topic).is_empty());
    }
    assert!(metric(brokers, "drave_cleaner_dirty_ratio_max").contains(&1.0));
}

fn read_offsets(kafka: &Kafka, topic: &str) -> Vec<i64> {
    let left = read(kafka, topic, 0).into_iter();
    left.map(|left| left.offset).collect()
}

#[test]
fn a_small_topic_with_short_segments_is_compacted_at_once() {
    let kafka = shared().kafka();
    for segment in ["segment.ms=100", "segment.bytes=14"] {
        let topic = unique("small");
        let created = Command::new(cluster::drave())
            .args(["topic", "create", &topic, "--partitions=1"])
            .args(["--config", "cleanup.policy=compact", "--config", segment])
            .args(["--config", "min.cleanable.dirty.ratio=0.01"])
            .env("DRAVE_BOOTSTRAP", shared().bootstrap())
            .output()
            .expect("the built binary");
        assert!(created.status.success(), "{created:?}");
        kafka.wait_leaders(&topic, 1);
        for value in ["1", "2", "3"] {
            write(&kafka, &topic, &[pair("a", value), pair(value, "once")]);
        }
        let once = |offset, key| (offset, pair(key, "once"));
        let left = [
            once(1, "1"),
            once(3, "2"),
            (4, pair("a", "3")),
            once(5, "3"),
        ];
        wait_remaining(&kafka, &topic, &left);
    }
}

#[test]
fn the_cleaner_backoff_can_be_altered_at_runtime() {
    let cluster = Cluster::start_with(1, &["--log-cleaner-backoff-ms=3600000"]);
    let kafka = cluster.kafka();
    let topic = unique("impatient");
    kafka.create(&topic, 1, &COMPACTED);
    write(&kafka, &topic, &[pair("a", "1"), pair("a", "2")]);
    let backoff = "log.cleaner.backoff.ms";
    assert_eq!(
        alter_brokers(&kafka, backoff, "soon").0,
        code::INVALID_CONFIG
    );
    assert_eq!(alter_brokers(&kafka, backoff, "50").0, code::NONE);
    wait_remaining(&kafka, &topic, &[(1, pair("a", "2"))]);
    write(&kafka, &topic, &[pair("a", "3")]);
    wait_remaining(&kafka, &topic, &[(2, pair("a", "3"))]);
}
