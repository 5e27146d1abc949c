//! Tests of the checker on operations on topics and committed offsets.

mod stale_reads;

use drave_bench::checker::{Counts, Finding, FindingKind, Verdict, check_history};
use drave_bench::history::History;
use drave_bench::operation::{Object, Operation, OperationKind, OperationResult};

const MS: u64 = 1_000;

fn topic(name: &str) -> Object {
    Object::Topic(name.to_owned())
}

fn offset() -> Object {
    Object::CommittedOffset {
        group: "g".to_owned(),
        partition: 3,
    }
}

fn lost() -> OperationResult {
    OperationResult::Unknown("timed out".to_owned())
}

/// Operations on one object: client, operation, begin and end in milliseconds, result.
fn about(
    object: &Object,
    operations: &[(u32, OperationKind, u64, u64, OperationResult)],
) -> History {
    let operations = operations
        .iter()
        .map(|(client, asked, called, answered, answer)| Operation {
            client: *client,
            object: object.clone(),
            asked: *asked,
            called_us: called * MS,
            answered_us: answered * MS,
            answer: answer.clone(),
        });
    History {
        operations: operations.collect(),
        ..History::default()
    }
}

fn metadata(broker: i32) -> OperationKind {
    OperationKind::TopicExists { broker }
}

#[track_caller]
fn assert_clean(history: &History) {
    let verdict = check_history(history);
    assert_eq!(verdict.violations, []);
    assert_eq!(verdict.tolerated, []);
}

#[track_caller]
fn assert_violated(history: &History, sample: &str) {
    let verdict = check_history(history);
    let expected = Finding {
        kind: FindingKind::NotLinearizable,
        count: 1,
        samples: vec![sample.to_owned()],
    };
    assert_eq!(verdict.violations, [expected]);
    assert_eq!(verdict.tolerated, []);
}

#[test]
fn sequential_commits_and_fetches_are_accepted_and_counted() {
    let history = about(
        &offset(),
        &[
            (
                0,
                OperationKind::FetchOffset,
                0,
                1,
                OperationResult::Offset(None),
            ),
            (
                1,
                OperationKind::CommitOffset(1),
                2,
                9,
                OperationResult::Done,
            ),
            (
                2,
                OperationKind::FetchOffset,
                3,
                4,
                OperationResult::Offset(Some(1)),
            ),
            (
                0,
                OperationKind::CommitOffset(2),
                3,
                8,
                OperationResult::Done,
            ),
            (
                0,
                OperationKind::FetchOffset,
                10,
                11,
                OperationResult::Offset(Some(2)),
            ),
            (1, OperationKind::FetchOffset, 12, 13, lost()),
        ],
    );
    let counts = Counts {
        operations: 6,
        operations_unknown: 1,
        ..Counts::default()
    };
    let expected = Verdict {
        counts,
        ..Verdict::default()
    };
    assert_eq!(check_history(&history), expected);
}

#[test]
fn a_fetch_of_an_overwritten_offset_is_detected() {
    let history = about(
        &offset(),
        &[
            (
                0,
                OperationKind::CommitOffset(1),
                0,
                1,
                OperationResult::Done,
            ),
            (
                0,
                OperationKind::CommitOffset(2),
                2,
                3,
                OperationResult::Done,
            ),
            (
                1,
                OperationKind::FetchOffset,
                4,
                5,
                OperationResult::Offset(Some(1)),
            ),
        ],
    );
    assert_violated(
        &history,
        "offset of group g in partition 3: client 1 fetch: 1 (0.004 to 0.005 s) is not \
         linearizable; state at that point: 2; before: client 0 commit 1: done (0.000 to 0.001 \
         s), client 0 commit 2: done (0.002 to 0.003 s)",
    );
}

#[test]
fn a_lost_commit_is_detected() {
    let history = about(
        &offset(),
        &[
            (
                0,
                OperationKind::CommitOffset(1),
                0,
                1,
                OperationResult::Done,
            ),
            (1, OperationKind::CommitOffset(2), 2, 9, lost()),
            (
                2,
                OperationKind::FetchOffset,
                4,
                5,
                OperationResult::Offset(None),
            ),
        ],
    );
    assert_violated(
        &history,
        "offset of group g in partition 3: client 2 fetch: nothing (0.004 to 0.005 s) is not \
         linearizable; state at that point: 1; before: client 0 commit 1: done (0.000 to 0.001 s)",
    );
}

