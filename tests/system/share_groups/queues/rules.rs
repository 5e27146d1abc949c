//! The guarantee of each config, the limit of waiting records, and their reports.

use serde_json::json;

use super::fixture::{
    BACKOFF, JOBS, NEVER_MS, NO_RETRY, ORDERED, Queue, SCHEDULED, assert_not_before,
};
use crate::cluster::batch::now_ms;
use crate::cluster::kafka::eventually;
use crate::share_groups::{ACCEPT, RELEASE};

#[test]
fn the_backoff_doubles_with_each_release() {
    let queue = Queue::start(&[(BACKOFF, "100")]);
    queue.write("a");
    let mut worker = queue.worker("one");
    worker.gets(&[0]);
    for backoff_ms in [100, 200, 400] {
        let released_ms = now_ms();
        worker.acknowledges(&[0], RELEASE);
        worker.gets(&[0]);
        assert_not_before(released_ms + backoff_ms);
    }
}

#[test]
fn a_new_leader_keeps_records_waiting_for_each_reason() {
    let mut queue = Queue::start_with(3, &[NO_RETRY, ORDERED, SCHEDULED], &[]);
    queue.schedule("aabcc", &[0, 0, NEVER_MS, 0, 0]);
    let mut worker = queue.worker("one");
    worker.gets(&[0, 3]);
    worker.acknowledges(&[0], RELEASE);
    let leader = queue.kafka.wait_leader(JOBS, 0);
    queue.cluster.node_mut(leader).kill();
    let mut worker = queue.worker("two");
    worker.completes(&[3]);
    worker.completes(&[4]);
    worker.gets_after(&[0], || queue.set((BACKOFF, "0")));
    worker.acknowledges(&[0], ACCEPT);
    worker.completes(&[1]);
    worker.gets_nothing();
}

/// franz-go fetches while its application works, and acknowledges only after that fetch returns.
#[test]
fn a_prefetch_does_not_delay_the_acknowledgement_that_frees_a_key() {
    let queue = Queue::start(&[ORDERED]);
    queue.write("aa");
    let mut worker = queue.worker("one");
    worker.gets(&[0]);
    let began_ms = now_ms();
    assert_eq!(worker.0.acquire(15_000), []);
    assert!(
        now_ms() - began_ms < 14_000,
        "the fetch waited for its timeout"
    );
}

#[test]
fn the_pending_fetch_of_a_disconnected_worker_costs_no_attempt() {
    let queue = Queue::start(&[NO_RETRY]);
    let (mut killed, mut other) = (queue.worker("killed"), queue.worker("other"));
    killed.gets_nothing();
    killed.0.disconnect_during_fetch(|| {
        other.gets_nothing();
        queue.write("a");
    });
    assert_eq!(other.0.acquire(5_000), [(0, 0, 1)]);
}

#[test]
fn null_keys_are_not_ordered() {
    let queue = Queue::start(&[ORDERED]);
    queue.write("-a-a-");
    let mut worker = queue.worker("one");
    worker.gets(&[0, 1, 2, 4]);
    worker.gets_nothing();
}

#[test]
fn ordering_that_is_enabled_later_waits_for_all_acquired_records_of_a_key() {
    let queue = Queue::start(&[]);
    queue.write("aa");
    let (mut one, mut two) = (queue.worker("one"), queue.worker("two"));
    one.gets(&[0, 1]);
    queue.set(ORDERED);
    queue.write("ab");
    two.gets(&[3]);
    one.acknowledges(&[1], ACCEPT);
    two.gets_after(&[2], || one.acknowledges(&[0], ACCEPT));
}

#[test]
fn waiting_records_are_reported_by_reason_with_the_key_that_blocks_most() {
    let queue = Queue::start(&[NO_RETRY, ORDERED, SCHEDULED]);
    queue.write("abbbba");
    queue.schedule("cd", &[NEVER_MS]);
    let mut worker = queue.worker("one");
    worker.gets(&[0, 1]);
    worker.acknowledges(&[0], RELEASE);
    worker.gets_nothing();
    let expected = json!({
        "backoff": 1, "key": 4, "timestamp": 2, "limit_reached": false,
        "blocking_key": { "offset": 1, "records": 3, "key": "b" },
    });
    assert_eq!(queue.waiting(), expected);
    for (reason, count) in [("backoff", 1), ("key", 4), ("timestamp", 2)] {
        let end = format!("reason=\"{reason}\"}} {count}");
        let is_expected =
            |it: &str| it.starts_with("drave_share_waiting_records{") && it.ends_with(&end);
        eventually(&end, || {
            queue
                .cluster
                .node(1)
                .metrics()
                .lines()
                .any(is_expected)
                .then_some(())
        });
    }
}

#[test]
fn at_the_limit_of_waiting_records_the_group_reports_it_and_drops_nothing() {
    let queue = Queue::start(&[SCHEDULED]);
    queue.schedule(&"a".repeat(10_000), &[NEVER_MS]);
    queue.write("b");
    let mut worker = queue.worker("one");
    worker.completes(&[10_000]);
    queue.schedule(&"a".repeat(2_000), &[NEVER_MS]);
    queue.write("b");
    eventually("the limit", || {
        worker.gets_nothing();
        (queue.waiting()["limit_reached"] == true).then_some(())
    });
    let described = queue.run("group describe jobs");
    assert!(
        described.contains("limit of waiting records"),
        "{described}"
    );
    let bytes = || queue.cluster.node(1).metric("drave_share_waiting_bytes");
    eventually("memory for the records", || {
        (bytes() > 10_000.0).then_some(())
    });

    queue.run("group config jobs --delete-config share.delivery.time");
    let mut accepted = vec![10_000];
    while accepted.len() < 12_002 {
        let offsets = worker.receive();
        worker.acknowledges(&offsets, ACCEPT);
        accepted.extend(offsets);
    }
    accepted.sort_unstable();
    assert!(accepted.into_iter().eq(0..12_002_i64));
    eventually("the memory to be freed", || (bytes() == 0.0).then_some(()));
}
