//! The findings of the checker.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::kinds::FindingKind;
use crate::history::Timing;

/// Maximum number of samples in a finding.
pub const SAMPLES_MAX: usize = 5;

/// The checker's findings for one history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// Violated guarantees, one finding for each kind.
    pub violations: Vec<Finding>,
    /// Anomalies that violate no guarantee.
    pub tolerated: Vec<Finding>,
    /// Reasons why the absence of violations proves too little.
    #[serde(default)]
    pub inconclusive: Vec<String>,
    /// The measurement for each availability bound, whether exceeded or not.
    #[serde(default)]
    pub bounds: Vec<Timing>,
    /// Size of the history.
    pub counts: Counts,
}

impl Verdict {
    /// Whether there are no violations.
    pub fn is_clean(&self) -> bool {
        self.violations.is_empty()
    }
}

/// Number of records, transactions and operations in a history. Each record counts once; only the
/// `ageing` scenario counts a record each time it is read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Records that producers sent.
    pub sent: u64,
    /// Records that were acknowledged.
    pub acknowledged: u64,
    /// Records whose send failed.
    pub given_up: u64,
    /// Records in at least one final read.
    pub read_back: u64,
    /// Acknowledged records in no final read, whose transaction is not known to be committed.
    #[serde(default)]
    pub absent_uncommitted: u64,
    /// Other acknowledged records in no final read, which compaction may have removed.
    #[serde(default)]
    pub absent_cleaned: u64,
    /// All other acknowledged records in no final read.
    #[serde(default)]
    pub absent_unexplained: u64,
    /// Records that at least one consumer read during the faults.
    pub seen_live: u64,
    /// Transactions with a confirmed commit.
    pub transactions_committed: u64,
    /// Transactions that were aborted.
    pub transactions_aborted: u64,
    /// Transactions with a commit that was not confirmed.
    pub transactions_unknown: u64,
    /// Deliveries to a share group with a delivery count of 1.
    #[serde(default)]
    pub shared: u64,
    /// All other deliveries to a share group.
    #[serde(default)]
    pub shared_again: u64,
    /// Operations on topics and committed offsets.
    #[serde(default)]
    pub operations: u64,
    /// Operations without a result.
    #[serde(default)]
    pub operations_unknown: u64,
}

impl Counts {
    /// Number of transactions.
    pub fn transactions(&self) -> u64 {
        self.transactions_committed + self.transactions_aborted + self.transactions_unknown
    }
}

/// All anomalies of one kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// Kind of the anomaly.
    pub kind: FindingKind,
    /// Number of occurrences; the unit depends on the kind.
    pub count: u64,
    /// Descriptions of the first [`SAMPLES_MAX`] occurrences.
    pub samples: Vec<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Findings(BTreeMap<(bool, FindingKind), Finding>);

impl Findings {
    /// Counts a violation; `sample` is only called for the first [`SAMPLES_MAX`].
    pub(crate) fn violation(&mut self, kind: FindingKind, sample: impl FnOnce() -> String) {
        self.add(kind, true, sample);
    }

    /// Counts an anomaly as a violation if the cluster `promised` to prevent it, and otherwise as
    /// tolerated.
    pub(super) fn add(
        &mut self,
        kind: FindingKind,
        promised: bool,
        sample: impl FnOnce() -> String,
    ) {
        let finding = self.0.entry((promised, kind)).or_insert(Finding {
            kind,
            count: 0,
            samples: Vec::new(),
        });
        finding.count += 1;
        if finding.samples.len() < SAMPLES_MAX {
            finding.samples.push(sample());
        }
    }

    /// Returns the findings in the order of [`FindingKind`].
    pub(crate) fn verdict(self, counts: Counts) -> Verdict {
        let (violations, tolerated): (Vec<_>, Vec<_>) =
            (self.0.into_iter()).partition(|((promised, _), _)| *promised);
        let findings = |pairs: Vec<(_, Finding)>| pairs.into_iter().map(|(_, it)| it).collect();
        Verdict {
            violations: findings(violations),
            tolerated: findings(tolerated),
            counts,
            ..Verdict::default()
        }
    }
}
