//! Tracks why requests are currently waiting, so that the CLI can show the reason to the user.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_primitives::Unpoisoned;
use tokio::time::Instant;

use super::error::ClientError;

/// Why a request is waiting.
#[derive(Clone, Debug)]
pub enum WaitReason {
    /// A step is in progress; holds a statement such as `group g is rebalancing`.
    Pending(String),
    /// An attempt has failed and will be retried.
    Failed(ClientError),
}

impl WaitReason {
    /// The error of the last attempt, if there is one.
    pub fn error(&self) -> Option<&ClientError> {
        match self {
            WaitReason::Pending(_) => None,
            WaitReason::Failed(error) => Some(error),
        }
    }
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WaitReason::Pending(step) => f.write_str(step),
            WaitReason::Failed(error) => write!(f, "{error}"),
        }
    }
}

impl From<String> for WaitReason {
    fn from(step: String) -> WaitReason {
        WaitReason::Pending(step)
    }
}

impl From<ClientError> for WaitReason {
    fn from(error: ClientError) -> WaitReason {
        WaitReason::Failed(error)
    }
}

/// Reasons why requests of one [`super::Cluster`] are waiting, oldest first.
#[derive(Default)]
pub struct Waits(Mutex<Table>);

#[derive(Default)]
struct Table {
    next: u64,
    waits: BTreeMap<u64, (Instant, WaitReason)>,
}

/// A registered wait, which is removed when this value is dropped.
pub(super) struct Wait {
    waits: Arc<Waits>,
    id: u64,
}

impl Waits {
    pub(super) fn begin(self: &Arc<Self>, reason: impl Into<WaitReason>) -> Wait {
        let mut table = self.0.lock().unpoisoned();
        table.next += 1;
        let id = table.next;
        table.waits.insert(id, (Instant::now(), reason.into()));
        let waits = self.clone();
        Wait { waits, id }
    }

    /// Returns the reason of the oldest wait, if it has lasted for `at_least`.
    pub fn longest(&self, at_least: Duration) -> Option<WaitReason> {
        let table = self.0.lock().unpoisoned();
        let (since, reason) = table.waits.values().next()?;
        (since.elapsed() >= at_least).then(|| reason.clone())
    }
}

impl Wait {
    /// Replaces the reason.
    pub(super) fn because(&self, reason: impl Into<WaitReason>) {
        if let Some((_, known)) = self.waits.0.lock().unpoisoned().waits.get_mut(&self.id) {
            *known = reason.into();
        }
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        self.waits.0.lock().unpoisoned().waits.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_wait_is_reported_with_its_latest_reason() {
        let waits = Arc::new(Waits::default());
        assert!(waits.longest(Duration::ZERO).is_none());
        let first = waits.begin("a".to_owned());
        let _second = waits.begin("b".to_owned());
        first.because("c".to_owned());
        assert_eq!(waits.longest(Duration::ZERO).unwrap().to_string(), "c");
        assert!(waits.longest(Duration::from_secs(60)).is_none());
        drop(first);
        assert_eq!(waits.longest(Duration::ZERO).unwrap().to_string(), "b");
    }
}
