//! The faults of a scenario, and the circumstances that limit what it proves.

use serde::{Deserialize, Serialize};

/// An injected fault.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Fault {
    /// Description, such as `kill -9 of broker 2`.
    pub name: String,
    /// When the fault began.
    pub from_us: u64,
    /// When the fault was repaired and the replicas were in sync again.
    pub until_us: u64,
    /// The brokers on which an effect was observed.
    pub victims: Vec<u32>,
    /// The observed effect, such as `broker 2 stopped responding`.
    pub effect: Option<String>,
    /// The partitions that the victims led; `None` if unknown.
    pub led: Option<Vec<u32>>,
}

impl Fault {
    /// Whether the fault was in effect at any time of this interval.
    pub fn overlaps(&self, from_us: u64, until_us: u64) -> bool {
        self.from_us <= until_us && from_us <= self.until_us
    }

    /// Whether the fault can have caused a failover of this partition.
    pub fn hit_leader_of(&self, partition: u32) -> bool {
        self.led.as_ref().is_none_or(|led| led.contains(&partition))
    }
}

/// A circumstance that makes a scenario inconclusive, unless it has a violation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Doubt {
    /// What happened.
    pub reason: String,
    /// What this circumstance can cause on a correct cluster.
    pub explains: Explains,
}

/// Symptoms that are no violations. Lost, repeated and reordered records always are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Explains {
    /// No symptom.
    Nothing,
    /// Consumers read records late.
    LateReads,
    /// Consumers read records late, and final reads fail.
    FailedReads,
}

impl Doubt {
    pub(crate) fn new(reason: &str, explains: Explains) -> Doubt {
        Doubt {
            reason: reason.to_owned(),
            explains,
        }
    }
}
