//! The log start offset moves in steps, so that a replay finds the offset of its reset.

use crate::cluster::Cluster;
use crate::cluster::batch::{Batch, now_ms};
use crate::cluster::corruption::noise;
use crate::cluster::kafka::{Kafka, eventually};
use crate::cluster::small_disk::{FileSystem, MIB, SmallDisk};
use crate::security::succeeds;
use crate::steps::ProduceOk;

const HOUR_MS: i64 = 3_600_000;
/// 100 hours.
const BY_TIME: (&str, &str) = ("retention.ms", "360000000");
const BY_SIZE: (&str, &str) = ("retention.bytes", "1000000");

/// Writes a record of 100 kB for each age in hours.
fn write(kafka: &Kafka, topic: &str, ages: &[i64]) {
    for age in ages {
        let mut batch = Batch::of(&[("k", &noise(1, 100_000))]);
        batch.base_timestamp = now_ms() - age * HOUR_MS;
        kafka.produce_ok(topic, 0, batch.encode());
    }
}

/// Creates a topic whose `configs` apply only after its records are written.
fn create(cluster: &Cluster, topic: &str, ages: &[i64], configs: &[(&str, &str)]) {
    cluster.kafka().create(topic, 1, &[("retention.ms", "-1")]);
    write(&cluster.kafka(), topic, ages);
    let flags = String::from_iter(configs.iter().map(|it| [" -c ", it.0, "=", it.1].concat()));
    succeeds(&cluster.cli(1, &format!("topic alter {topic}{flags}")));
}

fn start(cluster: &Cluster, topic: &str) -> i64 {
    cluster.kafka().offset(topic, 0, -2).offset
}

fn wait_start(cluster: &Cluster, topic: &str, offset: i64) {
    eventually(topic, || (start(cluster, topic) >= offset).then_some(()));
}

#[test]
fn expired_records_stay_until_they_amount_to_a_step() {
    let cluster = Cluster::start_with(1, &["--log-retention-check-interval-ms=200"]);
    let many = [[101; 60].as_slice(), &[99]].concat();
    let cases: [(&str, &[i64], &[_], i64); 9] = [
        ("young", &[50, 0], &[BY_TIME, BY_SIZE], 0),
        ("within-time", &[124, 101, 98], &[BY_TIME], 0),
        ("within-size", &[0; 12], &[BY_SIZE], 0),
        ("beyond-time", &[126, 101, 99], &[BY_TIME], 2),
        ("beyond-size", &[0; 13], &[BY_SIZE], 3),
        ("all-expired", &[102, 101], &[BY_TIME], 2),
        (
            "short-segment",
            &[102, 99],
            &[BY_TIME, ("segment.ms", "3600000")],
            1,
        ),
        (
            "small-segment",
            &[0; 12],
            &[BY_SIZE, ("segment.bytes", "150000")],
            2,
        ),
        (
            "full-segment",
            &many,
            &[BY_TIME, ("segment.bytes", "1000000")],
            60,
        ),
    ];
    for (topic, ages, configs, expected) in cases {
        create(&cluster, topic, ages, configs);
        wait_start(&cluster, topic, expected);
    }
    // The next step is as large as the first.
    write(&cluster.kafka(), "beyond-size", &[0; 2]);
    create(&cluster, "last", &[0; 13], &[BY_SIZE]);
    wait_start(&cluster, "last", 3);
    for (topic, .., expected) in cases {
        assert_eq!(start(&cluster, topic), expected, "{topic}");
    }
    for (topic, offset, warns) in [
        ("young", 0, false),
        ("within-time", 1, true),
        ("within-time", 2, false),
        ("within-size", 0, true),
        ("within-size", 6, false),
    ] {
        let output = cluster.cli(
            1,
            &format!("group reset-offsets g --topic {topic} --to-offset {offset}"),
        );
        succeeds(&output);
        let warnings = String::from_utf8(output.stderr).unwrap();
        assert_eq!(
            warnings.contains("auto.offset.reset=earliest"),
            warns,
            "{topic} {offset}"
        );
    }
}

#[test]
fn a_low_disk_waits_neither_for_a_step_nor_for_the_next_check() {
    let cluster = Cluster::prepared(1, &["--disk-reserve-bytes=100000000"]);
    let Some(disk) = SmallDisk::under(cluster.node(1), FileSystem::Tmpfs(1024 * MIB)) else {
        return;
    };
    let cluster = cluster.start_all();
    create(&cluster, "by-time", &[101, 99], &[BY_TIME]);
    create(&cluster, "by-size", &[0; 12], &[BY_SIZE]);
    // The first check by time deletes this record, and the second one is 5 minutes later.
    create(&cluster, "expired", &[101], &[BY_TIME]);
    wait_start(&cluster, "expired", 1);
    assert_eq!(["by-time", "by-size"].map(|it| start(&cluster, it)), [0, 0]);
    disk.leave_free(150 * MIB);
    wait_start(&cluster, "by-time", 1);
    wait_start(&cluster, "by-size", 2);
    assert_eq!(["by-time", "by-size"].map(|it| start(&cluster, it)), [1, 2]);
}
