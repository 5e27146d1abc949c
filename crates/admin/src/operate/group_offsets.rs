//! Changes the committed offsets of a consumer group, or the start offsets of a share group.
//!
//! Only a [`Plan`] can be stored, so every reset passes the same check: its partitions exist, and
//! its offsets are within their logs.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use anyhow::{Context, bail, ensure};
use drave_api::upgrade_fields::group_pause::PauseStatus;
use drave_client::{
    ByTopic, ClientError, Cluster, EARLIEST, LATEST, commit_offsets, list_offsets_of,
};
use drave_primitives::CollectTree;
use serde::Serialize;

use super::records::NoPartition;
use crate::inspect::expiry::count_expiring;
use crate::inspect::groups::{GROUP_ID_NOT_FOUND, fetch_offsets, members, share};
use crate::inspect::plural::count;
use crate::inspect::start_position::StartPosition;
use crate::inspect::times;

/// Offsets of partitions, by topic.
pub type Offsets = ByTopic<BTreeMap<i32, i64>>;

/// A partition of a group whose offset changes.
#[derive(Debug, Serialize)]
pub struct ResetLine {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The committed offset before the reset, if any.
    pub before: Option<i64>,
    /// The offset that the reset commits.
    pub after: i64,
}

/// A group whose offsets are to be reset.
pub struct GroupOffsets {
    name: String,
    is_share: bool,
    /// Empty for a consumer group.
    shared: share::Progress,
    members: usize,
    pause: PauseStatus,
    /// Whether the coordinator knows the group.
    pub exists: bool,
    /// The committed offsets.
    pub before: Offsets,
}

/// The target of an offset reset.
pub enum To {
    /// A position in the log, independent of the committed offset.
    Start(StartPosition),
    /// Relative to the committed offset; backwards if negative.
    Shifted(i64),
    /// The same offset in every partition.
    Offset(i64),
    /// The given offsets. Other partitions do not change.
    Offsets(Offsets),
    /// As [`To::Offsets`], but a partition that has reached its offset does not change.
    AtLeast(Offsets),
}

/// A topic or some of its partitions, written as in Kafka's tool: `orders` or `orders:0,2`.
#[derive(Clone, Debug)]
pub struct Selection {
    topic: String,
    /// Empty for the whole topic.
    partitions: Vec<i32>,
}

/// The error for text that is not a valid [`Selection`].
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("expected a topic, or a topic with partitions such as orders:0,2")]
pub struct SelectionError;

impl FromStr for Selection {
    type Err = SelectionError;

    fn from_str(text: &str) -> Result<Selection, SelectionError> {
        let index = |text: &str| text.trim().parse::<i32>().ok().filter(|it| *it >= 0);
        let (topic, partitions): (&str, Option<Vec<i32>>) = match text.split_once(':') {
            Some((topic, list)) => (topic, list.split(',').map(index).collect()),
            None => (text, Some(Vec::new())),
        };
        Ok(Selection {
            topic: topic.to_owned(),
            partitions: partitions.ok_or(SelectionError)?,
        })
    }
}

/// New offsets that have passed the check.
pub struct Plan {
    after: Offsets,
    /// A partition in which the plan may be a forward reset that is already done.
    passed: Option<String>,
    /// Where the offsets differ from what the operator may expect.
    pub warnings: Vec<String>,
}

impl Plan {
    /// The offsets that the reset commits.
    pub fn after(&self) -> &Offsets {
        &self.after
    }

