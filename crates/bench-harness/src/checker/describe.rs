//! Formats operations for the samples that illustrate a finding.

use super::models::RecordedCall;
use super::sample::{Sample, Subject};
use crate::linearizable::Stuck;
use crate::operation::{Object, Operation, OperationKind, OperationResult};

/// Maximum number of earlier and concurrent operations that a sample shows with the
/// non-linearizable operation.
const NEIGHBOURS_MAX: usize = 3;

pub(super) trait State {
    fn describe(&self) -> String;
}

impl State for bool {
    fn describe(&self) -> String {
        let word = if *self { "present" } else { "absent" };
        word.to_owned()
    }
}

impl State for Option<i64> {
    fn describe(&self) -> String {
        self.map_or_else(|| "nothing".to_owned(), |offset| offset.to_string())
    }
}

pub(super) fn object(object: &Object) -> String {
    match object {
        Object::Topic(name) => format!("topic {name}"),
        Object::CommittedOffset { group, partition } => {
            format!("offset of group {group} in partition {partition}")
        }
    }
}

/// Describes an operation with its result and times.
pub(super) fn operation(operation: &Operation) -> String {
    let asked = match operation.asked {
        OperationKind::CreateTopic => "create".to_owned(),
        OperationKind::DeleteTopic => "delete".to_owned(),
        OperationKind::TopicExists { broker } => format!("metadata of broker {broker}"),
        OperationKind::CommitOffset(offset) => format!("commit {offset}"),
        OperationKind::FetchOffset => "fetch".to_owned(),
    };
    let result = match &operation.answer {
        OperationResult::Done => "done".to_owned(),
        OperationResult::AlreadyExists => "already exists".to_owned(),
        OperationResult::UnknownTopic => "unknown topic".to_owned(),
        OperationResult::Exists(true) => "exists".to_owned(),
        OperationResult::Exists(false) => "does not exist".to_owned(),
        OperationResult::Offset(None) => "nothing".to_owned(),
        OperationResult::Offset(Some(offset)) => offset.to_string(),
        OperationResult::Refused(why) => format!("refused: {why}"),
        OperationResult::Unknown(_) => "no response".to_owned(),
    };
    format!(
        "client {} {asked}: {result} ({:.3} to {:.3} s)",
        operation.client,
        operation.called_us as f64 / 1e6,
        operation.answered_us as f64 / 1e6,
    )
}

/// Describes the operation that blocks the longest sequential order that was found.
pub(super) fn stuck<T: State, S>(
    object: &Object,
    stuck: &Stuck<T>,
    calls: &[RecordedCall<'_, S>],
) -> Sample {
    let (blocked, _) = &calls[stuck.blocked];
    let mut text = format!(
        "{}: {} is not linearizable",
        self::object(object),
        self::operation(blocked)
    );
    text += &format!("; state at that point: {}", stuck.state.describe());
    let skipped = stuck.order.len().saturating_sub(NEIGHBOURS_MAX);
    let before: Vec<String> = stuck.order[skipped..]
        .iter()
        .map(|number| self::operation(calls[*number].0))
        .collect();
    if !before.is_empty() {
        text += &format!("; before: {}", before.join(", "));
    }
    let overlaps = |(number, (operation, _)): &(usize, &RecordedCall<'_, S>)| {
        let open = matches!(operation.answer, OperationResult::Unknown(_));
        *number != stuck.blocked
            && !stuck.order.contains(number)
            && operation.called_us <= blocked.answered_us
            && (open || operation.answered_us >= blocked.called_us)
    };
    let beside = calls.iter().enumerate().filter(overlaps);
    let beside = beside.map(|(_, (operation, _))| self::operation(operation));
    let beside: Vec<String> = beside.take(NEIGHBOURS_MAX).collect();
    if !beside.is_empty() {
        text += &format!("; concurrent: {}", beside.join(", "));
    }
    let numbers = stuck.order[skipped..].iter().chain([&stuck.blocked]);
    let subjects = numbers.map(|number| Subject::Operation(calls[*number].0.clone()));
    Sample::about(subjects, text)
}

pub(super) fn stale<T: State, S>(
    object: &Object,
    read: &Operation,
    stuck: &Stuck<T>,
    calls: &[RecordedCall<'_, S>],
) -> String {
    let mut before = stuck.order.iter().map(|number| calls[*number].0).rev();
    let last = before.find(|it| !std::ptr::eq(*it, read));
    let after = last.map_or_else(
        || "before any other operation".to_owned(),
        |last| format!("after {}", self::operation(last)),
    );
    format!(
        "{}: {}, {after}",
        self::object(object),
        self::operation(read)
    )
}

pub(super) fn undecided(object: &Object, operations: usize) -> String {
    format!("{}: {operations} operations", self::object(object))
}
