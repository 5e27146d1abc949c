//! A slow consumer is told apart from a cluster that withholds records.

use super::*;

/// Each response has its time in seconds, its next offset and the end of the readable records.
fn has_backlog(mut responses: impl Iterator<Item = (i64, i64, i64)>) -> bool {
    let mut backlog = Backlog::default();
    responses.any(|(second, next_offset, high_watermark)| {
        let fetched = Fetched {
            partition: 0,
            broker: 1,
            from_offset: 0,
            high_watermark,
            bytes: 0,
            batches: Vec::new(),
            next_offset,
        };
        backlog.is_long(&fetched, second as u64 * 1_000_000)
    })
}

#[test]
fn only_a_consumer_that_keeps_receiving_records_has_a_backlog() {
    assert!(has_backlog((1..60).map(|it| (it, it, 2 * it))));
    assert!(!has_backlog((1..60).map(|it| (it, it, it + 3))));
    let outage = [(1, 1, 3), (60, 2, 3), (61, 3, 3)];
    assert!(!has_backlog(outage.into_iter()));
}

#[test]
fn a_restore_of_a_shorter_log_causes_no_backlog() {
    let restored = |end_of: fn(i64) -> i64| {
        let responses = (2..60).map(move |it| (it, it, end_of(it)));
        std::iter::once((1, 1_000, 1_000)).chain(responses)
    };
    assert!(!has_backlog(restored(|it| it)));
    assert!(!has_backlog(restored(|it| it + 3)));
    assert!(has_backlog(restored(|it| 2 * it)));
}