#[test]
fn two_fetches_that_disagree_on_the_order_of_commits_are_detected() {
    let result = |first, second| {
        about(
            &offset(),
            &[
                (
                    0,
                    OperationKind::CommitOffset(1),
                    0,
                    10,
                    OperationResult::Done,
                ),
                (
                    1,
                    OperationKind::CommitOffset(2),
                    0,
                    10,
                    OperationResult::Done,
                ),
                (
                    2,
                    OperationKind::FetchOffset,
                    1,
                    2,
                    OperationResult::Offset(Some(1)),
                ),
                (
                    2,
                    OperationKind::FetchOffset,
                    3,
                    4,
                    OperationResult::Offset(Some(first)),
                ),
                (
                    2,
                    OperationKind::FetchOffset,
                    11,
                    12,
                    OperationResult::Offset(Some(second)),
                ),
            ],
        )
    };
    assert_clean(&result(1, 2));
    assert_clean(&result(2, 2));
    assert_violated(
        &result(2, 1),
        "offset of group g in partition 3: client 2 fetch: 1 (0.011 to 0.012 s) is not \
         linearizable; state at that point: 2; before: client 2 fetch: 1 (0.001 to 0.002 s), \
         client 1 commit 2: done (0.000 to 0.010 s), client 2 fetch: 2 (0.003 to 0.004 s)",
    );
}

#[test]
fn a_commit_without_a_response_takes_effect_at_most_once_at_any_time() {
    let result = |third, fourth| {
        about(
            &offset(),
            &[
                (0, OperationKind::CommitOffset(1), 0, 1, lost()),
                (
                    1,
                    OperationKind::CommitOffset(2),
                    2,
                    3,
                    OperationResult::Done,
                ),
                (
                    1,
                    OperationKind::FetchOffset,
                    4,
                    5,
                    OperationResult::Offset(Some(2)),
                ),
                (
                    1,
                    OperationKind::FetchOffset,
                    6,
                    7,
                    OperationResult::Offset(Some(third)),
                ),
                (
                    1,
                    OperationKind::FetchOffset,
                    8,
                    9,
                    OperationResult::Offset(Some(fourth)),
                ),
            ],
        )
    };
    assert_clean(&result(2, 2));
    assert_clean(&result(2, 1));
    assert_clean(&result(1, 1));
    let verdict = check_history(&result(1, 2));
    assert_eq!(verdict.violations[0].kind, FindingKind::NotLinearizable);
}

#[test]
fn many_commits_without_a_response_do_not_hide_a_lost_commit() {
    // Every second commit took effect, in order, and was observed.
    let mut operations: Vec<_> = (0..100)
        .map(|n| (n as u32, OperationKind::CommitOffset(n), 0, 1, lost()))
        .collect();
    for n in (1..100).step_by(2) {
        let result = OperationResult::Offset(Some(n));
        operations.push((
            100,
            OperationKind::FetchOffset,
            n as u64 * 3,
            n as u64 * 3 + 1,
            result,
        ));
    }
    assert_clean(&about(&offset(), &operations));
    let result = OperationResult::Offset(Some(1));
    operations.push((100, OperationKind::FetchOffset, 1_000, 1_001, result));
    let verdict = check_history(&about(&offset(), &operations));
    assert_eq!(verdict.violations[0].kind, FindingKind::NotLinearizable);
}

#[test]
fn a_fetch_of_an_uncommitted_or_rejected_offset_is_detected() {
    let refused = OperationResult::Refused("ILLEGAL_GENERATION".to_owned());
    let history = about(
        &offset(),
        &[
            (0, OperationKind::CommitOffset(1), 0, 1, refused.clone()),
            (
                1,
                OperationKind::FetchOffset,
                2,
                3,
                OperationResult::Offset(Some(1)),
            ),
        ],
    );
    assert_violated(
        &history,
        "offset of group g in partition 3: client 1 fetch: 1 (0.002 to 0.003 s) is not \
         linearizable; state at that point: nothing",
    );
    let history = about(
        &offset(),
        &[
            (0, OperationKind::CommitOffset(1), 0, 1, refused),
            (
                1,
                OperationKind::FetchOffset,
                2,
                3,
                OperationResult::Offset(None),
            ),
        ],
    );
    assert_clean(&history);
    let from_the_future = about(
        &offset(),
        &[
            (
                1,
                OperationKind::FetchOffset,
                0,
                1,
                OperationResult::Offset(Some(1)),
            ),
            (0, OperationKind::CommitOffset(1), 2, 3, lost()),
        ],
    );
    let verdict = check_history(&from_the_future);
    assert_eq!(verdict.violations[0].kind, FindingKind::NotLinearizable);
}

