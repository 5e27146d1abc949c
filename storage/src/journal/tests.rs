//! Tests the replay of a journal after crashes, power cuts and corruption.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::simulated_device::SimulatedDevice;
use super::*;
use crate::group_id::GroupId;
use crate::index::keys::EntryKey;

const SEGMENT_BYTES: u32 = 64 << 10;
pub(super) const START: Position = Position {
    segment: 0,
    offset: 0,
};

/// The records that `apply` received: the changes and the number of payloads of each.
#[derive(Default)]
struct Applied(Vec<(Vec<u8>, usize)>);

impl Applier for Applied {
    fn apply(&mut self, record: ReadRecord, _: Position) -> io::Result<()> {
        self.0.push((record.changes, record.contents.len()));
        Ok(())
    }
}

pub(super) fn open(folder: &Path) -> Arc<Segments> {
    let device = Arc::new(FileSystem(folder.to_owned()));
    Arc::new(Segments::open(device, folder, SEGMENT_BYTES, 8).unwrap())
}

pub(super) fn journal_at(segments: Arc<Segments>, end: Position) -> Journal {
    let no_disk = Arc::new(SimulatedDevice::new(0, 0));
    let ballast = Ballast::open(no_disk, "ballast".into(), 0, false).unwrap();
    let direct = DirectWrites::new(3, 2 * PAGE_BYTES);
    Journal::new(segments, Arc::new(ballast), direct, end, SEGMENT_BYTES)
}

fn payload(number: u64) -> Vec<u8> {
    vec![number as u8; 1_000 + number as usize % 7]
}

/// Writes numbered records, each with two payloads.
pub(super) fn write(journal: &mut Journal, numbers: std::ops::Range<u64>) {
    for number in numbers {
        let payload = Bytes::from(payload(number));
        let key = EntryKey {
            group: GroupId(7),
            index: number,
            term: 1,
            tag: 0,
            stamp: 0,
            checksum: crc_fast::crc32_iscsi(&payload),
            end: 0,
        };
        let mut record = journal.record(2 * payload.len()).unwrap();
        record.add_payload(key.group, key.index, key.checksum, &payload);
        record.add_payload(key.group, key.index, key.checksum, &payload);
        journal
            .write(&record, &number.to_be_bytes(), Route::Cached)
            .unwrap();
        journal.sync().unwrap();
    }
}

fn numbers(applied: &Applied) -> Vec<u64> {
    let number = |changes: &[u8]| u64::from_be_bytes(changes.try_into().unwrap());
    assert!(applied.0.iter().all(|(_, payloads)| *payloads == 2));
    applied
        .0
        .iter()
        .map(|(changes, _)| number(changes))
        .collect()
}

/// Replays a whole journal. Returns the numbers of its records and its end, or the corruption.
pub(super) fn replayed(segments: &Segments) -> Result<(Vec<u64>, Position), String> {
    let mut applied = Applied::default();
    match replay(segments, START, START, &mut applied).unwrap() {
        Replayed::Until(end) => Ok((numbers(&applied), end)),
        Replayed::Corrupt(reason) => Err(reason),
    }
}

fn all(numbers: std::ops::Range<u64>) -> Vec<u64> {
    numbers.collect()
}

#[test]
fn the_layout_is_stable() {
    let folder = tempfile::tempdir().unwrap();
    let mut journal = journal_at(open(folder.path()), START);
    let key = EntryKey {
        group: GroupId(0x11),
        index: 0x22,
        term: 1,
        tag: 0,
        stamp: 0,
        checksum: crc_fast::crc32_iscsi(b"payload"),
        end: 0,
    };
    let payload = Bytes::from_static(b"payload");
    let mut record = journal.record(100).unwrap();
    let place = record.add_payload(key.group, key.index, key.checksum, &payload);
    record.add_content(Content::Purged(GroupId(0x33), 0x44));
    record.add_content(Content::Dropped(GroupId(0x55)));
    journal.write(&record, b"changes", Route::Cached).unwrap();
    assert_eq!(
        place.encode(),
        [0, 0, 0, 1, 0, 0, 16, 16, 0, 0, 0, 7],
        "segment, offset, length"
    );
    let bytes = fs::read(folder.path().join("000000.journal")).unwrap();
    assert_eq!(bytes[..20], *b"DRAVEJR1\0\0\0\x01\0\0\0\0\0\0\0\0");
    let record = &bytes[RECORDS_START as usize..journal.end().offset as usize];
    assert_eq!(record[4..16], [0, 0, 0, 7, 0, 0, 0, 75, 0, 0, 0, 7]);
    assert_eq!(record[16..23], *b"payload");
    let contents = &record[23..98];
    assert_eq!(
        contents[..21],
        [
            1, 0, 0, 0, 0, 0, 0, 0, 0x11, 0, 0, 0, 0, 0, 0, 0, 0x22, 0, 0, 0, 7
        ]
    );
    assert_eq!(
        contents[21..25],
        crc_fast::crc32_iscsi(b"payload").to_be_bytes()
    );
    assert_eq!((contents[25], contents[33], contents[41]), (2, 0x33, 0x44));
    assert_eq!((contents[50], contents[58]), (3, 0x55));
    assert_eq!(record[98..], *b"changes");
}

