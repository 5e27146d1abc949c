//! The current failures of a broker's remote storage, for its log, health and metrics.

use std::time::Duration;

use drave_storage::FailureTracker;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::error::RemoteError;

/// The minimum interval between logs of a failure. A partition's failure also expires after it.
const PERIOD: Duration = Duration::from_secs(60);

/// An activity that can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    /// Reading the bucket's marker.
    Access,
    /// Uploading records.
    Upload,
    /// Reading a partition's local log for an upload.
    Export,
    /// Reading a partition's remote records or index.
    Read,
    /// Writing a catalog.
    Backup,
    /// Deleting unreferenced objects.
    Collection,
    /// Checking that the bucket contains all objects of the existing topics.
    Integrity,
    /// Rewriting sparse objects.
    Repack,
}

impl Activity {
    /// The name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Activity::Access => "access",
            Activity::Upload => "upload",
            Activity::Export => "export",
            Activity::Read => "read",
            Activity::Backup => "backup",
            Activity::Collection => "collection",
            Activity::Integrity => drave_api::remote::INTEGRITY,
            Activity::Repack => "repack",
        }
    }
}

#[derive(Clone)]
struct Problem {
    message: String,
    /// Whether the error is [`RemoteError::PointOverdue`].
    is_overdue_point: bool,
}

/// The last failure of each activity.
#[derive(Default)]
pub struct Problems(FailureTracker<Activity, Problem>);

impl Problems {
    /// The failures that have not been resolved.
    pub fn current(&self) -> Vec<(Activity, String)> {
        let all = self.0.current(Instant::now().into_std()).into_iter();
        all.map(|(activity, it)| (activity, it.error.message))
            .collect()
    }

    /// What holds back the backup's consistent point, if it is overdue.
    pub(crate) fn overdue_point(&self) -> Option<String> {
        let problem = self.0.error(Activity::Backup)?;
        problem.is_overdue_point.then_some(problem.message)
    }

    /// Records the outcome of a broker-wide activity.
    pub(crate) fn report<T>(&self, activity: Activity, outcome: &Result<T, RemoteError>) {
        if let Err(error) = outcome {
            self.add(activity, "", error, Duration::MAX);
        } else if self.0.succeed(activity) {
            info!(activity = activity.name(), "remote storage no longer fails");
        }
    }

    /// Records the failure of one partition, which the success of another does not resolve.
    pub(crate) fn report_partition(
        &self,
        activity: Activity,
        replica: &drave_partition::Partition,
        error: &RemoteError,
    ) {
        let prefix = format!("{}-{}: ", replica.topic, replica.index);
        self.add(activity, &prefix, error, PERIOD);
    }

    /// Records the failure of an activity that may not be repeated.
    pub(crate) fn report_once(&self, activity: Activity, error: &RemoteError) {
        self.add(activity, "", error, PERIOD);
    }

    fn add(&self, activity: Activity, prefix: &str, error: &RemoteError, lifetime: Duration) {
        let (message, now) = (format!("{prefix}{error}"), Instant::now().into_std());
        let problem = Problem {
            message: message.clone(),
            is_overdue_point: matches!(error, RemoteError::PointOverdue(_)),
        };
        if self.0.fail(activity, problem, now, lifetime, PERIOD) {
            warn!(
                activity = activity.name(),
                error = message,
                "remote storage has failed"
            );
        }
    }
}
