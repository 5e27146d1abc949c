//! The current failures of a broker's remote storage, for its log, health and metrics.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use drave_storage::Unpoisoned;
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
            Activity::Integrity => drave_metadata::remote_api::INTEGRITY,
            Activity::Repack => "repack",
        }
    }
}

struct Problem {
    message: String,
    /// Whether the error is [`RemoteError::PointOverdue`].
    is_overdue_point: bool,
    logged_at: Option<Instant>,
    expires_at: Option<Instant>,
}

/// The last failure of each activity.
#[derive(Default)]
pub struct Problems(Mutex<BTreeMap<Activity, Problem>>);

impl Problems {
    /// The failures that have not been resolved.
    pub fn current(&self) -> Vec<(Activity, String)> {
        let mut all = self.0.lock().unpoisoned();
        all.retain(|_, it| it.expires_at.is_none_or(|at| at > Instant::now()));
        all.iter()
            .map(|(activity, it)| (*activity, it.message.clone()))
            .collect()
    }

    /// What holds back the backup's consistent point, if it is overdue.
    pub(crate) fn overdue_point(&self) -> Option<String> {
        let all = self.0.lock().unpoisoned();
        let problem = all.get(&Activity::Backup).filter(|it| it.is_overdue_point);
        problem.map(|it| it.message.clone())
    }

    /// Records the outcome of a broker-wide activity.
    pub(crate) fn report<T>(&self, activity: Activity, outcome: &Result<T, RemoteError>) {
        if let Err(error) = outcome {
            self.add(activity, "", error, None);
        } else if self.0.lock().unpoisoned().remove(&activity).is_some() {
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
        self.add(activity, &prefix, error, Some(Instant::now() + PERIOD));
    }

    /// Records the failure of an activity that may not be repeated.
    pub(crate) fn report_once(&self, activity: Activity, error: &RemoteError) {
        self.add(activity, "", error, Some(Instant::now() + PERIOD));
    }

    fn add(
        &self,
        activity: Activity,
        prefix: &str,
        error: &RemoteError,
        expires_at: Option<Instant>,
    ) {
        let message = format!("{prefix}{error}");
        let mut all = self.0.lock().unpoisoned();
        let mut logged_at = all.get(&activity).and_then(|it| it.logged_at);
        if logged_at.is_none_or(|at| at.elapsed() >= PERIOD) {
            warn!(
                activity = activity.name(),
                error = message,
                "remote storage has failed"
            );
            logged_at = Some(Instant::now());
        }
        all.insert(
            activity,
            Problem {
                message,
                is_overdue_point: matches!(error, RemoteError::PointOverdue(_)),
                logged_at,
                expires_at,
            },
        );
    }
}
