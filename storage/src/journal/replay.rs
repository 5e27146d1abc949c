//! Replays the journal from a given position at startup.

use std::io;

use super::segment::{RECORDS_START, Segment};
use super::{Content, Position, ReadRecord, Segments, record};
use crate::planted_bugs::{CORRUPTION_AS_TORN, STOP_REPLAY_EARLY, TRUST_PAGE_CACHE};

#[derive(Debug)]
pub(crate) enum Replayed {
    /// The replay ended after the last complete record.
    Until(Position),
    /// The replay stopped before a synced record. Nothing after that point can be used.
    Corrupt(String),
}

pub(crate) trait Applier {
    /// Applies a durable record that ends at `end`.
    fn apply(&mut self, record: ReadRecord, end: Position) -> io::Result<()>;
}

/// Applies every record from `from` on. The journal is known to be durable up to `synced`. A record
/// beyond that is made durable before it is applied.
pub(crate) fn replay(
    segments: &Segments,
    from: Position,
    synced: Position,
    applier: &mut impl Applier,
) -> io::Result<Replayed> {
    let mut end = from;
    let mut next = segments.from(from.segment);
    while let Some(segment) = next {
        if segment.number != end.segment {
            if segment.previous != end {
                return Ok(Replayed::Corrupt(format!(
                    "{} follows byte {} of segment {}, but the journal ends at byte {} of segment {}",
                    segment.path.display(),
                    segment.previous.offset,
                    segment.previous.segment,
                    end.offset,
                    end.segment
                )));
            }
            end = Position {
                segment: segment.number,
                offset: RECORDS_START,
            };
        }
        next = segments.from(segment.number + 1);
        match &next {
            Some(next) => read_complete(&segment, next.previous, &mut end, applier)?,
            None => return read_last(segments, &segment, end, synced, applier),
        }
    }
    Ok(Replayed::Until(end))
}

/// Applies the records of a segment other than the last, from `end` up to `limit`. Bytes beyond the
/// limit are the rest of a torn record. A corrupt payload is repaired when it is read.
fn read_complete(
    segment: &Segment,
    limit: Position,
    end: &mut Position,
    applier: &mut impl Applier,
) -> io::Result<()> {
    while *end < limit
        && let Some(record) = record::read(segment, end.offset)?
    {
        end.offset = record.end;
        applier.apply(record, *end)?;
    }
    Ok(())
}

/// Applies the records of the last segment. Only its last record can be torn or not yet durable,
/// because no record is written before the previous one is synced.
fn read_last(
    segments: &Segments,
    segment: &Segment,
    mut end: Position,
    synced: Position,
    applier: &mut impl Applier,
) -> io::Result<Replayed> {
    let persist = |range| {
        if TRUST_PAGE_CACHE.is_planted() {
            return segment.sync();
        }
        segment.persist(range)
    };
    if synced.segment < segment.number {
        persist(0..RECORDS_START)?;
    }
    let mut next = record::read(segment, end.offset)?;
    while let Some(record) = next {
        next = record::read(segment, record.end)?;
        let record_end = Position {
            offset: record.end,
            ..end
        };
        if next.is_none() && STOP_REPLAY_EARLY.is_planted() {
            return Ok(Replayed::Until(end));
        }
        if next.is_none() && record_end > synced {
            persist(end.offset..record.end)?;
            // The page cache may have dropped the record since it was read.
            if record::read(segment, end.offset)?.is_none() || !has_payloads(segments, &record)? {
                return ended(segment, end, record.end);
            }
        }
        end = record_end;
        applier.apply(record, end)?;
    }
    ended(segment, end, end.offset)
}

/// Classifies the bytes at `end`, which are not a complete record. A valid record at or after
/// `later` proves that they are corrupt rather than torn.
fn ended(segment: &Segment, end: Position, later: u32) -> io::Result<Replayed> {
    match record::search(segment, later)? {
        Some(valid_at) if !CORRUPTION_AS_TORN.is_planted() => Ok(Replayed::Corrupt(format!(
            "the record at byte {} of {} is corrupt, and a valid record follows at byte {valid_at}",
            end.offset,
            segment.path.display()
        ))),
        _ => Ok(Replayed::Until(end)),
    }
}

/// Whether all payloads of a record are intact.
fn has_payloads(segments: &Segments, record: &ReadRecord) -> io::Result<bool> {
    for content in &record.contents {
        if let Content::Payload {
            place, checksum, ..
        } = *content
            && crc_fast::crc32_iscsi(&segments.payload(place)?) != checksum
        {
            return Ok(false);
        }
    }
    Ok(true)
}
