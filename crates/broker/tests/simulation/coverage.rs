//! Runs seeds until they have reached the events that a scenario exists for.
//!
//! Any change to the broker gives each seed another run, so no fixed seeds keep reaching an event.

use crate::seeds::{assert_range_passes, number};

/// A scenario that needs this many further seeds has practically lost an event.
const FURTHER_SEEDS_MAX: u64 = 24;

/// Runs `count` seeds after `base`, and further ones until all `events` are reached. Every seed must
/// pass. If the environment selects the seeds, they need not reach anything.
pub(crate) fn assert_events_pass(base: u64, span: u64, count: u64, events: &[impl AsRef<str>]) {
    let mut outcomes = assert_range_passes(base, span, count);
    if number("SIM_SEEDS").or(number("SIM_FIRST")).is_some() {
        return;
    }
    let mut done = count;
    for event in events.iter().map(AsRef::as_ref) {
        while !outcomes.contains(event) {
            assert!(
                done < count + FURTHER_SEEDS_MAX,
                "no seed reaches {event}: {outcomes}"
            );
            outcomes.push('\n');
            outcomes.push_str(&assert_range_passes(base + done, span - done, 1));
            done += 1;
        }
    }
}
