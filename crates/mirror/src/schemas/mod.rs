//! Copies the source's schema registry into this cluster's, on the controller.
//!
//! The copying has its own task, so that a first copy of many schemas delays neither topics nor
//! group offsets. Each copy compares both registries and keeps no state, so any controller can
//! continue it. A promotion runs one more copy after its records are complete. After the last
//! promotion, the task only lists the versions that the source has registered since.

mod transports;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use drave_api::mirror::Problem;
use drave_metadata::state::mirrors::Mirror;
use drave_registry_client::copy::{self, Mode};
use drave_registry_client::{Client, Deleted};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};
use uuid::Uuid;

use self::transports::{Local, Source};
use crate::{Link, Mirroring, TICK, problems};

/// The pause between two copies is 4 times the duration of the previous copy, within these limits.
const PAUSE_MIN: Duration = Duration::from_secs(3);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long `promote --now` waits for a source that may be unreachable.
const LAST_COPY_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn run(link: Arc<Link>) {
    let broker = &link.broker;
    loop {
        let mirror = broker.mirror(&link.name).ok();
        let mirror = mirror.filter(|it| it.schemas.is_some());
        if let Some(mirror) = mirror.filter(|_| broker.controller_term().is_some()) {
            let started = Instant::now();
            if let Some(source) = mirror.schemas.as_ref().filter(|it| it.is_finished) {
                let missing = broker.missing_schemas(&link.name, &mirror, &source.url);
                link.progress.schemas.record_missing(missing.await);
            } else {
                // Ignore the error, because the controller's next pass reports failures.
                drop(broker.copy_schemas(&link.name, &mirror).await);
            }
            sleep((started.elapsed() * 4).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        } else {
            link.progress.schemas.reset();
            sleep(TICK).await;
        }
    }
}

impl Mirroring {
    /// Copies the schemas that the source has at the time of the call, and records the outcome.
    pub(crate) async fn copy_schemas(&self, name: &str, mirror: &Mirror) -> Result<(), Problem> {
        let Some(source) = mirror.copied_registry() else {
            return Ok(());
        };
        let progress = self.progress_of(mirror);
        let _one_at_a_time = progress.schemas.copying.lock().await;
        let started = Instant::now();
        let outcome = self.copy_from(name, mirror, &source.url).await;
        progress.schemas.record(started, outcome.clone());
        outcome.map(drop)
    }

    /// Returns the warnings of the copy.
    async fn copy_from(
        &self,
        name: &str,
        mirror: &Mirror,
        url: &str,
    ) -> Result<Vec<String>, Problem> {
        let source = self.registry_transport(url, &mirror.credentials).await?;
        let source = Arc::new(Source::new(source));
        let target = Arc::new(Local::new(self, name, mirror));
        let (from, to) = (Client::new(source.clone()), Client::new(target.clone()));
        match copy::copy(&from, &to, Mode::Mirror).await {
            Ok(report) if report.has_hidden_subjects => Err(problems::hidden_subjects()),
            Ok(report) => Ok(report.warnings),
            Err(error) => Err(problems::of_schemas(
                &error,
                source.has_failed(),
                target.has_failed(),
            )),
        }
    }

    /// Names the versions that only the source has.
    async fn missing_schemas(
        &self,
        name: &str,
        mirror: &Mirror,
        url: &str,
    ) -> Result<Vec<String>, Problem> {
        let source = self.registry_transport(url, &mirror.credentials).await?;
        let from = Client::new(Arc::new(Source::new(source)));
        let to = Client::new(Arc::new(Local::new(self, name, mirror)));
        let missing = copy::missing(&from, &to).await;
        missing.map_err(|error| problems::unavailable(format!("{error:#}")))
    }

    /// The subjects of this cluster that have a version which is not deleted.
    pub(crate) async fn subjects(
        &self,
        name: &str,
        mirror: &Mirror,
    ) -> anyhow::Result<BTreeSet<String>> {
        let client = Client::new(Arc::new(Local::new(self, name, mirror)));
        let subjects = client.subjects("", Deleted::Hidden).await?;
        Ok(BTreeSet::from_iter(subjects))
    }

    /// Skips schema ids before a forced promotion of `topics` completes. Returns `false` if
    /// skipping failed and the promotion must wait.
    ///
    /// After `promote --now`, records and clients can have ids that were not copied. Those ids must
    /// never be assigned to other schemas.
    pub(crate) async fn skip_lost_ids(
        &self,
        name: &str,
        mirror: &Mirror,
        topics: &BTreeSet<Uuid>,
    ) -> bool {
        let source = mirror.copied_registry();
        if source.is_none_or(|it| it.forced.is_disjoint(topics)) {
            return true;
        }
        let is_copied = !mirror.is_paused
            && timeout(LAST_COPY_TIMEOUT, self.copy_schemas(name, mirror))
                .await
                .is_ok_and(|it| it.is_ok());
        let skipped = self.registry.skip_ids().await;
        let task = "skipping schema ids for a promotion";
        self.raft.retries().report(task, None, &skipped);
        if skipped.is_ok() && is_copied {
            info!(mirror = name, "skipped schema ids for a forced promotion");
        } else if skipped.is_ok() {
            warn!(
                mirror = name,
                "skipped schema ids for a forced promotion; the newest schemas may be missing"
            );
        }
        skipped.is_ok()
    }
}
