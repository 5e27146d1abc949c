//! Counts the device reads of cold readers on the simulated device.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use super::loading::Loader;
use super::simulated_device::{DeviceReads, SimulatedDevice};
use super::{Gather, PAGE_BYTES, PackWriter, Place, Segments};
use crate::limits::DIRECT_READ_BYTES_MIN;

const KIB: u32 = 1 << 10;
const FILE_BYTES: u32 = 4_096 * KIB;

/// One segment, of which no page is cached.
struct Cold {
    device: SimulatedDevice,
    segments: Segments,
    content: Vec<u8>,
    whole: Place,
}

impl Cold {
    /// Creates the fixture on a file system without direct I/O.
    fn new() -> Cold {
        let cold = Cold::with_direct_reads();
        cold.device.state().refuses_direct_io = true;
        cold
    }

    fn with_direct_reads() -> Cold {
        let device = SimulatedDevice::new(0, 1 << 30);
        let segments =
            Segments::open(Arc::new(device.clone()), Path::new("/"), 1 << 24, 8).unwrap();
        let content: Vec<u8> = (0..=250)
            .collect::<Vec<_>>()
            .repeat(FILE_BYTES as usize / 250);
        let content = content[..FILE_BYTES as usize].to_vec();
        let mut writer = PackWriter::begin(&segments, 0, 1 << 24).unwrap();
        let whole = Place {
            segment: writer.segment(),
            offset: writer.append(&[&content.clone().into()]).unwrap(),
            bytes: FILE_BYTES,
        };
        device.state().evict();
        Cold {
            device,
            segments,
            content,
            whole,
        }
    }

    fn place(&self, at: u32, bytes: u32) -> Place {
        Place {
            offset: self.whole.offset + at,
            bytes,
            ..self.whole
        }
    }

    /// Returns the locations of one log's entries, if `logs` logs write entries of `bytes` bytes in
    /// alternation.
    fn log(&self, log: u32, logs: u32, bytes: u32) -> Vec<Place> {
        let entries = (log..FILE_BYTES / bytes).step_by(logs as usize);
        entries.map(|at| self.place(at * bytes, bytes)).collect()
    }

    /// Reads journal locations as one block, and checks their contents.
    fn read(&self, places: &[Place]) {
        let mut gather = Gather::default();
        assert!(places.iter().all(|place| gather.add(*place)));
        let mut read = self.segments.gather(&gather).unwrap();
        for (place, at) in places.iter().zip(read.starts) {
            let expected = &self.content[(place.offset - self.whole.offset) as usize..];
            assert!(read.buffer.as_mut()[at..].starts_with(&expected[..place.bytes as usize]));
        }
    }

    fn reads(&self) -> DeviceReads {
        self.device.state().reads
    }
}

#[test]
fn five_concurrent_or_sequential_readers_of_a_range_read_the_device_once() {
    for is_concurrent in [false, true] {
        let cold = Cold::new();
        let replay = || {
            cold.log(0, 1, 512 * KIB)
                .chunks(2)
                .for_each(|it| cold.read(it))
        };
        std::thread::scope(|scope| {
            for _ in 0..5 {
                let reader = scope.spawn(replay);
                if !is_concurrent {
                    reader.join().unwrap();
                }
            }
        });
        assert_eq!(cold.reads().bytes, FILE_BYTES as usize);
        let turns = cold.segments.reads.turns();
        replay();
        assert_eq!(
            cold.segments.reads.turns(),
            turns,
            "cached data is throttled"
        );
    }
}

#[test]
fn direct_reads_return_any_range_and_leave_nothing_in_the_page_cache() {
    const LARGE: u32 = DIRECT_READ_BYTES_MIN as u32;
    for at in [0, 1, 4_095, 4_096] {
        for bytes in [LARGE - 1, LARGE, LARGE + 1, 3_000 * KIB] {
            let cold = Cold::with_direct_reads();
            let range = cold.place(at, bytes);
            cold.read(&[range]);
            let is_direct = cold.reads().direct_bytes >= bytes as usize;
            assert_eq!(is_direct, bytes >= LARGE, "{at}, {bytes}");
            let missing = Loader::new(&cold.segments).missing_byte(range);
            assert_eq!(missing, is_direct.then_some(range.offset.into()));
        }
    }
}

#[test]
fn a_cold_replay_of_packs_probes_the_page_cache_once_in_16_reads() {
    let cold = Cold::with_direct_reads();
    let packs = cold.log(0, 1, 64 * KIB);
    packs.iter().for_each(|pack| cold.read(&[*pack]));
    let reads = cold.reads();
    assert_eq!(reads.direct_bytes, FILE_BYTES as usize);
    assert_eq!(
        reads.bytes - reads.direct_bytes,
        packs.len() / 16 * PAGE_BYTES
    );
}

#[test]
fn a_replay_returns_to_the_page_cache_within_16_reads() {
    let cold = Cold::with_direct_reads();
    let cached = cold.place(64 * KIB, FILE_BYTES - 64 * KIB);
    cold.segments.payload(cached).unwrap();
    for pack in cold.log(0, 1, 64 * KIB) {
        cold.read(&[pack]);
    }
    assert_eq!(cold.reads().direct_bytes, 16 * 64 * KIB as usize);
}

