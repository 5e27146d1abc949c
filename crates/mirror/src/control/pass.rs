//! A mirror's control pass, which copies everything except records and collects the facts for
//! [`readiness`].

use std::collections::{BTreeMap, BTreeSet};

use drave_api::mirror::{FindingKind, Problem, ProblemKind, TopicStatus};
use drave_metadata::state::mirror_changes::MirrorChange;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::readiness::{self, Bounds, PartitionFacts};
use super::report::{Report, SourceBounds};
use super::{Control, PROBLEMS_MAX, promoted};
use crate::preview::{self, Preview};
use crate::source::{self, Bound, Layout, Remote};
use crate::{TopicPartition, problems};

/// This many partitions share the round trips of their lookups.
const LOOKUPS_MAX: usize = 8;

impl Control<'_> {
    /// Runs a pass and publishes its outcome. A topic in `closing` can be promoted if the report
    /// has no blocking finding for it: its group offsets and schemas are final, and its source has
    /// not grown since.
    pub(super) async fn pass(&mut self, closing: &BTreeSet<String>) -> Report {
        let (started, mut report) = (Instant::now(), Report::default());
        let image = self.link.broker.metadata.image();
        let mut known = std::mem::take(&mut self.comparison.topics);
        for (_, topic) in image.mirrors.topics_of(&self.link.name) {
            let mut it = known.remove(&topic.id).unwrap_or_default();
            (it.is_promoted, it.is_current) = (!topic.phase.follows_source(), false);
            self.comparison.topics.insert(topic.id, it);
        }
        self.comparison.has_all_groups = false;
        self.report_schemas(&mut report);
        if let Err(problem) = self.try_pass(closing, &mut report).await {
            report.fail(None, problem);
        }
        self.recall_findings(&mut report);
        let is_truncated = self.comparison.truncate();
        if let Ok(mirror) = self.link.broker.mirror(&self.link.name) {
            for (name, topic) in image.mirrors.topics_of(&self.link.name) {
                if topic.phase.follows_source() && !mirror.accepts_unknown.contains(&topic.id) {
                    let compared = &self.comparison.topics[&topic.id];
                    let found =
                        readiness::of_counts(name, compared, is_truncated, &report.findings);
                    report.findings.extend(found);
                }
            }
            if self.comparison != *mirror.comparison
                && let change = MirrorChange::Compare(self.comparison.since(&mirror.comparison))
                && let Err(refusal) = self.link.change(change).await
            {
                report.fail(None, problems::local(refusal));
            }
        }
        readiness::shorten(&mut report.findings);
        super::publish(self.link, started, &report);
        report
    }

    /// Repeats the last known findings as warnings while the source cannot be read, because a
    /// forced promotion has no other check.
    fn recall_findings(&mut self, report: &mut Report) {
        let is_lost = |it: &Problem| it.kind == ProblemKind::SourceUnavailable;
        if report.bounds.is_empty() && !report.problems.is_empty() {
            for (topic, message) in &self.comparison.findings {
                let message = format!("at the last complete check: {message}");
                report.add(FindingKind::Warning, topic.as_deref(), message);
            }
        } else if !report.problems.iter().any(is_lost) {
            readiness::shorten(&mut report.findings);
            let lasting = (report.findings.iter())
                .filter(|it| matches!(it.kind, FindingKind::Blocked | FindingKind::Warning))
                .map(|it| (it.topic.clone(), it.message.clone()));
            self.comparison.findings = lasting.take(PROBLEMS_MAX).collect();
        }
    }

    async fn try_pass(
        &mut self,
        closing: &BTreeSet<String>,
        report: &mut Report,
    ) -> Result<(), Problem> {
        let layout = self.layout().await?;
        self.copy_topics(&layout, report).await?;
        if let Err(problem) = self.copy_acls(report).await {
            report.fail(None, problem);
        }
        let requested_at = Instant::now();
        let topics = self
            .link
            .broker
            .collect_description(&self.link.name)
            .await
            .map_err(problems::local)?
            .topics;
        self.confirm_configs(&topics, requested_at, report).await;
        report.bounds = self.source_bounds(&layout, &topics).await;
        let (mut topics, promoted): (Vec<_>, Vec<_>) =
            topics.into_iter().partition(|it| it.phase.follows_source());
        self.copy_offsets(&layout, (&topics, &promoted), closing, report)
            .await;
        let image = self.link.broker.metadata.image();
        for topic in topics.iter().chain(&promoted) {
            if let Some(known) = image.mirrors.topics.get(&topic.name) {
                let compared = self.comparison.topics.entry(known.id).or_default();
                promoted::record(topic, &layout, report, compared);
            }
        }
        self.assess_readiness(&layout, &topics, report).await;
        self.confirm_schemas(&topics, !closing.is_empty(), report)
            .await?;
        topics.retain(|it| closing.contains(&it.name));
        let ends = |it: &Result<Bounds, Problem>| it.as_ref().ok().map(Bounds::ends);
        for (place, now) in self.source_bounds(&layout, &topics).await {
            if ends(&now) != ends(&report.bounds[&place]) {
                let message = format!(
                    "{}-{} has changed in the source during the last copy",
                    place.0, place.1
                );
                report.add(FindingKind::Lag, Some(&place.0), message);
            }
        }
        Ok(())
    }

    async fn assess_readiness(
        &mut self,
        layout: &Layout,
        topics: &[TopicStatus],
        report: &mut Report,
    ) {
        let positions =
            |place: &TopicPartition| report.positions.get(place).map_or(&[][..], Vec::as_slice);
        let (mut needed, mut open) = (Vec::new(), BTreeMap::new());
        let held_before = std::mem::take(&mut self.held_at);
        for (place, bounds) in &report.bounds {
            let Ok(bounds) = bounds else { continue };
            needed
                .extend(readiness::needs_preview(*bounds, positions(place)).then(|| place.clone()));
            if bounds.end < bounds.log_end {
                self.held_at.insert(place.clone(), bounds.end);
            }
            if bounds.stable < bounds.end {
                let known = self
                    .open_since
                    .remove(place)
                    .filter(|it| it.0 == bounds.stable);
                open.insert(
                    place.clone(),
                    known.unwrap_or((bounds.stable, Instant::now())),
                );
            }
        }
        self.open_since = open;
        let mut previews = BTreeMap::new();
        let found = Vec::from_iter(preview::collect(&self.link.broker, needed).await);
        for some in found.chunks(LOOKUPS_MAX) {
            let mut sent = Vec::new();
            for (place, preview) in some {
                let lookup = self.request_source_start(layout, place, *preview, &report.bounds);
                sent.extend(lookup.await.map(|start| (place, *preview, start)));
            }
            // The source serves a connection's requests in order, so each gets a whole timeout.
            for (place, preview, start) in sent {
                previews.extend(start.await.map(|start| (place, (preview, start))));
            }
        }
        let image = self.link.broker.metadata.image();
        for topic in topics {
            // Retention is evaluated with the configs that the topic will have.
            let is_outdated = image
                .topics
                .get(&topic.name)
                .is_some_and(|it| self.unconfirmed.contains_key(&it.id));
            for (index, status) in (0..).zip(&topic.partitions) {
                let place = (topic.name.clone(), index);
                let preview = previews.get(&place);
                let source = report.bounds[&place].as_ref();
                let facts = PartitionFacts {
                    source: source.map(|it| Bounds {
                        start: preview.map_or(it.start, |it| it.1),
                        ..*it
                    }),
                    status: status.as_ref(),
                    copy: topic.state.copies.get(&index),
                    preview: preview.map(|it| it.0),
                    open_for: self
                        .open_since
                        .get(&place)
                        .map(|it| it.1.elapsed())
                        .unwrap_or_default(),
                    is_stalled: source.is_ok_and(|it| held_before.get(&place) == Some(&it.end)),
                    positions: if is_outdated { &[] } else { positions(&place) },
                };
                report
                    .findings
                    .extend(readiness::of_partition(&topic.name, index, &facts));
            }
        }
    }

    /// Requests the source's log start offset again if the copy starts later, because the source's
    /// offset may have advanced since `bounds` were read. The returned future waits for the response.
    async fn request_source_start(
        &self,
        layout: &Layout,
        place: &TopicPartition,
        preview: Preview,
        bounds: &SourceBounds,
    ) -> Option<impl Future<Output = Option<i64>> + use<>> {
        let known = bounds.get(place)?.as_ref().ok()?.start;
        let mut sent = None;
        if preview.log_start_offset > known {
            let remote = self.remote(layout, place, 0).ok()?;
            let leader = self.source.broker(remote.leader).await.ok()?;
            let response = source::request_offsets(&leader, &[&remote], Bound::Start).await;
            sent = Some(response.ok()?);
        }
        Some(async move {
            match sent {
                Some(response) => response.await.ok()?.pop()?.ok(),
                None => Some(known),
            }
        })
    }

    fn remote(
        &self,
        layout: &Layout,
        (topic, index): &TopicPartition,
        end: i64,
    ) -> Result<Remote, Problem> {
        let image = self.link.broker.metadata.image();
        let source_id = image.mirrors.topics.get(topic).map(|it| it.source_id);
        layout.find(topic, source_id.unwrap_or_default(), *index, end)
    }

    /// Reads the source's offsets. The result has an entry for every partition of `topics`.
    pub(super) async fn source_bounds(
        &self,
        layout: &Layout,
        topics: &[TopicStatus],
    ) -> SourceBounds {
        let (mut all, mut by_leader) = (SourceBounds::new(), BTreeMap::<i32, Vec<Remote>>::new());
        for topic in topics {
            for (index, status) in (0..).zip(&topic.partitions) {
                let place = (topic.name.clone(), index);
                match self.remote(
                    layout,
                    &place,
                    status.as_ref().map_or(0, |it| it.end_offset),
                ) {
                    Ok(remote) => by_leader.entry(remote.leader).or_default().push(remote),
                    Err(problem) => drop(all.insert(place, Err(problem))),
                }
            }
        }
        let requests = Vec::from_iter(
            by_leader
                .iter()
                .map(|(leader, remotes)| self.leader_bounds(*leader, remotes)),
        );
        let responses = join_all(requests).await;
        for (remotes, listed) in by_leader.into_values().zip(responses) {
            let listed = listed.unwrap_or_else(|problem| vec![Err(problem); remotes.len()]);
            all.extend(
                remotes
                    .into_iter()
                    .map(|it| (it.topic, it.index))
                    .zip(listed),
            );
        }
        all
    }

    async fn leader_bounds(
        &self,
        leader: i32,
        remotes: &[Remote],
    ) -> Result<Vec<Result<Bounds, Problem>>, Problem> {
        let leader = self.source.broker(leader).await.map_err(problems::of)?;
        let remotes = Vec::from_iter(remotes);
        let start = source::offsets(&leader, &remotes, Bound::Start).await?;
        // In this order, a concurrent write looks neither unreplicated nor like an open
        // transaction.
        let log_end = source::offsets(&leader, &remotes, Bound::LogEnd).await?;
        let end = source::offsets(&leader, &remotes, Bound::End).await?;
        let stable = source::offsets(&leader, &remotes, Bound::Stable).await?;
        let bounds = start
            .into_iter()
            .zip(stable)
            .zip(end.into_iter().zip(log_end))
            .map(|((start, stable), (end, log_end))| {
                let stable = stable?;
                let end = end?.max(stable);
                Ok(Bounds {
                    start: start?,
                    stable,
                    end,
                    log_end: log_end?.max(end),
                })
            });
        Ok(bounds.collect())
    }
}
