//! The cleaner keeps up with many partitions and many records, and reports when it does not.

use super::*;
use crate::cluster::corruption::noise;
use crate::steps::ProduceOk;
use crate::topics::configs::alter;

fn set_policy(kafka: &Kafka, policy: &str) {
    assert_eq!(alter(kafka, TOPIC, "cleanup.policy", policy).0, code::NONE);
}

#[test]
fn the_cleaner_does_not_pause_between_partitions() {
    const PARTITIONS: i32 = 150;
    let cluster = Cluster::start_with(1, &["--log-cleaner-backoff-ms=1000"]);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, PARTITIONS, &COMPACTED);
    for partition in 0..PARTITIONS {
        kafka.produce_ok(TOPIC, partition, KeyedBatch::of(&[pair("a", "1")]).encode());
    }
    eventually("a pass for each partition", || {
        let passes = cluster.node(1).metric("drave_cleaner_rounds_total");
        (passes == f64::from(PARTITIONS)).then_some(())
    });
}

#[test]
fn a_pass_is_limited_by_its_distinct_keys() {
    // The buffer has room for 32,766 keys.
    let flags = [FLAGS[0], "--log-cleaner-dedupe-buffer-size=1048576"];
    for (keys, passes) in [(1_000, 1.0), (50_000, 3.0)] {
        let cluster = Cluster::start_with(1, &flags);
        let kafka = cluster.kafka();
        kafka.create(TOPIC, 1, &COMPACTED[1..]);
        for batch in 0..10 {
            let pairs = (0..10_000).map(|at| pair(&((batch * 10_000 + at) % keys).to_string(), ""));
            write(&kafka, TOPIC, &pairs.collect::<Vec<_>>());
        }
        set_policy(&kafka, "compact");
        wait_compacted(&cluster, &[1], 100_000);
        // A pass is counted just after it has advanced the compacted offset.
        eventually(&format!("exactly {passes} passes"), || {
            (cluster.node(1).metric("drave_cleaner_rounds_total") == passes).then_some(())
        });
        let offsets = read(&kafka, TOPIC, 0).into_iter().map(|it| it.offset);
        assert!(offsets.eq(100_000 - keys..100_000));
    }
}

#[test]
fn a_piece_without_replaced_keys_is_not_rewritten() {
    // A piece stays if it has a quarter of the full size, which is at most 16 MiB.
    const KEYS: u64 = 12;
    const VALUE_BYTES: usize = 500_000;
    let cluster = Cluster::start_with(1, FLAGS);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &COMPACTED[1..]);
    for key in 0..KEYS {
        write(
            &kafka,
            TOPIC,
            &[pair(&key.to_string(), &noise(key, VALUE_BYTES))],
        );
    }
    set_policy(&kafka, "compact");
    wait_compacted(&cluster, &[1], KEYS as i64);
    let written = || cluster.node(1).metric("drave_cleaner_left_bytes_total");
    let cold_bytes = written();
    assert!(
        cold_bytes > KEYS as f64 * VALUE_BYTES as f64,
        "{cold_bytes}"
    );

    let hot = write(&kafka, TOPIC, &[pair("hot", "1"), pair("hot", "2")]);
    wait_compacted(&cluster, &[1], hot + 2);
    let hot_bytes = written() - cold_bytes;
    assert!(
        hot_bytes < cold_bytes / 4.0,
        "{hot_bytes} bytes were written"
    );

    let last = write(&kafka, TOPIC, &[pair("0", "replaced")]);
    wait_compacted(&cluster, &[1], last + 1);
    let offsets = read(&kafka, TOPIC, 0).into_iter().map(|it| it.offset);
    assert!(offsets.eq((1..hot).chain([hot + 1, last])));
}

#[test]
fn a_growing_backlog_is_reported_until_the_cleaner_has_caught_up() {
    let cluster = Cluster::start_with(1, &[FLAGS[0], "--log-cleaner-io-max-bytes-per-second=1"]);
    let kafka = cluster.kafka();
    kafka.create(TOPIC, 1, &COMPACTED);
    let backlog = |what| {
        cluster
            .node(1)
            .metric(&format!("drave_cleaner_backlog_{what}"))
    };
    let warns = |command| {
        let output = cluster.cli(1, command);
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
            .contains("backlog is growing")
    };
    write(&kafka, TOPIC, &[pair("a", &noise(1, 200_000))]);
    eventually("a long pass", || (backlog("seconds") > 10.0).then_some(()));
    assert_eq!(backlog("growing"), 0.0);
    write(&kafka, TOPIC, &[pair("a", &noise(2, 800_000))]);
    eventually("a warning", || (backlog("growing") == 1.0).then_some(()));
    assert!(backlog("bytes") >= 1e6 && warns("cluster health") && warns("doctor"));
    let raise = "cluster config --config log.cleaner.io.max.bytes.per.second=1000000000";
    assert!(cluster.cli(1, raise).status.success());
    eventually("no backlog", || (backlog("bytes") == 0.0).then_some(()));
    assert!(!warns("cluster health"));
}

#[test]
fn the_delay_continues_if_a_pass_leaves_more_dirty_bytes_than_it_had() {
    let rate = "--log-cleaner-io-max-bytes-per-second=100000";
    let cluster = Cluster::start_with(1, &[FLAGS[0], rate]);
    let (kafka, metric) = (cluster.kafka(), |name| cluster.node(1).metric(name));
    kafka.create(TOPIC, 1, &COMPACTED);
    let delay = || Some(metric("drave_cleaner_backlog_seconds")).filter(|it| *it > 0.0);
    write(&kafka, TOPIC, &[pair("a", &noise(1, 300_000))]);
    eventually("the first pass", || delay().filter(|it| *it > 1.0));
    for number in 2..6 {
        write(&kafka, TOPIC, &[pair("a", &noise(number, 800_000))]);
    }
    let mut before = 0.0;
    eventually("the end of the first pass", || {
        before = delay().unwrap_or(0.0).max(before);
        (metric("drave_cleaner_rounds_total") > 0.0).then_some(())
    });
    eventually("a longer delay", || {
        let seconds = delay().unwrap_or(0.0);
        assert!(
            seconds >= before,
            "the delay fell from {before} s to {seconds} s"
        );
        (seconds > before + 2.0).then_some(())
    });
}
