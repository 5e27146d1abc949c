//! A log and a state machine in memory. A test sets their contents, and reads what openraft did.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard};

use futures_util::{Stream, TryStreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, IOFlushed, LogState, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, StoredMembershipOf};
use openraft::{EntryPayload, Membership, RaftLogReader, RaftSnapshotBuilder};

use crate::runtime::settle;
use crate::types::{Entry, EntryId, OWN, PEER, SILENT, Snapshot, Types, Vote, command, id};

#[derive(Default)]
pub(crate) struct State {
    pub(crate) vote: Option<Vote>,
    pub(crate) entries: BTreeMap<u64, Entry>,
    pub(crate) purged: Option<EntryId>,
    pub(crate) saved_commit: Option<EntryId>,
    /// The last entry that each truncation has kept.
    pub(crate) truncations: Vec<Option<EntryId>>,
    /// If set, appends wait here until [`Store::sync`].
    pub(crate) unsynced: Option<Vec<IOFlushed<Types>>>,
    /// The references to the last command at the time of its append.
    pub(crate) command_references: usize,
    /// The start and the end of each read for replication.
    pub(crate) reads: Vec<(u64, u64)>,
    /// Whether a read for replication that begins now never completes.
    pub(crate) blocks_reads: bool,
    /// Whether reads return blank entries instead of commands.
    pub(crate) hides_commands: bool,
    pub(crate) applied: Option<EntryId>,
    pub(crate) applied_commands: usize,
    pub(crate) membership: StoredMembershipOf<Types>,
    pub(crate) snapshot: Option<SnapshotMetaOf<Types>>,
    /// The data of the current snapshot.
    pub(crate) snapshot_data: &'static str,
    /// The number of [`Machine`]s that exist.
    pub(crate) machines: usize,
}

impl State {
    pub(crate) fn apply(&mut self, entry: &Entry) {
        self.applied = Some(entry.log_id);
        if let Some(membership) = entry.get_membership() {
            self.membership = StoredMembershipOf::<Types>::new(self.applied, membership);
        }
        if matches!(entry.payload, EntryPayload::Normal(_)) {
            self.applied_commands += 1;
        }
    }

    /// Describes a snapshot of the applied entries.
    pub(crate) fn applied_meta(&self) -> SnapshotMetaOf<Types> {
        SnapshotMetaOf::<Types> {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
        }
    }
}

/// The log; clones share it.
#[derive(Clone)]
pub(crate) struct Store(Arc<Mutex<State>>);

impl Store {
    /// The log of one of three voters. It has a membership at index 0 and then the commands up to
    /// `last`, which [`PEER`] has written as the leader of term 1.
    pub(crate) fn of_three_voters(last: u64) -> Store {
        Store::new(BTreeSet::from([OWN, PEER, SILENT]), last)
    }

    /// Like [`Store::of_three_voters`], but [`PEER`] is a learner, so commits do not need it.
    pub(crate) fn of_only_voter(last: u64) -> Store {
        Store::new(BTreeSet::from([OWN]), last)
    }

    fn new(voters: BTreeSet<u64>, last: u64) -> Store {
        let first = Entry {
            log_id: id(0, 0),
            payload: EntryPayload::Membership(Membership::new_with_defaults(vec![voters], [PEER])),
        };
        let mut entries = BTreeMap::from([(0, first)]);
        entries.extend((1..=last).map(|index| (index, command(1, index))));
        Store(Arc::new(Mutex::new(State {
            vote: Some(Vote::new_committed(1, PEER)),
            entries,
            ..State::default()
        })))
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    pub(crate) fn machine(&self) -> Machine {
        self.state().machines += 1;
        Machine(self.clone())
    }

    pub(crate) fn hold_syncs(&self) {
        self.state().unsynced = Some(Vec::new());
    }

    /// Completes the appends since [`Store::hold_syncs`].
    pub(crate) fn sync(&self) {
        let unsynced = self.state().unsynced.take();
        for append in unsynced.into_iter().flatten() {
            append.io_completed(Ok(()));
        }
        settle();
    }
}

impl RaftLogReader<Types> for Store {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let state = self.state();
        let mut entries = Vec::from_iter(state.entries.range(range).map(|(_, it)| it.clone()));
        for entry in &mut entries {
            if state.hides_commands && entry.get_membership().is_none() {
                entry.payload = EntryPayload::Blank;
            }
        }
        Ok(entries)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.state().reads.push((start, end));
        if self.state().blocks_reads {
            std::future::pending::<()>().await;
        }
        self.try_get_log_entries(start..end).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.state().vote)
    }
}

impl RaftLogStorage<Types> for Store {
    type LogReader = Store;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.state();
        let last = state.entries.values().next_back();
        Ok(LogState {
            last_purged_log_id: state.purged,
            last_log_id: last.map(|entry| entry.log_id).or(state.purged),
        })
    }

    async fn get_log_reader(&mut self) -> Store {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.state().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<EntryId>) -> io::Result<()> {
        self.state().saved_commit = committed;
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
    {
        let mut state = self.state();
        for entry in entries {
            if let EntryPayload::Normal(command) = &entry.payload {
                state.command_references = Arc::strong_count(command);
            }
            state.entries.insert(entry.index(), entry);
        }
        match &mut state.unsynced {
            Some(unsynced) => unsynced.push(callback),
            None => callback.io_completed(Ok(())),
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<EntryId>) -> io::Result<()> {
        let mut state = self.state();
        let last_index = last.map(|id| id.index());
        state.entries.retain(|index, _| Some(*index) <= last_index);
        state.truncations.push(last);
        Ok(())
    }

    async fn purge(&mut self, last: EntryId) -> io::Result<()> {
        let mut state = self.state();
        state.entries.retain(|index, _| *index > last.index());
        state.purged = Some(last);
        Ok(())
    }
}

/// The state machine.
pub(crate) struct Machine(Store);

impl Drop for Machine {
    fn drop(&mut self) {
        if let Ok(mut state) = self.0.0.lock() {
            state.machines -= 1;
        }
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = &'static str;
    type SnapshotBuilder = Store;

    async fn applied_state(&mut self) -> io::Result<(Option<EntryId>, StoredMembershipOf<Types>)> {
        let state = self.0.state();
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.0.state().apply(&entry);
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Store {
        self.0.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        data: &'static str,
    ) -> io::Result<()> {
        let mut state = self.0.state();
        state.applied = meta.last_log_id;
        state.membership = meta.last_membership.clone();
        state.snapshot = Some(meta.clone());
        state.snapshot_data = data;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let state = self.0.state();
        Ok(state.snapshot.clone().map(|meta| Snapshot {
            meta,
            snapshot: state.snapshot_data,
        }))
    }
}

impl RaftSnapshotBuilder<Types> for Store {
    type SnapshotData = &'static str;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let mut state = self.state();
        let meta = state.applied_meta();
        state.snapshot = Some(meta.clone());
        Ok(Snapshot {
            meta,
            snapshot: "from the builder",
        })
    }
}
