//! The state that the scenario's writers and readers share: the ledgers and the findings.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::ledger::Ledger;
use super::topics::Workload;
use crate::checker::{Counts, FindingKind, Findings};
use crate::durability::clock::Clock;
use crate::durability::producers::Counters;
use crate::history::Write;
use crate::poison::Unpoisoned;

/// A topic with the ledgers of its partitions.
#[derive(Debug)]
pub(super) struct Topic {
    pub(super) name: String,
    pub(super) workload: Workload,
    pub(super) ledgers: Vec<Mutex<Ledger>>,
}

/// Results so far. If both locks are needed, lock the ledger first.
#[derive(Debug, Default)]
pub(super) struct Results {
    pub(super) findings: Findings,
    pub(super) counts: Counts,
    /// Writes to the topic from which availability is measured.
    pub(super) steady_writes: Vec<Write>,
    /// All topics, including the deleted ones.
    pub(super) topics: Vec<Arc<Topic>>,
    pub(super) config_changes: u64,
    pub(super) record_deletions: u64,
    pub(super) topic_deletions: u64,
    /// Checked records that were below the broker's local log start offset, by workload.
    pub(super) remote_reads: BTreeMap<&'static str, u64>,
    /// Whether any work has stalled, which ends the run.
    pub(super) has_stalled: bool,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) clock: Clock,
    pub(super) counters: Arc<Counters>,
    pub(super) results: Mutex<Results>,
}

impl State {
    /// See [`Findings::violation`].
    pub(super) fn violation(&self, kind: FindingKind, sample: impl FnOnce() -> String) {
        let mut results = self.results.lock().unpoisoned();
        results.findings.violation(kind, sample);
    }

    /// Reports work that failed or did not complete within its time limit.
    pub(super) fn stalled(&self, what: &str, error: &anyhow::Error) {
        let seconds = self.clock.now_us() / 1_000_000;
        let mut results = self.results.lock().unpoisoned();
        results.has_stalled = true;
        let sample = || format!("{what}, after {seconds} s: {error:#}");
        results.findings.violation(FindingKind::Stalled, sample);
    }
}
