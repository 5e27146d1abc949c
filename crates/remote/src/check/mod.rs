//! `drave remote check`: a background job that reads the bucket and changes nothing.
//!
//! The job lists the bucket, takes a [`snapshot`] of all references, and [`walk`]s them. An upload
//! is prepared before its object exists, so a listed object without a reference is an orphan.
//!
//! The collector can delete an object after the snapshot. An unreadable node is therefore reported
//! only if a later snapshot still refers to it, and it is then unreadable again.

mod findings;
mod snapshot;
mod walk;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_api::remote::CheckReport;
use drave_metadata::state::command::Refusal;
use drave_storage::Unpoisoned;
use kafka_protocol::ResponseError;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use self::snapshot::{Snapshot, retry};
use self::walk::Walk;
use crate::error::RemoteError;
use crate::format::{DATA_FOLDER, Key};
use crate::waste::{is_sparse, wasted_bytes};
use crate::{Remote, TICK};

/// Maximum number of concurrent checks on a broker.
const RUNNING_MAX: usize = 2;
/// Maximum number of reports that a broker keeps.
const JOBS_MAX: usize = 8;
/// A job is dropped if no client has polled it for this long.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of orphans that are reported by key.
const ORPHANS_LISTED_MAX: usize = 1000;

struct Job {
    id: Uuid,
    report: Arc<Mutex<CheckReport>>,
    polled_at: Instant,
}

/// The checks of a broker, oldest first.
#[derive(Default)]
pub(crate) struct Checks(Mutex<Vec<Job>>);

impl Checks {
    /// Returns when the job has been dropped.
    async fn expiry(&self, id: Uuid) {
        loop {
            sleep(TICK * 10).await;
            let mut jobs = self.0.lock().unpoisoned();
            jobs.retain(|it| it.polled_at.elapsed() < POLL_TIMEOUT);
            if jobs.iter().all(|it| it.id != id) {
                return;
            }
        }
    }
}

impl Remote {
    /// Starts a check, unless one with this id exists.
    pub fn begin_check(self: &Arc<Self>, id: Uuid, is_quick: bool) -> Result<(), Refusal> {
        let mut jobs = self.checks.0.lock().unpoisoned();
        let is_done = |job: &Job| job.report.lock().unpoisoned().done;
        if jobs.iter().any(|it| it.id == id) {
            return Ok(());
        } else if jobs.iter().filter(|it| !is_done(it)).count() >= RUNNING_MAX {
            let message = format!(
                "This broker already runs {RUNNING_MAX} checks. An interrupted check stops after {} s.",
                POLL_TIMEOUT.as_secs()
            );
            return Err(Refusal::new(ResponseError::PolicyViolation, message));
        } else if jobs.len() >= JOBS_MAX
            && let Some(oldest) = jobs.iter().position(is_done)
        {
            jobs.remove(oldest);
        }
        let (remote, report) = (self.clone(), Arc::<Mutex<CheckReport>>::default());
        jobs.push(Job {
            id,
            report: report.clone(),
            polled_at: Instant::now(),
        });
        tokio::spawn(async move {
            let outcome = tokio::select! {
                biased;
                () = remote.checks.expiry(id) => return,
                outcome = check(&remote, is_quick, &report) => outcome,
            };
            let mut report = report.lock().unpoisoned();
            (report.done, report.error) = (true, outcome.err().map(|it| it.to_string()));
        });
        Ok(())
    }

    /// Returns the state of a check, and keeps it running.
    pub fn check_report(&self, id: Uuid) -> Result<CheckReport, Refusal> {
        let mut jobs = self.checks.0.lock().unpoisoned();
        let job = jobs.iter_mut().find(|it| it.id == id).ok_or_else(|| {
            let message = "The broker has restarted or lost the client: run the check again.";
            Refusal::new(ResponseError::ResourceNotFound, message)
        })?;
        job.polled_at = Instant::now();
        Ok(job.report.lock().unpoisoned().clone())
    }
}

async fn check(
    remote: &Remote,
    is_quick: bool,
    report: &Mutex<CheckReport>,
) -> Result<(), RemoteError> {
    let url = remote.bucket.url()?;
    let mut unused = retry(|| list(remote)).await?;
    let snapshot = retry(|| Snapshot::take(remote)).await?;
    report.lock().unpoisoned().total_bytes = snapshot.bytes();
    let mut walk = Walk::new(remote, is_quick, report);
    let is_complete = walk.run(&snapshot).await?;
    let mut found = findings::describe(remote, &walk.confirmed).await?;
    found.extend(
        snapshot
            .lost_catalog
            .map(|(id, fault)| (fault, findings::of_catalog(url, id))),
    );

    let mut report = report.lock().unpoisoned();
    report.objects = walk.used.len();
    for (fault, finding) in found {
        match fault {
            snapshot::Fault::Missing => report.missing.push(finding),
            snapshot::Fault::Corrupt => report.corrupt.push(finding),
        }
    }
    if !is_complete {
        report
            .warnings
            .push("the check has stopped early because it found too many faults".to_owned());
    }
    if snapshot.unreported > 0 {
        let cause = RemoteError::Unreported(snapshot.unreported);
        report
            .warnings
            .push(format!("{cause}: they were checked up to the last catalog"));
    }
    if remote.metadata.image().remote.active_restore().is_some() {
        report.warnings.push("a restore is in progress".to_owned());
    }
    let has_lost_page = walk.confirmed.iter().any(|(visit, _)| visit.node.level > 0);
    if has_lost_page || snapshot.lost_catalog.is_some() || !report.warnings.is_empty() {
        report.warnings.push(
            "orphaned objects are unknown because not all references could be read".to_owned(),
        );
        return Ok(());
    }
    for (object, used) in &walk.used {
        if let Some(bytes) = unused.remove(&Key::Data(*object)) {
            report.stored_bytes += bytes;
            report.wasted_bytes += wasted_bytes(bytes, *used);
            report.sparse_objects += usize::from(is_sparse(bytes, *used));
        }
    }
    for object in snapshot.prepared() {
        unused.remove(&Key::Data(*object));
    }
    report.orphaned = unused
        .keys()
        .take(ORPHANS_LISTED_MAX)
        .map(Key::to_string)
        .collect();
    (report.orphaned_objects, report.orphaned_bytes) = (unused.len(), unused.values().sum());
    Ok(())
}

/// The data objects with their sizes.
async fn list(remote: &Remote) -> Result<BTreeMap<Key, u64>, RemoteError> {
    let (store, mut objects) = (remote.bucket.owned().await?, BTreeMap::new());
    store
        .list(DATA_FOLDER, |it| {
            objects.extend(Key::parse(&it.key).zip(Some(it.bytes)))
        })
        .await?;
    Ok(objects)
}
