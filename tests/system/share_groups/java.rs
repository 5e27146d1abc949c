//! Members of a share group in Kafka's Java client: tests/compat/java/ShareMembers.java.

use std::collections::{BTreeMap, BTreeSet};

use crate::java_members;

/// The state that the members have reported.
#[derive(Clone, Debug, Default)]
pub(crate) struct Seen {
    /// Delivery counts of each value, in order of arrival.
    pub deliveries: BTreeMap<String, Vec<u16>>,
    /// Values whose acceptance is committed.
    pub accepted: BTreeSet<String>,
    /// Errors of rejected acknowledgements.
    pub refused: Vec<String>,
    /// Members that have received records.
    pub busy: BTreeSet<String>,
    /// Reported failures.
    failures: Vec<String>,
}

impl java_members::Seen for Seen {
    fn failures(&self) -> &[String] {
        &self.failures
    }

    fn take(&mut self, line: &str) {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            [member, "got", _, _, deliveries, value] => {
                if self.accepted.contains(value) {
                    self.failures
                        .push(format!("came after it was accepted: {line}"));
                }
                let deliveries = deliveries.parse().expect("a number");
                let all = self.deliveries.entry(value.to_owned()).or_default();
                all.push(deliveries);
                self.busy.insert(member.to_owned());
            }
            [_, "accepted", _, _, value] => drop(self.accepted.insert(value.to_owned())),
            [_, "refused", ..] => self.refused.push(line.to_owned()),
            [_, "failed", ..] => self.failures.push(line.to_owned()),
            _ => {}
        }
    }
}

pub(crate) type Members = java_members::Members<Seen>;

/// Starts a process without members.
pub(crate) fn start(bootstrap: &str, topic: &str, group: &str) -> Members {
    Members::start_kind("share-members", bootstrap, topic, group)
}