    /// Adds the new offsets of existing partitions, clamped to their logs.
    async fn add(
        &mut self,
        cluster: &Cluster,
        (topic, partitions): (&str, &[i32]),
        to: &To,
        group: &GroupOffsets,
    ) -> anyhow::Result<()> {
        let list = |timestamp: i64| list_offsets_of(cluster, topic, partitions, timestamp);
        let resolved = match to {
            To::Start(start) => start.resolve(list).await?,
            _ => BTreeMap::new(),
        };
        let firsts = list(EARLIEST).await?;
        let ends = list(LATEST).await?;
        let mut exact = None;
        if let To::Start(start @ StartPosition::Offset(number)) = to {
            if start.interpret(&ends) == *start {
                exact = Some(*number);
            } else {
                let time = times::utc(*number);
                self.warnings
                    .push(format!("{topic}: {number} is read as the time {time}"));
                self.warnings.extend(times::future_warning(*number));
            }
        }
        let (mut unread, mut repeated, mut skipped) = (BTreeMap::new(), 0, 0);
        for partition in partitions {
            let of = |offsets: &Offsets| offsets.get(topic)?.get(partition).copied();
            let wanted = match to {
                To::Start(_) => exact.or(resolved.get(partition).copied()),
                To::Shifted(by) => of(&group.before).map(|it| it.saturating_add(*by)),
                To::Offset(offset) => Some(*offset),
                To::AtLeast(offsets) if of(&group.before) >= of(offsets) => continue,
                To::Offsets(offsets) | To::AtLeast(offsets) => of(offsets),
            };
            let wanted = wanted.with_context(|| to.missing(&format!("{topic}-{partition}")))?;
            let (Some(first), Some(end)) = (firsts.get(partition), ends.get(partition)) else {
                bail!("the leader of {topic}-{partition} returned no offsets");
            };
            let offset = wanted.max(*first).min(*end);
            if offset != wanted {
                let side = if offset < wanted { "end" } else { "start" };
                self.warnings.push(format!(
                    "{topic}-{partition}: offset {wanted} is out of range, so the log {side} \
                     offset {offset} is used"
                ));
            }
            let after = self.after.entry(topic.to_owned()).or_default();
            after.insert(*partition, offset);
            if let Some(before) = of(&group.before).filter(|_| group.is_share) {
                let at = (topic.to_owned(), *partition);
                skipped += group.shared.skipped(&at, before, offset, *end);
                let repeats = group.shared.repeated(&at, before, offset, *end);
                repeated += repeats;
                let is_absolute = !matches!(to, To::Shifted(_));
                if repeats > 0 && is_absolute && *first < offset && offset <= before {
                    self.passed = Some(format!("offset {offset} of {topic}-{partition}"));
                }
            }
            // A share group continues at the log start offset.
            if offset < *end && !group.is_share {
                unread.insert(*partition, (offset, *first..*end));
            }
        }
        if let Ok(repeated @ 1..) = usize::try_from(repeated) {
            let records = count(repeated, "settled record");
            (self.warnings).push(format!("{topic}: the reset repeats up to {records}"));
        }
        if let Ok(skipped @ 1..) = usize::try_from(skipped) {
            self.warnings.push(format!(
                "{topic}: the forward reset skips up to {}. Later settled records are not \
                 repeated",
                count(skipped, "unsettled record")
            ));
        }
        // The reset itself does not need the permissions for this estimate.
        if !unread.is_empty()
            && let Ok(expiring @ 1..) = count_expiring(cluster, (&group.name, topic), &unread).await
        {
            self.warnings.push(format!(
                "{topic}: retention may soon delete the new offset of {}. A consumer then skips \
                 to the end of the log, unless it has auto.offset.reset=earliest",
                count(expiring, "partition")
            ));
        }
        Ok(())
    }
}

impl To {
    /// The error for a selected topic or partition for which this target has no offset.
    fn missing(&self, name: &str) -> String {
        match self {
            To::Shifted(_) => {
                format!("cannot shift offsets: the group has no committed offsets for {name}")
            }
            _ => format!("the source of the offsets has no offset for {name}"),
        }
    }
}

impl GroupOffsets {
    /// Looks up a group and its offsets.
    pub async fn find(cluster: &Cluster, name: &str) -> anyhow::Result<GroupOffsets> {
        let group = match members::describe(cluster, name).await {
            Err(error) if error.code() == Some(GROUP_ID_NOT_FOUND) => None,
            group => Some(group?),
        };
        let is_share = group
            .as_ref()
            .is_some_and(|it| it.protocol == share::PROTOCOL);
        let (before, shared) = committed(cluster, name, is_share).await?;
        Ok(GroupOffsets {
            name: name.to_owned(),
            is_share,
            exists: group.is_some(),
            members: group.as_ref().map_or(0, |it| it.members.len()),
            pause: group.and_then(|it| it.pause).unwrap_or_default(),
            before,
            shared,
        })
    }

    /// Fails if the group has members that could overwrite the new offsets.
    pub fn check_idle(&self) -> anyhow::Result<()> {
        let name = &self.name;
        if self.members == 0 {
            return Ok(());
        }
        let members = count(self.members, "member");
        ensure!(
            self.is_share,
            "group {name} has {members}: stop its consumers first"
        );
        if let Some(reason) = &self.pause.draining {
            bail!("group {name} is paused, but not drained yet: {reason}");
        }
        ensure!(
            self.pause.is_drained(),
            "group {name} has {members}: stop its consumers first, or pause the group"
        );
        check_reset(name, &self.pause)
    }

    /// Fails if a queue has already reached an offset of the plan. The second run of a forward
    /// reset looks like a backward reset, and would repeat settled jobs.
    pub fn check_not_passed(&self, plan: &Plan) -> anyhow::Result<()> {
        match &plan.passed {
            Some(place) if self.shared.is_queue => bail!(
                "nothing was changed, because group {} has already reached {place}: to run its \
                 settled jobs again, add --repeat-settled",
                self.name
            ),
            _ => Ok(()),
        }
    }

    /// Fails if a partition would refuse the reset, because its dead letters cannot be written.
    pub fn check_dead_letters(&self, plan: &Plan) -> anyhow::Result<()> {
        let is_blocked = self.shared.counts.iter().any(|((topic, index), counts)| {
            let is_reset = plan
                .after
                .get(topic)
                .is_some_and(|it| it.contains_key(index));
            is_reset && counts.pending_dead_letters > 0
        });
        match &self.shared.dead_letter_fault {
            Some(fault) if is_blocked => bail!(
                "group {} has pending dead letters, because {fault}: correct that first, or drop \
                 them by deleting the group's errors.deadletterqueue.topic.name",
                self.name
            ),
            _ => Ok(()),
        }
    }

