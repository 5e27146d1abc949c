//! Corrupts the files of stopped brokers, and reads from brokers that are repairing corruption.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::batch::{self, Record};
use super::kafka::{self, Kafka, code};

/// Incompressible text that is unique for each seed.
pub fn noise(seed: u64, bytes: usize) -> String {
    let mut text = format!("{seed}:").into_bytes();
    let (length, mut state) = (
        text.len().max(bytes),
        seed.wrapping_mul(0xd134_2543_de82_ef95),
    );
    // Eight characters per step of SplitMix64, because test programs are not optimized.
    while text.len() < length {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (state ^ state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        let characters = ((mixed ^ mixed >> 31) & 0x3f3f_3f3f_3f3f_3f3f) + 0x2121_2121_2121_2121;
        text.extend_from_slice(&characters.to_le_bytes());
    }
    text.truncate(length);
    String::from_utf8(text).expect("ASCII")
}

/// Lists all files in a folder and its subfolders, sorted by path.
pub fn files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).expect("a folder of a broker") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path))
        } else {
            found.push(path)
        }
    }
    found.sort();
    found
}

/// Copies a folder recursively.
pub fn copy(from: &Path, to: &Path) {
    for file in files(from) {
        let target = to.join(file.strip_prefix(from).expect("below"));
        fs::create_dir_all(target.parent().expect("a folder")).expect("a folder");
        fs::copy(file, target).expect("a copy");
    }
}

/// Files of the journal, which hold the payloads of log entries.
pub fn journal_files(data: &Path) -> Vec<PathBuf> {
    let mut found = files(data);
    found.retain(|path| path.extension().is_some_and(|kind| kind == "journal"));
    found
}

/// Flips one bit of the byte at `at`.
pub fn flip(path: &Path, at: u64) {
    let file = File::options()
        .read(true)
        .write(true)
        .open(path)
        .expect("a file to corrupt");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("a byte to flip");
    file.write_all_at(&[byte[0] ^ 0x10], at)
        .expect("a flipped byte");
}

/// Flips a bit after the first occurrence of `text` in the journal. Returns the file's name.
pub fn flip_payload(data: &Path, text: &str) -> String {
    flip_after(&journal_files(data), text)
}

/// Flips a bit after the first occurrence of `text` in some files. Returns the file's name. Pack
/// segments come first, because the journal may still have the former copy of a packed entry.
pub fn flip_after(files: &[PathBuf], text: &str) -> String {
    let read = |path| (path, fs::read(path).expect("a file to corrupt"));
    let mut files: Vec<_> = files.iter().map(read).collect();
    files.sort_by_key(|(_, bytes)| !bytes.starts_with(b"DRAVEPK1"));
    for (path, bytes) in files {
        let text = text.as_bytes();
        let place = bytes.windows(text.len()).position(|window| window == text);
        if let Some(at) = place {
            flip(path, (at + text.len() + 100) as u64);
            return path
                .file_name()
                .expect("a name")
                .to_string_lossy()
                .into_owned();
        }
    }
    panic!("no file has {text:?}");
}

/// Truncates a file.
pub fn cut(path: &Path, bytes: u64) {
    let file = File::options()
        .write(true)
        .open(path)
        .expect("a file to corrupt");
    file.set_len(bytes).expect("a shorter file");
}

/// Reads a partition from its start and retries retriable errors. Returns the records and the
/// errors.
pub fn read_with_retries(
    kafka: &Kafka,
    topic: &str,
    partition: i32,
    end: i64,
) -> (Vec<Record>, Vec<i16>) {
    let mut records: Vec<Record> = Vec::new();
    let mut errors = Vec::new();
    let deadline = Instant::now() + Duration::from_secs(60);
    while (records.len() as i64) < end {
        let next = records.len() as i64;
        assert!(
            Instant::now() < deadline,
            "{topic} {partition}: stuck at offset {next}, errors {errors:?}"
        );
        let fetched = kafka
            .leader(topic, partition)
            .and_then(|mut wire| kafka::fetch(&mut wire, topic, partition, next, 4 << 20));
        let Ok(data) = fetched else {
            std::thread::sleep(Duration::from_millis(50));
            continue;
        };
        if data.error_code != code::NONE {
            assert!(
                code::RETRIABLE.contains(&data.error_code),
                "Fetch at {next}: error {}",
                data.error_code
            );
            errors.push(data.error_code);
            std::thread::sleep(Duration::from_millis(50));
            continue;
        }
        // `batch::records` checks the checksums.
        for record in batch::records(data.records.as_deref().unwrap_or_default()) {
            if record.offset >= next {
                assert_eq!(
                    record.offset,
                    records.len() as i64,
                    "{topic} {partition}: a gap in the offsets"
                );
                records.push(record);
            }
        }
    }
    (records, errors)
}
