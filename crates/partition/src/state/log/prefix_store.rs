//! Stores and changes the compacted prefix.
//!
//! A change first writes its piece to a new run. One atomic write of keys then installs it. The
//! runs that it has replaced are deleted when the last reader of an earlier prefix has finished, or
//! at the next startup.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use drave_base::planted_bugs::{crash_after, last_step};
use drave_raft::codec;
use drave_storage::{RunRecord, SharedLog, StorageError, Unpoisoned, Write};

use super::keys::{self, Keys};
use super::piece::{Piece, Section};
use super::position::{Offset, Position};
use super::prefix::{Prefix, Status};
use super::raft_log::RaftLog;
use super::{PartitionLog, ReadError};

const VERSION: u8 = 1;
/// Lower runs are numbered by the round that wrote them.
pub(super) const FIRST_RUN: u64 = 1 << 48;
/// A trim to this position deletes a run.
const WHOLE_RUN: u64 = u64::MAX;

/// The replaced prefixes that may still have readers, the oldest first.
#[derive(Default)]
pub(super) struct Formers(Mutex<VecDeque<Former>>);

struct Former {
    prefix: Arc<Prefix>,
    /// Deletes the batches that its successor no longer has.
    trims: Vec<Write>,
}

impl<R: RaftLog> PartitionLog<R> {
    /// Loads the prefix after a restart, and deletes the batches that it does not use. Blocks.
    pub(crate) fn open_prefix(&self) -> Result<(), ReadError> {
        let store = self.store();
        let prefix = match store.get(keys::PREFIX_STATUS)? {
            Some(stored) => self.load_pieces(&stored)?,
            None => self.open_round_prefix()?,
        };
        let starts = starts_by_run(&prefix);
        for run in store.runs()? {
            self.next_run.fetch_max(run + 1, Ordering::Relaxed);
            let before = starts.get(&run).copied().unwrap_or(WHOLE_RUN);
            if before > 0 && store.run_position(run, before - 1)?.is_some() {
                store.submit(Write::TrimRun { run, before }, None);
            }
        }
        if let Some((last, _)) = starts.last_key_value() {
            self.next_run.fetch_max(last + 1, Ordering::Relaxed);
        }
        self.prefix.store(Arc::new(prefix));
        Ok(())
    }

    fn load_pieces(&self, status: &[u8]) -> Result<Prefix, ReadError> {
        let (end, status, origin) = codec::decode_fixed(VERSION, status)?;
        let stored = self
            .raft
            .keys(&keys::piece_key(0), &keys::piece_key(u64::MAX), usize::MAX)?;
        let mut pieces: Vec<Arc<Piece>> = Vec::with_capacity(stored.len());
        for (_, piece) in stored {
            pieces.push(Arc::new(codec::decode_fixed(VERSION, &piece)?));
        }
        pieces.sort_by_key(|it| it.start);
        Ok(Prefix {
            end,
            status,
            origin,
            pieces,
            ..Prefix::default()
        })
    }

    /// Replaces the batches in `offsets` with `records`, and calls `update` with the resulting
    /// prefix before it is stored. No piece may begin before the range and end within it. Blocks.
    pub(crate) fn replace_batches(
        &self,
        offsets: Range<Offset>,
        records: Vec<RunRecord>,
        update: impl FnOnce(&mut Prefix),
    ) -> Result<(), ReadError> {
        let run = self.next_run.fetch_add(1, Ordering::Relaxed);
        let piece = Piece::describe(run, &records)?;
        if piece.is_some() {
            write_durably(self.store(), Write::Run { run, records })?;
            crash_after(last_step::WRITTEN);
        }
        // After an error the keys may be stored, so only the next startup may delete the run.
        self.change_prefix(|prefix| {
            let place = self.remove_batches(prefix, offsets)?;
            prefix.pieces.splice(place..place, piece.map(Arc::new));
            prefix.round = None;
            update(prefix);
            Ok(())
        })
    }

    /// Changes the description of the prefix, but none of its batches. Blocks.
    pub(crate) fn update_prefix(&self, update: impl FnOnce(&mut Prefix)) -> Result<(), ReadError> {
        self.replace_batches(Offset(0)..Offset(0), Vec::new(), update)
    }

