//! Restores a cluster or a topic from a catalog.
//!
//! A [`preview`] computes the [`account`] of each choice of point, and changes nothing.
//!
//! A request becomes a [`plan`], which is one record in the metadata. The controller takes it
//! through its steps ([`control`]), and the partitions' leaders import the [`records`]. Every step
//! can be repeated, so a restore survives the failure of any broker and of the client. Only an
//! [`adoption`] writes to the source bucket.
//!
//! A leader's [`survey`] or download can find gaps. The leader records the gaps in the metadata,
//! and skips them only if the operator has accepted them.

mod account;
pub(crate) mod adoption;
mod audit;
mod control;
mod gaps;
mod history;
mod lost_registry;
mod markers;
mod plan;
mod preview;
pub(crate) mod progress;
mod records;
mod schemas;
mod source;
mod survey;
mod tally;
mod until;
mod walk;
mod warnings;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_api::restore::{Backup, Choice, Options, Preview, Progress};
use drave_metadata::SUBMIT_TIMEOUT;
use drave_metadata::state::command::Refusal;
use drave_metadata::state::image::Image;
use drave_metadata::state::remote::{RemoteChange, Request, Restore, Step};
use drave_object_store::StoreError;
use drave_raft::GroupId;
use drave_storage::Unpoisoned;
use futures_util::future::BoxFuture;
use kafka_protocol::ResponseError;
use tokio::time::Instant;
use tracing::warn;
use uuid::Uuid;

use crate::Remote;
use crate::backup::repeated_input::add_new_groups;
use crate::bucket::read_catalog;
use crate::catalog::Catalog;
use crate::error::RemoteError;

/// The pause after a failed attempt.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Maximum tolerated clock skew of the original cluster or of a producer.
const CLOCK_SKEW_MS_MAX: i64 = 300_000;

/// A broker's own state of the current step.
#[derive(Default)]
pub(crate) struct Local {
    /// Kept for all steps, because a running original deletes its old catalogs.
    catalog: tokio::sync::Mutex<Option<(Uuid, Arc<Catalog>)>>,
    /// The size of each object that a survey has found, by the first 8 bytes of its nonce.
    found_objects: Mutex<BTreeMap<u64, u64>>,
    /// The last preview, from which a restore takes its account.
    preview: tokio::sync::Mutex<Option<preview::Scan>>,
    /// The last outcome by partition. The controller's outcome uses the metadata group's id.
    outcomes: Mutex<BTreeMap<GroupId, Result<(), RemoteError>>>,
}

impl Remote {
    /// Begins a restore. Repeating the request of the current or last restore has no effect.
    pub fn begin_restore(
        &self,
        request: Request,
        options: Options,
        choice: Choice,
    ) -> BoxFuture<'_, Result<(), RemoteError>> {
        Box::pin(plan::begin(self, request, options, choice))
    }

    /// Continues to count what a restore of the whole cluster would discard.
    pub fn preview_restore(
        &self,
        from: Option<String>,
        before_adoption: bool,
    ) -> BoxFuture<'_, Result<Preview, RemoteError>> {
        Box::pin(preview::describe(self, from, before_adoption))
    }

    /// Describes the current or last restore.
    pub fn restore_progress(&self) -> BoxFuture<'_, Result<Option<Progress>, RemoteError>> {
        Box::pin(progress::describe(self))
    }

    /// Cancels the current restore, and deletes its topics unless the adoption is the only
    /// remaining step.
    pub fn cancel_restore(&self) -> BoxFuture<'_, Result<(), RemoteError>> {
        Box::pin(async {
            let last = current_image(self).await?.remote.restore.clone();
            let id = last.filter(|it| it.step != Step::Done).map(|it| it.id);
            let id = id.ok_or_else(|| refused("no restore is in progress"))?;
            self.change(RemoteChange::CancelRestore(id, None)).await
        })
    }

    /// Lists the topics in a bucket, by default in the cluster's own bucket.
    pub fn list_backup(&self, from: Option<String>) -> BoxFuture<'_, Result<Backup, RemoteError>> {
        Box::pin(plan::list(self, from))
    }
}

