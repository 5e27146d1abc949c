//! The controller's part of a mirror: periodic passes that copy [`topics`] with their [`configs`],
//! group [`offsets`] and [`acls`], and the decision on a planned [`promotion`].
//!
//! One task does all of this, so a periodic copy of group offsets never overwrites the final one.

mod acls;
mod configs;
mod offsets;
mod promotion;
mod topics;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use drave_base::pattern::Pattern;
use drave_client::Cluster;
use drave_metadata::mirror_api::Problem;
use drave_metadata::state::mirror_changes::MirrorChange;
use drave_metadata::state::mirrors::Verdict;
use drave_metadata::state::names::kafka_uuid;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::source::{self, Layout};
use crate::{Link, TICK, problems};

/// The least pause between two passes. A long pass is followed by a pause of the same length.
const PASS_INTERVAL: Duration = Duration::from_secs(3);
/// `describe` shows this many problems of a pass.
const PROBLEMS_MAX: usize = 100;

/// A mirror during one term of the controller.
struct Control<'a> {
    link: &'a Link,
    term: u64,
    source: Cluster,
    topics: Pattern,
    excluded: Option<Pattern>,
    groups: Pattern,
    /// Groups with offsets in mirrored topics. ListGroups omits those whose coordinator is moving.
    known_groups: BTreeSet<String>,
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
    let mut control = Control::new(link, term);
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
            let found = match &mut control {
                Ok(control) => control.pass().await,
                Err(problem) => Err(problem.clone()),
            };
            publish(link, found.unwrap_or_else(|problem| vec![problem]));
            pass_at = Instant::now() + started.elapsed().max(PASS_INTERVAL);
        }
        sleep(TICK).await;
    }
}

fn publish(link: &Link, mut found: Vec<Problem>) {
    found.dedup();
    found.truncate(PROBLEMS_MAX);
    let known = link.progress.sync().map(|it| it.1).unwrap_or_default();
    for error in found.iter().filter(|it| !known.contains(it)) {
        warn!(mirror = link.name, %error, "cannot synchronize a mirror, retrying");
    }
    link.progress.set_sync(Some((Instant::now(), found)));
}

impl Control<'_> {
    fn new(link: &Link, term: u64) -> Result<Control<'_>, Problem> {
        let settings = &link.mirror.settings;
        let pattern = |text: &str| {
            let invalid = |_| {
                problems::conflict(
                    format!("invalid pattern `{text}`"),
                    "run `drave mirror update`",
                )
            };
            Pattern::parse(text).map_err(invalid)
        };
        let excluded = settings
            .exclude_topics
            .as_deref()
            .filter(|it| !it.is_empty());
        Ok(Control {
            link,
            term,
            source: source::client(&link.name, &link.mirror)?,
            topics: pattern(&settings.topics)?,
            excluded: excluded.map(pattern).transpose()?,
            groups: pattern(&settings.groups)?,
            known_groups: BTreeSet::new(),
        })
    }

    async fn layout(&self) -> Result<Layout, Problem> {
        let layout = Layout::read(&self.source, None).await?;
        if layout.cluster_id == kafka_uuid(self.link.broker.metadata.image().cluster_id) {
            return Err(problems::conflict(
                "the source is this cluster",
                "set another one with `drave mirror update --from`",
            ));
        }
        Ok(layout)
    }

    /// Returns the problems of single topics and groups, or one that affects them all.
    async fn pass(&mut self) -> Result<Vec<Problem>, Problem> {
        let layout = self.layout().await?;
        let mut found = self.copy_topics(&layout).await?;
        found.extend(self.copy_acls().await.err());
        let description = self.link.broker.gather(&self.link.name).await;
        let topics = description.map_err(problems::local)?.topics;
        found.extend(self.copy_offsets(&layout, &topics, false).await.problems);
        Ok(found)
    }
}
