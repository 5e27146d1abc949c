//! Each rule at its boundary.

use super::*;

/// A delivery that is acknowledged after 10 ms, and confirmed after 20 ms.
fn attempt(count: u16, received_ms: i64, settles: bool) -> Attempt {
    let acknowledgement = Some(Acknowledgement {
        settles,
        sent_ms: received_ms + 10,
        confirmed_ms: Some(received_ms + 20),
    });
    Attempt {
        count,
        received_ms,
        acknowledgement,
    }
}

fn job(key: Option<u64>, attempts: &[Attempt]) -> Job {
    Job {
        key,
        produced_ms: 0,
        timestamp_ms: 50,
        attempts: attempts.to_vec(),
    }
}

fn history(jobs: &[Job]) -> QueueHistory {
    QueueHistory {
        backoff_ms: 100,
        backoff_max_ms: 300,
        is_ordered: true,
        is_scheduled: true,
        jobs: jobs.to_vec(),
    }
}

fn broken(jobs: &[Job]) -> Vec<Rule> {
    let violations = history(jobs).violations();
    violations.into_iter().map(|(rule, _)| rule).collect()
}

#[test]
fn the_backoff_doubles_up_to_its_maximum() {
    for (count, backoff_ms) in [(1, 100), (2, 200), (3, 300), (4, 300)] {
        let released = attempt(count, 990, false);
        let retried = |ms| broken(&[job(None, &[released, attempt(count + 1, ms, true)])]);
        assert_eq!(retried(1_000 + backoff_ms - MARGIN_MS), []);
        assert_eq!(retried(999 + backoff_ms - MARGIN_MS), [Rule::Backoff]);
    }
}

#[test]
fn lost_deliveries_also_have_a_backoff() {
    assert_eq!(broken(&[job(None, &[attempt(3, 300, true)])]), []);
    assert_eq!(
        broken(&[job(None, &[attempt(3, 290, true)])]),
        [Rule::Backoff]
    );
}

#[test]
fn a_release_of_a_settled_record_starts_no_backoff() {
    let attempts = [attempt(2, 500, true), attempt(1, 900, false)];
    assert_eq!(broken(&[job(None, &attempts)]), []);
}

#[test]
fn a_record_waits_for_all_earlier_records_of_its_key() {
    let accepted = |key, ms| job(key, &[attempt(1, ms, true)]);
    let (a, b) = (Some(0), Some(1));
    assert_eq!(broken(&[accepted(a, 100), accepted(a, 110)]), []);
    assert_eq!(
        broken(&[accepted(a, 100), accepted(a, 109)]),
        [Rule::KeyOrder]
    );
    assert_eq!(broken(&[accepted(a, 100), accepted(b, 60)]), []);
    assert_eq!(broken(&[accepted(None, 100), accepted(None, 60)]), []);
    let jobs = [
        job(a, &[attempt(1, 100, false)]),
        accepted(a, 200),
        accepted(a, 300),
    ];
    assert_eq!(broken(&jobs), [Rule::KeyOrder; 2]);
    assert_eq!(history(&jobs).unsettled().count(), 1);
}

#[test]
fn a_record_waits_for_its_timestamp() {
    let delivered = |ms| broken(&[job(None, &[attempt(1, ms, true)])]);
    assert_eq!(delivered(50 - MARGIN_MS), []);
    assert_eq!(delivered(49 - MARGIN_MS), [Rule::DeliveryTime]);
}
