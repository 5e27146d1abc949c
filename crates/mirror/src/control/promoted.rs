//! Compares the ends of the source's logs with the copies. For promoted topics, the result decides
//! whether their group offsets are still copied. Does no I/O.
//!
//! A group can keep consuming a promoted topic in the source. Its commits are copied only while
//! this cluster has all records of all promoted topics. Otherwise the group's output may be missing
//! here, and a copied offset would make the group skip the input for that output.

use drave_api::mirror::{Problem, ProblemKind, TopicStatus};
use drave_metadata::state::mirror_account::ComparedTopic;

use super::report::{Report, SourceBounds};
use crate::problems;
use crate::source::Layout;

/// Whether the source's commits for promoted topics can be copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LateCommits {
    Copied,
    /// A partition is unavailable in one of the clusters.
    Undecided,
    Reported,
}

/// Reports the topics whose source has grown beyond the copy.
pub(super) fn check(topics: &[TopicStatus], layout: &Layout, report: &mut Report) -> LateCommits {
    let mut verdict = LateCommits::Copied;
    for topic in topics {
        let count = source_partitions(topic, layout);
        let problem = if count > topic.partitions.len() {
            Some(problems::more_partitions(&topic.name))
        } else {
            late_writes(topic, &report.bounds)
        };
        verdict = verdict.max(match problem {
            Some(_) => LateCommits::Reported,
            None => compare_ends(topic, count, &report.bounds),
        });
        report.problems.extend(problem);
    }
    verdict
}

/// Excludes the partitions that were added in this cluster.
fn source_partitions(topic: &TopicStatus, layout: &Layout) -> usize {
    let listed = layout.topics.get(&topic.name).map(|it| it.partitions.len());
    (listed.filter(|it| *it > 0)).unwrap_or(topic.partitions.len())
}

/// Records the source's log end offsets. After a promotion or a stop, they never decrease.
pub(super) fn record(
    topic: &TopicStatus,
    layout: &Layout,
    report: &Report,
    to: &mut ComparedTopic,
) {
    to.is_current = topic.stopped().next().is_none();
    let may_shrink = to.is_current && !to.is_promoted;
    for index in 0..source_partitions(topic, layout) as i32 {
        let end = to.ends.entry(index).or_default();
        match report.bounds.get(&(topic.name.clone(), index)) {
            Some(Ok(it)) if it.log_end >= *end || may_shrink => *end = it.log_end,
            _ => to.is_current = false,
        }
    }
}

/// The offset at which a partition's import has ended, if its leader has reported it.
pub(super) fn import_end(topic: &TopicStatus, index: i32) -> Option<i64> {
    let status = topic.partitions.get(index as usize)?.as_ref()?;
    status.import_ended.then_some(status.end_offset)
}

fn late_writes(topic: &TopicStatus, bounds: &SourceBounds) -> Option<Problem> {
    let grown = (0..topic.partitions.len() as i32).filter_map(|index| {
        let end = import_end(topic, index)?;
        let source = bounds.get(&(topic.name.clone(), index))?.as_ref().ok()?;
        (source.log_end > end).then_some((index, end, source.log_end - end))
    });
    let (index, end, _) = grown.clone().next()?;
    let offsets = grown.map(|it| it.2).fold(0, i64::saturating_add);
    Some(problems::late_writes(&topic.name, index, end, offsets))
}

/// Compares the first `count` partitions.
fn compare_ends(topic: &TopicStatus, count: usize, bounds: &SourceBounds) -> LateCommits {
    let compare = |index| match (
        &bounds[&(topic.name.clone(), index)],
        import_end(topic, index),
    ) {
        // A deleted or unreadable topic may have had later writes.
        (Err(it), _) if it.kind.stops() || it.kind == ProblemKind::Authorization => {
            LateCommits::Reported
        }
        (Ok(source), Some(end)) if source.log_end == end => LateCommits::Copied,
        (Ok(_), Some(_)) => LateCommits::Reported,
        (Ok(source), None) if source.log_end == 0 => LateCommits::Copied,
        _ => LateCommits::Undecided,
    };
    let partitions = (0..count as i32).map(compare);
    partitions.max().unwrap_or(LateCommits::Copied)
}

#[cfg(test)]
mod tests {
    use drave_api::mirror::PartitionStatus;
    use drave_metadata::state::mirrors::Phase;

    use super::super::readiness::Bounds;
    use super::LateCommits::{Copied, Reported, Undecided};
    use super::*;

    #[test]
    fn late_commits_are_copied_only_if_both_logs_end_at_the_same_offset() {
        let source = |log_end| {
            Ok(Bounds {
                log_end,
                ..Bounds::default()
            })
        };
        let code = kafka_protocol::ResponseError::TopicAuthorizationFailed.code();
        let denied = problems::check(code, String::new).unwrap_err();
        for (source, import_ended, expected, problems) in [
            (source(100), true, Copied, 0),
            (source(101), true, Reported, 1),
            (source(99), true, Reported, 0),
            (source(100), false, Undecided, 0),
            (source(0), false, Copied, 0),
            (Err(problems::unavailable("down")), true, Undecided, 0),
            (Err(problems::source_deleted(100)), true, Reported, 0),
            (Err(denied), true, Reported, 0),
        ] {
            let topic = TopicStatus {
                name: "orders".to_owned(),
                phase: Phase::Promoted,
                partitions: vec![Some(PartitionStatus {
                    end_offset: 100,
                    import_ended,
                    ..PartitionStatus::default()
                })],
                state: Default::default(),
            };
            let mut report = Report::default();
            report.bounds.insert(("orders".to_owned(), 0), source);
            let verdict = check(&[topic], &Layout::default(), &mut report);
            assert_eq!((verdict, report.problems.len()), (expected, problems));
        }
    }
}
