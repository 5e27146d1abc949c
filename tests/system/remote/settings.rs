//! Kafka's settings for tiered storage.

use std::time::{Duration, Instant};

use super::DAY_MS;
use super::fixture::{NO_BACKUP, Site};
use super::topic::{EARLIEST, EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, LATEST_TIERED};
use crate::cluster::batch::now_ms;
use crate::cluster::kafka::code;
use crate::topics::configs::alter;

#[test]
fn tiering_is_enabled_on_existing_data_paused_and_disabled() {
    let site = Site::start(&[NO_BACKUP]);
    let topic = site.create("orders", &[("local.retention.bytes", "0")]);
    let mut written = topic.write_batches(3, 20);
    site.kafka.delete_before(topic.name, 1);
    site.wait_round();
    assert_eq!(topic.offset(EARLIEST_LOCAL), 1);
    assert_eq!(site.bucket.find(&topic.key(1)), []);
    topic.set("remote.storage.enable", "true");
    topic.evict();

    topic.set("remote.log.copy.disable", "true");
    written.extend(topic.write(1));
    site.wait_round();
    assert_eq!(
        [LATEST_TIERED, EARLIEST_LOCAL].map(|it| topic.offset(it)),
        [2, 3]
    );
    assert_eq!(topic.log(), written[1..]);
    topic.set("remote.log.copy.disable", "false");
    topic.wait_uploaded();

    topic.set("remote.log.delete.on.disable", "true");
    site.wait_round();
    assert_eq!(topic.offset(EARLIEST), 1);
    topic.set("remote.storage.enable", "false");
    topic.wait_offset(EARLIEST, 3);
    site.bucket.wait_deleted("<orders@");
    assert_eq!(topic.offset(LATEST_TIERED), -1);
    assert_eq!(topic.log(), written[3..]);

    topic.set("remote.storage.enable", "true");
    topic.evict();
    assert_eq!(topic.log(), written[3..]);
}

#[test]
fn configs_that_break_kafkas_rules_are_refused() {
    let site = Site::start(&[]);
    let topic = site.tiered(
        "orders",
        &[("retention.bytes", "1000"), ("local.retention.ms", "1000")],
    );
    site.create("table", &[("cleanup.policy", "compact")]);
    for (topic, name, value, hint) in [
        (
            topic.name,
            "remote.storage.enable",
            "false",
            "remote.log.delete.on.disable",
        ),
        (topic.name, "cleanup.policy", "compact", "cleanup.policy"),
        (
            topic.name,
            "local.retention.bytes",
            "1001",
            "retention.bytes",
        ),
        (topic.name, "local.retention.bytes", "-1", "retention.bytes"),
        (topic.name, "retention.ms", "999", "local.retention.ms"),
        (
            topic.name,
            "remote.log.copy.disable",
            "true",
            "local.retention",
        ),
        ("table", "remote.storage.enable", "true", "cleanup.policy"),
    ] {
        let (error, message) = alter(&site.kafka, topic, name, value);
        assert_eq!(error, code::INVALID_CONFIG, "{name}={value}");
        assert!(message.contains(hint), "{message}");
    }
}

#[test]
fn records_are_uploaded_when_they_reach_the_copy_lag_in_time_or_bytes() {
    let site = Site::start(&[NO_BACKUP]);
    let by_time = site.tiered("time", &[("remote.copy.lag.ms", "3600000")]);
    let by_size = site.tiered(
        "size",
        &[
            ("remote.copy.lag.ms", "-1"),
            ("remote.copy.lag.bytes", "25000"),
        ],
    );
    by_time.write_with(2, 20, now_ms() - DAY_MS);
    by_time.write(1);
    by_size.write_batches(5, 10_000);
    site.wait_round();
    for topic in [by_time, by_size] {
        topic.wait_offset(EARLIEST_PENDING_UPLOAD, 2);
        topic.set("remote.copy.lag.ms", "0");
        topic.wait_uploaded();
    }
}

/// A slow machine only increases the measured times, so the lower bounds always hold.
#[test]
fn uploads_and_downloads_respect_their_rate_limits() {
    let site = Site::start(&[NO_BACKUP]);
    let topic = site.create("orders", &[]);
    let written = topic.write_batches(4, 600_000);
    site.set("remote.log.manager.copy.max.bytes.per.second", "600000");
    site.set("remote.log.manager.fetch.max.bytes.per.second", "1");
    // The first object is not delayed.
    let started = Instant::now();
    topic.set("remote.storage.enable", "true");
    topic.wait_uploaded();
    assert!(started.elapsed() > Duration::from_millis(1_500));
    topic.evict();

    topic.write(1);
    let started = Instant::now();
    // The first remote block is not throttled either, and local reads are never throttled.
    site.kafka.fetch(topic.name, 0, 0);
    assert!(topic.fetch(4, 1).is_ok());
    // Raising the limit resets the throttle, so only the last two blocks wait, for 1 s each.
    site.set("remote.log.manager.fetch.max.bytes.per.second", "600000");
    assert_eq!(topic.log()[..4], written);
    assert!(started.elapsed() > Duration::from_millis(1_500));
}
