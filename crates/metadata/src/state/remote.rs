//! The replicated state of the cluster's bucket. Persisted from feature level 10 on: never reorder
//! fields or variants.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::state::account::Account;
use crate::state::names::collision_key;
use crate::state::restore_gaps::{Gap, Losses, Options};

/// The cluster's bucket.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RemoteState {
    /// Whether this cluster has written its ownership marker to the bucket. If so, a bucket without
    /// that marker is the wrong bucket.
    pub is_claimed: bool,
    /// The newest catalog.
    pub catalog: Option<CatalogRef>,
    /// The URLs of other clusters' buckets that restored topics read from, by the origin of their
    /// objects. All other objects are in this cluster's bucket.
    pub sources: BTreeMap<u64, String>,
    /// The origins of the bucket's earlier owners.
    pub adopted: BTreeSet<u64>,
    /// The other cluster's backup from which this whole cluster was restored.
    pub restored_from: Option<Source>,
    /// The current or last restore.
    pub restore: Option<Arc<Restore>>,
    /// The options and gaps of the restore. A checkpoint stores them in a separate field.
    #[serde(skip)]
    pub losses: Losses,
    /// The account of the restore, if it began at feature level 14 or later. A checkpoint stores it
    /// in a separate field.
    #[serde(skip)]
    pub account: Option<Arc<Account>>,
}

/// Identifies a catalog in a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CatalogId {
    /// The catalog's sequence number in the bucket, starting at 1.
    pub sequence: u64,
    /// A random value, which prevents a deposed controller from overwriting objects.
    pub nonce: Uuid,
}

/// A catalog that is in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogRef {
    /// Determines the catalog's object key.
    pub id: CatalogId,
    /// The backup contains all records acknowledged before this time, in ms since 1970. `None` if
    /// backup is off, or until its first upload is complete.
    pub complete_at_ms: Option<i64>,
}

/// An operator's restore request. The default restores the whole cluster from its own URL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The URL of the source bucket.
    pub from: Option<String>,
    /// The name of a single topic.
    pub topic: Option<String>,
    /// Selects one of several topics with that name, by the topic id as Kafka's tools show it.
    pub topic_id: Option<String>,
    /// Another name for the restored topic.
    pub new_name: Option<String>,
    /// Each partition ends before its first batch with a later timestamp, in ms since 1970.
    pub until_ms: Option<i64>,
    /// Whether tiered topics are copied too.
    pub download: bool,
    /// Whether this cluster takes ownership of the bucket.
    pub adopt: bool,
}

/// The steps of a restore, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Checks that the original cluster has stopped, if its bucket is to be adopted.
    Waiting,
    /// Restores ACLs, roles, users, quotas and dynamic configs.
    Security,
    /// Creates the topics.
    Topics,
    /// Attaches and imports the records.
    Records,
    /// Aborts open transactions, and stores the group offsets.
    Offsets,
    /// Takes ownership of the bucket.
    Adoption,
    /// The topics are writable.
    Done,
    /// The topics are deleted.
    Cancelled,
}

impl Step {
    /// Whether the restore is in progress.
    pub fn is_active(self) -> bool {
        self < Step::Done
    }
}

/// The state of the source bucket when a restore began.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Source {
    /// The bucket's URL, without a trailing slash.
    pub url: String,
    /// Whether the bucket's marker identified this cluster as the owner.
    pub is_own: bool,
    /// The cluster id in the bucket's marker.
    pub owner: Option<String>,
    /// The bucket's newest catalog.
    pub catalog: CatalogRef,
    /// The origins of the bucket's objects.
    pub origins: BTreeSet<u64>,
    /// The cluster that owns the bucket is considered stopped if it has written no catalog by this
    /// time, in ms since 1970.
    pub silent_at_ms: i64,
}

/// The plan and the step of a restore.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Restore {
    /// Random id of the restore.
    pub id: Uuid,
    /// The current step, which only moves forward.
    pub step: Step,
    /// The operator's request.
    pub request: Request,
    /// The bucket to read.
    pub source: Source,
    /// The entries that this restore adds to [`RemoteState::sources`].
    pub new_sources: BTreeMap<u64, String>,
    /// Whether the records of tiered topics may stay in the source.
    pub may_attach: bool,
    /// The topics by their names in this cluster. The names are reserved until the topics exist.
    pub topics: BTreeMap<String, RestoredTopic>,
    /// Differences from the original cluster or topic that are reported to the operator.
    pub warnings: Vec<String>,
    /// Why the adoption or the point-in-time restore was refused.
    pub objection: Option<String>,
}

