//! Generates random writes that are valid for the current state of a group.

use std::sync::LazyLock;

use bytes::Bytes;

use crate::journal::simulated_device::Random;
use crate::log::{Checkpoint, Entry, RunRecord, SharedLog, Write};

/// Random bytes from which the payloads are sliced.
static NOISE: LazyLock<Bytes> = LazyLock::new(|| {
    let mut random = Random(1);
    (0..256 << 10).map(|_| random.below(256) as u8).collect()
});

pub(super) struct Workload {
    /// The largest payload of each kind of append. Payloads below 512 bytes live in RocksDB.
    payload_limits: &'static [u64],
    term: u64,
    /// The number of [`marked`] payloads. `None` if payloads get no mark.
    pub(super) marks: Option<u64>,
}

pub(super) const MARK: [u8; 4] = *b"\xf7MRK";
pub(super) const MARKED_BYTES: usize = MARK.len() + 8;

/// Replaces both ends of a payload with [`MARK`] and a number, so that a search can identify it.
pub(super) fn marked(number: u64, payload: &[u8]) -> Bytes {
    // Neither a flipped bit nor a partial overwrite turns one scrambled number into another.
    let mark = [&MARK[..], &Random(number).below(u64::MAX).to_be_bytes()].concat();
    [&mark[..], &payload[2 * MARKED_BYTES..], &mark[..]]
        .concat()
        .into()
}

fn noise(random: &mut Random, bytes_max: u64) -> Bytes {
    let bytes = bytes_max / 4 + random.below(bytes_max - bytes_max / 4);
    let from = random.below(NOISE.len() as u64 - bytes) as usize;
    NOISE.slice(from..from + bytes as usize)
}

impl Workload {
    pub(super) fn new(random: &mut Random) -> Workload {
        let mixes: [&[u64]; 4] = [&[500], &[2_000], &[12_000], &[100, 700, 2_000, 9_000]];
        Workload {
            payload_limits: random.pick(&mixes),
            term: 1,
            marks: None,
        }
    }

    fn payload(&mut self, random: &mut Random, bytes_max: u64) -> Bytes {
        let payload = noise(random, bytes_max);
        self.marks = self.marks.map(|count| count + 1);
        match self.marks {
            Some(number) => marked(number, &payload),
            None => payload,
        }
    }

    pub(super) fn append(&mut self, random: &mut Random, model: &SharedLog) -> Write {
        self.term += u64::from(random.one_in(8));
        let (limit, next) = (random.pick(self.payload_limits), model.state().next_index());
        let count = 1 + random.below((12_000 / limit).min(24));
        let entry = |index| {
            let payload = self.payload(random, limit);
            Entry {
                index,
                term: self.term,
                tag: random.pick(&[3, 3, 3, 4, 68]),
                stamp: random.below(1_000) as i64 - 500,
                checksum: crc_fast::crc32_iscsi(&payload),
                payload,
            }
        };
        Write::Append((next..next + count).map(entry).collect())
    }

    /// Generates a random write. Returns `None` if the chosen kind is invalid in the group's state.
    pub(super) fn write(&mut self, random: &mut Random, model: &SharedLog) -> Option<Write> {
        let state = model.state();
        let (first, next) = (state.first_index(), state.next_index());
        let index = (next > first).then(|| first + random.below(next - first));
        let run = random.below(2);
        let run_end = model
            .run_position(run, 1 << 40)
            .unwrap()
            .map_or(0, |last| last + 1);
        Some(match random.below(47) {
            0..20 => self.append(random, model),
            20..24 => Write::Truncate {
                last: index?.checked_sub(1).filter(|last| *last >= first),
            },
            24..28 => Write::Purge {
                index: index?,
                term: state.term_at(index?)?,
            },
            28 if random.one_in(3) => Write::Purge {
                index: next + random.below(9),
                term: self.term,
            },
            29 => Write::Vote(noise(random, 24)),
            30 | 40..44 => Write::Checkpoint {
                checkpoint: Checkpoint {
                    index: index?,
                    term: state.term_at(index?)?,
                    bytes: noise(random, 200),
                },
                keep: (state.checkpoints.iter().copied())
                    .filter(|_| !random.one_in(6))
                    .collect(),
                keys: Vec::new(),
            },
            31 | 44 => {
                let key = Bytes::from(vec![random.below(6) as u8]);
                Write::Keys(vec![(key, random.one_in(2).then(|| noise(random, 80)))])
            }
            32..36 => {
                let (count, limit) = (1 + random.below(4), random.pick(&[600, 6_000]));
                let record = |position| RunRecord {
                    position,
                    bytes: self.payload(random, limit),
                };
                let records = (run_end..run_end + count).map(record).collect();
                Write::Run { run, records }
            }
            36..39 => {
                let before = run_end.saturating_sub(random.below(4));
                let before = random.pick(&[before, before, before, u64::MAX]);
                Write::TrimRun { run, before }
            }
            39 if random.one_in(2) => Write::Drop,
            45 => {
                let [from, to] = [3, 7].map(|end| Bytes::from(vec![random.below(end) as u8]));
                Write::DeleteKeys { from, to }
            }
            46 => {
                let index = *state.checkpoints.last()?;
                let term = state.term_at(index)?;
                Write::Purge { index, term }
            }
            _ => return None,
        })
    }
}
