//! Contract of [`LogStore`], tested on the engine and on the memory disk.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod common;

use bytes::Bytes;
use common::*;
use drave_storage::{GroupId, GroupState, LogStore, MemoryDisk, TermStart, Write, memory};

/// A store under test that can be closed and opened again.
trait Bench {
    fn store(&self) -> &dyn LogStore;
    /// Makes everything durable, then closes and opens the store.
    fn reopen(&mut self);
}

struct OnDisk {
    // Declared first, so that it is closed before its directory is deleted.
    engine: Option<std::sync::Arc<drave_storage::Engine>>,
    directory: tempfile::TempDir,
}

impl OnDisk {
    fn new() -> OnDisk {
        let directory = tempfile::tempdir().unwrap();
        let engine = Some(open(directory.path()));
        OnDisk { engine, directory }
    }
}

impl Bench for OnDisk {
    fn store(&self) -> &dyn LogStore {
        self.engine.as_deref().unwrap()
    }

    fn reopen(&mut self) {
        self.engine = None;
        self.engine = Some(open(self.directory.path()));
    }
}

struct InMemory(MemoryDisk);

impl Bench for InMemory {
    fn store(&self) -> &dyn LogStore {
        &self.0
    }

    fn reopen(&mut self) {
        self.0.sync();
        self.0 = self.0.power_cut(0);
    }
}

/// Defines each case as a test of both stores.
macro_rules! cases {
    ($($name:ident: $body:expr;)*) => {
        mod engine {
            use super::*;
            $(#[test] fn $name() { let body: fn(&mut dyn Bench) = $body; body(&mut OnDisk::new()); })*
        }
        mod memory_disk {
            use super::*;
            $(#[test] fn $name() {
                let body: fn(&mut dyn Bench) = $body;
                body(&mut InMemory(MemoryDisk::new(memory::Sync::Always)));
            })*
        }
    };
}

