//! Tests of imported batches at the boundaries of gaps, trims, purges and checkpoints.

use drave_protocol::gap;
use drave_protocol::record_batch::with_base_offset;
use drave_raft::Command as _;

use super::purges::purge;
use super::replica::{Replica, Spec, appended, bytes_of, idempotent};
use crate::state::command::Command;
use crate::state::machine::{BatchOutcome, Reply};
use crate::state::producers::BatchRefusal;

const START: i64 = 1 << 40;

fn apply(replica: &mut Replica, command: Command) -> bool {
    replica.push(command.encode()) == Some(Reply::Imported(true))
}

/// Imports a batch at `offset`, after a gap that begins at `from`.
fn import(replica: &mut Replica, from: i64, offset: i64, spec: Spec) -> bool {
    let mut payload = Vec::new();
    gap::fill(from..offset, &mut payload);
    payload.extend_from_slice(&with_base_offset(&bytes_of(spec), offset));
    // The test batches have the CRC 0.
    payload.extend([0; 4]);
    apply(replica, Command::Import(payload.into()))
}

fn begun() -> Replica {
    let mut replica = Replica::new();
    replica.raft_entry();
    assert!(apply(&mut replica, Command::BeginImport { offset: START }));
    replica
}

#[test]
fn imported_offsets_survive_a_trim_at_every_boundary() {
    let bases = [0, 2, 5, 1 << 33, (1 << 33) + 2].map(|it| START + it);
    let probes = bases
        .iter()
        .flat_map(|it| it - 1..it + 2)
        .filter(|it| *it >= START);
    for start in probes.clone() {
        let mut replica = begun();
        let mut checkpoints = vec![replica.checkpoint()];
        for base in bases {
            let (next, spec) = (replica.view.log_end(), idempotent(7, 0, 40, 2));
            assert!(import(&mut replica, next, base, spec));
            assert!(!import(&mut replica, next, base, spec), "a duplicate");
            checkpoints.push(replica.checkpoint());
        }
        replica.trim(start);
        let mut states: Vec<_> = (0..=replica.entry_count())
            .map(|at| replica.restarted(at))
            .collect();
        purge(&mut replica, &checkpoints);
        states.extend([replica.reopened(&replica.checkpoint()), replica]);
        for offset in probes.clone().filter(|it| *it >= start) {
            let expected = Vec::from_iter(bases.into_iter().filter(|it| it + 2 > offset));
            for state in &states {
                let found = state.batches(offset, 1 << 20).into_iter().map(|it| it.0);
                assert_eq!(Vec::from_iter(found), expected, "{start} {offset}");
            }
        }
    }
}

#[test]
fn an_import_cannot_begin_on_a_log_that_has_had_records() {
    let (mut replica, spec) = (Replica::new(), idempotent(7, 0, 0, 1));
    replica.append_one(spec);
    replica.trim(1);
    assert!(!apply(&mut replica, Command::BeginImport { offset: START }));
    assert!(!import(&mut replica, 1, 1, spec));
    assert_eq!(replica.view.log_end(), 1);
}

#[test]
fn the_end_of_an_import_aborts_exactly_the_open_transactions_and_forgets_producers() {
    let (mut replica, first) = (begun(), idempotent(7, 0, 0, 1));
    let open = |producer| Spec {
        transactional: true,
        ..idempotent(producer, 3, 9, 1)
    };
    assert!(import(&mut replica, START, START, first));
    assert!(import(&mut replica, START + 1, START + 1, open(8)));
    let end = |replica: &Replica| Command::EndImport(replica.view.read().abort_markers(5).into());
    let outdated = end(&replica);
    assert!(import(&mut replica, START + 2, START + 2, open(9)));
    assert!(!apply(&mut replica, outdated));
    assert_eq!(
        replica.append_one(first),
        BatchOutcome::Refused(BatchRefusal::Importing)
    );
    assert_eq!(replica.view.last_stable_offset(), START + 1);
    let current = end(&replica);
    assert!(apply(&mut replica, current));

    for at in 0..=replica.entry_count() {
        let mut replica = replica.restarted(at);
        assert_eq!(replica.view.last_stable_offset(), START + 5);
        assert!(
            !import(&mut replica, START + 5, START + 5, first),
            "a late import"
        );
        let overtaking = replica.append_one(idempotent(7, 0, 1, 1));
        assert_eq!(
            overtaking,
            BatchOutcome::Refused(BatchRefusal::OutOfOrderSequence)
        );
        assert_eq!(replica.append_one(first), appended(START + 5));
        let again = end(&replica);
        assert!(!apply(&mut replica, again));
    }
}

#[test]
fn an_import_with_a_different_preceding_batch_is_refused() {
    let mut replica = begun();
    let batch = with_base_offset(&bytes_of(idempotent(7, 0, 0, 1)), START);
    assert!(!apply(
        &mut replica,
        Command::Import([&batch, &[1; 4][..]].concat().into())
    ));
    assert!(import(
        &mut replica,
        START,
        START + 3,
        idempotent(7, 0, 0, 1)
    ));
    assert_eq!(replica.batches(START, 1 << 20)[0].0, START + 3);
}

#[test]
fn an_imported_offset_gap_expires_with_the_next_batch() {
    let mut replica = begun();
    let spec = Spec {
        timestamp: 500,
        ..idempotent(7, 0, 0, 1)
    };
    assert!(import(&mut replica, START, START + 9, spec));
    assert_eq!(replica.log.end_of_expired(500).unwrap().end, START);
    assert_eq!(replica.log.end_of_expired(501).unwrap().end, START + 10);
}
