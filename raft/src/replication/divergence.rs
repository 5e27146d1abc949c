//! Detects divergence: checks that a leader has every entry that this replica knows to be
//! committed.
//!
//! Raft's Leader Completeness Property normally guarantees this. However, a disk that was restored
//! from a backup has lost votes and acknowledged entries, and may have helped to elect a leader
//! that lacks committed entries. openraft trusts such a leader and truncates the conflicting
//! entries. The committed history of a cluster can change only when a process starts. After each
//! start of this node or of a peer, a replica therefore compares its log with the leader's before
//! it accepts any data from that leader.
//!
//! Terms alone do not distinguish two logs. A restored cluster continues from the term in its
//! backup, and may reuse a term that had another leader in the lost history. The last committed
//! command is therefore compared too.
//!
//! A second leader in the replica's current term is a divergence even if the committed entries are
//! equal. openraft would reject that leader for the whole term, and their other entries of the term
//! could differ under the same log id.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use drave_storage::{Entry, GroupId, SharedLog, SharedStore, Unpoisoned};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::limits::OFFLINE_READ_BYTES_MAX;
use crate::log::error::LogError;
use crate::log::term_history::TermHistory;
use crate::machine::state_machine::COMMAND_TAG_MIN;
use crate::openraft::storage::LogStorage;
use crate::recovery::restoration;
use crate::types::ReplicaId;

/// Entries searched for a command, backwards from the last committed entry. Each election and
/// each wake of a parked leader appends an entry that is not a command.
const LAST_ENTRIES: u64 = 1 << 12;

/// Committed entries that the leader of their group lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Divergence {
    /// The group.
    pub group: GroupId,
    /// The group's leader.
    pub leader: ReplicaId,
    /// Index of the first entry that the leader lacks, or of the first entry that can be compared.
    pub from: u64,
    /// Index after the last entry that is known to be committed here.
    pub end: u64,
}

/// The result of comparing the committed history of groups with their leaders' history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryComparison {
    /// The committed entries that leaders lack.
    pub lost: Vec<Divergence>,
    /// The number of groups that could not be compared because they have no live leader.
    pub leaderless: usize,
}

/// Distinguishes a command from a different command at the same index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fingerprint {
    pub(crate) index: u64,
    term: u64,
    stamp: i64,
    checksum: u32,
}

impl From<&Entry> for Fingerprint {
    fn from(entry: &Entry) -> Fingerprint {
        Fingerprint {
            index: entry.index,
            term: entry.term,
            stamp: entry.stamp,
            checksum: entry.checksum,
        }
    }
}

/// The history that a leader reports to a replica.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LeaderHistory {
    pub(crate) term_history: TermHistory,
    /// The fingerprint of the requested entry.
    pub(crate) command: Option<Fingerprint>,
}

/// The committed history of a log.
pub(crate) struct Committed {
    /// Index after the last entry that is known to be committed.
    pub(crate) end: u64,
    pub(crate) term_history: TermHistory,
    /// The last committed command, if the backward search has found one.
    pub(crate) command: Option<Fingerprint>,
}

impl Committed {
    /// Reads the committed history of a log in the store, whether its group is open or not. Blocks.
    pub(crate) fn read(store: &SharedStore, group: GroupId) -> Result<Committed, LogError> {
        let log = store.log(group)?;
        let end = restoration::committed_end(&log)?;
        Ok(Committed {
            end,
            term_history: TermHistory::read(&log, &log.state())?,
            command: last_command(&log, end).as_ref().map(Fingerprint::from),
        })
    }

    /// Returns the first entry that `leader` lacks, if any.
    pub(crate) fn lost(&self, leader: &LeaderHistory) -> Option<u64> {
        let fork = self.term_history.fork(&leader.term_history)?;
        // A reused term can precede the first difference of the terms.
        let reused = (self.command.zip(leader.command))
            .filter(|(here, there)| here.term == there.term && here != there)
            .map(|(here, _)| (self.term_history.term_start(here.index)).unwrap_or(here.index));
        let first = reused.map_or(fork, |start| start.min(fork));
        (first < self.end).then_some(first)
    }
}

/// Returns the last readable command among the `LAST_ENTRIES` entries before `end`. Blocks.
fn last_command(log: &SharedLog, end: u64) -> Option<Entry> {
    let first = end
        .saturating_sub(LAST_ENTRIES)
        .max(log.state().first_index());
    let mut entries = (first..end).rev().map(|index| entry_at(log, index));
    entries.find_map(|entry| entry.filter(|entry| entry.tag >= COMMAND_TAG_MIN))
}

/// Reads an entry. Blocks.
pub(crate) fn entry_at(log: &SharedLog, index: u64) -> Option<Entry> {
    let read = log.read(index, index + 1, OFFLINE_READ_BYTES_MAX).ok()?;
    read.into_iter().find(|entry| entry.index == index)
}

/// The state of the divergence checks for all groups of a node.
pub(crate) struct NodeHistories {
    /// The number of process starts that this node has seen, including its own.
    starts: AtomicU64,
    /// Incarnation of each peer's process.
    peers: Mutex<HashMap<ReplicaId, u64>>,
    lost: watch::Sender<Vec<Divergence>>,
}

