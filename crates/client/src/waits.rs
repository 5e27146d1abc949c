//! Tracks why requests are currently waiting, so that the CLI can show the reason to the user.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Reasons why requests of one [`super::Cluster`] are waiting, oldest first.
#[derive(Default)]
pub struct Waits(Mutex<Table>);

#[derive(Default)]
struct Table {
    next: u64,
    waits: BTreeMap<u64, (Instant, String)>,
}

/// One wait; ends when dropped.
pub(super) struct Wait {
    waits: Arc<Waits>,
    id: u64,
}

impl Waits {
    /// Begins a wait; `reason` is a statement such as `orders-3 has no leader`.
    pub(super) fn begin(self: &Arc<Self>, reason: String) -> Wait {
        let mut table = self.0.lock();
        table.next += 1;
        let id = table.next;
        table.waits.insert(id, (Instant::now(), reason));
        let waits = self.clone();
        Wait { waits, id }
    }

    /// Returns the reason of the oldest wait, if it has lasted for `at_least`.
    pub fn longest(&self, at_least: Duration) -> Option<String> {
        let table = self.0.lock();
        let (since, reason) = table.waits.values().next()?;
        (since.elapsed() >= at_least).then(|| reason.clone())
    }
}

impl Wait {
    /// Replaces the reason.
    pub(super) fn because(&self, reason: String) {
        if let Some((_, known)) = self.waits.0.lock().waits.get_mut(&self.id) {
            *known = reason;
        }
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        self.waits.0.lock().waits.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_wait_is_told_with_its_newest_reason() {
        let waits = Arc::new(Waits::default());
        assert_eq!(waits.longest(Duration::ZERO), None);
        let first = waits.begin("a".to_owned());
        let _second = waits.begin("b".to_owned());
        first.because("c".to_owned());
        assert_eq!(waits.longest(Duration::ZERO).as_deref(), Some("c"));
        assert_eq!(waits.longest(Duration::from_secs(60)), None);
        drop(first);
        assert_eq!(waits.longest(Duration::ZERO).as_deref(), Some("b"));
    }
}
