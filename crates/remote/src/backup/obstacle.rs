//! Why a round has not advanced the consistent point, and when an operator must know. Pure.

use std::time::Duration;

use drave_metadata::state::image::Image;
use tokio::time::Instant;

use crate::catalog::{Catalog, GRACE_INTERVALS, Transactions};

/// With a short interval, the point may still be this old, which allows for an election.
const PATIENCE_MS_MIN: u64 = 10_000;

/// The cause for which a cut has failed or cannot be restored. Each number is a Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// A partition or coordinator has no leader that responds.
    Offline(u64),
    /// A coordinator has not completed its commits within the pause.
    Committing(u64),
    /// A coordinator has ended its pause before the cut was read.
    Resumed(u64),
    /// A partition was created, or its leader has changed, during the round.
    Changed(u64),
    /// The controller has not confirmed the list of partitions.
    Unconfirmed,
    /// The uploads of a partition have not reached the cut.
    Behind(u64),
    /// Records that the cut has not consumed are deleted. Names their consumer group, if any.
    Deleted(u64, Option<String>),
    /// Compaction has applied transactions from after the cut.
    Compacted(u64),
}

impl Obstacle {
    /// Names the cause and its remedy.
    pub(super) fn describe(&self, image: &Image) -> String {
        const RAISE: &str = "raise remote.backup.commit.pause.max.ms";
        const UPLOADS: &str = "see PENDING in `drave remote status`";
        let name = |group: &u64| name(*group, image);
        match self {
            Obstacle::Offline(it) => {
                format!("{} has no leader that responds: bring it online", name(it))
            }
            Obstacle::Committing(it) => format!(
                "{} does not complete its commits in time: bring all partitions online, or {RAISE}",
                name(it)
            ),
            Obstacle::Resumed(it) => format!("{} resumes its commits too early: {RAISE}", name(it)),
            Obstacle::Changed(it) => format!("{} is new, or its leader has changed", name(it)),
            Obstacle::Unconfirmed => "the controller has no quorum".to_owned(),
            Obstacle::Behind(it) => format!("the uploads of {} are behind: {UPLOADS}", name(it)),
            Obstacle::Deleted(it, Some(group)) => format!(
                "records of {} are deleted before group {group} has consumed them: raise the \
                 topic's retention, or advance or delete the group's offset",
                name(it)
            ),
            Obstacle::Deleted(it, None) => {
                format!(
                    "records of {} are deleted before the uploads catch up: {UPLOADS}",
                    name(it)
                )
            }
            Obstacle::Compacted(it) => {
                format!(
                    "{} is compacted before the uploads catch up: {UPLOADS}",
                    name(it)
                )
            }
        }
    }
}

fn name(group: u64, image: &Image) -> String {
    let partition = image.topics.values().find_map(|topic| {
        let index = topic.partitions.iter().position(|it| it.group == group)?;
        Some(format!("partition {}-{index}", topic.name))
    });
    partition.unwrap_or_else(|| format!("the coordinator in Raft group {group}"))
}

/// Follows the consistent point over the rounds of a controller's term.
#[derive(Default)]
pub(super) struct Delay {
    /// Since when the catalogs are complete, but have no consistent point.
    lacks_point_since: Option<Instant>,
}

impl Delay {
    /// Returns a warning if the point is overdue. `cause` is why this round has not advanced it.
    pub(super) fn check(
        &mut self,
        catalog: &Catalog,
        cause: Option<&str>,
        now: Instant,
    ) -> Option<String> {
        let since = self.lacks_point_since.take().unwrap_or(now);
        let (cause, patience_ms) = (cause?, catalog.interval_ms.saturating_mul(GRACE_INTERVALS));
        let (age, subject) = match catalog.transactions {
            Transactions::ConsistentAt(at_ms) => {
                let age_ms = (catalog.taken_at_ms - at_ms).try_into().unwrap_or(0);
                (
                    Duration::from_millis(age_ms),
                    "the backup's consistent point has not advanced",
                )
            }
            Transactions::Unknown if catalog.complete_at_ms().is_some() => {
                self.lacks_point_since = Some(since);
                (
                    now - since,
                    "the backup has no consistent point, and has waited",
                )
            }
            Transactions::Unknown | Transactions::Unused => return None,
        };
        (age >= Duration::from_millis(patience_ms.max(PATIENCE_MS_MIN)))
            .then(|| format!("{subject} for {} s, because {cause}", age.as_secs()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::Transactions::{ConsistentAt, Unknown, Unused};
    use crate::catalog::samples::{NOW_MS, catalog};

    #[test]
    fn a_point_is_overdue_after_2_intervals_but_at_least_10_s() {
        let (mut catalog, mut delay, start) = (catalog(1, 0..10), Delay::default(), Instant::now());
        for (interval_ms, transactions, elapsed_ms, is_overdue) in [
            (1_000, ConsistentAt(NOW_MS - 9_999), 0, false),
            (1_000, ConsistentAt(NOW_MS - 10_000), 0, true),
            (60_000, ConsistentAt(NOW_MS - 119_999), 0, false),
            (60_000, ConsistentAt(NOW_MS - 120_000), 0, true),
            (1_000, Unknown, 0, false),
            (1_000, Unknown, 10_000, true),
            (1_000, Unused, 20_000, false),
            (1_000, Unknown, 30_000, false),
        ] {
            (catalog.interval_ms, catalog.transactions) = (interval_ms, transactions);
            let now = start + Duration::from_millis(elapsed_ms);
            let warning = delay.check(&catalog, Some("a cause"), now);
            assert_eq!(
                warning.is_some_and(|it| it.ends_with("a cause")),
                is_overdue
            );
        }
    }
}