cases! {
    an_unknown_group_is_empty: |bench| {
        let store = bench.store();
        assert_eq!(store.open_group(G).unwrap(), GroupState::default());
        assert_eq!(store.groups().unwrap(), vec![]);
        assert_eq!(store.read(G, 0, 10, ALL).unwrap(), vec![]);
        assert_eq!(store.checkpoint(G, 0).unwrap(), None);
        assert_eq!(store.log(G).unwrap().get(b"k").unwrap(), None);
        assert_eq!(store.size_on_disk(G), 0);
        store.flush().unwrap();
    };

    entries_are_read_back_in_memory_on_disk_and_after_reopening: |bench| {
        let written: Vec<_> = (0..300)
            .map(|index| entry(index, 1 + index / 100, usize::try_from(index * 7 % 1500).unwrap()))
            .collect();
        for some in written.chunks(13) {
            append(bench.store(), G, some);
            let last = some.last().unwrap();
            let tail = bench.store().read_tail(G, last.index, last.index + 1, ALL).unwrap();
            assert_eq!(tail, std::slice::from_ref(last), "at once");
        }
        for _ in 0..2 {
            let store = bench.store();
            assert_eq!(store.read(G, 0, 1_000, ALL).unwrap(), written);
            assert_eq!(store.read(G, 17, 230, ALL).unwrap(), written[17..230]);
            assert_eq!(store.read(G, 300, 400, ALL).unwrap(), vec![]);
            assert_eq!(store.read(G, 5, 5, ALL).unwrap(), vec![]);
            let state = store.open_group(G).unwrap();
            assert_eq!(state.last, Some((299, 3)));
            let starts = [(1, 0), (2, 100), (3, 200)];
            assert_eq!(state.term_starts, starts.map(|(term, index)| TermStart { term, index }));
            let bytes: usize = written.iter().map(|entry| entry.payload.len()).sum();
            assert_eq!(store.size_on_disk(G), bytes as u64);
            bench.reopen();
        }
    };

    entries_are_found_by_their_tags_in_memory_on_disk_and_after_reopening: |bench| {
        let tagged = |index| drave_storage::Entry { tag: (index % 50 == 7).into(), ..entry(index, 1, 900) };
        append(bench.store(), G, &(0..200).map(tagged).collect::<Vec<_>>());
        for _ in 0..2 {
            let log = bench.store().log(G).unwrap();
            assert_eq!(log.tagged(0, 1).unwrap(), [7, 57, 107, 157]);
            assert_eq!(log.tagged(57, 1).unwrap(), [57, 107, 157]);
            assert_eq!(log.tagged(158, 1).unwrap(), Vec::<u64>::new());
            assert_eq!(log.tagged(198, 0).unwrap(), [198, 199]);
            drop(log);
            bench.reopen();
        }
        let log = bench.store().log(G).unwrap();
        log.submit(Write::Purge { index: 57, term: 1 }, None);
        assert_eq!(log.tagged(0, 1).unwrap(), [107, 157]);
    };

    a_read_is_bounded_but_returns_at_least_one_entry: |bench| {
        append(bench.store(), G, &entries(0..100, 1, 1_000));
        for _ in 0..2 {
            let store = bench.store();
            let count = |from, bytes_max| store.read(G, from, 100, bytes_max).unwrap().len();
            assert_eq!(count(0, 0), 1);
            assert_eq!(count(0, 2 * 1_064), 2);
            assert_eq!(count(0, 3 * 1_064 - 1), 2);
            assert_eq!(count(90, 64 * 1_064), 10);
            bench.reopen();
        }
    };

    writes_of_a_group_complete_in_order: |bench| {
        let (sender, receiver) = std::sync::mpsc::channel();
        for index in 0..500 {
            let sender = sender.clone();
            let completion = Box::new(move |result: std::io::Result<()>| {
                result.unwrap();
                sender.send(index).unwrap();
            });
            bench.store().submit(G, Write::Append(vec![entry(index, 1, 100)]), Some(completion));
        }
        bench.store().flush().unwrap();
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), (0..500).collect::<Vec<_>>());
    };

    truncated_entries_are_deleted_and_can_be_rewritten: |bench| {
        let store = bench.store();
        append(store, G, &entries(0..50, 1, 600));
        append(store, G, &entries(50..60, 2, 600));
        store.flush().unwrap();
        store.submit(G, Write::Truncate { last: Some(39) }, None);
        assert_eq!(store.read(G, 35, 60, ALL).unwrap(), entries(35..40, 1, 600));
        assert_eq!(store.size_on_disk(G), 40 * 600);
        append(store, G, &entries(40..45, 3, 700));
        let mut expected = entries(0..40, 1, 600);
        expected.extend(entries(40..45, 3, 700));
        for _ in 0..2 {
            let store = bench.store();
            assert_eq!(store.read(G, 0, 60, ALL).unwrap(), expected);
            assert_eq!(store.size_on_disk(G), 40 * 600 + 5 * 700);
            let state = store.open_group(G).unwrap();
            assert_eq!(state.last, Some((44, 3)));
            let starts = [TermStart { term: 1, index: 0 }, TermStart { term: 3, index: 40 }];
            assert_eq!(state.term_starts, starts);
            bench.reopen();
        }
        let store = bench.store();
        store.submit(G, Write::Truncate { last: Some(44) }, None);
        assert_eq!(store.open_group(G).unwrap().last, Some((44, 3)), "nothing to truncate");
        store.submit(G, Write::Truncate { last: None }, None);
        assert_eq!(store.open_group(G).unwrap(), GroupState::default());
        append(store, G, &entries(0..2, 4, 10));
        assert_eq!(store.read(G, 0, 60, ALL).unwrap(), entries(0..2, 4, 10));
        assert_eq!(store.size_on_disk(G), 20);
    };

    purged_entries_are_deleted: |bench| {
        let store = bench.store();
        append(store, G, &entries(0..20, 1, 600));
        append(store, G, &entries(20..40, 2, 600));
        append(store, G, &entries(40..60, 5, 600));
        for index in [5, 25, 35] {
            store.submit(G, Write::Checkpoint { checkpoint: checkpoint(index, 1), keep: vec![5, 25], keys: vec![] }, None);
        }
        store.submit(G, Write::Purge { index: 25, term: 2 }, None);
        for _ in 0..2 {
            let store = bench.store();
            let state = store.open_group(G).unwrap();
            assert_eq!(state.purged, Some((25, 2)));
            assert_eq!(state.last, Some((59, 5)));
            let starts = [TermStart { term: 2, index: 26 }, TermStart { term: 5, index: 40 }];
            assert_eq!(state.term_starts, starts);
            assert_eq!(*state.checkpoints, [25, 35]);
            assert_eq!(store.checkpoint(G, 5).unwrap(), None);
            assert_eq!(store.checkpoint(G, 25).unwrap(), Some(checkpoint(25, 1)));
            assert_eq!(store.read(G, 25, 60, ALL).unwrap(), vec![]);
            assert_eq!(store.read_tail(G, 25, 60, ALL), None);
            assert_eq!(store.read(G, 26, 30, ALL).unwrap(), entries(26..30, 2, 600));
            assert_eq!(store.size_on_disk(G), 34 * 600);
            bench.reopen();
        }
        bench.store().submit(G, Write::Purge { index: 3, term: 1 }, None);
        assert_eq!(bench.store().open_group(G).unwrap().purged, Some((25, 2)), "the purge point never decreases");
        bench.store().submit(G, Write::Truncate { last: None }, None);
        assert_eq!(bench.store().open_group(G).unwrap().last, Some((25, 2)));
    };

    a_purge_beyond_the_end_moves_the_log_forward: |bench| {
        append(bench.store(), G, &entries(0..10, 1, 100));
        bench.store().submit(G, Write::Purge { index: 99, term: 4 }, None);
        for _ in 0..2 {
            let state = bench.store().open_group(G).unwrap();
            let purged = Some((99, 4));
            assert_eq!(state, GroupState { purged, last: purged, ..GroupState::default() });
            assert_eq!(bench.store().size_on_disk(G), 0);
            bench.reopen();
        }
        append(bench.store(), G, &entries(100..103, 4, 100));
        for _ in 0..2 {
            let state = bench.store().open_group(G).unwrap();
            assert_eq!(state.last, Some((102, 4)));
            assert_eq!(state.term_starts, [TermStart { term: 4, index: 100 }]);
            assert_eq!(bench.store().read(G, 100, 200, ALL).unwrap(), entries(100..103, 4, 100));
            assert_eq!(bench.store().size_on_disk(G), 300);
            bench.reopen();
        }
    };

    the_newest_vote_is_kept: |bench| {
        for vote in ["one", "two"] {
            bench.store().submit(G, Write::Vote(Bytes::from(vote)), None);
            assert_eq!(bench.store().open_group(G).unwrap().vote, Some(Bytes::from(vote)));
        }
        bench.reopen();
        assert_eq!(bench.store().open_group(G).unwrap().vote, Some(Bytes::from("two")));
        assert_eq!(bench.store().groups().unwrap(), vec![G]);
    };

    older_checkpoints_are_deleted_unless_they_are_kept: |bench| {
        let keep = |store: &dyn LogStore, index, keep: &[u64]| store.submit(
            G, Write::Checkpoint { checkpoint: checkpoint(index, 1), keep: keep.to_vec(), keys: vec![] }, None,
        );
        append(bench.store(), G, &entries(0..10, 1, 10));
        keep(bench.store(), 2, &[]);
        keep(bench.store(), 4, &[2]);
        keep(bench.store(), 6, &[2]);
        for _ in 0..2 {
            let store = bench.store();
            assert_eq!(*store.open_group(G).unwrap().checkpoints, [2, 6]);
            assert_eq!(store.checkpoint(G, 4).unwrap(), None);
            assert_eq!(store.checkpoint(G, 6).unwrap(), Some(checkpoint(6, 1)));
            bench.reopen();
        }
    };

    a_checkpoint_also_updates_the_groups_keys: |bench| {
        let pair = |key: &str, value: Option<&str>| {
            (Bytes::from(key.to_owned()), value.map(|value| Bytes::from(value.to_owned())))
        };
        append(bench.store(), G, &entries(0..10, 1, 10));
        for (index, keys) in [
            (2, vec![pair("a", Some("1")), pair("b", Some("2"))]),
            (4, vec![pair("a", None), pair("b", Some("3"))]),
        ] {
            bench.store().submit(G, Write::Checkpoint { checkpoint: checkpoint(index, 1), keep: vec![], keys }, None);
        }
        for _ in 0..2 {
            let store = bench.store();
            assert_eq!(*store.open_group(G).unwrap().checkpoints, [4]);
            assert_eq!(store.scan(G, b"", b"z", ALL).unwrap(), [(Bytes::from("b"), Bytes::from("3"))]);
            bench.reopen();
        }
    };

    keys_are_isolated_between_groups: |bench| {
        let put = |store: &dyn LogStore, group, pairs: &[(&'static str, Option<&'static str>)]| {
            let bytes = |text: &'static str| Bytes::from_static(text.as_bytes());
            let pairs = pairs.iter().map(|(key, value)| (bytes(key), value.map(bytes))).collect();
            store.submit(group, Write::Keys(pairs), None);
        };
        let (before, after) = (GroupId(G.0 - 1), GroupId(G.0 + 1));
        put(bench.store(), before, &[("z", Some("before"))]);
        put(bench.store(), after, &[("", Some("after"))]);
        put(bench.store(), G, &[("a1", Some("1")), ("a3", Some("3")), ("b", Some("4")), ("c", Some("5"))]);
        put(bench.store(), G, &[("c", None), ("b", Some("6"))]);
        for _ in 0..2 {
            let store = bench.store();
            let log = store.log(G).unwrap();
            let pair = |key: &str, value: &str| (Bytes::from(key.to_owned()), Bytes::from(value.to_owned()));
            assert_eq!(log.get(b"b").unwrap(), Some(Bytes::from("6")));
            assert_eq!(log.get(b"c").unwrap(), None);
            assert_eq!(log.get(b"z").unwrap(), None);
            assert_eq!(log.get_at_or_before(b"a", b"a2").unwrap(), Some(pair("a1", "1")));
            assert_eq!(log.get_at_or_before(b"a", b"a3").unwrap(), Some(pair("a3", "3")));
            assert_eq!(log.get_at_or_before(b"a", b"a").unwrap(), None);
            assert_eq!(log.get_at_or_before(b"x", b"xx").unwrap(), None);
            assert_eq!(log.get_at_or_before(b"", b"zz").unwrap(), Some(pair("b", "6")));
            let all = store.scan(G, b"", b"zz", 10).unwrap();
            assert_eq!(all, [pair("a1", "1"), pair("a3", "3"), pair("b", "6")]);
            assert_eq!(store.scan(G, b"a2", b"b", 10).unwrap(), [pair("a3", "3")]);
            assert_eq!(store.scan(G, b"", b"zz", 1).unwrap().len(), 1);
            assert_eq!(store.scan(G, b"b", b"a", 1).unwrap(), []);
            assert_eq!(store.groups().unwrap(), [before, G, after]);
            drop(log);
            bench.reopen();
        }
    };

    a_dropped_group_leaves_no_data: |bench| {
        let neighbours = [GroupId(G.0 - 1), GroupId(G.0 + 1)];
        for group in [neighbours[0], G, neighbours[1]] {
            append(bench.store(), group, &entries(0..20, 1, 600));
            bench.store().submit(group, Write::Vote(Bytes::from("v")), None);
            bench.store().submit(group, Write::Keys(vec![(Bytes::from("k"), Some(Bytes::from("v")))]), None);
            bench.store().submit(group, Write::Checkpoint { checkpoint: checkpoint(3, 1), keep: vec![], keys: vec![] }, None);
        }
        let (completion, receiver) = completion();
        bench.store().submit(G, Write::Drop, completion);
        assert_eq!(bench.store().open_group(G).unwrap(), GroupState::default());
        receiver.recv().unwrap().unwrap();
        for _ in 0..2 {
            let store = bench.store();
            assert_eq!(store.open_group(G).unwrap(), GroupState::default());
            assert_eq!(store.read(G, 0, 20, ALL).unwrap(), vec![]);
            assert_eq!(store.log(G).unwrap().get(b"k").unwrap(), None);
            assert_eq!(store.checkpoint(G, 3).unwrap(), None);
            assert_eq!(store.groups().unwrap(), neighbours);
            for group in neighbours {
                assert_eq!(store.read(group, 0, 20, ALL).unwrap(), entries(0..20, 1, 600));
            }
            bench.reopen();
        }
    };

    writes_to_a_dropped_log_have_no_effect: |bench| {
        let store = bench.store();
        let (before, also) = (store.log(G).unwrap(), store.log(G).unwrap());
        before.submit(Write::Append(entries(0..20, 1, 600)), None);
        assert_eq!(also.read(0, 20, ALL).unwrap(), entries(0..20, 1, 600));
        also.submit(Write::Drop, None);
        // A stopped replica may still write.
        let (completion, receiver) = completion();
        before.submit(Write::Append(entries(20..25, 1, 600)), None);
        before.submit(Write::Vote(Bytes::from("late")), completion);
        store.flush().unwrap();
        receiver.recv().unwrap().unwrap();
        assert_eq!(before.state(), GroupState::default());
        assert_eq!(before.read(0, 25, ALL).unwrap(), []);
        assert_eq!(store.groups().unwrap(), []);
        append(store, G, &entries(0..3, 7, 600));
        before.submit(Write::Drop, None);
        drop((before, also));
        for _ in 0..2 {
            assert_eq!(bench.store().read(G, 0, 25, ALL).unwrap(), entries(0..3, 7, 600));
            bench.reopen();
        }
    };

    runs_are_read_from_any_position_until_they_are_trimmed: |bench| {
        let (old, new) = (run_records(0..40, 900), run_records(3..60, 700));
        let vote = Write::Vote(Bytes::from("v"));
        bench.store().submit(G, vote, None);
        for (run, records) in [(4, &old), (5, &new)] {
            for records in records.chunks(7) {
                let records = records.to_vec();
                bench.store().submit(G, Write::Run { run, records }, None);
            }
        }
        for _ in 0..2 {
            let log = bench.store().log(G).unwrap();
            assert_eq!(log.runs().unwrap(), [4, 5]);
            assert_eq!(log.read_run(4, 0, ALL).unwrap(), old);
            assert_eq!(log.read_run(5, 0, ALL).unwrap(), new);
            // Positions are multiples of ten.
            assert_eq!(log.run_position(5, 29).unwrap(), None);
            assert_eq!(log.run_position(5, 30).unwrap(), Some(30));
            assert_eq!(log.run_position(5, 119).unwrap(), Some(110));
            assert_eq!(log.run_position(5, 9_999).unwrap(), Some(590));
            assert_eq!(log.read_run(4, 111, 0).unwrap(), old[12..13]);
            assert_eq!(log.read_run(4, 120, 2 * 964).unwrap(), old[12..14]);
            assert_eq!(log.read_run(4, 391, ALL).unwrap(), []);
            assert_eq!(log.read_run(6, 0, ALL).unwrap(), []);
            drop(log);
            bench.reopen();
        }
        bench.store().submit(G, Write::TrimRun { run: 4, before: 100 }, None);
        bench.store().submit(G, Write::TrimRun { run: 5, before: u64::MAX }, None);
        for _ in 0..2 {
            let log = bench.store().log(G).unwrap();
            assert_eq!(log.runs().unwrap(), [4]);
            assert_eq!(log.read_run(4, 0, ALL).unwrap(), old[10..]);
            drop(log);
            bench.reopen();
        }
        bench.store().submit(G, Write::Drop, None);
        for _ in 0..2 {
            assert!(bench.store().log(G).unwrap().runs().unwrap().is_empty());
            bench.reopen();
        }
    };

    a_corrupt_payload_is_never_served_from_disk: |bench| {
        let mut corrupt = entry(1, 1, 900);
        corrupt.checksum ^= 1;
        append(bench.store(), G, &[entry(0, 1, 900), corrupt]);
        bench.reopen();
        assert_eq!(bench.store().read(G, 0, 5, ALL).unwrap(), [entry(0, 1, 900)]);
        let error = bench.store().read(G, 1, 5, ALL).unwrap_err();
        assert!(matches!(error, drave_storage::StorageError::Corrupt { index: 1, .. }), "{error}");
    };

    a_repair_rewrites_only_stored_entries_of_the_same_term: |bench| {
        append(bench.store(), G, &entries(0..6, 1, 900));
        bench.store().submit(G, Write::Purge { index: 1, term: 1 }, None);
        bench.store().submit(G, Write::Truncate { last: Some(4) }, None);
        bench.reopen();
        let (completion, receiver) = completion();
        let mut offered = entries(0..8, 1, 900);
        offered[3] = entry(3, 2, 900);
        bench.store().submit(G, Write::Repair(offered), completion);
        receiver.recv().unwrap().unwrap();
        for _ in 0..2 {
            assert_eq!(bench.store().read(G, 2, 20, ALL).unwrap(), entries(2..5, 1, 900));
            assert_eq!(bench.store().read(G, 0, 20, ALL).unwrap(), []);
            assert_eq!(bench.store().open_group(G).unwrap().last, Some((4, 1)));
            bench.reopen();
        }
    };
}
