//! Stalls and reorderings that were reported for Pulsar's Key_Shared subscriptions and negative
//! acknowledgements, translated to share groups. The numbers refer to apache/pulsar on GitHub.

use super::fixture::{
    BACKOFF, JOBS, LOCK, NEVER_MS, NO_RETRY, ORDERED, Queue, SCHEDULED, assert_not_before,
};
use crate::cluster::batch::now_ms;
use crate::cluster::kafka::code;
use crate::share_groups::{ACCEPT, INVALID_RECORD_STATE, RELEASE};

/// #8115 and #10167: a partition stalled when a consumer joined. #7553 and #8292: the new consumer
/// got a key's records out of order.
#[test]
fn a_worker_that_joins_gets_free_keys_at_once_and_held_keys_in_order() {
    let queue = Queue::start(&[ORDERED]);
    queue.write("abab");
    let mut old = queue.worker("old");
    old.gets(&[0, 1]);
    old.acknowledges(&[1], ACCEPT);
    queue.write("ac");
    queue.worker("second").completes(&[3, 5]);
    let mut third = queue.worker("third");
    third.gets_after(&[2], || old.acknowledges(&[0], ACCEPT));
    old.gets_after(&[4], || third.acknowledges(&[2], ACCEPT));
}

/// #10284 and #14014: a restart of consumers stalled the subscription. #12890: a pending read
/// overtook the records of a consumer that closed.
#[test]
fn the_records_of_a_closed_worker_go_to_a_waiting_fetch_before_their_successors() {
    let queue = Queue::start(&[ORDERED]);
    queue.write("abab");
    let (mut old, mut new) = (queue.worker("old"), queue.worker("new"));
    old.gets(&[0, 1]);
    new.gets_after(&[0, 1], || drop(old));
    new.acknowledges(&[0, 1], ACCEPT);
    new.completes(&[2, 3]);
    queue.wait_settled();
}

/// #7108 and #9681: redeliveries broke the order. #9940: so did a receive queue of one record.
#[test]
fn workers_that_fetch_single_records_and_release_each_once_keep_the_order() {
    let queue = Queue::start(&[ORDERED]);
    queue.write("aaaaaaaa");
    let (mut one, mut two) = (queue.worker("one"), queue.worker("two"));
    (one.0.records_max, two.0.records_max) = (1, 1);
    for offset in 0..8 {
        one.gets(&[offset]);
        one.acknowledges(&[offset], RELEASE);
        two.completes(&[offset]);
    }
    queue.wait_settled();
}

/// #8292: the expiry of a blocking message did not wake the subscription.
#[test]
fn deleting_a_waiting_record_frees_only_the_next_record_of_its_key() {
    let queue = Queue::start(&[ORDERED, NO_RETRY]);
    queue.write("aaaa");
    let mut worker = queue.worker("one");
    worker.gets(&[0]);
    worker.acknowledges(&[0], RELEASE);
    worker.gets_after(&[2], || {
        assert_eq!(queue.kafka.delete_before(JOBS, 2), (code::NONE, 2));
    });
    worker.gets_nothing();
}

/// #25627: moving the start of the subscription past unacknowledged messages could break the order.
#[test]
fn a_deleted_record_keeps_its_key_until_its_worker_acknowledges_it() {
    let queue = Queue::start(&[ORDERED]);
    queue.write("aa");
    let (mut one, mut two) = (queue.worker("one"), queue.worker("two"));
    one.gets(&[0]);
    assert_eq!(queue.kafka.delete_before(JOBS, 1), (code::NONE, 1));
    two.gets_after(&[1], || one.acknowledges(&[0], ACCEPT));
}

/// #26236 and #26268: at the end of the topic, due messages stalled behind those of a busy
/// consumer.
#[test]
fn a_due_record_wakes_a_fetch_at_the_end_of_the_log_while_another_key_is_held() {
    let queue = Queue::start(&[ORDERED, SCHEDULED]);
    let (mut busy, mut idle) = (queue.worker("busy"), queue.worker("idle"));
    queue.write("a");
    busy.gets(&[0]);
    idle.0.records_max = 1;
    let written_ms = queue.schedule("aabcd", &[200, 200, NEVER_MS, 500, 500]);
    idle.gets(&[4]);
    assert_not_before(written_ms + 500);
    idle.gets(&[5]);
    idle.gets_nothing();
}

/// #6451: a negative acknowledgement after the timeout stopped redeliveries and skipped counts.
/// #6461: redeliveries came before their delay.
#[test]
fn an_expired_record_waits_for_its_backoff_and_a_late_release_changes_nothing() {
    let queue = Queue::start(&[ORDERED, (BACKOFF, "300"), (LOCK, "1000")]);
    queue.write("aa");
    let (mut slow, mut other) = (queue.worker("slow"), queue.worker("other"));
    let began_ms = now_ms();
    slow.gets(&[0]);
    assert_eq!(other.0.acquire(15_000), [(0, 0, 2)]);
    assert_not_before(began_ms + 1_300);
    assert_eq!(
        slow.0.acknowledge(&[(0, 0, &[RELEASE])]),
        INVALID_RECORD_STATE
    );
    assert_eq!(slow.0.acquire(15_000), [(0, 0, 3)]);
    assert_not_before(began_ms + 1_300 + 1_600);
}
