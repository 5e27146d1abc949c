//! Rebuilds the replicas that differ from the majority.
//!
//! A replica that applied a wrong entry may also have wrong offsets, indexes, producer state and
//! compacted records, so it is replaced as a whole, by two ordinary reassignments. The first
//! removes the minority, whose brokers then delete their data. The second adds those brokers again,
//! and they replicate the log from the leader, which now belongs to the majority. The partition
//! stays available.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail};
use drave_api::verify::Response;
use tokio::time::{Instant, sleep};

use super::check::{Checked, check};
use super::client::{Assignment, Client, POLL_INTERVAL};
use super::compare::{NoSafeSource, repair_sources};
use crate::inspect::reassignment_progress;
use crate::operate::reassignments::{Author, begin_planned, broker_ids};

/// Why a repair is not attempted. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// No replicas qualify as the source of the repair.
    #[error(transparent)]
    NoSafeSource(#[from] NoSafeSource),
    /// The replica on this broker was not fully compared.
    #[error("the replica on broker {0} could not be compared")]
    Unverified(i32),
    /// This broker's disk is full.
    #[error("the disk of broker {0} is full: free space first")]
    DiskFull(i32),
    /// The partition was reassigned after the comparison, or is being reassigned.
    #[error("the partition was reassigned or is being reassigned: run the command again later")]
    Reassigned,
}

/// A repair that a comparison has shown to be safe.
pub struct Plan {
    assignment: Assignment,
    /// The intact replicas, which are kept.
    majority: Vec<i32>,
    /// The replicas that are rebuilt.
    pub minority: Vec<i32>,
}

impl Plan {
    /// Plans to rebuild the minority from the majority, or returns why that is unsafe.
    pub fn of(checked: &Checked) -> Result<Plan, Refusal> {
        let assignment = checked.assignment.clone();
        let majority = repair_sources(&assignment.replicas, &checked.differences)?;
        // An unverified replica could become the leader and replicate bad data to the new replicas.
        if let Some(broker) = checked.unverified.keys().next() {
            return Err(Refusal::Unverified(*broker));
        }
        // Every write needs the whole majority until the new replicas have caught up.
        if let Some(broker) = checked.full_broker {
            return Err(Refusal::DiskFull(broker));
        }
        let mut minority = assignment.replicas.clone();
        minority.retain(|broker| !majority.contains(broker));
        Ok(Plan {
            assignment,
            majority,
            minority,
        })
    }

    /// The command that restores the replication factor after an interrupted repair.
    pub fn restore_command(&self) -> String {
        let Assignment {
            topic,
            partition,
            replicas,
            ..
        } = &self.assignment;
        let replicas: Vec<String> = replicas.iter().map(i32::to_string).collect();
        let replicas = replicas.join(",");
        format!("drave topic reassign {topic} --partitions {partition} --replicas {replicas}")
    }

    /// Rebuilds the minority and compares the replicas again.
    pub async fn run(&self, client: &Client<'_>) -> anyhow::Result<()> {
        let assignment = &self.assignment;
        let is_unchanged = client.refresh(assignment).await?.as_ref() == Some(assignment);
        if !is_unchanged || self.is_reassigning(client).await? {
            bail!(Refusal::Reassigned);
        }
        let removed = self.remove_minority(client).await;
        if removed.as_ref().is_err_and(|error| error.is::<Refusal>()) {
            return removed;
        }
        let is_refused = removed.is_err()
            && matches!(self.is_reassigning(client).await, Ok(false))
            && matches!(client.refresh(assignment).await, Ok(Some(now)) if now == *assignment);
        if !is_refused {
            // This also runs after a failure, which must not leave the partition with fewer
            // replicas.
            let restored = self
                .reassign(client, &self.majority, &assignment.replicas)
                .await;
            let command = self.restore_command();
            restored.with_context(|| format!("can't add the replicas again; run `{command}`"))?;
        }
        removed?;
        // There is no timeout, because copying a large partition can take arbitrarily long.
        self.wait_reassigned(client, Duration::MAX).await?;
        let Some(checked) = check(client, assignment.clone()).await? else {
            bail!("the topic was deleted during the repair");
        };
        let is_restored = |broker| checked.assignment.replicas.contains(broker);
        if !assignment.replicas.iter().all(is_restored) {
            let command = self.restore_command();
            bail!("the reassignment that adds the replicas again was cancelled; run `{command}`");
        }
        if let Some((broker, reason)) = checked.unverified.first_key_value() {
            bail!("broker {broker} could not be compared after the rebuild: {reason}");
        }
        if let Some(difference) = checked.differences.first() {
            bail!(
                "broker {} still differs after the rebuild",
                difference.broker
            );
        }
        Ok(())
    }

    /// Returns when the minority's brokers have deleted their data. A broker that is assigned the
    /// partition again before that would reuse its log.
    async fn remove_minority(&self, client: &Client<'_>) -> anyhow::Result<()> {
        self.reassign(client, &self.assignment.replicas, &self.majority)
            .await?;
        self.wait_reassigned(client, client.timeout).await?;
        let started = Instant::now();
        for broker in &self.minority {
            let deleted = Response::Unassigned { has_data: false };
            while client.request(*broker, &self.assignment, None).await?? != deleted {
                if started.elapsed() >= client.timeout {
                    bail!("broker {broker} did not delete its replica in time");
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Fails unless the partition still has the `expected` replicas, so that the repair cannot undo
    /// another reassignment.
    async fn reassign(
        &self,
        client: &Client<'_>,
        expected: &[i32],
        replicas: &[i32],
    ) -> anyhow::Result<()> {
        let Assignment {
            topic,
            topic_id,
            partition,
            ..
        } = &self.assignment;
        let placements = BTreeMap::from([(*partition, Some(replicas.to_vec()))]);
        let wanted = BTreeMap::from([(topic.as_str(), placements)]);
        let expected = BTreeMap::from([((*topic_id, *partition), broker_ids(expected))]);
        let outdated = begin_planned(client.cluster, &wanted, Author::Operator, expected).await?;
        if !outdated.is_empty() {
            bail!(Refusal::Reassigned);
        }
        Ok(())
    }

    async fn is_reassigning(&self, client: &Client<'_>) -> anyhow::Result<bool> {
        let moving =
            reassignment_progress::of_topic(client.cluster, &self.assignment.topic).await?;
        Ok((moving.iter()).any(|it| it.partition == self.assignment.partition))
    }

    async fn wait_reassigned(&self, client: &Client<'_>, timeout: Duration) -> anyhow::Result<()> {
        let started = Instant::now();
        while self.is_reassigning(client).await? {
            if started.elapsed() >= timeout {
                bail!("the reassignment did not finish in time");
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