    /// Computes and checks the new offsets. An empty selection means the topics of
    /// [`To::Offsets`], or else all topics with committed offsets.
    pub async fn plan(
        &self,
        cluster: &Cluster,
        selected: &[Selection],
        to: &To,
    ) -> anyhow::Result<Plan> {
        let mut plan = Plan {
            after: Offsets::new(),
            passed: None,
            warnings: Vec::new(),
        };
        if let To::Start(StartPosition::Time(time)) = to {
            plan.warnings.extend(times::future_warning(*time));
        }
        let selected = self.select(cluster, selected, to).await?;
        for (topic, partitions) in selected {
            let partitions: Vec<i32> = partitions.into_iter().collect();
            let selection = (topic.as_str(), partitions.as_slice());
            plan.add(cluster, selection, to, self).await?;
        }
        Ok(plan)
    }

    /// Returns the partitions to reset. Fails if a topic or partition does not exist.
    async fn select(
        &self,
        cluster: &Cluster,
        selected: &[Selection],
        to: &To,
    ) -> anyhow::Result<ByTopic<BTreeSet<i32>>> {
        let source = match to {
            To::Offsets(offsets) | To::AtLeast(offsets) => Some(offsets),
            To::Shifted(_) => Some(&self.before),
            To::Start(_) | To::Offset(_) => None,
        };
        let mut selected = selected.to_vec();
        if selected.is_empty() {
            for topic in source.unwrap_or(&self.before).keys() {
                selected.push(Selection {
                    topic: topic.clone(),
                    partitions: Vec::new(),
                });
            }
        }
        let mut all: ByTopic<BTreeSet<i32>> = BTreeMap::new();
        for Selection { topic, partitions } in selected {
            let existing = 0..cluster.leaders_with_retry(&topic).await?.len() as i32;
            let partitions: Vec<i32> = match source.map(|it| it.get(&topic)) {
                _ if !partitions.is_empty() => partitions,
                None => existing.clone().collect(),
                Some(Some(offsets)) if !offsets.is_empty() => offsets.keys().copied().collect(),
                Some(_) => bail!(to.missing(&format!("topic {topic}"))),
            };
            if let Some(unknown) = partitions.iter().find(|it| !existing.contains(*it)) {
                let partition = usize::try_from(*unknown).unwrap_or(usize::MAX);
                return Err(NoPartition { topic, partition }.into());
            }
            all.entry(topic).or_default().extend(partitions);
        }
        Ok(all)
    }

    /// Whether the plan skips records of a share group, and moves no partition backwards.
    pub fn skips_jobs(&self, plan: &Plan) -> bool {
        let lines = self.lines(plan);
        self.is_share
            && lines.iter().any(|it| it.before < Some(it.after))
            && (lines.iter()).all(|it| it.before.is_some_and(|before| before <= it.after))
    }

    /// Lists the old and new offset of each partition.
    pub fn lines(&self, plan: &Plan) -> Vec<ResetLine> {
        let partitions = plan.after.iter().flat_map(|(topic, offsets)| {
            let before = self.before.get(topic);
            offsets.iter().map(move |(partition, after)| ResetLine {
                topic: topic.clone(),
                partition: *partition,
                before: before.and_then(|before| before.get(partition)).copied(),
                after: *after,
            })
        });
        partitions.collect()
    }

    /// Stores the new offsets.
    pub async fn set(&self, cluster: &Cluster, plan: &Plan) -> Result<(), ClientError> {
        let after = &plan.after;
        if self.is_share {
            share::set_offsets(cluster, &self.name, &self.before, after).await
        } else {
            commit_offsets(cluster, &self.name, after).await
        }
    }
}

/// Fails if a reset of the group is unsafe even after its drain.
pub fn check_reset(name: &str, status: &PauseStatus) -> anyhow::Result<()> {
    if let Some(reason) = &status.cannot_reset {
        bail!(
            "group {name} cannot be reset while it runs, because {reason}: promote the group's \
             topics first, or stop its consumers"
        );
    }
    Ok(())
}

async fn committed(
    cluster: &Cluster,
    name: &str,
    is_share: bool,
) -> Result<(Offsets, share::Progress), ClientError> {
    let (topics, shared) = if is_share {
        let shared = share::fetch_progress(cluster, name).await?;
        (shared.offsets.clone(), shared)
    } else {
        (fetch_offsets(cluster, name).await?, Default::default())
    };
    let topics = topics.into_iter().map(|(topic, partitions)| {
        let committed = partitions.into_iter().filter(|(_, offset)| *offset >= 0);
        (topic.to_string(), committed.collect_tree())
    });
    Ok((topics.collect_tree(), shared))
}
