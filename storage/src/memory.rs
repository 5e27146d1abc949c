//! [`MemoryDisk`], the in-memory store of the simulation. It loses unsynced writes in a power cut.
//!
//! Writes are visible immediately in a volatile view. A sync applies them to the durable view and
//! then completes them. A power cut returns a disk with the durable view and, as on a real disk,
//! possibly a prefix of the unsynced writes. Pending completions are dropped, because the process
//! that waited for them has died. Completions run with no lock held, inside `sync`, or inside
//! `submit` with [`Sync::Always`].

mod log;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use bytes::Bytes;
use drave_primitives::Unpoisoned;

use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::log::{Checkpoint, Completion, Entry, GroupState, SharedLog, Write};
use crate::store::{LogStore, StoreActivity};

/// When a [`MemoryDisk`] syncs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sync {
    /// The disk syncs after every write.
    Always,
    /// The disk syncs only when [`MemoryDisk::sync`] or [`LogStore::flush`] is called.
    Manual,
}

/// A [`LogStore`] in memory; clones are the same disk.
#[derive(Clone)]
pub struct MemoryDisk {
    sync: Sync,
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    volatile: View,
    durable: View,
    /// Writes that are applied to `volatile` but not to `durable`, in order.
    unsynced: Vec<Unsynced>,
    synced_at: Option<Instant>,
    /// How often each group was dropped. A log handle opened before the last drop is closed.
    drops: BTreeMap<GroupId, u64>,
    powered_off: bool,
}

struct Unsynced {
    /// `None` for a write to a dropped log, which only completes.
    write: Option<(GroupId, Write)>,
    completion: Option<Completion>,
}

#[derive(Clone, Default)]
struct View {
    groups: BTreeMap<GroupId, Group>,
}

#[derive(Clone, Default)]
struct Group {
    state: GroupState,
    entries: BTreeMap<u64, Entry>,
    checkpoints: BTreeMap<u64, Checkpoint>,
    keys: BTreeMap<Bytes, Bytes>,
    /// Records of the runs by run and position.
    runs: BTreeMap<(u64, u64), Bytes>,
}

impl Group {
    fn change_keys(&mut self, pairs: Vec<(Bytes, Option<Bytes>)>) {
        for (key, value) in pairs {
            match value {
                Some(value) => self.keys.insert(key, value),
                None => self.keys.remove(&key),
            };
        }
    }
}

impl View {
    fn apply(&mut self, id: GroupId, write: Write) {
        let group = self.groups.entry(id).or_default();
        let effects = group.state.apply(id, &write);
        if let Some((from, to)) = effects.entries_removed {
            group
                .entries
                .retain(|index, _| *index < from || *index >= to);
        }
        for index in effects.checkpoints_removed {
            group.checkpoints.remove(&index);
        }
        match write {
            Write::Append(entries) => {
                group
                    .entries
                    .extend(entries.into_iter().map(|entry| (entry.index, entry)));
            }
            Write::Checkpoint {
                checkpoint, keys, ..
            } => {
                group.checkpoints.insert(checkpoint.index, checkpoint);
                group.change_keys(keys);
            }
            Write::Repair(entries) => {
                for entry in entries {
                    let held = group.entries.get_mut(&entry.index);
                    if let Some(held) = held.filter(|held| held.term == entry.term) {
                        *held = entry;
                    }
                }
            }
            Write::Keys(pairs) => group.change_keys(pairs),
            Write::DeleteKeys { from, to } => group.keys.retain(|key, _| *key < from || *key >= to),
            Write::Run { run, records } => {
                let records = records.into_iter();
                let records = records.map(|record| ((run, record.position), record.bytes));
                group.runs.extend(records);
            }
            Write::TrimRun { run, before } => {
                let is_trimmed = |key: &(u64, u64)| key.0 == run && key.1 < before;
                group.runs.retain(|key, _| !is_trimmed(key));
            }
            Write::Drop => {
                self.groups.remove(&id);
            }
            Write::Truncate { .. } | Write::Vote(_) | Write::Purge { .. } => {}
        }
    }
}

impl MemoryDisk {
    /// An empty disk.
    pub fn new(sync: Sync) -> MemoryDisk {
        MemoryDisk {
            sync,
            inner: Arc::default(),
        }
    }

    /// Makes all submitted writes durable, and completes them.
    pub fn sync(&self) {
        self.sync_oldest(usize::MAX);
    }

    /// Makes the oldest `count` unsynced writes durable, and completes them.
    pub fn sync_oldest(&self, count: usize) {
        let mut completions = Vec::new();
        {
            let inner = &mut *self.lock();
            if inner.powered_off {
                return;
            }
            for unsynced in inner.unsynced.drain(..count.min(inner.unsynced.len())) {
                if let Some((group, write)) = unsynced.write {
                    inner.durable.apply(group, write);
                }
                completions.extend(unsynced.completion);
            }
            inner.synced_at = Some(Instant::now());
        }
        for completion in completions {
            completion(Ok(()));
        }
    }

    /// Number of writes that a power cut would lose.
    pub fn unsynced_count(&self) -> usize {
        self.lock().unsynced.len()
    }

    /// Cuts the power. Returns the disk as the next process finds it, with the first `kept` of the
    /// unsynced writes. Further writes to this disk are ignored.
    pub fn power_cut(&self, kept: usize) -> MemoryDisk {
        let mut inner = self.lock();
        inner.powered_off = true;
        let mut durable = std::mem::take(&mut inner.durable);
        let unsynced = std::mem::take(&mut inner.unsynced);
        // Dropping a completion may submit another write.
        drop(inner);
        for (group, write) in unsynced.into_iter().take(kept).filter_map(|it| it.write) {
            durable.apply(group, write);
        }
        self.with_contents(durable)
    }

    /// Returns another disk with the writes that are durable now.
    pub fn snapshot(&self) -> MemoryDisk {
        self.with_contents(self.lock().durable.clone())
    }

    fn with_contents(&self, durable: View) -> MemoryDisk {
        MemoryDisk {
            sync: self.sync,
            inner: Arc::new(Mutex::new(Inner {
                volatile: durable.clone(),
                durable,
                ..Inner::default()
            })),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unpoisoned()
    }
}

impl LogStore for MemoryDisk {
    fn log(&self, group: GroupId) -> Result<SharedLog, StorageError> {
        let drops = self.lock().drops.get(&group).copied().unwrap_or(0);
        Ok(Arc::new(log::MemoryLog {
            disk: self.clone(),
            group,
            drops,
        }))
    }

    fn groups(&self) -> Result<Vec<GroupId>, StorageError> {
        Ok(self.lock().volatile.groups.keys().copied().collect())
    }

    fn last_sync_age_ms(&self) -> u64 {
        self.lock().synced_at.map_or(0, |at| {
            u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX)
        })
    }

    /// Reports no load: nothing is ever queued, and syncs take no time.
    fn activity(&self) -> StoreActivity {
        StoreActivity::default()
    }

    fn never_blocks(&self) -> bool {
        true
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.sync();
        Ok(())
    }
}
