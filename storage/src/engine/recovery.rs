//! Crash recovery: makes the database consistent with the journal at startup, however the previous
//! process stopped.

use std::io;
use std::sync::Arc;

use rocksdb::{DB, Direction, IteratorMode, ReadOptions, WriteBatch};

use crate::engine::watermark::Synced;
use crate::erasure::Erasures;
use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::index::keys::{self, FORMAT_VERSION, FORMAT_WITH_PACKS, FORMAT_WITHOUT_JOURNAL};
use crate::index::reader::{Reader, io_error};
use crate::index::{Index, flush_files, write};
use crate::journal::{
    Applier, Content, Occupancy, Position, RECORDS_START, ReadRecord, Replayed, Segments, replay,
};
use crate::planted_bugs::{REUSE_UNRECOGNIZED_FILES, SKIP_RECORDS};

pub(crate) enum Refusal {
    /// A newer release wrote the store, in this format version.
    Newer(u32),
    /// The store lacks synced data.
    Lost(String),
    /// The disk or the database failed.
    Failed(StorageError),
}

impl From<StorageError> for Refusal {
    fn from(error: StorageError) -> Refusal {
        Refusal::Failed(error)
    }
}

/// Replays the journal records that the database lacks. Returns the index and the end of the
/// journal.
pub(crate) fn recover(
    db: DB,
    synced: Option<Synced>,
    open_segments: impl FnOnce() -> io::Result<Segments>,
) -> Result<(Index, Position), Refusal> {
    let io = |operation| move |source: io::Error| StorageError::Io { operation, source };
    take_over(&db, synced)?;
    let segments = open_segments().map_err(io("opening the journal"))?;
    let (occupancy, flushed) = stored(&db, &segments)?;
    let mut recovery = Recovery {
        db: &db,
        flushed,
        occupancy,
        pack_segments: Vec::new(),
    };
    let synced = match synced {
        Some(Synced::Journal(synced)) => synced,
        Some(Synced::Sequence(_)) | None => Position::default(),
    };
    let replayed = replay(&segments, flushed, synced, &mut recovery);
    let end = match replayed.map_err(io("reading the journal"))? {
        Replayed::Until(end) => end,
        Replayed::Corrupt(reason) => return Err(Refusal::Lost(reason)),
    };
    if end < synced {
        return Err(Refusal::Lost(format!(
            "synced data was lost, the journal ends at byte {} of segment {}, but was synced up to byte {} of segment {}",
            end.offset, end.segment, synced.offset, synced.segment
        )));
    }
    let Recovery {
        mut occupancy,
        pack_segments,
        ..
    } = recovery;
    // The last segment may have no record.
    occupancy.set_position(end);
    let index = Index::new(db, Arc::new(segments), occupancy, flushed);
    (index.erasures.load(&index.db, flushed.to_u64()))
        .map_err(|error| io_error(index.db.path(), "reading the unerased deletions", error))?;
    if !REUSE_UNRECOGNIZED_FILES.is_planted() {
        check_segments(&index, flushed, &pack_segments)?;
    }
    if end != flushed
        && let Err(error) = index.flush()
    {
        tracing::warn!(
            %error,
            "failed to flush the index after recovery; the next startup will replay these records \
             again"
        );
    }
    Ok((index, end))
}

/// Refuses a journal that lacks a segment with live payloads, the segment where the replay began,
/// or a pack segment that the replay referred to.
fn check_segments(index: &Index, flushed: Position, pack_segments: &[u32]) -> Result<(), Refusal> {
    let failed = |error| io_error(index.db.path(), "checking the journal's segments", error);
    let missing = |number: u32| {
        let mut reason = format!("segment {number} of the journal is missing");
        for path in &index.segments.unrecognized {
            reason += &format!(", {} has no usable header", path.display());
        }
        Refusal::Lost(reason)
    };
    if flushed.offset > RECORDS_START && index.segments.get(flushed.segment).is_none() {
        return Err(missing(flushed.segment));
    }
    if let Some(number) = (pack_segments.iter()).find(|it| index.segments.get(**it).is_none()) {
        return Err(missing(*number));
    }
    // A freed segment keeps its key until the next flush.
    let freed = keys_without_files(index, flushed.segment).map_err(failed)?;
    for &number in &freed {
        let mut is_needed = false;
        for (group, held) in index.held_in(number).map_err(failed)? {
            let reader = Reader::new(index);
            reader.visit_placed(number, group, held.first..=held.last, |_, _| {
                is_needed = true
            })?;
        }
        if is_needed {
            return Err(missing(number));
        }
    }
    if !freed.is_empty() {
        index.free(&freed).map_err(failed)?;
    }
    for path in &index.segments.unrecognized {
        tracing::warn!(
            path = %path.display(),
            "a journal file has no valid header and no live entry refers to it; \
             it is never reused, and can be deleted after `drave cluster verify`"
        );
    }
    Ok(())
}

