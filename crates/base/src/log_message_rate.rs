//! Rate-limits log messages that clients or peers can trigger, to one per second for each kind.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use drave_primitives::Unpoisoned;

const INTERVAL: Duration = Duration::from_secs(1);

/// For each kind, the time of the last message and the number of messages suppressed since.
static LOGGED: Mutex<BTreeMap<&str, (Instant, u64)>> = Mutex::new(BTreeMap::new());

/// Returns the number of messages of this kind suppressed since the last logged one; `None` if this
/// message must be suppressed too.
pub fn pass(kind: &'static str) -> Option<u64> {
    let mut logged = LOGGED.lock().unpoisoned();
    let now = Instant::now();
    match logged.get_mut(kind) {
        Some((last, withheld)) if now - *last < INTERVAL => {
            *withheld += 1;
            None
        }
        known => {
            let withheld = known.map_or(0, |(_, withheld)| *withheld);
            logged.insert(kind, (now, 0));
            Some(withheld)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_logs_once_per_second_and_counts_suppressed_messages() {
        assert_eq!(pass("one"), Some(0));
        assert_eq!(pass("one"), None);
        assert_eq!(pass("another"), Some(0));
        assert_eq!(pass("one"), None);
        std::thread::sleep(INTERVAL);
        assert_eq!(pass("one"), Some(2));
        assert_eq!(pass("one"), None);
    }
}