    /// Ends the prefix where the applied entries end, because the later ones are lost. Blocks.
    pub(crate) fn shorten_prefix(&self) -> Result<(), ReadError> {
        let end = self.applied_end();
        let end_offset = end.base_offset;
        self.change_prefix(|prefix| {
            prefix.pieces.retain(|it| it.start < end_offset);
            if let Some(last) = prefix.pieces.pop_if(|it| it.end > end_offset) {
                let mut sections = last.sections.clone();
                sections.retain(|it| it.start < end_offset);
                if let Some(section) = sections.last_mut() {
                    section.bytes = self.measure(&last, section.start..end_offset)?.1;
                }
                prefix
                    .pieces
                    .extend(Piece::of_sections(last.run, sections, end_offset).map(Arc::new));
            }
            prefix.end = end;
            prefix.origin = None;
            prefix.round = None;
            // The permits that the copy's source has used may be lost too.
            prefix.status = Status::default();
            Ok(())
        })
    }

    /// Deletes the batches of the prefix that are before a committed log start offset. This replica
    /// may not have applied that offset yet. Blocks.
    pub(crate) fn trim_prefix(&self, start_offset: i64) -> Result<(), ReadError> {
        if self
            .trim_end(&self.prefix(), Offset(start_offset))?
            .is_none()
        {
            return Ok(());
        }
        self.change_prefix(|prefix| {
            if let Some(end) = self.trim_end(prefix, Offset(start_offset))? {
                self.remove_batches(prefix, Offset(0)..end)?;
                prefix.status.start_offset = prefix.status.start_offset.max(start_offset);
            }
            Ok(())
        })
    }

    /// Returns the offset before which a trim to `start` removes batches, if it removes any. A
    /// piece keeps its last batch that begins at or before `start`. Blocks.
    pub(super) fn trim_end(
        &self,
        prefix: &Prefix,
        start: Offset,
    ) -> Result<Option<Offset>, ReadError> {
        let end = match prefix.pieces.iter().find(|it| it.end > start) {
            Some(piece) => self.batch_at(piece, start)?.unwrap_or(piece.start),
            None => start,
        };
        Ok(prefix
            .pieces
            .first()
            .filter(|it| it.start < end)
            .map(|_| end))
    }

    /// Removes the batches in `offsets` from the description. Returns the place of the next piece.
    pub(super) fn remove_batches(
        &self,
        prefix: &mut Prefix,
        offsets: Range<Offset>,
    ) -> Result<usize, ReadError> {
        let first = prefix.pieces.partition_point(|it| it.start < offsets.start);
        let after = prefix.pieces.partition_point(|it| it.start < offsets.end);
        let rest = match prefix.pieces[first..after].last() {
            Some(last) if last.end > offsets.end => self.cut(prefix, last, offsets.end)?,
            _ => None,
        };
        prefix.pieces.splice(first..after, rest.map(Arc::new));
        Ok(first)
    }

    /// Describes the batches of a piece from `offset` on, if there are any. Blocks.
    fn cut(
        &self,
        prefix: &Prefix,
        piece: &Piece,
        offset: Offset,
    ) -> Result<Option<Piece>, ReadError> {
        let place = piece.section_at(offset);
        let mut sections = piece.sections[place..].to_vec();
        if sections[0].start < offset {
            let section = sections[0];
            let (first, mut bytes) = self.measure(piece, offset..piece.section_end(place))?;
            // A lost batch must stay visible. Only a round omits batches on purpose.
            if prefix.round.is_none() {
                let (_, cut_bytes) = self.measure(piece, section.start..offset)?;
                bytes = section.bytes.saturating_sub(cut_bytes);
            }
            if bytes == 0 {
                sections.remove(0);
            } else {
                let start = first.unwrap_or(offset);
                sections[0] = Section {
                    start,
                    bytes,
                    ..section
                };
            }
        }
        Ok(Piece::of_sections(piece.run, sections, piece.end))
    }

