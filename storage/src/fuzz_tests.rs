//! The decoders of this crate accept or refuse any bytes on disk, and never panic.

use std::fs;
use std::sync::LazyLock;

use bytes::Bytes;
use drave_corpus as corpus;
use proptest::prelude::*;

use crate::DataDirectory;
use crate::engine::watermark;
use crate::engine::watermark::{Synced, Watermark};
use crate::group_id::GroupId;
use crate::index::keys::{self, EntryKey};
use crate::index::manifest::Manifest;
use crate::journal::Position;
use crate::log::{Entry, GroupState};

/// Decodes keys and values, and uses the accepted ones in the same calculations as loading a group
/// does.
fn check_keys(bytes: &[u8]) {
    if let Some(key) = EntryKey::decode(bytes) {
        let state = GroupState {
            last: Some((key.index, key.term)),
            ..GroupState::default()
        };
        keys::entry_bound(key.group, state.next_index() + 1);
        assert!(key.end.checked_add(u64::from(u32::MAX)).is_some());
    }
    if let Some(purged) = keys::decode_purged(bytes) {
        let state = GroupState {
            purged: Some(purged),
            ..GroupState::default()
        };
        keys::entry_bound(GroupId(1), state.first_index() + 1);
    }
    keys::number_of(bytes);
    keys::group_of(bytes);
    keys::decode_run_record(bytes);
    keys::decode_checkpoint(bytes);
    keys::decode_term_start(bytes, bytes);
}

fn entry_key() -> [u8; keys::ENTRY_KEY_BYTES] {
    let entry = Entry {
        index: 5,
        term: 3,
        tag: 16,
        stamp: 9,
        checksum: 1,
        payload: Bytes::from_static(b"records"),
    };
    EntryKey::of(GroupId(1024), &entry, 700).encode()
}

/// Opens a data directory that has only this identity file.
fn open_with(identity: &[u8]) -> Result<u32, String> {
    thread_local! {
        /// Reused, because each opened directory keeps a descriptor until the process exits.
        static DIRECTORY: tempfile::TempDir = tempfile::tempdir().expect("a directory");
    }
    let path = DIRECTORY.with(|directory| directory.path().to_owned());
    fs::write(path.join("identity.json"), identity).expect("written");
    DataDirectory::open_or_format(&path, 1)
        .map(|directory| directory.broker_id())
        .map_err(|error| error.to_string())
}

static IDENTITY: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let directory = tempfile::tempdir().expect("a directory");
    drop(DataDirectory::open_or_format(directory.path(), 1).expect("formatted"));
    fs::read(directory.path().join("identity.json")).expect("an identity")
});

fn mark(sequence: u64) -> Watermark {
    Watermark {
        synced: Synced::Journal(Position::from_u64(sequence)),
        manifest: Manifest::default(),
    }
}

/// A watermark file with both slots written.
static WATERMARK: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("synced");
    for sequence in [7, 9] {
        watermark::write(&path, mark(sequence)).expect("written");
    }
    fs::read(&path).expect("a watermark")
});

#[test]
fn inputs_of_the_regression_corpus_are_refused() {
    for (name, bytes) in corpus::known("entry_key") {
        println!("{name}");
        check_keys(&bytes);
        assert_eq!(EntryKey::decode(&bytes), None, "{name}");
    }
    for (name, bytes) in corpus::known("purge") {
        println!("{name}");
        check_keys(&bytes);
        assert_eq!(keys::decode_purged(&bytes), None, "{name}");
    }
}

proptest! {
    #![proptest_config(corpus::config(5_000))]

    #[test]
    fn random_keys_and_values_cause_no_panic(bytes in corpus::noise(64)) {
        check_keys(&bytes);
    }

    #[test]
    fn mutated_keys_and_values_cause_no_panic(edits in corpus::edits()) {
        for good in [
            &entry_key()[..],
            &keys::purged_value(5, 3),
            &keys::checkpoint_value(3, b"state"),
            &keys::numbered(GroupId(1024), keys::Kind::TermStart, 3),
        ] {
            check_keys(&corpus::edited(good, &edits));
        }
    }
}

proptest! {
    #![proptest_config(corpus::config(60))]

    #[test]
    fn a_mutated_identity_opens_as_this_broker_or_is_refused(edits in corpus::edits()) {
        if let Ok(broker) = open_with(&corpus::edited(&IDENTITY, &edits)) {
            prop_assert_eq!(broker, 1);
        }
    }

    #[test]
    fn a_random_identity_file_is_refused(bytes in corpus::noise(100)) {
        prop_assert!(open_with(&bytes).is_err());
    }

    #[test]
    fn a_mutated_watermark_never_yields_a_value_that_was_not_written(edits in corpus::edits()) {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("synced");
        fs::write(&path, corpus::edited(&WATERMARK, &edits)).expect("written");
        // A truncated file is an error; otherwise the checksum guarantees a written value.
        if let Ok(Some(found)) = watermark::read(&path) {
            prop_assert!([mark(7), mark(9)].contains(&found));
        }
    }
}
