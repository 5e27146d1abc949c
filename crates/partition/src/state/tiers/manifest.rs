//! A partition's manifest and its commands. Persisted: never reorder fields or variants.

use serde::{Deserialize, Serialize};

use super::chain::{Chain, Node, ObjectId, Synced};

/// The maximum number of in-flight uploads per partition.
pub const PREPARED_MAX: usize = 3;

/// The records of a partition in remote storage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The log start offset.
    pub start_offset: i64,
    /// A restore attached the records before this offset, with their original leader epochs.
    pub attached_end: i64,
    /// Records below the last stable offset, with their aborted transactions. Consumers read these.
    pub stable: Chain,
    /// The backup of records above the last stable offset. They are uploaded again once stable.
    pub unstable: Chain,
    /// A new upload of a compacted log. This chain replaces the stable chain once it has caught up.
    pub rebuilt: Chain,
    /// The least `delete.retention.ms` of the compactions that a chain still lags behind.
    pub tombstone_ms_min: Option<i64>,
    /// The objects that may be committed in this term.
    pub prepared: Vec<ObjectId>,
    /// The object of the last commit.
    pub last_object: Option<ObjectId>,
}

/// Selects a chain of a [`Manifest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChainKind {
    /// [`Manifest::stable`]
    Stable,
    /// [`Manifest::unstable`]
    Unstable,
    /// [`Manifest::rebuilt`]
    Rebuilt,
}

/// A step of a commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Edit {
    /// Adds a node, replacing the nodes that it covers.
    Put(ChainKind, Node),
    /// Restarts a chain. The stable chain must be empty.
    Begin(ChainKind, Synced),
    /// The chain has reached the uncompacted part of the log.
    Sync(ChainKind, Synced),
    /// The rebuilt chain replaces the stable chain.
    Replace,
}

impl Edit {
    /// Sets [`Manifest::copy_begun`].
    pub fn copy_begun(at: Synced) -> Edit {
        Edit::Sync(ChainKind::Unstable, at)
    }
}

/// The part of an uploaded object that belongs to one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// A prepared object.
    pub object: ObjectId,
    /// The [`Manifest::last_object`] from which the edits were computed.
    pub after: Option<ObjectId>,
    /// The edits, which are applied in order and atomically.
    pub edits: Vec<Edit>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TierChange {
    Prepare(ObjectId),
    Commit(Upload),
    /// Discards the prepared uploads.
    Abort,
    /// Moves the local log start offset up.
    Evict {
        offset: i64,
    },
    /// Forgets all remote copies, if all records are local.
    Clear,
    /// Begins an import into an unused log, after records that stay in remote storage.
    Attach {
        start_offset: i64,
        nodes: Vec<Node>,
    },
    /// Truncates the stable chain to these nodes, so that later records are uploaded again.
    Rewind {
        after: Option<ObjectId>,
        nodes: Vec<Node>,
    },
}

impl Manifest {
    /// A manifest without records.
    pub fn starting_at(start_offset: i64) -> Manifest {
        Manifest {
            start_offset,
            ..Manifest::default()
        }
    }

    /// The compaction and the time at which the last upload from the log start began. Stored
    /// in the unstable chain's [`Chain::synced`], which is otherwise unused because that chain
    /// never covers the compacted part of the log.
    pub fn copy_begun(&self) -> Synced {
        self.unstable.synced
    }

    /// Returns the chain of the given kind.
    pub fn chain(&self, kind: ChainKind) -> &Chain {
        match kind {
            ChainKind::Stable => &self.stable,
            ChainKind::Unstable => &self.unstable,
            ChainKind::Rebuilt => &self.rebuilt,
        }
    }

    fn chain_mut(&mut self, kind: ChainKind) -> &mut Chain {
        match kind {
            ChainKind::Stable => &mut self.stable,
            ChainKind::Unstable => &mut self.unstable,
            ChainKind::Rebuilt => &mut self.rebuilt,
        }
    }

    /// The first offset in use in a chain. The chain's first node can begin earlier.
    pub fn start(&self, kind: ChainKind) -> i64 {
        match kind {
            ChainKind::Unstable => self.stable.end(self.start_offset),
            ChainKind::Stable | ChainKind::Rebuilt => self.start_offset,
        }
    }

    /// The offset at which a chain continues.
    pub fn end(&self, kind: ChainKind) -> i64 {
        self.chain(kind).end(self.start(kind))
    }

    /// The roots of all chains, each with the first offset that is in use.
    pub fn roots(&self) -> impl Iterator<Item = (&Node, i64)> {
        let kinds = [ChainKind::Stable, ChainKind::Unstable, ChainKind::Rebuilt].into_iter();
        kinds.flat_map(move |kind| {
            self.chain(kind)
                .nodes
                .iter()
                .map(move |it| (it, self.start(kind)))
        })
    }

    /// Applies an edit. Returns `false` if it would leave a gap or shorten the stable chain.
    #[must_use]
    pub fn edit(&mut self, edit: &Edit) -> bool {
        match edit {
            Edit::Put(kind, node) => {
                let start = self.start(*kind);
                if !self.chain_mut(*kind).put(node, start) {
                    return false;
                }
            }
            Edit::Begin(ChainKind::Stable, _) if !self.stable.nodes.is_empty() => return false,
            Edit::Begin(kind, synced) => {
                *self.chain_mut(*kind) = Chain {
                    nodes: Vec::new(),
                    first_round: synced.round,
                    synced: *synced,
                };
            }
            Edit::Sync(kind, synced) => self.chain_mut(*kind).synced = *synced,
            Edit::Replace if self.end(ChainKind::Rebuilt) < self.end(ChainKind::Stable) => {
                return false;
            }
            Edit::Replace => self.stable = std::mem::take(&mut self.rebuilt),
        }
        self.unstable.trim(self.start(ChainKind::Unstable));
        true
    }

    /// Moves the log start offset up.
    pub fn trim(&mut self, offset: i64) {
        self.start_offset = self.start_offset.max(offset);
        for chain in [&mut self.stable, &mut self.unstable, &mut self.rebuilt] {
            chain.trim(self.start_offset);
        }
    }
}