#[test]
fn six_readers_read_the_device_twice_at_any_distance_and_again_after_an_eviction() {
    let cold = Cold::with_direct_reads();
    let places = cold.log(0, 1, 64 * KIB);
    for lag in [places.len(), 0, 1, 7] {
        for step in 0..places.len() + 5 * lag {
            let readers = (0..6).filter_map(|reader| places.get(step.checked_sub(reader * lag)?));
            readers.for_each(|place| cold.read(&[*place]));
        }
        let (reads, once) = (cold.reads(), FILE_BYTES as usize);
        assert_eq!(reads.direct_bytes, once, "{lag}");
        // A probe for every 16 ranges reads one page.
        let probed = places.len() / 16 * PAGE_BYTES;
        assert!(
            (2 * once..=2 * once + probed).contains(&reads.bytes),
            "{lag}: {reads:?}"
        );
        cold.device.state().evict();
    }
}

#[test]
fn a_second_read_is_recognized_with_other_boundaries_but_not_in_a_neighboring_log() {
    let cold = Cold::with_direct_reads();
    for place in (0..3).flat_map(|log| cold.log(log, 3, 100_001)) {
        let before = cold.reads().direct_bytes;
        cold.read(&[place]);
        assert!(cold.reads().direct_bytes > before, "{place:?}");
    }
    let before = cold.reads().direct_bytes;
    (cold.log(0, 1, 700_001).iter()).for_each(|place| cold.read(&[*place]));
    assert_eq!(cold.reads().direct_bytes, before);
}

#[test]
fn a_lone_replay_uses_direct_reads_beside_writes_and_after_a_delayed_read() {
    for is_written in [false, true] {
        let cold = Cold::with_direct_reads();
        for place in cold.log(0, 1, 512 * KIB) {
            if is_written {
                cold.segments.reads.written(100);
            } else {
                (cold.segments.reads).simulate_read(256 << 10, Duration::from_millis(10));
            }
            cold.read(&[place]);
        }
        assert_eq!(cold.reads().direct_bytes, FILE_BYTES as usize);
    }
}

#[test]
fn a_slow_device_is_read_through_the_page_cache() {
    let cold = Cold::with_direct_reads();
    for _ in 0..200 {
        (cold.segments.reads).simulate_read(256 << 10, Duration::from_millis(2));
    }
    cold.read(&[cold.place(0, 512 * KIB)]);
    assert_eq!(cold.reads().direct_bytes, 0);
}

#[test]
fn a_read_of_a_range_that_is_being_loaded_waits_and_bypasses_the_read_throttle() {
    let cold = &Cold::new();
    let range = cold.place(0, DIRECT_READ_BYTES_MIN as u32 - 1);
    let claim = cold.segments.claims.try_claim(range).unwrap();
    std::thread::scope(|scope| {
        let (sender, ended) = mpsc::channel();
        scope.spawn(move || {
            cold.read(&[range]);
            sender.send(()).unwrap();
        });
        // The reader's probe misses.
        while cold.reads().requests == 0 {
            std::thread::yield_now();
        }
        assert!(ended.recv_timeout(Duration::from_millis(50)).is_err());
        cold.segments.payload(range).unwrap();
        drop(claim);
        ended.recv().unwrap();
    });
    assert_eq!(cold.segments.reads.turns(), 0);
}

#[test]
fn reading_large_entries_skips_interleaved_logs_and_probes_the_page_cache_once() {
    let cold = Cold::new();
    let places = cold.log(1, 3, 200 * KIB);
    cold.read(&places);
    let reads = cold.reads();
    assert_eq!(reads.bytes, places.len() * 200 * KIB as usize);
    assert_eq!(
        (reads.requests, reads.blocking_bytes),
        (places.len() + 1, 0)
    );
}

#[test]
fn a_range_between_cached_neighbors_is_still_throttled() {
    let cold = Cold::new();
    for at in [0, 2, 1] {
        cold.read(&[cold.place(at * 100_001, 100_001)]);
    }
    assert_eq!(cold.reads().blocking_bytes, 0);
}

#[test]
fn a_reader_of_one_of_many_interleaved_logs_reads_only_its_own_pages() {
    let cold = Cold::new();
    let places = cold.log(7, 100, 600);
    cold.read(&places);
    let reads = cold.reads();
    assert_eq!(reads.requests, places.len());
    assert!(reads.bytes < places.len() * PAGE_BYTES * 5 / 4, "{reads:?}");
}

#[test]
fn a_reader_of_many_interleaved_logs_reads_whole_windows() {
    let cold = Cold::new();
    // A broker leads a third of its partitions.
    for log in (0..100).step_by(3) {
        cold.read(&cold.log(log, 100, 600));
    }
    let reads = cold.reads();
    assert!(
        reads.requests < FILE_BYTES as usize / PAGE_BYTES / 4,
        "{reads:?}"
    );
    assert_eq!(reads.blocking_bytes, 0);
}
