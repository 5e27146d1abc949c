//! Fuzz tests: after any corruption of a segment, replay either returns what was written or reports
//! that the journal is corrupt.

use std::fs;
use std::sync::LazyLock;

use drave_corpus as corpus;
use proptest::prelude::*;

use super::content;
use super::tests::{START, journal_at, open, replayed, write};

const RECORDS: u64 = 70;

/// The files of a journal.
static SEGMENTS: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let folder = tempfile::tempdir().unwrap();
    let mut journal = journal_at(open(folder.path()), START);
    write(&mut journal, 0..RECORDS);
    let files = 0..journal.end().segment;
    let path = |file| folder.path().join(format!("{file:06}.journal"));
    files.map(|file| fs::read(path(file)).unwrap()).collect()
});

proptest! {
    #![proptest_config(corpus::config(300))]

    #[test]
    fn replay_of_a_mutated_journal_returns_only_written_records_without_gaps(
        file in any::<prop::sample::Index>(),
        edits in corpus::edits(),
    ) {
        let edited = file.index(SEGMENTS.len());
        let folder = tempfile::tempdir().unwrap();
        for (number, bytes) in SEGMENTS.iter().enumerate() {
            let path = folder.path().join(format!("{number:06}.journal"));
            let written = if number == edited { corpus::edited(bytes, &edits) } else { bytes.clone() };
            fs::write(path, written).unwrap();
        }
        if let Ok((found, _)) = replayed(&open(folder.path())) {
            let end = found.len() as u64;
            prop_assert_eq!(found, (0..end).collect::<Vec<_>>());
            // All records that were synced before the last segment are replayed, unless corruption
            // is reported.
            prop_assert!(edited + 1 == SEGMENTS.len() || end == RECORDS, "{end} records");
        }
    }

    #[test]
    fn random_contents_cause_no_panic(bytes in corpus::noise(75), offset in any::<u32>()) {
        content::decode(&bytes, 1, offset);
    }
}