#[test]
fn only_one_of_two_creates_of_a_topic_may_succeed() {
    let result = |second| {
        about(
            &topic("t"),
            &[
                (0, OperationKind::CreateTopic, 0, 5, OperationResult::Done),
                (1, OperationKind::CreateTopic, 1, 4, second),
            ],
        )
    };
    assert_clean(&result(OperationResult::AlreadyExists));
    assert_clean(&result(lost()));
    assert_violated(
        &result(OperationResult::Done),
        "topic t: client 1 create: done (0.001 to 0.004 s) is not linearizable; state at that \
         point: present; before: client 0 create: done (0.000 to 0.005 s)",
    );
}

#[test]
fn a_deleted_topic_that_reappears_is_detected() {
    let result = |answer| {
        about(
            &topic("t"),
            &[
                (0, OperationKind::CreateTopic, 0, 1, OperationResult::Done),
                (0, OperationKind::DeleteTopic, 2, 3, OperationResult::Done),
                (1, OperationKind::CreateTopic, 4, 5, answer),
            ],
        )
    };
    assert_clean(&result(OperationResult::Done));
    assert_violated(
        &result(OperationResult::AlreadyExists),
        "topic t: client 1 create: already exists (0.004 to 0.005 s) is not linearizable; state \
         at that point: absent; before: client 0 create: done (0.000 to 0.001 s), client 0 \
         delete: done (0.002 to 0.003 s)",
    );
}

#[test]
fn a_delete_that_misses_an_existing_topic_is_detected() {
    let history = about(
        &topic("t"),
        &[
            (0, OperationKind::CreateTopic, 0, 1, OperationResult::Done),
            (
                1,
                OperationKind::DeleteTopic,
                2,
                3,
                OperationResult::UnknownTopic,
            ),
        ],
    );
    assert_violated(
        &history,
        "topic t: client 1 delete: unknown topic (0.002 to 0.003 s) is not linearizable; state at \
         that point: present; before: client 0 create: done (0.000 to 0.001 s)",
    );
}

#[test]
fn a_create_without_a_response_may_take_effect_after_a_failed_lookup() {
    let history = about(
        &topic("t"),
        &[
            (0, OperationKind::CreateTopic, 0, 3, lost()),
            (
                1,
                OperationKind::DeleteTopic,
                4,
                5,
                OperationResult::UnknownTopic,
            ),
            (1, metadata(1), 6, 7, OperationResult::Exists(false)),
            (
                1,
                OperationKind::CreateTopic,
                8,
                9,
                OperationResult::AlreadyExists,
            ),
            (1, OperationKind::DeleteTopic, 10, 11, OperationResult::Done),
            (1, metadata(1), 12, 13, OperationResult::Exists(false)),
        ],
    );
    assert_clean(&history);
    let mut twice = history;
    twice.operations.push(Operation {
        client: 1,
        object: topic("t"),
        asked: OperationKind::CreateTopic,
        called_us: 14 * MS,
        answered_us: 15 * MS,
        answer: OperationResult::AlreadyExists,
    });
    assert_eq!(
        check_history(&twice).violations[0].kind,
        FindingKind::NotLinearizable
    );
}

#[test]
fn each_stale_metadata_response_is_reported_as_tolerated() {
    let history = about(
        &topic("t"),
        &[
            (0, OperationKind::CreateTopic, 0, 1, OperationResult::Done),
            (1, metadata(1), 2, 3, OperationResult::Exists(true)),
            (1, metadata(2), 4, 5, OperationResult::Exists(false)),
            (1, metadata(2), 6, 7, OperationResult::Exists(false)),
            (1, metadata(2), 8, 9, OperationResult::Exists(true)),
        ],
    );
    let verdict = check_history(&history);
    assert_eq!(verdict.violations, []);
    let samples = [
        "topic t: client 1 metadata of broker 2: does not exist (0.004 to 0.005 s), \
         after client 0 create: done (0.000 to 0.001 s)",
        "topic t: client 1 metadata of broker 2: does not exist (0.006 to 0.007 s), \
         after client 0 create: done (0.000 to 0.001 s)",
    ];
    let expected = Finding {
        kind: FindingKind::StaleMetadata,
        count: 2,
        samples: samples.map(str::to_owned).to_vec(),
    };
    assert_eq!(verdict.tolerated, [expected]);
}

