//! Decides planned and armed promotions.
//!
//! A topic is promoted when the source's log end offsets have been constant for the quiet period,
//! and a final control pass has no blocking finding. A planned promotion covers all its topics or
//! none, and is refused at the first write to the source. An armed promotion waits for each topic
//! separately, without a deadline. A new controller restarts the quiet period.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use drave_api::mirror::FindingKind;
use drave_metadata::state::mirror_changes::MirrorChange;
use drave_metadata::state::mirrors::{Phase, Promotion, Verdict};
use tokio::time::{Instant, sleep};

use super::Control;
use super::readiness::{self, Bounds};
use super::report::{Report, SourceBounds};
use crate::TopicPartition;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum growth of a partition, in offsets, that is attributed to markers of open transactions.
const MARKERS_MAX: i64 = 64;
/// A verdict has at most this many warnings.
const WARNINGS_MAX: usize = 20;

/// Watches the source for writes.
#[derive(Default)]
pub(super) struct WriteWatch {
    /// The first and the latest observed offsets of each partition.
    partitions: BTreeMap<TopicPartition, (Bounds, Bounds)>,
    /// The time of each topic's last change.
    changed: BTreeMap<String, Instant>,
}

impl WriteWatch {
    /// Records the offsets of the watched topics, and forgets the other topics. An unreadable
    /// partition counts as a change, because its producers may be waiting for it.
    fn observe(&mut self, bounds: &SourceBounds, is_watched: impl Fn(&str) -> bool) {
        self.partitions.retain(|place, _| is_watched(&place.0));
        self.changed
            .retain(|topic, _| is_watched(topic) && !bounds.is_empty());
        for (place, now) in bounds.iter().filter(|it| is_watched(&it.0.0)) {
            let latest = self.partitions.get(place).map(|it| it.1.ends());
            let changed = self
                .changed
                .entry(place.0.clone())
                .or_insert_with(Instant::now);
            if !now.as_ref().is_ok_and(|it| latest == Some(it.ends())) {
                *changed = Instant::now();
            }
            if let Ok(now) = now {
                self.partitions
                    .entry(place.clone())
                    .or_insert((*now, *now))
                    .1 = *now;
            }
        }
    }

    /// Whether the topic had been quiet for the period at time `at`, and has been since.
    fn has_been_quiet(&self, topic: &str, quiet_ms: u32, at: Instant) -> bool {
        self.changed
            .get(topic)
            .is_some_and(|it| *it + Duration::from_millis(quiet_ms.into()) <= at)
    }

    /// Returns an error message if the source was written to since the first observation.
    fn write(&self, elapsed: Duration) -> Option<String> {
        let ((topic, index), (was, now)) = self.partitions.iter().find(|(_, (was, now))| {
            now.log_end - was.log_end > (was.end - was.stable).clamp(0, MARKERS_MAX)
        })?;
        Some(format!(
            "the source is still being written to: the end offset of {topic}-{index} advanced from \
             {} to {} within {:.1} s; stop its producers first",
            was.log_end,
            now.log_end,
            elapsed.as_secs_f64()
        ))
    }
}

impl Control<'_> {
    /// Returns `None` if the promotion was cancelled, or this broker is no longer the controller.
    pub(super) async fn decide(&mut self, promotion: &Promotion) -> Option<Verdict> {
        let (link, started, mut quiet) = (self.link, Instant::now(), WriteWatch::default());
        let image = link.broker.metadata.image();
        let in_phase = |phase| {
            BTreeSet::from_iter(
                image
                    .mirrors
                    .topics_of(&link.name)
                    .filter(|(name, it)| it.phase == phase && image.topics.contains_key(*name))
                    .map(|it| it.0.clone()),
            )
        };
        let (mut topics, is_last) = (
            in_phase(Phase::Draining),
            in_phase(Phase::Mirroring).is_empty(),
        );
        loop {
            let (at, image) = (Instant::now(), link.broker.metadata.image());
            topics.retain(|it| {
                image
                    .mirrors
                    .topics
                    .get(it)
                    .is_some_and(|it| it.phase == Phase::Draining)
            });
            let is_quiet = |quiet: &WriteWatch| {
                topics
                    .iter()
                    .all(|it| quiet.has_been_quiet(it, promotion.quiet_ms, at))
            };
            let closing = if is_quiet(&quiet) {
                topics.clone()
            } else {
                BTreeSet::new()
            };
            let report = self.pass_and_promote_armed(closing).await;
            if link.broker.controller_term() != Some(self.term)
                || link.broker.mirror(&link.name).ok()?.promotion.as_ref() != Some(promotion)
            {
                return None;
            }
            let was_quiet = is_quiet(&quiet);
            quiet.observe(&report.bounds, |it| topics.contains(it));
            if let Some(reason) = quiet.write(started.elapsed()) {
                return Some(Verdict::Refused { reason });
            }
            // The mirror's final promotion is also blocked by source topics that are not mirrored.
            let is_selected = |it: &str| {
                topics.contains(it) || (is_last && !report.bounds.contains_key(&(it.to_owned(), 0)))
            };
            let why = match readiness::obstacle(&report.findings, is_selected) {
                Some(it) if it.kind == FindingKind::Blocked => {
                    return Some(Verdict::Refused {
                        reason: it.message.clone(),
                    });
                }
                Some(it) => &it.message,
                None if was_quiet && is_quiet(&quiet) => {
                    let warnings = report
                        .findings
                        .iter()
                        .filter(|it| it.applies_to(is_selected));
                    let warnings = warnings
                        .take(WARNINGS_MAX)
                        .map(|it| it.message.clone())
                        .collect();
                    return Some(Verdict::Accepted { warnings });
                }
                None => "the source has changed within the quiet period",
            };
            if link.broker.partitions.now_ms() >= promotion.deadline_ms {
                return Some(Verdict::Refused {
                    reason: format!("timed out: {why}"),
                });
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Runs a pass, and promotes the armed topics that are ready and whose source is quiet.
    pub(super) async fn pass_and_promote_armed(&mut self, mut closing: BTreeSet<String>) -> Report {
        let (link, at) = (self.link, Instant::now());
        let image = link.broker.metadata.image();
        let armed = BTreeMap::from_iter(
            image
                .mirrors
                .topics_of(&link.name)
                .filter_map(|(name, it)| Some((name.clone(), it.armed_quiet_ms()?))),
        );
        let mut due = armed.clone();
        due.retain(|name, ms| self.armed.has_been_quiet(name, *ms, at));
        closing.extend(due.keys().cloned());
        let report = self.pass(&closing).await;
        self.armed
            .observe(&report.bounds, |it| armed.contains_key(it));
        due.retain(|name, ms| {
            self.armed.has_been_quiet(name, *ms, at)
                && readiness::obstacle(&report.findings, |it| it == name).is_none()
        });
        let topics = Vec::from_iter(due.keys().filter_map(|name| {
            let placements = image.topics.get(name)?.partitions.iter();
            Some((name.clone(), placements.map(|it| it.group).collect()))
        }));
        if !topics.is_empty()
            && link.broker.controller_term() == Some(self.term)
            && link
                .change(MirrorChange::PromoteArmed(topics))
                .await
                .is_ok()
        {
            tracing::info!(
                mirror = link.name,
                topics = due.len(),
                "decided armed promotions"
            );
        }
        report
    }
}