impl Default for NodeHistories {
    fn default() -> NodeHistories {
        NodeHistories {
            starts: AtomicU64::new(1),
            peers: Mutex::default(),
            lost: watch::Sender::default(),
        }
    }
}

impl NodeHistories {
    /// Records that a peer is up, possibly with a new process.
    pub(crate) fn peer_up(&self, peer: ReplicaId, incarnation: u64) {
        let before = self.peers.lock().unpoisoned().insert(peer, incarnation);
        if before != Some(incarnation) {
            self.starts.fetch_add(1, Ordering::AcqRel);
        }
    }

    pub(crate) fn watch_lost(&self) -> watch::Receiver<Vec<Divergence>> {
        self.lost.subscribe()
    }
}

/// The state of the divergence check for one replica.
pub(crate) struct ReplicaHistory {
    log: LogStorage,
    node: Arc<NodeHistories>,
    /// The value of [`NodeHistories::starts`] at the last comparison.
    compared: AtomicU64,
    /// Whether the leader lacks committed entries. No more data is accepted from it then.
    is_lost: AtomicBool,
}

impl ReplicaHistory {
    pub(crate) fn new(log: LogStorage, node: Arc<NodeHistories>) -> ReplicaHistory {
        ReplicaHistory {
            log,
            node,
            compared: AtomicU64::new(0),
            is_lost: AtomicBool::new(false),
        }
    }

    pub(crate) fn term_history(&self) -> TermHistory {
        self.log.committed().1
    }

    /// The number of process starts that this node has seen.
    pub(crate) fn starts(&self) -> u64 {
        self.node.starts.load(Ordering::Acquire)
    }

    /// Records that the history matched the leader's after `starts` process starts.
    pub(crate) fn set_compared(&self, starts: u64) {
        self.compared.store(starts, Ordering::Release);
    }

    /// Whether a leader lacked committed entries.
    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Acquire)
    }

    /// Records that the leader lacks committed entries. Returns `false` if that was already known.
    pub(crate) fn set_lost(&self, lost: Divergence) -> bool {
        let is_new = !self.is_lost.swap(true, Ordering::AcqRel);
        if is_new {
            self.node.lost.send_modify(|all| all.push(lost));
        }
        is_new
    }

    /// Whether the leader's entries may be accepted without another comparison.
    pub(crate) fn is_compared(&self) -> bool {
        self.compared.load(Ordering::Acquire) == self.starts()
    }

    /// Reads the committed history of the log.
    pub(crate) async fn committed(&self) -> std::io::Result<Committed> {
        let (end, term_history) = self.log.committed();
        let command = self
            .log
            .read_stored(move |log| last_command(log, end))
            .await?;
        Ok(Committed {
            end,
            term_history,
            command: command.as_ref().map(Fingerprint::from),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(terms: &[u64]) -> TermHistory {
        let mut log = TermHistory::default();
        log.append((0..).zip(terms.iter().copied()));
        log
    }

    fn fingerprint(index: u64, term: u64, stamp: i64) -> Option<Fingerprint> {
        Some(Fingerprint {
            index,
            term,
            stamp,
            checksum: 9,
        })
    }

    #[test]
    fn divergence_starts_at_the_first_committed_entry_that_the_leader_lacks() {
        let here = Committed {
            end: 4,
            term_history: log(&[1, 1, 2, 2, 2]),
            command: fingerprint(3, 2, 70),
        };
        let lost = |terms: &[u64], command| {
            let term_history = log(terms);
            here.lost(&LeaderHistory {
                term_history,
                command,
            })
        };
        assert_eq!(lost(&[1, 1, 2, 2, 3], fingerprint(3, 2, 70)), None);
        assert_eq!(lost(&[1, 1, 2, 3], fingerprint(3, 3, 80)), Some(3));
        assert_eq!(lost(&[1, 1], None), Some(2));
        let other = fingerprint(3, 2, 80);
        assert_eq!(
            lost(&[1, 1, 2, 2, 3], other),
            Some(2),
            "another leader of term 2"
        );
        assert_eq!(lost(&[1, 1, 2, 2, 3], None), None, "no fingerprint");
    }

    #[test]
    fn a_later_election_does_not_hide_the_commands_of_a_reused_term() {
        let here = Committed {
            end: 5,
            term_history: log(&[1, 1, 2, 2, 3]),
            command: fingerprint(3, 2, 70),
        };
        let leader = LeaderHistory {
            term_history: log(&[1, 1, 2, 2]),
            command: fingerprint(3, 2, 80),
        };
        assert_eq!(here.lost(&leader), Some(2));
    }

    #[test]
    fn each_new_incarnation_of_a_peer_counts_as_a_process_start() {
        let (histories, peer) = (NodeHistories::default(), ReplicaId::default());
        let starts = |incarnation| {
            histories.peer_up(peer, incarnation);
            histories.starts.load(Ordering::Acquire)
        };
        assert_eq!([5, 5, 6].map(starts), [2, 2, 3]);
    }
}
