//! The controller's part of a mirror. Periodic passes copy [`topics`] with their configs, group
//! [`offsets`], [`share_groups`], [`group_configs`] and [`acls`], and check the [`schemas`] and the
//! [`readiness`]. The controller also decides each [`promotion`], and watches the source of
//! [`promoted`] topics.
//!
//! Whatever the source holds for a topic is copied, or is named in a finding or in the account.
//! That applies until the mirror is deleted.
//!
//! One task does all of this, so a periodic copy of group offsets never overwrites the final one.

mod acls;
mod group_configs;
mod offsets;
mod outcomes;
mod pass;
mod promoted;
mod promotion;
mod readiness;
mod reconcile;
mod report;
mod schemas;
mod share_groups;
mod targets;
mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use drave_api::mirror::Problem;
use drave_base::pattern::Pattern;
use drave_base::planted_bugs::FORGET_COMPARISON;
use drave_client::Cluster;
use drave_metadata::state::mirror_account::Comparison;
use drave_metadata::state::mirror_changes::MirrorChange;
use drave_metadata::state::mirrors::{TopicFilter, Verdict};
use drave_metadata::state::names::kafka_uuid;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};
use uuid::Uuid;

use self::report::Report;
use crate::configs::Configs;
use crate::progress::SyncReport;
use crate::source::Layout;
use crate::stored_offsets::Key;
use crate::{Link, TICK, TopicPartition, problems};

/// The minimum pause between two passes. A long pass is followed by a pause of the same length.
const PASS_INTERVAL: Duration = Duration::from_secs(3);
/// Maximum number of problems of a pass that `describe` shows.
const PROBLEMS_MAX: usize = 100;

/// The controller's state for one mirror during one term.
struct Control<'a> {
    link: &'a Link,
    term: u64,
    source: Cluster,
    topics: TopicFilter,
    groups: Pattern,
    /// The groups of the previous pass, and whether each is a share group. ListGroups omits those
    /// whose coordinator is moving.
    known_groups: BTreeMap<String, bool>,
    /// The stored comparison with the source, and the changes of the current pass.
    comparison: Comparison,
    /// The copied offsets that the previous pass did not find in the source, by group.
    obsolete: BTreeMap<String, BTreeSet<Key>>,
    /// Pending config changes from a source without topic ids, and their read time, by local id.
    unconfirmed: BTreeMap<Uuid, (Configs, Instant)>,
    /// Each last stable offset that is held back by an open transaction, with the time at which it
    /// was first seen.
    open_since: BTreeMap<TopicPartition, (i64, Instant)>,
    /// Each high watermark that was below its log end offset in the previous pass.
    held_at: BTreeMap<TopicPartition, i64>,
    armed: promotion::WriteWatch,
}

pub(crate) async fn run(link: Arc<Link>) {
    loop {
        if let Some(term) = link.broker.controller_term() {
            lead(&link, term).await;
            link.progress.set_sync(None);
        }
        sleep(TICK).await;
    }
}

async fn lead(link: &Link, term: u64) {
    let mut control = Control::new(link, term).await;
    let mut pass_at = Instant::now();
    while link.broker.controller_term() == Some(term) {
        let promotion = link
            .broker
            .mirror(&link.name)
            .ok()
            .and_then(|it| it.promotion.clone());
        if let Some(promotion) = promotion.filter(|it| it.verdict.is_none()) {
            let verdict = match &mut control {
                Ok(control) => control.decide(&promotion).await,
                Err(problem) => Some(Verdict::Refused {
                    reason: problem.to_string(),
                }),
            };
            if let Some(verdict) = verdict
                && link
                    .change(MirrorChange::Decide(promotion.id, verdict.clone()))
                    .await
                    .is_ok()
            {
                info!(mirror = link.name, ?verdict, "decided a planned promotion");
            }
        } else if Instant::now() >= pass_at {
            let started = Instant::now();
            match &mut control {
                Ok(control) => drop(control.pass_and_promote_armed(BTreeSet::new()).await),
                Err(problem) => {
                    let mut report = Report::default();
                    report.fail(None, problem.clone());
                    publish(link, started, &report);
                    control = Control::new(link, term).await;
                }
            }
            pass_at = Instant::now() + started.elapsed().max(PASS_INTERVAL);
        }
        sleep(TICK).await;
    }
}

fn publish(link: &Link, started: Instant, report: &Report) {
    let mut found = report.problems.clone();
    found.dedup();
    found.truncate(PROBLEMS_MAX);
    let known = link
        .progress
        .sync()
        .map(|it| it.problems.clone())
        .unwrap_or_default();
    for error in found.iter().filter(|it| !known.contains(it)) {
        warn!(mirror = link.name, %error, "cannot synchronize a mirror, retrying");
    }
    link.progress.set_sync(Some(Arc::new(SyncReport {
        started,
        finished: Instant::now(),
        problems: found,
        findings: report.findings.clone(),
    })));
}

impl Control<'_> {
    async fn new(link: &Link, term: u64) -> Result<Control<'_>, Problem> {
        let settings = &link.mirror.settings;
        let invalid = |_| problems::conflict("a pattern is invalid", "run `drave mirror update`");
        let mirror = link.broker.mirror(&link.name).map_err(problems::local)?;
        let stored = (!FORGET_COMPARISON.is_planted()).then_some(&*mirror.comparison);
        Ok(Control {
            link,
            term,
            source: link.broker.client(&link.name, &link.mirror).await?,
            topics: TopicFilter::of(settings).map_err(invalid)?,
            groups: Pattern::parse_mirror(&settings.groups).map_err(invalid)?,
            obsolete: BTreeMap::new(),
            unconfirmed: BTreeMap::new(),
            open_since: BTreeMap::new(),
            armed: promotion::WriteWatch::default(),
            known_groups: BTreeMap::new(),
            comparison: stored.cloned().unwrap_or_default(),
            held_at: BTreeMap::new(),
        })
    }

    async fn layout(&self) -> Result<Layout, Problem> {
        let layout = Layout::read(&self.source, None).await?;
        let (image, id) = (self.link.broker.metadata.image(), &layout.cluster_id);
        if *id == kafka_uuid(image.cluster_id) {
            return Err(problems::conflict(
                "the source is this cluster",
                "set another one with `drave mirror update --from`",
            ));
        }
        if self.link.mirror.source_id.is_none() {
            let bound = self.link.change(MirrorChange::Bind(id.clone())).await;
            bound.map_err(problems::local)?;
        }
        Ok(layout)
    }
}
