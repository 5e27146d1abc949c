//! Lists the checkpoints of a group without reading their values.
//!
//! RocksDB reads a value along with its key, and a checkpoint can take megabytes. Each checkpoint
//! therefore has a *marker*: a key without a value, which is written and deleted with it.
//!
//! An earlier release ignores the markers, so they can be missing or stale. Such a release deletes
//! checkpoints only oldest first, or when it adds a new checkpoint. The markers are used if they
//! agree with the checkpoints at both ends. Otherwise all checkpoints are read, and the group's
//! next state change corrects the markers.

use rocksdb::{ColumnFamilyRef, WriteBatch};

use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::index::family;
use crate::index::keys::{self, Kind};
use crate::index::reader::Reader;
use crate::planted_bugs::PURGE_BOUNDARY_CHECKPOINT;

/// The checkpoint at the purge point outlives later checkpoints, so the two oldest checkpoints are
/// compared.
const OLDEST_COMPARED: usize = 2;
/// A purge of more checkpoints than this uses a range deletion. Range tombstones slow down reads.
const POINT_DELETIONS_MAX: usize = if cfg!(test) { 1 } else { 64 };
const KINDS: [Kind; 2] = [Kind::Checkpoint, Kind::CheckpointMarker];

/// The differences between a group's markers and its checkpoints.
#[derive(Debug, Default)]
pub(crate) struct Corrections {
    missing: Vec<u64>,
    stale: Vec<u64>,
}

impl Corrections {
    pub(crate) fn add_to(
        &self,
        batch: &mut WriteBatch,
        state: &ColumnFamilyRef<'_>,
        group: GroupId,
    ) {
        let marker = |index: &u64| keys::numbered(group, Kind::CheckpointMarker, *index);
        (self.missing.iter()).for_each(|index| batch.put_cf(state, marker(index), []));
        (self.stale.iter()).for_each(|index| batch.delete_cf(state, marker(index)));
    }
}

/// Deletes checkpoints and their markers. If `purged` is set, `indexes` lists all checkpoints
/// before that index.
pub(crate) fn delete(
    batch: &mut WriteBatch,
    state: &ColumnFamilyRef<'_>,
    group: GroupId,
    indexes: &[u64],
    purged: Option<u64>,
) {
    for kind in KINDS {
        let key = |index| keys::numbered(group, kind, index);
        match purged.filter(|_| indexes.len() > POINT_DELETIONS_MAX) {
            Some(end) => {
                let end = end + u64::from(PURGE_BOUNDARY_CHECKPOINT.is_planted());
                batch.delete_range_cf(state, key(0), key(end));
            }
            None => (indexes.iter()).for_each(|index| batch.delete_cf(state, key(*index))),
        }
    }
}

/// Returns the indexes of a group's checkpoints in ascending order.
pub(crate) fn read(
    reader: &Reader<'_>,
    group: GroupId,
) -> Result<(Vec<u64>, Option<Box<Corrections>>), StorageError> {
    let marked = scan(reader, group, Kind::CheckpointMarker, 0, usize::MAX)?;
    let stored = |from, count_max| scan(reader, group, Kind::Checkpoint, from, count_max);
    let is_current = match marked[..] {
        [_, .., newest] => {
            stored(0, OLDEST_COMPARED)? == marked[..OLDEST_COMPARED]
                && stored(newest, 2)? == [newest]
        }
        _ => stored(0, OLDEST_COMPARED)? == marked,
    };
    if is_current {
        return Ok((marked, None));
    }
    let indexes = stored(0, usize::MAX)?;
    let difference = |all: &[u64], others: &[u64]| {
        (all.iter().copied())
            .filter(|it| others.binary_search(it).is_err())
            .collect()
    };
    let corrections = Corrections {
        missing: difference(&indexes, &marked),
        stale: difference(&marked, &indexes),
    };
    Ok((indexes, Some(Box::new(corrections))))
}

/// Returns the indexes of up to `count_max` keys of `kind`, starting at the index `from`.
fn scan(
    reader: &Reader<'_>,
    group: GroupId,
    kind: Kind,
    from: u64,
    count_max: usize,
) -> Result<Vec<u64>, StorageError> {
    let (from, to) = (
        keys::numbered(group, kind, from),
        keys::kind_end(group, kind),
    );
    let mut iterator = reader.iterate(&family(reader.db, keys::STATE), &from, &to, 0);
    iterator.seek_to_first();
    let (mut indexes, what) = (Vec::new(), "checkpoint");
    while let Some(key) = iterator.key() {
        indexes.push(keys::number_of(key).ok_or(StorageError::Format { group, what })?);
        if indexes.len() == count_max {
            break;
        }
        iterator.next();
    }
    (iterator.status()).map_err(|error| reader.failed("listing a group's checkpoints", error))?;
    Ok(indexes)
}
