//! Notifies fetches of changes to their partitions.
//!
//! A [`Waiter`] belongs to a request or fetch session, which identifies each partition by a slot
//! index (`place`). A change marks the slot dirty, and wakes the fetch once enough bytes are
//! available.
//!
//! A change also unregisters the slot unless the fetch keeps waiting, so an abandoned session costs
//! a partition one notification. Unregistering always marks the slot dirty.
//!
//! Lock order: a partition's [`Waiters`], then a [`Waiter`].

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use drave_storage::Unpoisoned;
use tokio::sync::Notify;

use super::isolation::Isolation;

/// Bytes that became readable since the last notification. An overestimate wakes readers early.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NewBytes {
    /// New bytes below the high watermark.
    pub committed: i64,
    /// New bytes below the last stable offset.
    pub stable: i64,
}

impl NewBytes {
    const ENOUGH: NewBytes = NewBytes {
        committed: i64::MAX,
        stable: i64::MAX,
    };
}

/// The number of notifications of a partition so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revision(u64);

/// Collects the changes to the partitions of a fetch.
#[derive(Debug, Default)]
pub(crate) struct Waiter {
    state: Mutex<State>,
    woken: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The isolation level of the waiting fetch, and the bytes that it still needs.
    missing: Option<(Isolation, i64)>,
    places: Vec<Place>,
    /// The slots whose `is_changed` flag is set.
    changed: Vec<usize>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Place {
    is_registered: bool,
    is_changed: bool,
}

impl State {
    fn place(&mut self, place: usize) -> &mut Place {
        if place >= self.places.len() {
            self.places.resize(place + 1, Place::default());
        }
        &mut self.places[place]
    }

    fn mark(&mut self, place: usize) {
        if !std::mem::replace(&mut self.place(place).is_changed, true) {
            self.changed.push(place);
        }
    }
}

impl Waiter {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    /// Starts waiting for `bytes` new bytes in total, unless a slot is already dirty.
    pub(crate) fn begin_wait(&self, isolation: Isolation, bytes: i64) {
        let mut state = self.lock();
        state.missing = state
            .changed
            .is_empty()
            .then_some((isolation, bytes.max(1)));
    }

    pub(crate) fn wake(&self) {
        self.lock().missing = None;
        self.woken.notify_one();
    }

    /// Returns when the wait has ended.
    pub(crate) async fn woken(&self) {
        // A notification can be left over from an earlier wait.
        while self.lock().missing.is_some() {
            self.woken.notified().await;
        }
    }

    /// Ends the wait, and drains the dirty slots into `places`.
    pub(crate) fn take_changed(&self, places: &mut Vec<usize>) {
        let state = &mut *self.lock();
        state.missing = None;
        for place in &state.changed {
            state.places[*place].is_changed = false;
        }
        places.append(&mut state.changed);
    }

    pub(crate) fn mark(&self, place: usize) {
        self.lock().mark(place);
    }

    /// Marks a slot as unregistered and dirty.
    pub(crate) fn unregistered(&self, place: usize) {
        let mut state = self.lock();
        state.mark(place);
        state.places[place].is_registered = false;
    }

    /// Returns whether the slot stays registered.
    fn notify(&self, place: usize, new: NewBytes) -> bool {
        let mut state = self.lock();
        state.mark(place);
        let was_waiting = state.missing.is_some();
        state.missing = state.missing.and_then(|(isolation, missing)| {
            let bytes = match isolation {
                Isolation::ReadUncommitted => new.committed,
                Isolation::ReadCommitted => new.stable,
            };
            (bytes < missing).then(|| (isolation, missing - bytes))
        });
        let is_waiting = state.missing.is_some();
        state.places[place].is_registered = is_waiting;
        drop(state);
        if was_waiting && !is_waiting {
            self.woken.notify_one();
        }
        is_waiting
    }
}

/// The waiters of one partition.
#[derive(Debug, Default)]
pub struct Waiters {
    registered: Mutex<Vec<(Arc<Waiter>, usize)>>,
    revision: AtomicU64,
}

/// Removes a waiter when its wait ends or is cancelled.
struct Registration<'a>(&'a Waiters, Arc<Waiter>);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.remove(&self.1);
    }
}

