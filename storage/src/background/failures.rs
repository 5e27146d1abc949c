//! The background jobs whose last attempt has failed.
//!
//! A failed job is retried without a deadline, because the journal keeps all data meanwhile. The
//! broker polls the failures, and reports a persistent one in its health.

use std::fmt::Display;
use std::time::{Duration, Instant};

use drave_primitives::FailureTracker;

use crate::pinned::with_configured_paths;

/// The last error of each failing job.
#[derive(Default)]
pub(crate) struct Failures(FailureTracker<&'static str>);

impl Failures {
    /// Records an attempt of `job`, and returns its value.
    pub(crate) fn check<T>(&self, job: &'static str, result: Result<T, impl Display>) -> Option<T> {
        self.check_part(job, result, |_| true)
    }

    /// Like [`Failures::check`], but for a job that temporarily skips its failed work. A success
    /// clears the failure only if `is_complete` holds for the job.
    pub(crate) fn check_part<T>(
        &self,
        job: &'static str,
        result: Result<T, impl Display>,
        is_complete: impl FnOnce(&T) -> bool,
    ) -> Option<T> {
        if let Err(error) = &result {
            let (now, never) = (Instant::now(), Duration::MAX);
            if self.0.fail(job, error.to_string(), now, never, never) {
                tracing::warn!(job, %error, "a storage housekeeping job failed and will be retried");
            }
        } else if result.as_ref().is_ok_and(is_complete) {
            self.0.succeed(job);
        }
        result.ok()
    }

    /// Describes one of the failures.
    pub(crate) fn first(&self) -> Option<String> {
        let (job, failure) = self.0.current(Instant::now()).pop_first()?;
        Some(format!("{job}: {}", with_configured_paths(&failure.error)))
    }
}