#[test]
fn a_restart_continues_at_the_end_of_the_journal() {
    let folder = tempfile::tempdir().unwrap();
    let mut end = START;
    for process in 0..5 {
        let segments = open(folder.path());
        let (found, replayed_end) = replayed(&segments).unwrap();
        assert_eq!(found, all(0..process * 40));
        assert!(replayed_end >= end);
        let mut journal = journal_at(segments, replayed_end);
        write(&mut journal, process * 40..(process + 1) * 40);
        end = journal.end();
        assert!(end.segment > 1, "a segment holds about 30 records");
    }
}

#[test]
fn a_record_torn_at_any_byte_ends_the_journal_and_never_reappears() {
    let folder = tempfile::tempdir().unwrap();
    let segments = open(folder.path());
    let mut journal = journal_at(segments, START);
    write(&mut journal, 0..5);
    let before = journal.end().offset;
    write(&mut journal, 5..6);
    let after = journal.end().offset;
    let path = folder.path().join("000000.journal");
    let whole = fs::read(&path).unwrap();
    for lost in (before..after).step_by(97) {
        // Some bytes of the record have not reached the disk.
        let mut torn = whole.clone();
        let bytes = &mut torn[lost as usize..(lost + 40).min(after) as usize];
        bytes.iter_mut().for_each(|byte| *byte ^= 0x55);
        fs::write(&path, &torn).unwrap();
        let segments = open(folder.path());
        let (found, end) = replayed(&segments).unwrap();
        assert_eq!((found, end.offset), (all(0..5), before), "torn at {lost}");
        // Later writes must not make the torn record, or any data after it, readable again.
        let mut journal = journal_at(segments, end);
        write(&mut journal, 10..12);
        let (found, _) = replayed(&open(folder.path())).unwrap();
        assert_eq!(found, [0, 1, 2, 3, 4, 10, 11], "torn at {lost}");
        fs::remove_file(folder.path().join("000001.journal")).unwrap();
    }
}

#[test]
fn corruption_before_the_end_of_the_journal_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let mut journal = journal_at(open(folder.path()), START);
    write(&mut journal, 0..100);
    assert!(journal.end().segment > 3);
    let path = folder.path().join("000001.journal");
    let whole = fs::read(&path).unwrap();
    // A corrupt record frame fails the replay.
    let file = File::options().write(true).open(&path).unwrap();
    file.write_all_at(b"?", u64::from(RECORDS_START) + 5)
        .unwrap();
    let reason = replayed(&open(folder.path())).unwrap_err();
    assert!(reason.contains("000002.journal follows byte"), "{reason}");
    // A corrupt payload does not affect the replay.
    fs::write(&path, &whole).unwrap();
    file.write_all_at(b"?", u64::from(RECORDS_START) + 500)
        .unwrap();
    assert_eq!(replayed(&open(folder.path())).unwrap().0, all(0..100));
    // A missing segment leaves a gap.
    fs::remove_file(&path).unwrap();
    assert!(replayed(&open(folder.path())).is_err());
}