/// Returns the segments before `end` that have a key in the database, but no file. Scans only the
/// segment numbers without a file, because the values are large.
fn keys_without_files(index: &Index, end: u32) -> Result<Vec<u32>, rocksdb::Error> {
    let (mut found, mut from) = (Vec::new(), 0);
    let numbers = index.segments.numbers().into_iter();
    for to in numbers.filter(|number| *number < end).chain([end]) {
        if from < to {
            let mut options = ReadOptions::default();
            options.set_iterate_range(keys::segment(from)..keys::segment(to));
            for item in index.db.iterator_opt(IteratorMode::Start, options) {
                let key = item?.0;
                found.extend(key.last_chunk().map(|number| u32::from_be_bytes(*number)));
            }
        }
        from = to + 1;
    }
    Ok(found)
}

/// Checks the format version. A new database, or one from a version without a journal, gets the
/// current version.
fn take_over(db: &DB, synced: Option<Synced>) -> Result<(), Refusal> {
    let failed = |operation| move |error| io_error(db.path(), operation, error);
    let found = (db.get(keys::FORMAT_KEY)).map_err(failed("reading the format version"))?;
    let version = |bytes: Vec<u8>| bytes.as_slice().try_into().map(u32::from_be_bytes);
    match found.map(version) {
        Some(Ok(FORMAT_VERSION | FORMAT_WITH_PACKS)) => return Ok(()),
        None | Some(Ok(FORMAT_WITHOUT_JOURNAL)) => {}
        Some(Ok(newer)) => return Err(Refusal::Newer(newer)),
        Some(Err(_)) => return Err(Refusal::Newer(u32::MAX)),
    }
    // Opening the database has recovered its write-ahead log.
    let recovered = db.latest_sequence_number();
    if let Some(Synced::Sequence(synced)) = synced
        && recovered < synced
    {
        return Err(Refusal::Lost(format!(
            "synced data was lost, recovery ended at {recovered}, but {synced} had been synced"
        )));
    }
    let mut batch = WriteBatch::default();
    batch.put(keys::FORMAT_KEY, FORMAT_VERSION.to_be_bytes());
    batch.put(
        keys::JOURNAL_KEY,
        Position::default().to_u64().to_be_bytes(),
    );
    if synced.is_none() {
        // A new store has no deletions of an earlier release.
        Erasures::default().store(&mut batch, Position::default().to_u64());
    }
    (write(db, batch).and_then(|()| flush_files(db)))
        .map_err(failed("writing the format version"))?;
    Ok(())
}

/// Reads the stored segment occupancy, and the journal position up to which the database is
/// complete.
fn stored(db: &DB, segments: &Segments) -> Result<(Occupancy, Position), StorageError> {
    let failed = |error| io_error(db.path(), "reading the journal metadata", error);
    let unreadable = || StorageError::DatabaseCorrupt {
        path: db.path().display().to_string(),
        reason: "the journal metadata cannot be decoded".to_owned(),
    };
    let position = db.get(keys::JOURNAL_KEY).map_err(failed)?;
    let position = position.and_then(|bytes| bytes.try_into().ok());
    let position = Position::from_u64(u64::from_be_bytes(position.ok_or_else(unreadable)?));
    let mut occupancy = Occupancy::default();
    for number in segments.numbers() {
        occupancy.add(number);
    }
    let stored = db.get(keys::segment(position.segment)).map_err(failed)?;
    occupancy.resume(position.segment, &stored.unwrap_or_default());
    occupancy.add_displaced(
        &db.get(keys::DISPLACED_KEY)
            .map_err(failed)?
            .unwrap_or_default(),
    );
    let from = IteratorMode::From(keys::DROPPED_PREFIX, Direction::Forward);
    for item in db.iterator(from) {
        let (key, value) = item.map_err(failed)?;
        let Some(group) = key.strip_prefix(keys::DROPPED_PREFIX) else {
            break;
        };
        let group = group.try_into().map_err(|_| unreadable())?;
        let segment = (*value).try_into().map_err(|_| unreadable())?;
        occupancy.add_dropped(
            GroupId(u64::from_be_bytes(group)),
            u32::from_be_bytes(segment),
        );
    }
    occupancy.set_position(position);
    Ok((occupancy, position))
}

/// Applies records to a database that is not in use yet.
struct Recovery<'a> {
    db: &'a DB,
    flushed: Position,
    occupancy: Occupancy,
    /// The pack segments that the records refer to.
    pack_segments: Vec<u32>,
}

impl Applier for Recovery<'_> {
    fn apply(&mut self, record: ReadRecord, end: Position) -> io::Result<()> {
        if SKIP_RECORDS.is_planted() && self.occupancy.position() == self.flushed {
            self.occupancy.set_position(end);
            return Ok(());
        }
        for content in &record.contents {
            if let Content::Holds { segment, .. } = *content
                && segment != end.segment
                && !self.occupancy.is_resumed(segment)
            {
                let stored = self
                    .db
                    .get(keys::segment(segment))
                    .map_err(io::Error::other)?;
                self.occupancy.resume(segment, &stored.unwrap_or_default());
                self.pack_segments.push(segment);
            }
        }
        let changes = WriteBatch::from_data(&record.changes);
        write(self.db, changes).map_err(io::Error::other)?;
        self.occupancy.apply(&record.contents, end);
        Ok(())
    }
}
