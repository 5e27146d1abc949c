//! Checks fencing and ownership: replaced producers and members of earlier generations must be
//! rejected, and a partition has one owner in each generation.

use std::collections::BTreeMap;

use super::Checker;
use super::index::describe_record;
use super::kinds::FindingKind;
use super::sample::{Sample, Subject};
use super::transactions::fenced;
use crate::history::{Ending, Outcome};

impl Checker<'_> {
    /// Checks assignments, offset commits and fenced producers.
    pub(super) fn check_ownership(&mut self) {
        self.check_owners();
        self.check_revoked();
        self.check_zombies();
    }

    /// Reports partitions with two owners in one generation.
    fn check_owners(&mut self) {
        let mut owners: BTreeMap<(i32, u32), u32> = BTreeMap::new();
        for assignment in &self.history.transforms.assignments {
            let (member, generation) = (assignment.member, assignment.generation);
            for partition in &assignment.partitions {
                let owner = *owners.entry((generation, *partition)).or_insert(member);
                if owner != member {
                    self.findings.violation(FindingKind::TwoOwners, || {
                        let text = format!(
                            "partition {partition}: members {owner} and {member} in generation \
                             {generation}"
                        );
                        Sample::about([Subject::Generation(generation)], text)
                    });
                }
            }
        }
    }

    /// Reports offsets accepted from a member after another member joined a later generation.
    fn check_revoked(&mut self) {
        let transforms = &self.history.transforms;
        // Join times in ascending order, each with the highest generation up to that time.
        let mut generations: Vec<(u64, i32)> = Vec::new();
        for assignment in &transforms.assignments {
            let before = generations.last().map_or(i32::MIN, |(_, highest)| *highest);
            generations.push((assignment.joined_us, assignment.generation.max(before)));
        }
        for commit in &transforms.commits {
            let joined = generations.partition_point(|(joined_us, _)| *joined_us < commit.sent_us);
            let Some((joined_us, current)) = joined.checked_sub(1).map(|last| generations[last])
            else {
                continue;
            };
            if current > commit.generation {
                let kind = FindingKind::OffsetAfterRevocation;
                self.findings.violation(kind, || {
                    let text = format!(
                        "transaction {}: offsets of generation {} were accepted, sent at {} µs; \
                         generation {current} had a member since {joined_us} µs",
                        commit.transaction, commit.generation, commit.sent_us,
                    );
                    let transaction = Subject::Transaction(commit.transaction);
                    Sample::about([transaction, Subject::Generation(current)], text)
                });
            }
        }
    }

    /// Reports records and commits that were accepted from fenced producers.
    fn check_zombies(&mut self) {
        let fenced = fenced(self.history);
        for write in &self.history.writes {
            if let Some(at_us) = fenced.get(&write.id.producer)
                && write.sent_us > *at_us
                && matches!(write.outcome, Outcome::Acknowledged { .. })
            {
                self.findings.violation(FindingKind::ZombieAccepted, || {
                    let record = describe_record(write.id);
                    let sent_us = write.sent_us;
                    let text = format!(
                        "{record} was sent at {sent_us} µs and acknowledged; its producer was \
                         replaced at {at_us} µs"
                    );
                    let fencing = Subject::Fencing(write.id.producer);
                    Sample::about([fencing, Subject::Record(write.id)], text)
                });
            }
        }
        for transaction in &self.history.transactions {
            if let Some(at_us) = fenced.get(&transaction.producer)
                && let Ending::Committed { asked_us } = transaction.ending
                && asked_us > *at_us
            {
                self.findings.violation(FindingKind::ZombieAccepted, || {
                    let number = transaction.number;
                    let text = format!(
                        "transaction {number} was committed by a request at {asked_us} µs; its \
                         producer was replaced at {at_us} µs"
                    );
                    let fencing = Subject::Fencing(transaction.producer);
                    Sample::about([fencing, Subject::Transaction(number)], text)
                });
            }
        }
    }
}
