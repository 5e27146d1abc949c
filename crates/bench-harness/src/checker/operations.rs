//! Checks whether the operations on topics and committed offsets are linearizable.

use std::collections::BTreeMap;

use super::kinds::FindingKind;
use super::models::{
    CommittedOffset, ForeseenOffset, OffsetStep, RecordedCall, TopicName, TopicStep,
    committed_twice, offset_call, simplify_commits, topic_call,
};
use super::verdict::Findings;
use super::{Checker, describe};
use crate::history::{Client, History, System};
use crate::linearizable::{Call, CheckResult, Model, Stuck, check};
use crate::operation::{Object, Operation, OperationKind, OperationResult};

/// Maximum steps of a search. A correct history of a thousand operations takes a few thousand
/// steps.
const STEPS_MAX: u64 = 1_000_000;

/// Maximum steps of a search that only improves the description of a known violation.
const EXPLAIN_STEPS_MAX: u64 = 200_000;

impl Checker<'_> {
    /// Checks the operations on each object.
    pub(super) fn check_operations(&mut self) {
        let mut objects: BTreeMap<&Object, Vec<&Operation>> = BTreeMap::new();
        for operation in &self.history.operations {
            if operation.answered_us < operation.called_us {
                self.findings.violation(FindingKind::BrokenHistory, || {
                    format!(
                        "the response precedes the request: {}",
                        describe::operation(operation)
                    )
                });
            }
            objects
                .entry(&operation.object)
                .or_default()
                .push(operation);
        }
        for (object, operations) in objects {
            match object {
                Object::Topic(_) => self.check_topic_operations(object, &operations),
                Object::CommittedOffset { .. } => self.check_offset_operations(object, &operations),
            }
        }
    }

    fn check_topic_operations(&mut self, object: &Object, operations: &[&Operation]) {
        let Some(calls) = self.calls(operations, topic_call) else {
            return;
        };
        let is_promised = self.history.system == System::Drave || {
            let mut binding = binding_calls(self.history, &calls);
            binding.retain(|it| !is_metadata(it));
            !matches!(
                search(&TopicName, &binding, STEPS_MAX),
                CheckResult::Linearizable(_)
            )
        };
        check_topic(&mut self.findings, object, &calls, is_promised);
    }

    fn check_offset_operations(&mut self, object: &Object, operations: &[&Operation]) {
        if let Some(offset) = committed_twice(operations.iter().copied()) {
            self.findings.violation(FindingKind::BrokenHistory, || {
                format!("{}: {offset} is committed twice", describe::object(object))
            });
            return;
        }
        let Some(mut calls) = self.calls(operations, offset_call) else {
            return;
        };
        let is_promised = self.history.system == System::Drave || {
            let mut binding = binding_calls(self.history, &calls);
            simplify_commits(&mut binding);
            !matches!(search_foreseen(&binding), CheckResult::Linearizable(_))
        };
        simplify_commits(&mut calls);
        check_offset(&mut self.findings, object, &calls, is_promised);
    }

    /// Converts operations to calls of the model. If a result is impossible for its operation type,
    /// reports the operation and returns `None`.
    fn calls<'a, S>(
        &mut self,
        operations: &[&'a Operation],
        step: impl Fn(&Operation) -> Result<Option<Call<S>>, String>,
    ) -> Option<Vec<RecordedCall<'a, S>>> {
        let mut calls = Vec::with_capacity(operations.len());
        for operation in operations {
            match step(operation) {
                Ok(Some(call)) => calls.push((*operation, call)),
                Ok(None) => {}
                Err(why) => {
                    self.findings.violation(FindingKind::BrokenHistory, || why);
                    return None;
                }
            }
        }
        Some(calls)
    }
}

/// The calls that Kafka's guarantees cover. During a fault, a broker that has lost its role can
/// answer reads from its cache.
fn binding_calls<'a, S: Clone>(
    history: &History,
    calls: &[RecordedCall<'a, S>],
) -> Vec<RecordedCall<'a, S>> {
    let operations = Vec::from_iter(calls.iter().map(|(operation, _)| *operation));
    let mut binding = calls.to_vec();
    binding.retain(|(operation, _)| {
        let mut faults = history.faults.iter();
        let is_in_fault = faults.any(|it| it.overlaps(operation.called_us, operation.answered_us));
        !(is_in_fault && may_be_stale(history, operation, &operations))
    });
    binding
}