#[test]
fn stale_records_of_a_reused_file_are_never_replayed() {
    let folder = tempfile::tempdir().unwrap();
    let segments = open(folder.path());
    let mut journal = journal_at(segments.clone(), START);
    write(&mut journal, 0..300);
    let last = journal.end().segment;
    assert!(last > 9, "enough segments to keep a spare file");
    segments.free(1);
    let files = || fs::read_dir(folder.path()).unwrap().count();
    let before = files();
    let mut next = 300;
    while journal.end().segment == last {
        write(&mut journal, next..next + 1);
        next += 1;
    }
    assert_eq!(files(), before, "a file is used again");
    // Complete stale records of the same length follow the new records.
    write(&mut journal, next..next + 2);
    let from = Position {
        segment: last + 1,
        offset: RECORDS_START,
    };
    let mut applied = Applied::default();
    let end = replay(&open(folder.path()), from, START, &mut applied).unwrap();
    assert!(matches!(end, Replayed::Until(end) if end == journal.end()));
    assert_eq!(numbers(&applied), all(next - 1..next + 2));
}

#[test]
fn a_segment_with_a_reader_is_not_reused() {
    let folder = tempfile::tempdir().unwrap();
    let segments = open(folder.path());
    let mut journal = journal_at(segments.clone(), START);
    write(&mut journal, 0..300);
    let held = segments.get(1).unwrap();
    let seen = held.read(RECORDS_START, 2_000).unwrap();
    segments.free(1);
    write(&mut journal, 300..360);
    assert_eq!(held.read(RECORDS_START, 2_000).unwrap(), seen);
    drop(held);
    let before = fs::read_dir(folder.path()).unwrap().count();
    write(&mut journal, 360..390);
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), before);
}

#[test]
fn reusing_a_file_reads_nothing_from_the_device() {
    let folder = tempfile::tempdir().unwrap();
    let segments = open(folder.path());
    let mut journal = journal_at(segments.clone(), START);
    // With fewer files in use, no spare file is kept.
    write(&mut journal, 0..200);
    segments.free(1);
    for file in fs::read_dir(folder.path()).unwrap() {
        let file = File::open(file.unwrap().path()).unwrap();
        file.sync_all().unwrap();
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
    }
    assert!(segments.spare_bytes() > 0);
    let read_bytes = || {
        let io = fs::read_to_string("/proc/thread-self/io").unwrap();
        let line = io.lines().find(|line| line.starts_with("read_bytes"));
        line.unwrap().to_owned()
    };
    let mut journal = journal_at(segments.clone(), journal.end());
    let before = read_bytes();
    write(&mut journal, 200..210);
    assert_eq!(segments.spare_bytes(), 0, "the file is used again");
    assert_eq!(read_bytes(), before);
}

#[test]
fn a_corrupt_record_frame_is_detected_if_a_valid_record_follows() {
    let folder = tempfile::tempdir().unwrap();
    let mut journal = journal_at(open(folder.path()), START);
    write(&mut journal, 0..3);
    let start = journal.end().offset as usize;
    write(&mut journal, 3..4);
    let end = journal.end().offset as usize;
    write(&mut journal, 4..5);
    let path = folder.path().join("000000.journal");
    let whole = fs::read(&path).unwrap();
    let flipped = (start..start + 16).chain(end - 58..end).map(|at| {
        let mut bytes = whole.clone();
        bytes[at] ^= 0x10;
        bytes
    });
    // A write that the disk has lost leaves the padding of the previous record in place.
    let mut lost = whole.clone();
    lost[start..end].fill(0);
    for bytes in flipped.chain([lost]) {
        fs::write(&path, bytes).unwrap();
        let reason = replayed(&open(folder.path())).unwrap_err();
        assert!(
            reason.ends_with(&format!("follows at byte {end}")),
            "{reason}"
        );
    }
}

#[test]
fn a_flipped_header_bit_is_repaired_and_worse_corruption_is_left_unchanged() {
    let folder = tempfile::tempdir().unwrap();
    write(&mut journal_at(open(folder.path()), START), 0..3);
    let path = folder.path().join("000000.journal");
    let file = File::options().write(true).open(&path).unwrap();
    let mut whole = fs::read(&path).unwrap();
    for bit in (0..40 * 8).step_by(3) {
        let byte = whole[bit / 8] ^ 1 << (bit % 8);
        file.write_all_at(&[byte], bit as u64 / 8).unwrap();
        assert_eq!(open(folder.path()).numbers(), [1], "bit {bit}");
        assert!(fs::read(&path).unwrap() == whole, "bit {bit}");
    }
    whole[..40].fill(0);
    fs::write(&path, &whole).unwrap();
    let segments = open(folder.path());
    assert_eq!(segments.unrecognized, [path.as_path()]);
    while segments.delete_surplus(crate::space::ledger::Pressure::Critical) {}
    write(&mut journal_at(segments, START), 0..100);
    assert!(fs::read(&path).unwrap() == whole);
}

