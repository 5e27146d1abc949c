//! Job queues with other features. The test with tiered storage is in `remote/reads.rs`.

use super::fixture::{BACKOFF, JOBS, NEVER_MS, NO_RETRY, ORDERED, Queue, SCHEDULED};
use crate::cluster::kafka::{code, eventually};
use crate::cluster::transactions::{Producer, Protocol};
use crate::share_groups::{ACCEPT, REJECT, RELEASE};

#[test]
fn a_key_waits_for_an_open_transaction_and_skips_an_aborted_one() {
    let queue = Queue::start(&[ORDERED, ("share.isolation.level", "read_committed")]);
    let mut worker = queue.worker("one");
    // This producer's key is `k`.
    let mut producer = Producer::start(&queue.kafka, Protocol::Two, "id", 60_000);
    for (is_committed, first) in [(false, 1), (true, 3)] {
        assert_eq!(producer.produce(JOBS, 0, "job"), code::NONE);
        queue.write("k");
        worker.gets_after(&[first], || {
            assert_eq!(producer.end(is_committed), code::NONE)
        });
        worker.acknowledges(&[first], ACCEPT);
    }
    worker.completes(&[4]);
    worker.gets_nothing();
    queue.wait_settled();
}

#[test]
fn compaction_of_a_waiting_record_frees_its_key() {
    let topic = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "1"),
    ];
    let queue = Queue::start_with(1, &[ORDERED, NO_RETRY], &topic);
    queue.write("abc");
    let mut worker = queue.worker("one");
    worker.gets(&[0, 1, 2]);
    worker.acknowledges(&[0, 1, 2], RELEASE);
    worker.gets_after(&[3], || queue.write("b"));
    worker.acknowledges(&[3], ACCEPT);
    worker.gets_nothing();
    queue.set((BACKOFF, "1"));
    worker.completes(&[0, 2]);
    queue.wait_settled();
}

#[test]
fn retention_deletes_a_waiting_record_unless_the_topic_names_the_group() {
    let topic = [("retention.ms", "600000"), ("retention.groups", JOBS)];
    let queue = Queue::start_with(1, &[ORDERED, NO_RETRY], &topic);
    queue.schedule("a", &[-NEVER_MS]);
    queue.schedule("b", &[-NEVER_MS]);
    queue.write("b");
    let mut worker = queue.worker("one");
    worker.gets(&[0, 1]);
    worker.acknowledges(&[1], RELEASE);
    worker.acknowledges(&[0], ACCEPT);
    eventually("retention of the accepted record", || {
        (queue.kafka.fetch(JOBS, 0, 1).log_start_offset == 1).then_some(())
    });
    worker.gets_after(&[2], || {
        queue.run("topic alter jobs --delete-config retention.groups");
    });
}

#[test]
fn a_paused_group_gets_no_due_records_and_resumes_in_order() {
    let queue = Queue::start(&[ORDERED, SCHEDULED, (BACKOFF, "20")]);
    queue.write("abab");
    let mut worker = queue.worker("one");
    worker.gets(&[0, 1]);
    queue.set(("consumer.paused", "true"));
    worker.acknowledges(&[0], RELEASE);
    worker.acknowledges(&[1], ACCEPT);
    queue.schedule("c", &[20]);
    worker.gets_nothing();
    queue.set(("consumer.paused", "false"));
    worker.completes(&[0, 3, 4]);
    worker.completes(&[2]);
}

#[test]
fn a_dead_letter_frees_its_key() {
    let queue = Queue::start(&[
        ORDERED,
        (BACKOFF, "20"),
        ("share.delivery.count.limit", "2"),
        ("errors.deadletterqueue.topic.name", "dlq.jobs"),
        ("errors.deadletterqueue.copy.record.enable", "true"),
    ]);
    queue.kafka.create(
        "dlq.jobs",
        1,
        &[("errors.deadletterqueue.group.enable", "true")],
    );
    queue.write("aaa");
    let mut worker = queue.worker("one");
    for (offset, kind) in [(0, RELEASE), (0, RELEASE), (1, REJECT), (2, ACCEPT)] {
        worker.gets(&[offset]);
        worker.acknowledges(&[offset], kind);
    }
    queue.wait_settled();
    assert_eq!(queue.kafka.end("dlq.jobs", 0), 2);
}