/// `all` are the operations on the same object.
fn may_be_stale(history: &History, operation: &Operation, all: &[&Operation]) -> bool {
    let offset = match operation.answer {
        OperationResult::AlreadyExists | OperationResult::UnknownTopic => return true,
        OperationResult::Offset(offset) => offset,
        _ => return false,
    };
    let was_committed = offset.is_none_or(|offset| {
        let commit = OperationKind::CommitOffset(offset);
        all.iter()
            .any(|it| it.asked == commit && it.called_us <= operation.answered_us)
    });
    // A broker that accepts the next commit is the coordinator, so its old offset is a loss.
    let next_commit = all
        .iter()
        .find(|it| it.answer == OperationResult::Done && it.called_us >= operation.answered_us);
    let responder =
        |it: &Operation| history.responder(Client::Caller(it.client), 0, it.answered_us);
    was_committed && next_commit.is_none_or(|commit| responder(commit) != responder(operation))
}

fn is_metadata(call: &RecordedCall<'_, TopicStep>) -> bool {
    matches!(call.0.asked, OperationKind::TopicExists { .. })
}

/// Checks creations and deletions first. Metadata responses are only checked if these are
/// linearizable.
fn check_topic(
    findings: &mut Findings,
    object: &Object,
    all: &[RecordedCall<'_, TopicStep>],
    is_promised: bool,
) {
    let (reads, mut commands): (Vec<_>, Vec<_>) = all.iter().cloned().partition(is_metadata);
    if !check_commands(findings, object, &commands, is_promised) {
        return;
    }
    let joint = match search(&TopicName, all, STEPS_MAX) {
        CheckResult::Linearizable(_) => return,
        joint => joint,
    };
    // Report each Metadata response that alone makes the history non-linearizable. There may be no
    // such response: when two brokers contradict each other, either can be wrong.
    let mut found = false;
    for read in reads {
        let (operation, _) = read;
        commands.push(read);
        if let CheckResult::NotLinearizable(stuck) = search(&TopicName, &commands, STEPS_MAX) {
            found = true;
            findings.add(FindingKind::StaleMetadata, false, || {
                describe::stale(object, operation, &stuck, &commands)
            });
        }
        commands.pop();
    }
    match joint {
        CheckResult::NotLinearizable(stuck) if !found => {
            findings.add(FindingKind::StaleMetadata, false, || {
                describe::stuck(object, &stuck, all)
            });
        }
        CheckResult::Undecided => findings.add(FindingKind::Undecided, false, || {
            describe::undecided(object, all.len())
        }),
        _ => {}
    }
}

/// Checks linearizability with [`ForeseenOffset`], which can't locate a violation. To describe a
/// violation, searches again with [`CommittedOffset`] for a limited number of steps.
fn check_offset(
    findings: &mut Findings,
    object: &Object,
    calls: &[RecordedCall<'_, OffsetStep>],
    is_promised: bool,
) {
    match search_foreseen(calls) {
        CheckResult::Linearizable(_) => {}
        CheckResult::Undecided => findings.add(FindingKind::Undecided, is_promised, || {
            describe::undecided(object, calls.len())
        }),
        CheckResult::NotLinearizable(foreseen) => {
            findings.add(FindingKind::NotLinearizable, is_promised, || {
                match search(&CommittedOffset, calls, EXPLAIN_STEPS_MAX) {
                    CheckResult::NotLinearizable(stuck) => describe::stuck(object, &stuck, calls),
                    _ => {
                        let stuck = Stuck {
                            order: foreseen.order,
                            state: foreseen.state.0,
                            blocked: foreseen.blocked,
                        };
                        describe::stuck(object, &stuck, calls)
                    }
                }
            });
        }
    }
}

fn search_foreseen(calls: &[RecordedCall<'_, OffsetStep>]) -> CheckResult<(Option<i64>, u32)> {
    let foreseen = ForeseenOffset::new(calls.iter().map(|(_, call)| &call.step));
    search(&foreseen, calls, STEPS_MAX)
}

/// Returns whether the operations are linearizable; reports a finding if not.
fn check_commands(
    findings: &mut Findings,
    object: &Object,
    calls: &[RecordedCall<'_, TopicStep>],
    is_promised: bool,
) -> bool {
    match search(&TopicName, calls, STEPS_MAX) {
        CheckResult::Linearizable(_) => return true,
        CheckResult::NotLinearizable(stuck) => {
            findings.add(FindingKind::NotLinearizable, is_promised, || {
                describe::stuck(object, &stuck, calls)
            })
        }
        CheckResult::Undecided => findings.add(FindingKind::Undecided, is_promised, || {
            describe::undecided(object, calls.len())
        }),
    }
    false
}

fn search<M: Model<Step: Clone>>(
    model: &M,
    calls: &[RecordedCall<'_, M::Step>],
    steps_max: u64,
) -> CheckResult<M::State> {
    let calls: Vec<Call<M::Step>> = calls.iter().map(|(_, call)| call.clone()).collect();
    check(model, &calls, steps_max)
}
