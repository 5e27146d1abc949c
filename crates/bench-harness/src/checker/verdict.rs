//! The findings of the checker.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::kinds::FindingKind;
use super::sample::{Sample, Subject};
use crate::history::Timing;

/// Maximum number of samples in a finding.
pub const SAMPLES_MAX: usize = 5;

/// The checker's findings for one history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// Violated guarantees, one finding for each kind.
    pub violations: Vec<Finding>,
    /// The operations behind the samples of the violations, where the checker knows them.
    #[serde(default)]
    pub proofs: Vec<Proof>,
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

    /// The proof of a violation's sample, given by its position.
    pub fn proof(&self, kind: FindingKind, sample: usize) -> Option<&Proof> {
        let mut proofs = self.proofs.iter();
        proofs.find(|it| it.kind == kind && it.sample == sample)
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

/// The few operations that prove one occurrence of a violation, and the faults around them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    /// Kind of the violation.
    pub kind: FindingKind,
    /// Position of the occurrence in [`Finding::samples`].
    pub sample: usize,
    /// In order of time.
    pub events: Vec<Event>,
}

/// A step of a [`Proof`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// `None` for a final read, which follows all other events.
    pub at_us: Option<u64>,
    /// What happened.
    pub text: String,
    /// The broker that responded, if the history has it.
    pub broker: Option<i32>,
    /// Whether this is the start or the end of a fault.
    pub is_fault: bool,
}

/// Whether the tested system promises that an anomaly does not occur.
type IsPromised = bool;

#[derive(Debug, Default)]
pub(crate) struct Findings(BTreeMap<(IsPromised, FindingKind), Occurrences>);

#[derive(Debug, Default)]
struct Occurrences {
    count: u64,
    samples: Vec<Sample>,
}

impl Findings {
    /// Counts a violation; `sample` is only called for the first [`SAMPLES_MAX`].
    pub(crate) fn violation<S: Into<Sample>>(
        &mut self,
        kind: FindingKind,
        sample: impl FnOnce() -> S,
    ) {
        self.add(kind, true, sample);
    }

    /// Counts an anomaly as a violation if the cluster `promised` to prevent it, and otherwise as
    /// tolerated.
    pub(super) fn add<S: Into<Sample>>(
        &mut self,
        kind: FindingKind,
        promised: IsPromised,
        sample: impl FnOnce() -> S,
    ) {
        let occurrences = self.0.entry((promised, kind)).or_default();
        occurrences.count += 1;
        if occurrences.samples.len() < SAMPLES_MAX {
            occurrences.samples.push(sample().into());
        }
    }

    /// Forgets the violations of this kind.
    pub(super) fn excuse(&mut self, kind: FindingKind) {
        self.0.remove(&(true, kind));
    }

    /// Returns a proof for each sample of a violation for which `events_of` finds any events.
    pub(super) fn proofs(&self, events_of: impl Fn(&[Subject]) -> Vec<Event>) -> Vec<Proof> {
        let mut proofs = Vec::new();
        for (&(is_promised, kind), occurrences) in &self.0 {
            if !is_promised {
                continue;
            }
            for (sample, occurrence) in occurrences.samples.iter().enumerate() {
                let events = events_of(&occurrence.subjects);
                if !events.is_empty() {
                    proofs.push(Proof {
                        kind,
                        sample,
                        events,
                    });
                }
            }
        }
        proofs
    }

    /// Returns the findings in the order of [`FindingKind`].
    pub(crate) fn verdict(self, counts: Counts) -> Verdict {
        let mut verdict = Verdict {
            counts,
            ..Verdict::default()
        };
        for ((is_promised, kind), occurrences) in self.0 {
            let samples = occurrences.samples.into_iter().map(|it| it.text);
            let finding = Finding {
                kind,
                count: occurrences.count,
                samples: samples.collect(),
            };
            if is_promised {
                verdict.violations.push(finding);
            } else {
                verdict.tolerated.push(finding);
            }
        }
        verdict
    }
}