impl Waiters {
    fn lock(&self) -> MutexGuard<'_, Vec<(Arc<Waiter>, usize)>> {
        self.registered.lock().unpoisoned()
    }

    /// The current revision. A fetch takes it before a read, to detect changes before it registers.
    pub fn revision(&self) -> Revision {
        Revision(self.revision.load(Ordering::SeqCst))
    }

    /// Waits for more records or for the replica to close, unless the revision is outdated.
    pub async fn changed_since(&self, revision: Revision) {
        let registration = Registration(self, Arc::default());
        let waiter = &registration.1;
        waiter.begin_wait(Isolation::ReadUncommitted, 1);
        self.add(waiter, 0);
        if self.revision() == revision {
            waiter.woken().await;
        }
    }

    /// Notifies the waiters that more bytes are readable.
    pub(crate) fn notify(&self, new: NewBytes) {
        let mut registered = self.lock();
        self.revision.fetch_add(1, Ordering::SeqCst);
        registered.retain(|(waiter, place)| waiter.notify(*place, new));
    }

    /// Marks the partition as changed, without waking a fetch.
    pub(crate) fn mark_changed(&self) {
        self.notify(NewBytes::default());
    }

    /// Wakes all waiting fetches, for example after a leader change.
    pub(crate) fn wake_all(&self) {
        self.notify(NewBytes::ENOUGH);
    }

    /// Registers a waiter's slot, unless it is already registered.
    pub(crate) fn add(&self, waiter: &Arc<Waiter>, place: usize) {
        let mut registered = self.lock();
        if !std::mem::replace(&mut waiter.lock().place(place).is_registered, true) {
            registered.push((Arc::clone(waiter), place));
        }
    }

    /// Ends all registrations of a waiter. A request can list a partition more than once.
    pub(crate) fn remove(&self, waiter: &Arc<Waiter>) {
        let mut registered = self.lock();
        for (_, place) in registered.extract_if(.., |(other, _)| Arc::ptr_eq(other, waiter)) {
            waiter.unregistered(place);
        }
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.lock().len()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn changed(waiter: &Waiter) -> Vec<usize> {
        let mut places = Vec::new();
        waiter.take_changed(&mut places);
        places
    }

    #[test]
    fn an_abandoned_fetch_session_gets_only_one_notification_from_a_partition() {
        let (waiters, waiter) = (Waiters::default(), Arc::default());
        waiters.add(&waiter, 7);
        waiters.add(&waiter, 7);
        assert_eq!(waiters.len(), 1);
        waiters.mark_changed();
        assert_eq!((waiters.len(), changed(&waiter)), (0, vec![7]));
        waiters.mark_changed();
        assert_eq!(changed(&waiter), [0; 0]);
    }

    #[test]
    fn a_waiter_misses_no_wakeup_and_is_unregistered_on_drop() {
        let waiters = Waiters::default();
        let revision = waiters.revision();
        assert!(waiters.changed_since(revision).now_or_never().is_none());
        assert_eq!(waiters.len(), 0);
        let mut wait = Box::pin(waiters.changed_since(revision));
        assert!((&mut wait).now_or_never().is_none());
        waiters.wake_all();
        assert!(wait.now_or_never().is_some());
        assert!(waiters.changed_since(revision).now_or_never().is_some());
    }

    #[test]
    fn a_change_without_new_bytes_marks_a_waiter_without_waking_it() {
        let (waiters, waiter) = (Waiters::default(), Arc::default());
        waiters.add(&waiter, 0);
        waiter.begin_wait(Isolation::ReadUncommitted, 1);
        let mut wait = Box::pin(waiter.woken());
        assert!((&mut wait).now_or_never().is_none());
        waiters.mark_changed();
        assert!((&mut wait).now_or_never().is_none());
        waiters.wake_all();
        assert!(wait.now_or_never().is_some());
        assert_eq!(changed(&waiter), [0]);
    }
}