/// Runs this broker's part of each step.
pub(crate) async fn run(remote: Arc<Remote>) {
    let mut images = remote.metadata.watch();
    let step_of = |image: &Image| {
        image
            .remote
            .active_restore()
            .map(|it| (it.id, it.step, image.remote.losses.options))
    };
    loop {
        let image = images.borrow_and_update().clone();
        remote.restore.outcomes.lock().unpoisoned().clear();
        remote.restore.found_objects.lock().unpoisoned().clear();
        let work = async {
            if let Some(restore) = image.remote.active_restore() {
                // Preloads the catalog, as any broker can become a leader. Steps report errors.
                drop(catalog_of(&remote, restore).await);
                futures_util::future::join(
                    control::run(&remote, restore),
                    records::run(&remote, restore),
                )
                .await;
            } else {
                *remote.restore.catalog.lock().await = None;
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            changed = images.wait_for(|now| step_of(now) != step_of(&image)) => if changed.is_err() { return },
            () = work => {}
        }
    }
}

/// Sets the catalog to the state that is restored.
///
/// A single-topic restore does not use the consistent point, because the topic must match the live
/// topics.
fn select_state(catalog: &mut Catalog, request: &Request, options: Options) {
    let partitions = catalog
        .topics
        .values_mut()
        .flat_map(|it| &mut it.partitions);
    partitions.for_each(add_new_groups);
    catalog.rewind(request.topic.is_none() && !options.latest);
}

/// The catalog, with the state of each partition that is to be restored.
async fn catalog_of(remote: &Remote, restore: &Restore) -> Result<Arc<Catalog>, RemoteError> {
    let (source, mut known) = (&restore.source, remote.restore.catalog.lock().await);
    if let Some((_, catalog)) = known.as_ref().filter(|it| it.0 == restore.id) {
        return Ok(catalog.clone());
    }
    let store = remote.bucket.open(&source.url).await?;
    let mut catalog = read_catalog(&store, source.catalog.id).await?;
    let options = remote.metadata.image().remote.losses.options;
    select_state(&mut catalog, &restore.request, options);
    Ok(known.insert((restore.id, Arc::new(catalog))).1.clone())
}

/// Records the outcome of an attempt, and returns whether it succeeded.
fn report(remote: &Remote, group: GroupId, outcome: Result<(), RemoteError>) -> bool {
    // The error reveals the bucket's name, and `/health` needs no authentication.
    let summary = outcome.as_ref().map_err(|_| "see the broker's log");
    remote
        .raft
        .retries()
        .report("the restore", Some(group), &summary);
    let before = remote
        .restore
        .outcomes
        .lock()
        .unpoisoned()
        .insert(group, outcome.clone());
    if let (None, Err(error)) = (before, &outcome) {
        warn!(%group, %error, "a step of the restore has failed, retrying");
    }
    outcome.is_ok()
}

/// An image with all changes that were committed before the call.
async fn current_image(remote: &Remote) -> Result<Arc<Image>, RemoteError> {
    remote.bucket.url()?;
    let metadata = &remote.metadata;
    metadata
        .wait_until_formed(Instant::now() + SUBMIT_TIMEOUT)
        .await;
    metadata
        .catch_up(SUBMIT_TIMEOUT)
        .await
        .map_err(|it| it.refusal())?;
    let image = metadata.image();
    if image.coordinators.is_empty() {
        Err(unavailable(
            "the brokers of the new cluster have not all started",
        ))
    } else {
        Ok(image)
    }
}

/// Clients retry only after a transient failure.
impl From<RemoteError> for Refusal {
    fn from(error: RemoteError) -> Refusal {
        let code = match &error {
            RemoteError::Refused(refusal) => return refusal.clone(),
            RemoteError::Unreadable { cause, .. } => return Refusal::from((**cause).clone()),
            RemoteError::Store(StoreError::TimedOut(_) | StoreError::Unavailable(_))
            | RemoteError::Local(_) => ResponseError::RequestTimedOut,
            _ => ResponseError::InvalidRequest,
        };
        Refusal::new(code, error.to_string())
    }
}

fn refused(message: impl Into<String>) -> RemoteError {
    Refusal::new(ResponseError::PolicyViolation, message).into()
}

/// A transient failure.
fn unavailable(cause: impl ToString) -> RemoteError {
    Refusal::new(ResponseError::RequestTimedOut, cause.to_string()).into()
}
