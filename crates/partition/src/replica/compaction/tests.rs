//! Tests of the cleaner's turns and of its rate limit.

use std::time::Duration;

use tokio::time::Instant;

use super::space::tests::TestSpace;
use super::throttle::{Meter, Pace};
use super::turns::Turns;
use crate::limits::CLEANER_STEP_BYTES;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn the_number_of_concurrent_passes_follows_the_current_thread_limit() {
    let turns = Turns::default();
    turns.set_threads(1);
    let [mut first, mut second, left, mut last] =
        [0; 4].map(|it| turns.request(it, Instant::now()));
    let first = first.try_recv().expect("a free thread");
    assert!(second.try_recv().is_err());
    turns.set_threads(2);
    turns.set_threads(1);
    drop((first, left));
    assert!(last.try_recv().is_err(), "the second turn is still granted");
    drop(second);
    assert!(last.try_recv().is_ok());
}

#[test]
fn a_large_dirty_log_goes_first_unless_another_has_waited_for_a_minute() {
    for (waited, is_large_first) in [(59, true), (60, false)] {
        let (turns, now) = (Turns::default(), Instant::now());
        let _small = turns.request(0, now);
        let mut large = turns.request(u64::MAX, now + waited * SECOND);
        turns.set_threads(1);
        assert_eq!(large.try_recv().is_ok(), is_large_first);
    }
}

#[test]
fn small_passes_add_up_against_the_rate_limit() {
    let pace = Pace::new(1.0, TestSpace::unlimited());
    let reaches_limit = || {
        Meter::new(&pace, &|| false)
            .add(CLEANER_STEP_BYTES / 2)
            .is_err()
    };
    assert_eq!([reaches_limit(), reaches_limit()], [false, true]);
}
