//! Which stale offsets Kafka may return, and the proof of one that is a violation.

use drave_bench::checker::{FindingKind, Verdict, check_history};
use drave_bench::history::{Client, Fault, History, Responder, System};
use drave_bench::operation::{OperationKind, OperationResult};

use super::{MS, about, offset};

/// Two commits, and then a fetch of this offset at 20 ms.
fn fetch_on(system: System, offset_fetched: i64, fault_until_ms: u64) -> Verdict {
    let fetched = OperationResult::Offset(Some(offset_fetched));
    let operations = [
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
            10,
            11,
            OperationResult::Done,
        ),
        (1, OperationKind::FetchOffset, 20, 21, fetched),
    ];
    let fault = Fault {
        name: "isolation".to_owned(),
        from_us: 5 * MS,
        until_us: fault_until_ms * MS,
        ..Fault::default()
    };
    let responder = Responder {
        client: Client::Caller(1),
        partition: 0,
        from_us: 21 * MS,
        broker: 3,
    };
    check_history(&History {
        system,
        faults: vec![fault],
        responders: vec![responder],
        ..about(&offset(), &operations)
    })
}

#[test]
fn only_kafka_may_return_a_stale_offset_and_only_during_a_fault() {
    let stale = fetch_on(System::Kafka, 1, 30);
    assert!(stale.is_clean());
    assert_eq!(stale.tolerated[0].kind, FindingKind::NotLinearizable);
    let on_drave = fetch_on(System::Drave, 1, 30);
    let after_the_fault = fetch_on(System::Kafka, 1, 15);
    let never_committed = fetch_on(System::Kafka, 7, 30);
    for verdict in [on_drave, after_the_fault, never_committed] {
        assert_eq!(verdict.violations[0].kind, FindingKind::NotLinearizable);
    }
}

#[test]
fn an_old_offset_from_kafkas_coordinator_is_a_lost_commit() {
    let operations = [
        (
            0,
            OperationKind::CommitOffset(1),
            0,
            1,
            OperationResult::Done,
        ),
        (
            0,
            OperationKind::FetchOffset,
            20,
            21,
            OperationResult::Offset(None),
        ),
        (
            1,
            OperationKind::CommitOffset(2),
            22,
            23,
            OperationResult::Done,
        ),
    ];
    for (coordinator, is_clean) in [(2, true), (3, false)] {
        let responder = |client, broker| Responder {
            client: Client::Caller(client),
            partition: 0,
            from_us: 20 * MS,
            broker,
        };
        let verdict = check_history(&History {
            system: System::Kafka,
            faults: vec![Fault {
                until_us: 30 * MS,
                ..Fault::default()
            }],
            responders: vec![responder(0, 3), responder(1, coordinator)],
            ..about(&offset(), &operations)
        });
        assert_eq!(verdict.is_clean(), is_clean);
    }
}

#[test]
fn the_proof_of_a_stale_offset_names_its_broker_and_the_fault() {
    let verdict = fetch_on(System::Drave, 1, 30);
    let proof = verdict.proof(FindingKind::NotLinearizable, 0).unwrap();
    let events = Vec::from_iter(proof.events.iter().map(|it| (it.text.as_str(), it.broker)));
    assert_eq!(
        events,
        [
            ("client 0 commit 1: done (0.000 to 0.001 s)", None),
            ("fault 1 begins: isolation", None),
            ("client 0 commit 2: done (0.010 to 0.011 s)", None),
            ("client 1 fetch: 1 (0.020 to 0.021 s)", Some(3)),
            ("fault 1 ends", None),
        ]
    );
}
