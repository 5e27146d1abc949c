//! Clients see one log, wherever the boundary between the tiers is.

use super::fixture::{NO_BACKUP, Site};
use super::topic::{
    EARLIEST, EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, LATEST, LATEST_TIERED, MAX_TIMESTAMP, log_of,
};
use super::{DAY_MS, TRANSACTION_TIMEOUT_MS};
use crate::cluster::batch::{self, Batch, now_ms};
use crate::cluster::groups::configure;
use crate::cluster::isolation::read_committed_from;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::keyed::{CODECS, KeyedBatch, pair};
use crate::cluster::transactions::{Producer, Protocol};
use crate::mirror::append;
use crate::share_groups::queues::fixture::{JOBS, ORDERED, Queue};
use crate::share_groups::{ACCEPT, Caller, REJECT};
use crate::steps::StartBrokers;

#[test]
fn every_offset_returns_the_same_bytes_wherever_the_tier_boundary_is() {
    let mut site = Site::start(&[]);
    let topic = site.tiered("orders", &[]);
    let mut batches: Vec<Vec<u8>> = Vec::new();
    let check = |batches: &[Vec<u8>]| {
        for offset in 0..2 * batches.len() {
            for bytes_max in [1, 250, 1 << 20] {
                let found = topic.bytes_from(offset as i64, bytes_max);
                assert_eq!(found, batches[offset / 2..].concat(), "offset {offset}");
            }
        }
        let beyond = topic.fetch(2 * batches.len() as i64 + 1, 1);
        assert_eq!(beyond, Err(code::OFFSET_OUT_OF_RANGE));
    };
    for (codec, compression) in CODECS {
        let batch = KeyedBatch {
            compression,
            ..KeyedBatch::of(&[pair("key", codec), (None, None)])
        };
        let offset = append(&site.kafka, topic.name, batch.encode());
        batches.push(topic.bytes_from(offset, 1));
        assert_eq!(topic.offset(EARLIEST_LOCAL), offset);
        check(&batches);
        topic.evict();
        if batches.len() == 2 {
            // The later batches have a different leader epoch.
            site.restart();
        }
    }
    site.restart();
    check(&batches);
}

#[test]
fn a_tier_boundary_within_a_block_neither_repeats_nor_skips_records() {
    let site = Site::start(&[NO_BACKUP]);
    let topic = site.create("orders", &[("max.message.bytes", "2000000")]);
    // The first batch is larger than a block.
    let written = [
        topic.write_batches(1, 1_100_000),
        topic.write_batches(4, 10_000),
    ]
    .concat();
    topic.set("remote.storage.enable", "true");
    for boundary in 1..5 {
        topic.set(
            "local.retention.bytes",
            &(45_000 - 10_000 * boundary).to_string(),
        );
        topic.wait_offset(EARLIEST_LOCAL, boundary);
        for offset in 1..5 {
            assert_eq!(
                log_of(&topic.bytes_from(offset, 25_000)),
                written[offset as usize..]
            );
        }
    }
    assert_eq!(topic.log(), written);
}

#[test]
fn duplicates_and_refused_batches_are_not_uploaded() {
    let mut site = Site::start(&[]);
    let topic = site.tiered("orders", &[("message.timestamp.type", "LogAppendTime")]);
    let (id, epoch) = site.kafka.producer_id().unwrap();
    let batch = |sequence| {
        Batch::of(&[("key", "value")])
            .by(id, epoch, sequence)
            .encode()
    };
    for sequence in [0, 0, 1, 7, 1, 2] {
        site.kafka.produce(topic.name, 0, batch(sequence));
    }
    let local = topic.log();
    assert_eq!(local.len(), 3);
    topic.evict();
    site.restart();
    assert_eq!(topic.log(), local);
    // The producer's state outlives its local records.
    assert_eq!(append(&site.kafka, topic.name, batch(2)), 2);
    let gap = site.kafka.produce(topic.name, 0, batch(7));
    assert_eq!(gap.error_code, code::OUT_OF_ORDER_SEQUENCE_NUMBER);
}