#[test]
fn contradictory_metadata_responses_are_reported_even_if_neither_is_provably_stale() {
    let history = about(
        &topic("t"),
        &[
            (0, OperationKind::CreateTopic, 0, 9, OperationResult::Done),
            (1, metadata(1), 2, 3, OperationResult::Exists(true)),
            (1, metadata(2), 4, 5, OperationResult::Exists(false)),
        ],
    );
    let verdict = check_history(&history);
    assert_eq!(verdict.violations, []);
    assert_eq!(
        (verdict.tolerated[0].kind, verdict.tolerated[0].count),
        (FindingKind::StaleMetadata, 1)
    );
}

#[test]
fn each_object_is_checked_independently() {
    let mut history = about(
        &topic("a"),
        &[(0, OperationKind::CreateTopic, 0, 1, OperationResult::Done)],
    );
    let other = about(
        &topic("b"),
        &[
            (0, OperationKind::CreateTopic, 2, 3, OperationResult::Done),
            (0, OperationKind::DeleteTopic, 4, 5, OperationResult::Done),
            (0, OperationKind::DeleteTopic, 6, 7, OperationResult::Done),
        ],
    );
    history.operations.extend(other.operations);
    assert_violated(
        &history,
        "topic b: client 0 delete: done (0.006 to 0.007 s) is not linearizable; state at that \
         point: absent; before: client 0 create: done (0.002 to 0.003 s), client 0 delete: done \
         (0.004 to 0.005 s)",
    );
}

#[test]
fn an_undecided_check_is_inconclusive() {
    let mut operations: Vec<_> = (0..64)
        .map(|n| {
            (
                n as u32,
                OperationKind::CommitOffset(n),
                0,
                9,
                OperationResult::Done,
            )
        })
        .collect();
    // None of the 2^64 subsets of commits results in this offset.
    let fetched = OperationResult::Offset(Some(99));
    operations.push((64, OperationKind::FetchOffset, 10, 11, fetched));
    let verdict = check_history(&about(&offset(), &operations));
    let expected = "linearizability is undecided: offset of group g in partition 3: 65 operations";
    assert_eq!(verdict.inconclusive, [expected]);
    assert!(verdict.is_clean());
}

#[test]
fn an_impossible_response_makes_the_history_invalid() {
    for (asked, answered, answer) in [
        (
            OperationKind::CommitOffset(1),
            1,
            OperationResult::AlreadyExists,
        ),
        (OperationKind::CreateTopic, 3, OperationResult::Done),
        (OperationKind::FetchOffset, 1, OperationResult::Offset(None)),
    ] {
        let verdict = check_history(&about(&offset(), &[(0, asked, 2, answered, answer)]));
        let kinds: Vec<_> = verdict.violations.iter().map(|it| it.kind).collect();
        assert_eq!(kinds, [FindingKind::BrokenHistory], "{asked:?}");
    }
    let twice = [1, 2].map(|at| {
        (
            0,
            OperationKind::CommitOffset(7),
            at,
            at,
            OperationResult::Done,
        )
    });
    let verdict = check_history(&about(&offset(), &twice));
    let sample = "offset of group g in partition 3: 7 is committed twice";
    assert_eq!(verdict.violations[0].kind, FindingKind::BrokenHistory);
    assert_eq!(verdict.violations[0].samples, [sample]);
}

#[test]
fn operations_round_trip_through_json_and_older_histories_have_none() {
    let history = about(
        &topic("t"),
        &[
            (0, OperationKind::CreateTopic, 0, 1, OperationResult::Done),
            (1, metadata(1), 2, 3, OperationResult::Exists(true)),
            (1, OperationKind::CommitOffset(5), 2, 3, lost()),
        ],
    );
    let mut json = serde_json::to_value(&history).unwrap();
    assert_eq!(
        serde_json::from_value::<History>(json.clone()).unwrap(),
        history
    );
    json.as_object_mut().unwrap().remove("operations");
    let read: History = serde_json::from_value(json).unwrap();
    assert_eq!(read.operations, []);
}
