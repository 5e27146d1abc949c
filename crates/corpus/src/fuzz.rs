//! A fast mutation fuzzer for decoders, which complements the slower property tests.
//!
//! A normal run always uses the same cases. `DRAVE_FUZZ_SECONDS` runs each fuzzer for that long
//! with a new seed, and prints the number of cases; `DRAVE_FUZZ_SEED` reproduces a run. An input
//! that causes a panic is printed in the format of the corpus files.

use std::io::Write;
use std::time::{Duration, Instant};

/// Bytes with a meaning in many formats.
const SPECIAL_BYTES: [u8; 24] = *b"\x00\x01\x02\x7f\x80\xfe\xff\x10,=:/.*\"\\n{}[$(1\x20";
/// Number of cases to run between two checks of the clock.
const CASES_AT_ONCE: u64 = 1_000;
/// A mutated input exceeds the longest valid one by at most this many bytes.
const LONGER_MAX: usize = 64;

/// Marsaglia's xorshift generator, which takes about 1 ns per number.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        ((u128::from(self.0) * limit as u128) >> 64) as usize
    }

    fn byte(&mut self) -> u8 {
        match self.below(2) {
            0 => SPECIAL_BYTES[self.below(SPECIAL_BYTES.len())],
            _ => self.below(256) as u8,
        }
    }

    /// Applies one mutation to `bytes`. `other` is another valid input.
    fn edit(&mut self, bytes: &mut Vec<u8>, other: &[u8]) {
        let at = self.below(bytes.len() + 1);
        let end = bytes.len().min(at + 1 + self.below(8));
        match self.below(8) {
            0 => bytes.truncate(at),
            1 => drop(bytes.drain(at..end)),
            2 => {
                let from = self.below(other.len() + 1);
                let to = other.len().min(from + 1 + self.below(16));
                bytes.splice(at..at, other[from..to].iter().copied());
            }
            3 => bytes.insert(at, self.byte()),
            4 if at < bytes.len() => bytes[at] ^= 1 << self.below(8),
            _ => bytes[at..end]
                .iter_mut()
                .for_each(|byte| *byte = self.byte()),
        }
    }
}

/// Prints the current input if the decoder panics.
struct Input<'a> {
    decoder: &'a str,
    bytes: Vec<u8>,
}

impl Drop for Input<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let digits: String = self
                .bytes
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect();
            eprintln!("{} falls over {digits}", self.decoder);
        }
    }
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name)
        .ok()
        .and_then(|value| value.parse().ok())
}

/// Calls `judge` with mutations of the valid inputs in `good`, and occasionally with random bytes.
/// The decoder may accept or reject each input.
pub fn fuzz(decoder: &str, good: &[Vec<u8>], cases: u64, mut judge: impl FnMut(&[u8])) {
    let lasting = variable("DRAVE_FUZZ_SECONDS").map(Duration::from_secs);
    let began = Instant::now();
    let chosen = lasting
        .map(|_| u64::from(std::process::id()) << 32 | u64::from(began.elapsed().subsec_nanos()));
    let seed = variable("DRAVE_FUZZ_SEED").or(chosen).unwrap_or(1);
    let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    let length_max = good.iter().map(Vec::len).max().unwrap_or_default() + LONGER_MAX;
    let mut input = Input {
        decoder,
        bytes: Vec::with_capacity(length_max),
    };
    let mut count = 0;
    while lasting.map_or(count < cases, |lasting| began.elapsed() < lasting) {
        for _ in 0..CASES_AT_ONCE.min(cases) {
            input.bytes.clear();
            if good.is_empty() || random.below(16) == 0 {
                let length = random.below(LONGER_MAX);
                input.bytes.extend((0..length).map(|_| random.byte()));
            } else {
                input.bytes.extend(&good[random.below(good.len())]);
                for _ in 0..=random.below(4) {
                    let other = &good[random.below(good.len())];
                    random.edit(&mut input.bytes, other);
                }
                input.bytes.truncate(length_max);
            }
            judge(&input.bytes);
            count += 1;
        }
    }
    if lasting.is_some() {
        let rate = count as f64 / began.elapsed().as_secs_f64();
        let line = format!("\nfuzz: {decoder}: {count} runs, {rate:.0} a second, seed {seed}\n");
        // Writes to stderr, because the test runner hides the output of passing tests.
        std::io::stderr()
            .write_all(line.as_bytes())
            .expect("standard error");
    }
}