/// A topic of a restore.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RestoredTopic {
    /// The topic id in this cluster.
    pub id: Uuid,
    /// The topic id in the catalog.
    pub source_id: Uuid,
    /// The replication factor in this cluster.
    pub replication_factor: u16,
    /// For each partition, the end offset in the catalog and the time up to which the backup is
    /// complete.
    pub ends: Vec<(i64, i64)>,
}

impl Restore {
    /// Whether the restore creates this topic.
    pub fn has(&self, name: &str, id: Uuid) -> bool {
        self.topics.get(name).is_some_and(|it| it.id == id)
    }
}

/// A change to the remote storage state. Each change is idempotent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RemoteChange {
    /// Records that this cluster has written its marker to the bucket.
    Claim,
    /// Replaces the catalog with this id by its successor.
    Publish(Option<CatalogId>, CatalogRef),
    /// Begins a restore, if the previous restore has this id.
    BeginRestore(Option<Uuid>, Arc<Restore>),
    /// Moves the restore with this id to a later step.
    AdvanceRestore(Uuid, Step),
    /// Cancels the restore with this id. The reason is `None` if an operator requested it. The
    /// restored topics are deleted, unless only the adoption step remains.
    CancelRestore(Uuid, Option<String>),
    /// Records that this cluster has written its marker to [`RemoteState::restored_from`].
    Adopt,
    /// Like `BeginRestore`, but with options. This and the following changes need feature level 11.
    BeginRestoreWith(Option<Uuid>, Arc<Restore>, Options),
    /// Lets the restore with this id continue after its gaps.
    SkipMissing(Uuid),
    /// Replaces the gaps of a partition, unless another leader has changed them.
    SetGaps {
        /// The id of the restore.
        restore: Uuid,
        /// The partition's Raft group.
        group: u64,
        /// The gaps that the leader has read.
        before: Vec<Gap>,
        /// The new gaps.
        after: Vec<Gap>,
    },
    /// Like `BeginRestoreWith`, but with an account. Needs feature level 14.
    BeginCountedRestore(Option<Uuid>, Arc<Restore>, Options, Account),
    /// Like `AdvanceRestore`, and adds rows to the account once. Needs feature level 14.
    AdvanceCountedRestore(Uuid, Step, Account),
}

/// Why a change is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemoteRefusal {
    /// The change was computed from an older catalog.
    #[error("the bucket has a newer catalog")]
    Outdated,
    /// Only one restore runs at a time.
    #[error("another restore has begun")]
    Restoring,
    /// A whole-cluster restore needs an empty cluster, but these topics exist.
    #[error("the cluster is not empty: delete its topics ({0}), or restore one topic with --topic")]
    NotEmpty(String),
    /// This topic has the name of a restored topic, or one that collides with it.
    #[error("topic {0} already exists: delete it, or choose another name with --as")]
    Exists(String),
    /// The gaps have changed since the leader read them.
    #[error("the gaps of the partition have changed")]
    GapsChanged,
}

impl RemoteState {
    /// The id of the newest catalog.
    pub fn catalog_id(&self) -> Option<CatalogId> {
        self.catalog.map(|it| it.id)
    }

    /// The id of the current or last restore.
    pub fn restore_id(&self) -> Option<Uuid> {
        self.restore.as_ref().map(|it| it.id)
    }

    /// The restore that is in progress.
    pub fn active_restore(&self) -> Option<&Arc<Restore>> {
        self.restore.as_ref().filter(|it| it.step.is_active())
    }

    /// Returns the id of the last restore, if that restore covers the whole cluster and has
    /// imported all records.
    pub(crate) fn completed_cluster_restore(&self) -> Option<Uuid> {
        let restore = self.restore.as_ref()?;
        let is_complete = matches!(restore.step, Step::Adoption | Step::Done);
        (is_complete && restore.request.topic.is_none()).then_some(restore.id)
    }

    /// Whether only a restore may write to this topic.
    pub fn is_restoring(&self, name: &str, id: Uuid) -> bool {
        self.active_restore().is_some_and(|it| it.has(name, id))
    }

    /// Whether the source is this cluster's bucket now.
    pub fn owns(&self, source: &Source) -> bool {
        source.is_own || source.origins.is_subset(&self.adopted)
    }

    /// Whether a topic may be created. Returns `false` if a restore has reserved the name, or for a
    /// restore's own command that arrives after the step that creates topics.
    pub(crate) fn may_create(&self, name: &str, id: Uuid) -> bool {
        let key = collision_key(name);
        match &self.restore {
            Some(it) if it.has(name, id) => it.step <= Step::Topics,
            Some(it) if it.step <= Step::Topics => {
                it.topics.keys().all(|it| collision_key(it) != key)
            }
            _ => true,
        }
    }

    /// The recorded gaps of a restored partition.
    pub fn gaps(&self, group: u64) -> &[Gap] {
        self.losses.gaps.get(&group).map_or(&[], |it| it)
    }

