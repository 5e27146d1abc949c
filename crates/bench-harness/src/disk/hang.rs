//! Holds the writes and syncs of a hung disk. Held requests occupy no thread, so the file system
//! keeps serving other requests.

use std::fmt;
use std::sync::Mutex;

use crate::poison::Unpoisoned;

type Request = Box<dyn FnOnce() + Send>;

/// The held requests in order of arrival; `None` while the disk works.
#[derive(Default)]
pub(super) struct Hang(Mutex<Option<Vec<Request>>>);

impl Hang {
    pub(super) fn begin(&self) {
        self.0.lock().unpoisoned().get_or_insert_default();
    }

    /// Executes the held requests.
    pub(super) fn end(&self) {
        let held = self.0.lock().unpoisoned().take();
        held.into_iter().flatten().for_each(|request| request());
    }

    pub(super) fn is_active(&self) -> bool {
        self.0.lock().unpoisoned().is_some()
    }

    /// Executes a request now, or when the hang ends.
    pub(super) fn submit(&self, request: impl FnOnce() + Send + 'static) {
        if let Some(held) = &mut *self.0.lock().unpoisoned() {
            return held.push(Box::new(request));
        }
        request();
    }
}

impl fmt::Debug for Hang {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Hang").finish_non_exhaustive()
    }
}