    /// Stores the prefix that `change` makes of the current one, and switches readers to it. Blocks.
    pub(super) fn change_prefix(
        &self,
        change: impl FnOnce(&mut Prefix) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        let writer = self.prefix_writer.lock().unpoisoned();
        let former = self.prefix();
        let mut next = Prefix::clone(&former);
        change(&mut next)?;
        next.version += 1;
        let mut pairs = self.round_prefix_pairs(&former, &next)?;
        if next.round.is_none() {
            pairs.extend(piece_pairs(&former, &next));
        }
        write_durably(self.store(), Write::Keys(pairs))?;
        // Registered first, so that no purge removes entries that its readers need.
        self.formers.0.lock().unpoisoned().push_back(Former {
            trims: trims_between(&former, &next),
            prefix: former,
        });
        self.prefix.store(Arc::new(next));
        drop(writer);
        crash_after(last_step::REPLACED);
        self.release_formers();
        Ok(())
    }

    /// Deletes the replaced batches that no reader needs. Returns whether a prefix was released.
    pub(crate) fn release_formers(&self) -> bool {
        let mut is_released = false;
        while let Some(former) = self.take_unread() {
            for trim in former.trims {
                self.store().submit(trim, None);
                crash_after(last_step::DELETED);
            }
            is_released = true;
        }
        is_released
    }

    fn take_unread(&self) -> Option<Former> {
        let mut formers = self.formers.0.lock().unpoisoned();
        formers.pop_front_if(|it| Arc::strong_count(&it.prefix) == 1)
    }

    /// The position from which the readers of former prefixes need the Raft log.
    pub(crate) fn held_from(&self) -> Option<Position> {
        let formers = self.formers.0.lock().unpoisoned();
        formers.iter().map(|it| it.prefix.end).min()
    }
}

fn starts_by_run(prefix: &Prefix) -> BTreeMap<u64, u64> {
    BTreeMap::from_iter(prefix.pieces.iter().map(|it| (it.run, it.start.0 as u64)))
}

/// Returns the pieces of `one` that `other` lacks, or has with other offsets.
fn pieces_only_in<'a>(one: &'a Prefix, other: &'a Prefix) -> impl Iterator<Item = &'a Arc<Piece>> {
    let mut others = other.pieces.iter().peekable();
    one.pieces.iter().filter(move |piece| {
        while others.next_if(|it| it.start < piece.start).is_some() {}
        others
            .next_if(|it| (it.run, it.start, it.end) == (piece.run, piece.start, piece.end))
            .is_none()
    })
}

/// The writes that delete the batches which `former` has and `next` lacks.
fn trims_between(former: &Prefix, next: &Prefix) -> Vec<Write> {
    let added: Vec<&Arc<Piece>> = pieces_only_in(next, former).collect();
    let trims = pieces_only_in(former, next).map(|removed| {
        let rest = added.iter().find(|it| it.run == removed.run);
        Write::TrimRun {
            run: removed.run,
            before: rest.map_or(WHOLE_RUN, |it| it.start.0 as u64),
        }
    });
    trims.collect()
}

/// The pairs that store `next` in place of `former`.
fn piece_pairs(former: &Prefix, next: &Prefix) -> Keys {
    let none = Prefix::default();
    let stored = if former.round.is_none() {
        former
    } else {
        &none
    };
    let mut pairs = BTreeMap::new();
    for removed in pieces_only_in(stored, next) {
        pairs.insert(keys::piece_key(removed.run), None);
    }
    for added in pieces_only_in(next, stored) {
        let description = codec::encode_fixed(VERSION, &**added);
        pairs.insert(keys::piece_key(added.run), Some(description));
    }
    let status = codec::encode_fixed(VERSION, &(next.end, next.status, next.origin));
    pairs.insert(Bytes::from_static(keys::PREFIX_STATUS), Some(status));
    pairs.into_iter().collect()
}

pub(crate) fn delete_run(store: &SharedLog, run: u64) {
    let before = WHOLE_RUN;
    store.submit(Write::TrimRun { run, before }, None);
}

/// Submits a write, and waits until it is durable.
pub(crate) fn write_durably(store: &SharedLog, write: Write) -> Result<(), ReadError> {
    let (sender, receiver) = sync_channel(1);
    let done = Box::new(move |result: io::Result<()>| drop(sender.send(result)));
    store.submit(write, Some(done));
    let closed = || Err(io::Error::other("the store is closed"));
    let written = receiver.recv().unwrap_or_else(|_| closed());
    written.map_err(|source| {
        let operation = "writing a compacted log";
        ReadError::Storage(StorageError::Io { operation, source })
    })
}
