//! Decides a planned promotion.
//!
//! The controller accepts it when the source's log ends have been constant for the quiet period,
//! the copies have reached them, no transaction is open, and the group offsets are copied. It reads
//! the log ends once more after that. A new controller starts the quiet period again.

use std::collections::BTreeMap;
use std::time::Duration;

use drave_metadata::mirror_api::{Problem, TopicStatus};
use drave_metadata::state::mirrors::{Phase, Promotion, Verdict};
use drave_metadata::state::names::summarize;
use tokio::time::{Instant, sleep};

use super::Control;
use crate::problems;
use crate::source::{self, Bound, Layout, Remote};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The most offsets by which markers of open transactions can explain the growth of a partition.
const MARKERS_MAX: i64 = 64;

/// The last stable offset and the high watermark of source partitions.
type Ends = BTreeMap<(String, i32), (i64, i64)>;

/// Why a promotion is not accepted now.
enum Obstacle {
    /// May pass before the deadline.
    Wait(String),
    Refuse(String),
}

impl From<Problem> for Obstacle {
    fn from(problem: Problem) -> Obstacle {
        Obstacle::Wait(problem.to_string())
    }
}

/// Watches the source for writes.
struct Quiet {
    first: Ends,
    latest: Ends,
    started: Instant,
    changed: Instant,
}

impl Quiet {
    fn observe(&mut self, ends: Ends) -> Result<(), Obstacle> {
        for (key @ (topic, index), now) in &ends {
            let (stable, was) = *self.first.entry(key.clone()).or_insert(*now);
            if now.1 - was > (was - stable).clamp(0, MARKERS_MAX) {
                return Err(Obstacle::Refuse(format!(
                    "the source is still being written to: the end offset of {topic}-{index} \
                     advanced from {was} to {} within {:.1} s; stop its producers first",
                    now.1,
                    self.started.elapsed().as_secs_f64()
                )));
            }
        }
        if ends != self.latest {
            (self.latest, self.changed) = (ends, Instant::now());
        }
        Ok(())
    }

    fn require(&self, period: Duration) -> Result<(), Obstacle> {
        if self.changed.elapsed() < period {
            return Err(Obstacle::Wait(
                "the source has changed within the quiet period".to_owned(),
            ));
        }
        Ok(())
    }
}