    fn is_active(&self, id: Uuid) -> bool {
        self.active_restore().is_some_and(|it| it.id == id)
    }

    fn restore_mut(&mut self, id: Uuid) -> Option<&mut Restore> {
        self.restore
            .as_mut()
            .filter(|it| it.id == id && it.step.is_active())
            .map(Arc::make_mut)
    }

    fn begin(
        &mut self,
        previous: Option<Uuid>,
        mut restore: Arc<Restore>,
        options: Options,
        account: Option<Account>,
    ) -> Result<(), RemoteRefusal> {
        if self.restore_id() == Some(restore.id) {
            return Ok(());
        }
        if self.restore_id() != previous || self.active_restore().is_some() {
            return Err(RemoteRefusal::Restoring);
        }
        // The collector may have marked the objects of an older catalog for deletion.
        if self.owns(&restore.source) && self.catalog_id() != Some(restore.source.catalog.id) {
            return Err(RemoteRefusal::Outdated);
        }
        if restore.request.topic.is_none() {
            self.restored_from = None;
        }
        // Keep only the new entries, so that a cancellation does not remove an existing entry.
        Arc::make_mut(&mut restore)
            .new_sources
            .retain(|origin, url| self.sources.insert(*origin, url.clone()).is_none());
        self.restore = Some(restore);
        self.account = account.map(Arc::new);
        self.losses = Losses {
            options,
            ..Losses::default()
        };
        Ok(())
    }

    fn advance(&mut self, id: Uuid, step: Step) {
        let Some(restore) = self.restore_mut(id) else {
            return;
        };
        restore.step = restore.step.max(step);
        if step >= Step::Adoption && restore.request.topic.is_none() && !restore.source.is_own {
            self.restored_from = Some(restore.source.clone());
        }
    }

    fn cancel(&mut self, id: Uuid, objection: Option<String>) {
        let Some(restore) = self.restore_mut(id) else {
            return;
        };
        restore.objection = objection;
        if restore.step == Step::Adoption {
            restore.step = Step::Done;
        } else {
            restore.step = Step::Cancelled;
            let added = std::mem::take(&mut restore.new_sources);
            self.sources.retain(|origin, _| !added.contains_key(origin));
        }
    }

    /// Adopts the bucket and ends the restore, so that the next catalog lists the restored topics.
    fn adopt(&mut self) {
        let Some(source) = self
            .restored_from
            .as_ref()
            .filter(|_| self.catalog.is_none())
        else {
            return;
        };
        (self.is_claimed, self.catalog) = (true, Some(source.catalog));
        self.adopted.clone_from(&source.origins);
        self.sources
            .retain(|origin, _| !source.origins.contains(origin));
        if let Some(restore) = self.restore.as_mut().filter(|it| it.step == Step::Adoption) {
            Arc::make_mut(restore).step = Step::Done;
        }
    }

    pub(crate) fn apply(&mut self, change: RemoteChange) -> Result<(), RemoteRefusal> {
        match change {
            RemoteChange::Claim => self.is_claimed = true,
            RemoteChange::Publish(previous, next) => {
                if ![previous, Some(next.id)].contains(&self.catalog_id()) {
                    return Err(RemoteRefusal::Outdated);
                }
                self.catalog = Some(next);
            }
            RemoteChange::BeginRestore(previous, restore) => {
                self.begin(previous, restore, Options::default(), None)?
            }
            RemoteChange::BeginRestoreWith(previous, restore, options) => {
                self.begin(previous, restore, options, None)?
            }
            RemoteChange::BeginCountedRestore(previous, restore, options, account) => {
                self.begin(previous, restore, options, Some(account))?
            }
            RemoteChange::AdvanceCountedRestore(id, step, found) => {
                if self
                    .active_restore()
                    .is_some_and(|it| it.id == id && it.step < step)
                    && let Some(account) = &mut self.account
                {
                    Arc::make_mut(account).extend(found.rows().iter().cloned());
                }
                self.advance(id, step);
            }
            RemoteChange::SkipMissing(id) => self.losses.options.skip_missing |= self.is_active(id),
            RemoteChange::SetGaps {
                restore,
                group,
                before,
                after,
            } => {
                if !self.is_active(restore) || ![&*before, &*after].contains(&self.gaps(group)) {
                    return Err(RemoteRefusal::GapsChanged);
                }
                self.losses.gaps.insert(group, after.into());
            }
            RemoteChange::AdvanceRestore(id, step) => self.advance(id, step),
            RemoteChange::CancelRestore(id, objection) => self.cancel(id, objection),
            RemoteChange::Adopt => self.adopt(),
        }
        Ok(())
    }
}
