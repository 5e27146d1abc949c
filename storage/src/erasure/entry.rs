//! The unerased deletions of one group, and their stored format.

use std::ops::Range;

use bytes::{Buf, BufMut};

/// When a deletion happened, in ms since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Time {
    /// When this store has learned of the deletion.
    pub(super) known_ms: i64,
    /// The time from which the erasure is scheduled. It is earlier after a downtime.
    pub(super) earliest_ms: i64,
}

impl Time {
    /// The time until the owner has set the clock.
    pub(super) const UNKNOWN: Time = Time {
        known_ms: i64::MAX,
        earliest_ms: i64::MAX,
    };

    pub(super) fn earlier(self, other: Time) -> Time {
        Time {
            known_ms: self.known_ms.min(other.known_ms),
            earliest_ms: self.earliest_ms.min(other.earliest_ms),
        }
    }
}

/// The parts of a group in which the eraser looks for dead bytes. They may include live data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Scope {
    pub(crate) entries: Range<u64>,
    /// Run records, as pairs of run and position.
    pub(crate) runs: Range<(u64, u64)>,
}

impl Scope {
    pub(crate) const WHOLE: Scope = Scope {
        entries: 0..u64::MAX,
        runs: (0, 0)..(u64::MAX, u64::MAX),
    };
}

/// The smallest range that contains both ranges.
fn hull<T: Ord + Copy>(a: &Range<T>, b: &Range<T>) -> Range<T> {
    match (a.is_empty(), b.is_empty()) {
        (true, _) => b.clone(),
        (_, true) => a.clone(),
        _ => a.start.min(b.start)..a.end.max(b.end),
    }
}

/// Deletions that the store has applied, with the time of the oldest.
pub(super) type Deletion = (Time, Scope);

fn merged(a: Option<Deletion>, b: Option<Deletion>) -> Option<Deletion> {
    a.into_iter().chain(b).reduce(|(time, a), (other, b)| {
        let (entries, runs) = (hull(&a.entries, &b.entries), hull(&a.runs, &b.runs));
        (time.earlier(other), Scope { entries, runs })
    })
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Entry {
    /// The erasure lag; 0 until the owner has set it.
    pub(super) lag_ms: i64,
    /// The entries before this index are deleted for readers, but the owner has not purged them.
    pub(super) unpurged: Option<(Time, u64)>,
    /// The least end that `unpurged` has had since its time. Not stored.
    pub(super) oldest_end: Option<u64>,
    /// When `unpurged` first exceeded `oldest_end`. Not stored.
    pub(super) extended_at: Option<Time>,
    /// Deleted records that are stored together with retained ones, and the offset after both.
    pub(super) remnant: Option<(Time, u64)>,
    /// The deletions that wait for a pass.
    pub(super) waiting: Option<Deletion>,
    /// The deletions of the current pass. They are stored as waiting.
    pub(super) erasing: Option<Deletion>,
    /// No pass begins for this group before this time. Not stored.
    pub(super) retry_at_ms: i64,
}

impl Entry {
    pub(super) fn add(&mut self, deletion: Option<Deletion>) {
        self.waiting = merged(self.waiting.take(), deletion);
    }

    pub(super) fn times(&mut self) -> impl Iterator<Item = &mut Time> {
        let applied = self.waiting.iter_mut().chain(&mut self.erasing);
        let kept = self.unpurged.iter_mut().chain(&mut self.remnant);
        (applied.map(|it| &mut it.0)).chain(kept.map(|it| &mut it.0))
    }

    /// The time of the oldest deletion.
    pub(super) fn oldest(&self) -> Option<Time> {
        let applied = self.waiting.iter().chain(&self.erasing).map(|it| it.0);
        let kept = self.unpurged.iter().chain(&self.remnant).map(|it| it.0);
        applied.chain(kept).reduce(Time::earlier)
    }

    /// Encodes the lag, and then `unpurged`, the applied deletions and `remnant`, each after a
    /// presence byte.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = self.lag_ms.to_be_bytes().to_vec();
        let applied = merged(self.waiting.clone(), self.erasing.clone());
        let applied = applied.map(|(time, Scope { entries, runs })| {
            let (from, to) = (runs.start, runs.end);
            (
                time,
                vec![entries.start, entries.end, from.0, from.1, to.0, to.1],
            )
        });
        let single = |part: Option<(Time, u64)>| part.map(|(time, end)| (time, vec![end]));
        for part in [single(self.unpurged), applied, single(self.remnant)] {
            bytes.put_u8(part.is_some().into());
            if let Some((time, numbers)) = part {
                bytes.put_i64(time.known_ms);
                bytes.put_i64(time.earliest_ms);
                bytes.extend(numbers.into_iter().flat_map(u64::to_be_bytes));
            }
        }
        bytes
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Entry> {
        fn part<const N: usize>(bytes: &mut &[u8]) -> Option<(Time, [u64; N])> {
            let known_ms = bytes.try_get_i64().ok()?;
            let earliest_ms = bytes.try_get_i64().ok()?;
            let numbers = (bytes.len() >= 8 * N).then(|| [(); N].map(|()| bytes.get_u64()))?;
            Some((
                Time {
                    known_ms,
                    earliest_ms,
                },
                numbers,
            ))
        }
        let lag_ms = bytes.try_get_i64().ok()?;
        let mut entry = Entry {
            lag_ms,
            ..Entry::default()
        };
        if bytes.try_get_u8().ok()? == 1 {
            let (time, [end]) = part::<1>(&mut bytes)?;
            entry.unpurged = Some((time, end));
        }
        if bytes.try_get_u8().ok()? == 1 {
            let (time, [start, end, from_run, from, to_run, to]) = part::<6>(&mut bytes)?;
            let (entries, runs) = (start..end, (from_run, from)..(to_run, to));
            entry.waiting = Some((time, Scope { entries, runs }));
        }
        if bytes.try_get_u8().ok()? == 1 {
            let (time, [end]) = part::<1>(&mut bytes)?;
            entry.remnant = Some((time, end));
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_stable() {
        let time = |known_ms, earliest_ms| Time {
            known_ms,
            earliest_ms,
        };
        let (entries, runs) = (7..8, (9, 10)..(11, 12));
        let entry = Entry {
            lag_ms: 1,
            unpurged: Some((time(2, 3), 4)),
            remnant: Some((time(13, 14), 15)),
            waiting: Some((time(5, 6), Scope { entries, runs })),
            ..Entry::default()
        };
        let numbers = |range: Range<u64>| range.flat_map(u64::to_be_bytes).collect::<Vec<u8>>();
        let golden = [
            numbers(1..2),
            vec![1],
            numbers(2..5),
            vec![1],
            numbers(5..13),
            vec![1],
            numbers(13..16),
        ]
        .concat();
        assert_eq!(entry.encode(), golden);
        assert_eq!(Entry::decode(&golden), Some(entry));
        assert!((0..golden.len()).all(|end| Entry::decode(&golden[..end]).is_none()));
    }
}