impl Control<'_> {
    /// Returns `None` if the promotion was cancelled, or this broker is no longer the controller.
    pub(super) async fn decide(&mut self, promotion: &Promotion) -> Option<Verdict> {
        let (link, now) = (self.link, Instant::now());
        let mut quiet = Quiet {
            first: Ends::new(),
            latest: Ends::new(),
            started: now,
            changed: now,
        };
        let period = Duration::from_millis(promotion.quiet_ms.into());
        loop {
            let outcome = self.attempt(&mut quiet, period).await;
            if link.broker.controller_term() != Some(self.term)
                || link.broker.mirror(&link.name).ok()?.promotion.as_ref() != Some(promotion)
            {
                return None;
            }
            match outcome {
                Ok(warnings) => return Some(Verdict::Accepted { warnings }),
                Err(Obstacle::Refuse(reason)) => return Some(Verdict::Refused { reason }),
                Err(Obstacle::Wait(why))
                    if link.broker.partitions.now_ms() >= promotion.deadline_ms =>
                {
                    return Some(Verdict::Refused {
                        reason: format!("timed out: {why}"),
                    });
                }
                Err(Obstacle::Wait(_)) => sleep(CHECK_INTERVAL).await,
            }
        }
    }

    /// Returns the warnings of an accepted promotion.
    async fn attempt(
        &mut self,
        quiet: &mut Quiet,
        period: Duration,
    ) -> Result<Vec<String>, Obstacle> {
        let layout = self.layout().await?;
        // Partitions and configs can have changed since the last pass.
        let unsynchronized = self.copy_topics(&layout).await?;
        let description = self.link.broker.gather(&self.link.name).await;
        let mut topics = description.map_err(problems::local)?.topics;
        topics.retain(|topic| topic.phase == Phase::Draining);
        quiet.observe(self.source_ends(&layout, &topics).await?)?;
        for topic in &topics {
            check_copied(topic, &quiet.latest)?;
        }
        self.remember_groups(&layout).await;
        quiet.require(period)?;
        let copied_at = Instant::now();
        self.copy_acls().await?;
        let mut copied = self.copy_offsets(&layout, &topics, true).await;
        copied.problems.pop().map_or(Ok(()), Err)?;

        let mut warnings = Vec::from_iter(unsynchronized.first().map(Problem::to_string));
        for (groups, warning) in [
            (
                copied.active_here,
                "groups with members in this cluster have kept their own offsets",
            ),
            (
                copied.active_in_source,
                "groups still have members in the source, and their later commits are not copied",
            ),
        ] {
            if let (1.., names) = summarize(groups) {
                warnings.push(format!("{warning}: {names}"));
            }
        }
        if self.may_miss_groups().await {
            let warning = "the mirror's principal lacks Describe on the source cluster, so only \
                           the groups that it may describe were copied";
            warnings.push(warning.to_owned());
        }
        quiet.observe(self.source_ends(&layout, &topics).await?)?;
        if quiet.changed > copied_at {
            return Err(Obstacle::Wait(
                "the source has changed during the last copy".to_owned(),
            ));
        }
        Ok(warnings)
    }

    async fn source_ends(&self, layout: &Layout, topics: &[TopicStatus]) -> Result<Ends, Obstacle> {
        let image = self.link.broker.metadata.image();
        let mut by_leader: BTreeMap<i32, Vec<Remote>> = BTreeMap::new();
        for TopicStatus {
            name, partitions, ..
        } in topics
        {
            let source_id = image
                .mirrors
                .topics
                .get(name)
                .map(|it| it.source_id)
                .unwrap_or_default();
            for (index, status) in (0..).zip(partitions) {
                let end = status.as_ref().map_or(0, |it| it.end_offset);
                let remote = layout
                    .find(name, source_id, index, end)
                    .map_err(|it| obstacle(name, index, &it))?;
                by_leader.entry(remote.leader).or_default().push(remote);
            }
            if layout
                .topics
                .get(name)
                .is_some_and(|it| it.partitions.len() > partitions.len())
            {
                return Err(Obstacle::Wait(format!(
                    "topic {name} has more partitions in the source"
                )));
            }
        }
        let mut ends = Ends::new();
        for (leader, remotes) in &by_leader {
            let leader = self.source.broker(*leader).await.map_err(problems::of)?;
            let remotes = Vec::from_iter(remotes);
            let stable = source::offsets(&leader, &remotes, Bound::Stable).await?;
            let end = source::offsets(&leader, &remotes, Bound::End).await?;
            for ((remote, stable), end) in remotes.iter().zip(stable).zip(end) {
                ends.insert((remote.topic.clone(), remote.index), (stable?, end?));
            }
        }
        Ok(ends)
    }
}

fn obstacle(topic: &str, index: i32, problem: &Problem) -> Obstacle {
    let reason = format!("{topic}-{index}: {problem}");
    if problem.kind.stops() {
        Obstacle::Refuse(reason)
    } else {
        Obstacle::Wait(reason)
    }
}

fn check_copied(topic: &TopicStatus, ends: &Ends) -> Result<(), Obstacle> {
    for (index, status) in (0..).zip(&topic.partitions) {
        let wait = |why: String| Err(Obstacle::Wait(format!("{}-{index} {why}", topic.name)));
        let (stable, end) = ends[&(topic.name.clone(), index)];
        let Some(status) = status else {
            return wait("has no leader".to_owned());
        };
        if let Some(problem) = &status.problem {
            return Err(obstacle(&topic.name, index, problem));
        }
        if (status.end_offset, status.source_end_offset) != (end, Some(end)) {
            return wait(format!(
                "is copied up to offset {} of {end}",
                status.end_offset
            ));
        }
        let open = status.transactions.first().map(|it| it.first_offset);
        if let Some(offset) = open.or((stable < end).then_some(stable)) {
            return wait(format!("has an open transaction at offset {offset}"));
        }
    }
    Ok(())
}