#[test]
fn read_committed_skips_aborted_transactions_across_blocks_and_tiers() {
    let mut site = Site::start(&[]);
    let (topic, kafka) = (site.tiered("orders", &[]), site.cluster.kafka());
    let mut first = Producer::start(&kafka, Protocol::One, "first", TRANSACTION_TIMEOUT_MS);
    let mut second = Producer::start(&kafka, Protocol::Two, "second", TRANSACTION_TIMEOUT_MS);
    // Each record's value is its offset.
    let send = |producer: &mut Producer<'_>, offset: i64| {
        topic.wait_offset(LATEST, offset);
        assert_eq!(
            producer.produce(topic.name, 0, &offset.to_string()),
            code::NONE
        );
    };
    let check = |committed: &[i64]| {
        for offset in 0..topic.offset(LATEST) {
            let later = committed.iter().filter(|it| **it >= offset);
            let expected: Vec<_> = later.map(i64::to_string).collect();
            for bytes_max in [1, 1 << 20] {
                let found = read_committed_from(&kafka, topic.name, offset, bytes_max);
                assert_eq!(found, expected, "from offset {offset}");
            }
        }
    };
    // Uploads end at the last stable offset, which is within the other producer's transaction.
    send(&mut first, 0);
    send(&mut second, 1);
    send(&mut first, 2);
    assert_eq!(first.end(false), code::NONE);
    topic.evict_to(1);
    check(&[]);
    send(&mut first, 4);
    send(&mut second, 5);
    assert_eq!(second.end(true), code::NONE);
    topic.evict_to(4);
    check(&[1]);
    send(&mut second, 7);
    send(&mut first, 8);
    assert_eq!(first.end(true), code::NONE);
    send(&mut first, 10);
    send(&mut second, 11);
    assert_eq!(second.end(false), code::NONE);
    topic.evict_to(10);
    site.restart();
    assert_eq!(first.end(true), code::NONE);
    topic.wait_offset(LATEST, 14);
    check(&[1, 4, 5, 8, 10]);
    topic.evict();
    check(&[1, 4, 5, 8, 10]);
    assert_eq!(kafka.delete_before(topic.name, 2), (code::NONE, 2));
    assert_eq!(
        read_committed_from(&kafka, topic.name, 2, 1 << 20),
        ["4", "5", "8", "10"]
    );
}

#[test]
fn a_share_group_keeps_the_order_of_a_key_across_the_tiers_and_a_restart() {
    let site = Site::start(&[]);
    let topic = site.topic(JOBS);
    let mut queue = Queue::on(
        site.cluster,
        &[ORDERED],
        &[("remote.storage.enable", "true")],
    );
    queue.write("aaa");
    let (mut one, mut two) = (queue.worker("one"), queue.worker("two"));
    one.gets(&[0]);
    topic.evict();
    queue.write("ab");
    two.completes(&[4]);
    two.gets_after(&[1], || one.acknowledges(&[0], ACCEPT));
    queue.cluster.restart_and_wait(1);
    let mut worker = queue.worker("three");
    (1..=3).for_each(|offset| worker.completes(&[offset]));
    queue.wait_settled();
}

#[test]
fn share_groups_deliver_remote_records_and_copy_them_to_dead_letter_queues() {
    let site = Site::start(&[]);
    let kafka = &site.kafka;
    for (group, name, value) in [
        ("all", "share.auto.offset.reset", "earliest"),
        ("all", "share.isolation.level", "read_committed"),
        ("all", "share.record.lock.duration.ms", "60000"),
        ("all", "errors.deadletterqueue.topic.name", "dlq.jobs"),
        ("all", "errors.deadletterqueue.copy.record.enable", "true"),
        ("recent", "share.auto.offset.reset", "by_duration:PT1H"),
    ] {
        assert_eq!(configure(kafka, group, name, Some(value)), code::NONE);
    }
    let queue = site.create(
        "dlq.jobs",
        &[("errors.deadletterqueue.group.enable", "true")],
    );
    let topic = site.tiered("jobs", &[]);
    topic.write_with(2, 20, now_ms() - DAY_MS);
    topic.write(1);
    let mut producer = Producer::start(kafka, Protocol::Two, "id", TRANSACTION_TIMEOUT_MS);
    assert_eq!(
        [
            producer.produce(topic.name, 0, "aborted"),
            producer.end(false)
        ],
        [code::NONE; 2]
    );
    topic.evict_to(5);
    topic.write(1);

    let acquire_all = |member: &mut Caller| {
        let mut offsets = Vec::new();
        eventually("the last record", || {
            let data = member.fetch(500).unwrap();
            let fetched = data.records.unwrap_or_default();
            let batches = batch::batches(&fetched).into_iter();
            // Clients skip transaction markers.
            let records = batches
                .filter(|(header, _)| header.attributes & 0x20 == 0)
                .flat_map(|(_, bytes)| batch::records(bytes));
            let is_acquired = |offset: &i64| {
                data.acquired_records
                    .iter()
                    .any(|it| (it.first_offset..=it.last_offset).contains(offset))
            };
            offsets.extend(records.map(|it| it.offset).filter(is_acquired));
            offsets.contains(&5).then_some(())
        });
        offsets
    };
    assert_eq!(
        acquire_all(&mut Caller::new(kafka, "recent", "member", topic.name)),
        [2, 3, 5]
    );
    let mut member = Caller::new(kafka, "all", "member", topic.name);
    assert_eq!(acquire_all(&mut member), [0, 1, 2, 5]);
    // An eviction does not archive the acquired records.
    topic.evict();
    assert_eq!(
        member.acknowledge(&[(0, 2, &[ACCEPT, REJECT, ACCEPT]), (5, 5, &[REJECT])]),
        code::NONE
    );
    queue.wait_at_least(LATEST, 2);
    let letters = kafka.read_all(queue.name, 0);
    assert_eq!(
        [&letters[0].key, &letters[1].key],
        [topic.key(1).as_bytes(), topic.key(5).as_bytes()]
    );
}