#[test]
fn a_record_is_durable_before_it_is_applied() {
    struct Durable(SimulatedDevice, usize);
    impl Applier for Durable {
        fn apply(&mut self, _: ReadRecord, end: Position) -> io::Result<()> {
            let state = self.0.state();
            let (file, end) = (state.files.values().next().unwrap(), end.offset as usize);
            assert!(file.disk.get(..end) == file.cache.get(..end));
            self.1 += 1;
            Ok(())
        }
    }
    for seed in 0..20 {
        let device = SimulatedDevice::new(seed, 1 << 30);
        let open = || Segments::open(Arc::new(device.clone()), Path::new("j"), SEGMENT_BYTES, 8);
        let mut journal = journal_at(Arc::new(open().unwrap()), START);
        write(&mut journal, 0..2);
        let record = journal.record(5_000).unwrap();
        journal.write(&record, &[7; 5_000], Route::Cached).unwrap();
        device.state().fails_after = Some(0);
        journal.sync().unwrap_err();
        let mut applied = Durable(device.clone(), 0);
        replay(&open().unwrap(), START, START, &mut applied).unwrap();
        assert_eq!(applied.1, 3);
    }
}

#[test]
fn releasing_a_segment_frees_only_whole_pages_between_live_ranges() {
    let folder = tempfile::tempdir().unwrap();
    let segments = open(folder.path());
    write(&mut journal_at(segments.clone(), START), 0..25);
    let path = folder.path().join("000000.journal");
    let mut expected = fs::read(&path).unwrap();
    let live = [8_191..8_193, 16_384..20_480, 28_671..28_672, 36_864..36_865];
    segments
        .get(1)
        .unwrap()
        .release(0, live.into_iter())
        .unwrap();
    for hole in [12_288..16_384, 20_480..24_576, 28_672..36_864] {
        expected[hole].fill(0);
    }
    expected.truncate(40_960);
    assert!(fs::read(&path).unwrap() == expected);
}

#[test]
fn a_surplus_file_is_freed_in_steps_and_is_not_reused_in_the_meantime() {
    let device = SimulatedDevice::new(0, 1 << 30);
    let segments =
        Segments::open(Arc::new(device.clone()), Path::new("journal"), 4 << 20, 9).unwrap();
    segments
        .begin(START)
        .unwrap()
        .allocate(4 << 20, 4 << 20)
        .unwrap();
    segments.free(segments.numbers()[0]);
    let step = || segments.delete_surplus(crate::space::ledger::Pressure::None);
    assert!(step());
    let next = segments.begin(START).unwrap();
    for mebibytes in [3, 2, 1, 0] {
        assert_eq!(device.state().used(), (mebibytes << 20) + next.bytes());
        assert_eq!(step(), mebibytes > 0);
    }
}

/// Writes and syncs a record with payloads of these lengths. Returns its route and its payloads.
fn write_direct(journal: &mut Journal, lengths: &[usize]) -> (Route, Vec<(Place, Bytes)>) {
    let mut random = super::simulated_device::Random(journal.end().to_u64());
    let mut noise = |bytes| (0..bytes).map(|_| random.below(256) as u8).collect();
    let payloads: Vec<Bytes> = lengths.iter().map(|bytes| noise(*bytes)).collect();
    let mut record = journal.record(lengths.iter().sum()).unwrap();
    let mut places = Vec::new();
    for payload in &payloads {
        places.push(record.add_payload(GroupId(7), 0, crc_fast::crc32_iscsi(payload), payload));
    }
    let route = journal.write(&record, &[0; 8], Route::Direct).unwrap();
    journal.sync().unwrap();
    (route, places.into_iter().zip(payloads).collect())
}

