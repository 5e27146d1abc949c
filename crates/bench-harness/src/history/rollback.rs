//! Adjusts the history of a cluster that was restored from backups. Acknowledgements and reads in
//! the lost interval carry no guarantees.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{History, Outcome};
use crate::operation::{Object, Operation, OperationKind, OperationResult};

/// The interval whose writes a restored cluster may have lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollback {
    /// When the earliest of the restored backups was taken.
    pub from_us: u64,
    /// When the restored cluster was running again.
    pub until_us: u64,
}

impl Rollback {
    fn applies_to(self, called_us: u64, answered_us: u64) -> bool {
        answered_us >= self.from_us && called_us <= self.until_us
    }

    /// Returns the commits that the restored cluster has made itself. It rewinds an offset that is
    /// beyond the end of its partition, once, to an offset that no client has committed.
    fn rewinds(self, operations: &[Operation]) -> Vec<Operation> {
        let mut committed: BTreeMap<&Object, BTreeSet<i64>> = BTreeMap::new();
        for operation in operations {
            if let OperationKind::CommitOffset(offset) = operation.asked {
                committed
                    .entry(&operation.object)
                    .or_default()
                    .insert(offset);
            }
        }
        let mut rewinds = BTreeMap::new();
        for fetch in operations.iter().filter(|it| it.called_us > self.until_us) {
            if let OperationResult::Offset(Some(offset)) = fetch.answer
                && let Some(commits) = committed.get(&fetch.object)
                && commits
                    .range(offset..)
                    .next()
                    .is_some_and(|it| *it > offset)
            {
                rewinds.entry(&fetch.object).or_insert(Operation {
                    asked: OperationKind::CommitOffset(offset),
                    called_us: self.from_us,
                    answer: OperationResult::Unknown("the offset was rewound".to_owned()),
                    ..fetch.clone()
                });
            }
        }
        rewinds.into_values().collect()
    }
}

impl History {
    /// Returns the history that the guarantees cover. Records that were acknowledged or read in the
    /// lost interval may or may not exist. Later reads are dropped, because the consumers' offsets
    /// may refer to other records.
    pub(crate) fn without_lost_time(&self) -> Option<History> {
        let lost = self.rollback?;
        let mut history = self.clone();
        for write in &mut history.writes {
            if lost.applies_to(write.sent_us, write.answered_us) {
                let error = "the cluster was restored to an earlier state".to_owned();
                write.outcome = Outcome::GivenUp { error };
            }
        }
        for live in &mut history.live {
            live.seen.retain(|(seen_us, _)| *seen_us < lost.from_us);
        }
        history.read_until_us = lost.from_us;
        history.operations.retain_mut(|operation| {
            let is_lost = lost.applies_to(operation.called_us, operation.answered_us);
            let reads = matches!(
                operation.asked,
                OperationKind::TopicExists { .. } | OperationKind::FetchOffset
            );
            if is_lost {
                operation.answer = OperationResult::Unknown("the cluster was restored".to_owned());
            }
            !(is_lost && reads)
        });
        history.operations.extend(lost.rewinds(&history.operations));
        Some(history)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_may_rewind_an_offset_once() {
        let operation = |asked, called_us, answer| Operation {
            client: 1,
            object: Object::CommittedOffset {
                group: "readers".to_owned(),
                partition: 0,
            },
            asked,
            called_us,
            answered_us: called_us + 1,
            answer,
        };
        let added = |fetches: &[(u64, i64)]| {
            let commit = operation(OperationKind::CommitOffset(50), 0, OperationResult::Done);
            let fetches = fetches.iter().map(|(at_us, offset)| {
                let answer = OperationResult::Offset(Some(*offset));
                operation(OperationKind::FetchOffset, *at_us, answer)
            });
            let history = History {
                operations: [commit].into_iter().chain(fetches).collect(),
                rollback: Some(Rollback {
                    from_us: 10,
                    until_us: 20,
                }),
                ..History::default()
            };
            let checked = history.without_lost_time().expect("a rollback").operations;
            let added = checked[history.operations.len()..].iter();
            added.map(|it| it.asked).collect::<Vec<_>>()
        };
        assert_eq!(
            added(&[(21, 30), (23, 29)]),
            [OperationKind::CommitOffset(30)]
        );
        assert_eq!(added(&[(5, 30), (21, 50), (23, 51)]), []);
    }
}