#[test]
fn the_max_timestamp_ignores_the_deleted_part_of_a_batch() {
    let site = Site::start(&[]);
    let (tiered, plain) = (site.tiered("orders", &[]), site.create("plain", &[]));
    let mut records = Batch::of(&[("k", "v"); 3]).encode();
    // The timestamp deltas become 9, 1 and 2.
    records[batch::HEADER_BYTES + 2] = 2 * 9;
    batch::seal(&mut records);
    for topic in [&tiered, &plain] {
        append(&site.kafka, topic.name, records.clone());
    }
    tiered.evict();
    for topic in [tiered, plain] {
        assert_eq!(topic.offset(MAX_TIMESTAMP), 0);
        assert_eq!(site.kafka.delete_before(topic.name, 1), (code::NONE, 1));
        assert_eq!(topic.offset(MAX_TIMESTAMP), 2, "{}", topic.name);
    }
}

#[test]
fn list_offsets_and_delete_records_cover_both_tiers() {
    let site = Site::start(&[]);
    let (topic, plain) = (site.tiered("orders", &[]), site.create("plain", &[]));
    let special = [
        EARLIEST,
        EARLIEST_LOCAL,
        LATEST_TIERED,
        EARLIEST_PENDING_UPLOAD,
    ];
    assert_eq!(
        [MAX_TIMESTAMP, EARLIEST_LOCAL, LATEST_TIERED].map(|it| topic.offset(it)),
        [-1, 0, -1]
    );
    // The maximum timestamp is in the remote tier. The second highest is in both tiers.
    let epoch = now_ms() - DAY_MS;
    let mut written = Vec::new();
    for time in [10, 50, 20, 40, 30, 40] {
        plain.write_with(3, 20, epoch + time);
        written.extend(topic.write_with(3, 20, epoch + time));
        topic.wait_uploaded();
        if written.len() == 4 {
            topic.evict();
        }
    }
    assert_eq!(special.map(|it| plain.offset(it)), [0, 0, -1, -1]);
    assert_eq!(
        [MAX_TIMESTAMP, epoch + 11, epoch + 13].map(|it| topic.offset(it)),
        [5, 1, 3]
    );
    assert_eq!(
        site.kafka.delete_before(topic.name, 19).0,
        code::OFFSET_OUT_OF_RANGE
    );
    for start in [0, 1, 3, 5, 6, 11, 12, 13, 17] {
        for name in [topic.name, plain.name] {
            assert_eq!(site.kafka.delete_before(name, start), (code::NONE, start));
        }
        assert_eq!(
            special.map(|it| topic.offset(it)),
            [start, start.max(12), 17, 18]
        );
        assert_eq!(topic.log(), written[start as usize / 3..]);
        assert_eq!(topic.fetch(start - 1, 1), Err(code::OFFSET_OUT_OF_RANGE));
        assert_eq!(site.kafka.fetch(topic.name, 0, 17).log_start_offset, start);
        let times = [0, 11, 13, 22, 31, 42, 43, 52, 53].map(|it| epoch + it);
        for time in times.into_iter().chain([MAX_TIMESTAMP]) {
            let [found, expected] = [topic.name, plain.name].map(|name| {
                let it = site.kafka.offset(name, 0, time);
                (it.error_code, it.offset, it.timestamp)
            });
            assert_eq!(
                found, expected,
                "timestamp {time}, log start offset {start}"
            );
        }
    }
    assert_eq!(site.kafka.delete_before(topic.name, -1), (code::NONE, 18));
    let written = topic.write(1);
    topic.evict();
    assert_eq!(topic.log(), written);
}