#[test]
fn direct_writes_are_correct_at_any_page_alignment() {
    let folder = tempfile::tempdir().unwrap();
    let segments = open(folder.path());
    let mut journal = journal_at(segments.clone(), START);
    let (mut all, mut records) = (Vec::new(), 0);
    // The distances of the first and the last payload byte from a page boundary.
    let edges = [0, 1, 15, 16, 17, PAGE_BYTES - 1];
    for (first, last) in edges.iter().flat_map(|it| edges.map(|last| (*it, last))) {
        for pages in [1, 2, 6] {
            journal.record(12 * PAGE_BYTES).unwrap();
            // A header, two contents and the changes precede the next header.
            let next = journal.end().offset as usize + (16 + 50 + 8) + 16;
            let filler = PAGE_BYTES + (first + PAGE_BYTES - next % PAGE_BYTES) % PAGE_BYTES;
            all.extend(write_direct(&mut journal, &[1, filler - 1]).1);
            let bytes = pages * PAGE_BYTES + last - first;
            let (_, written) = write_direct(&mut journal, &[bytes / 3, bytes - bytes / 3]);
            assert_eq!(written[0].0.offset as usize % PAGE_BYTES, first);
            // The kernel reads ahead into pages that the next record writes.
            let (place, payload) = &written[1];
            assert!(segments.payload(*place).unwrap() == payload);
            all.extend(written);
            records += 2;
        }
    }
    for (place, payload) in all {
        assert!(segments.payload(place).unwrap() == payload, "{place:?}");
    }
    let (numbers, end) = replayed(&open(folder.path())).unwrap();
    assert_eq!((numbers.len(), end), (records, journal.end()));
}

fn simulated_journal(device: &SimulatedDevice) -> (Arc<Segments>, Journal) {
    let segments = Segments::open(Arc::new(device.clone()), Path::new("j"), SEGMENT_BYTES, 8);
    let segments = Arc::new(segments.unwrap());
    (segments.clone(), journal_at(segments, START))
}

#[test]
fn a_refused_direct_write_is_repeated_through_the_page_cache() {
    let device = SimulatedDevice::new(0, 1 << 30);
    let (segments, mut journal) = simulated_journal(&device);
    assert_eq!(write_direct(&mut journal, &[9_000; 2]).0, Route::Direct);
    assert_eq!(device.state().direct_bytes, 3 * PAGE_BYTES);
    device.state().refuses_direct_io = true;
    let (route, written) = write_direct(&mut journal, &[9_000; 2]);
    assert_eq!(route, Route::Cached);
    device.state().cut_power();
    for (place, payload) in written {
        assert!(segments.payload(place).unwrap() == payload);
    }
}

#[test]
fn the_failure_of_any_direct_write_fails_the_record() {
    let payload = Bytes::from(vec![7; 12 * PAGE_BYTES]);
    for chunk in 0..6 {
        let device = SimulatedDevice::new(chunk, 1 << 30);
        let (_, mut journal) = simulated_journal(&device);
        let mut record = journal.record(payload.len()).unwrap();
        record.add_payload(GroupId(7), 0, crc_fast::crc32_iscsi(&payload), &payload);
        device.state().fails_after = Some(chunk);
        journal.write(&record, &[0; 8], Route::Direct).unwrap_err();
    }
}

/// Syncs records with changes of `bytes` until they total 8 MiB. Returns the share of the syncs
/// that flush twice, and the bytes that the device gets for each byte.
fn cost_of_records(bytes: usize) -> (f64, f64) {
    const SEGMENT_BYTES: u32 = 5 << 20;
    let device = SimulatedDevice::new(0, 1 << 30);
    let segments = Segments::open(Arc::new(device.clone()), Path::new("/"), SEGMENT_BYTES, 8);
    let mut journal = journal_at(Arc::new(segments.unwrap()), START);
    journal.segment_bytes = SEGMENT_BYTES;
    journal.has_clock = false;
    let (changes, count) = (vec![7; bytes], (8 << 20) / bytes);
    for _ in 0..count {
        let record = journal.record(bytes + PAGE_BYTES).unwrap();
        journal.write(&record, &changes, Route::Cached).unwrap();
        journal.sync().unwrap();
    }
    let state = device.state();
    (
        state.double_flushes as f64 / count as f64,
        state.written_bytes as f64 / (count * bytes) as f64,
    )
}

#[test]
fn small_records_in_new_files_rarely_flush_twice_and_large_records_are_written_once() {
    let (double_flushes, _) = cost_of_records(8_000);
    assert!(double_flushes < 0.05, "{double_flushes}");
    let (_, written) = cost_of_records(100_000);
    assert!(written < 1.05, "{written}");
}
