//! [`Confirmations`]: which followers have accepted a heartbeat that was sent after a read barrier
//! began.
//!
//! openraft's own check is not enough. openraft credits an acknowledgement with the send time of
//! the newest request that ends with the same entry. A delayed response can therefore confirm a
//! leader that has since been deposed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

use crate::types::ReplicaId;

/// A leader's term, and the number of read barriers that had begun at some point in that term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Round {
    term: u64,
    barriers: u64,
}

/// Tracks the latest round that each follower has confirmed to this replica.
#[derive(Default)]
pub(crate) struct Confirmations {
    barriers: AtomicU64,
    accepted: watch::Sender<BTreeMap<ReplicaId, Round>>,
}

impl Confirmations {
    pub(crate) fn begin(&self, term: u64) -> Round {
        let barriers = self.barriers.fetch_add(1, Ordering::SeqCst) + 1;
        Round { term, barriers }
    }

    /// The round of a heartbeat that is about to be sent.
    pub(crate) fn current(&self, term: u64) -> Round {
        let barriers = self.barriers.load(Ordering::SeqCst);
        Round { term, barriers }
    }

    pub(crate) fn accepted(&self, follower: ReplicaId, round: Round) {
        self.accepted.send_modify(|accepted| {
            let known = accepted.entry(follower).or_insert(round);
            *known = round.max(*known);
        });
    }

    /// Waits until a majority of each set of voters has confirmed the barrier of `leader`.
    pub(crate) async fn wait(&self, round: Round, leader: ReplicaId, sets: &[BTreeSet<ReplicaId>]) {
        let confirms = |it: &Round| it.term == round.term && it.barriers >= round.barriers;
        let mut accepted = self.accepted.subscribe();
        let confirmed = accepted.wait_for(|accepted| {
            let counts = |it: &&ReplicaId| **it == leader || accepted.get(it).is_some_and(confirms);
            (sets.iter()).all(|voters| voters.iter().filter(counts).count() > voters.len() / 2)
        });
        // This cannot fail, because `self` owns the sender.
        drop(confirmed.await);
    }
}
