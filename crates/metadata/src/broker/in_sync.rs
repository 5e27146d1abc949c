//! Distributes the in-sync replica sets (ISR), so that every broker reports the same ISR.
//!
//! Only a partition's leader can determine the ISR ([`crate::broker::follower_lag`]), but
//! clients query any broker. Each broker therefore sends the state of the groups that it leads to
//! all other brokers whenever that state changes.
//!
//! A replica is out of sync until its leader has reported on it. A rolling restart waits for a full
//! ISR, so a live process with an empty disk must not count as in sync.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use drave_primitives::CollectTree;
use drave_raft::{CallError, GroupId, PeerStatus, RaftNode, ReplicaId};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::Metadata;
use crate::peer_calls::{self, PeerRequest, Service, peer_request};

/// Timeout of an ISR report. A broker that misses a report receives it again at the next check.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// A broker's ISR findings for the groups that it leads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Findings {
    /// The live brokers with their directories. Replicas on other directories were not checked.
    pub nodes: BTreeSet<ReplicaId>,
    /// Replicas that are dead, behind, or not voters yet, by group.
    pub out_of_sync: BTreeSet<(u64, ReplicaId)>,
    /// The replicas that a reassignment adds and that have caught up, whether they vote or not.
    /// Only [`AddingReport`] transmits this field.
    #[serde(skip)]
    pub caught_up: BTreeSet<(u64, ReplicaId)>,
}

impl Findings {
    fn is_live(&self, replica: ReplicaId) -> bool {
        self.nodes.iter().any(|node| replica.is_on(*node))
    }

    fn has_in_sync(&self, group: GroupId, replica: ReplicaId) -> bool {
        self.is_live(replica) && !self.out_of_sync.contains(&(group.0, replica))
    }
}

/// A broker's report of its findings. Sent between brokers.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct IsrReport {
    /// Sequence number within the sending process, so that a late, older report is ignored.
    number: u64,
    findings: Findings,
}

/// A report with [`Findings::caught_up`]. Sent between brokers.
#[derive(Serialize, Deserialize)]
struct AddingReport {
    report: IsrReport,
    caught_up: BTreeSet<(u64, ReplicaId)>,
}

impl From<AddingReport> for IsrReport {
    fn from(mut message: AddingReport) -> IsrReport {
        message.report.findings.caught_up = message.caught_up;
        message.report
    }
}

impl AddingReport {
    /// Sends only the inner report if that is complete.
    async fn send(&self, raft: &RaftNode, broker: u32) -> Result<(), CallError> {
        if self.caught_up.is_empty() {
            peer_calls::notify(raft, broker, &self.report, CALL_TIMEOUT).await
        } else {
            peer_calls::notify(raft, broker, self, CALL_TIMEOUT).await
        }
    }
}

/// The findings of this broker and of the other brokers.
#[derive(Default)]
pub(crate) struct InSync {
    here: ArcSwap<Findings>,
    /// The out-of-sync replicas in `here`, except those that are only slow, or behind a new leader.
    lagging: ArcSwap<BTreeSet<(u64, ReplicaId)>>,
    /// The last report of each broker, with the sender's incarnation.
    reports: ArcSwap<BTreeMap<u32, (u64, Arc<IsrReport>)>>,
}

impl InSync {
    /// Whether a follower of a group that this broker leads is out of sync.
    pub(crate) fn is_behind(&self, group: GroupId, replica: ReplicaId) -> bool {
        self.here.load().out_of_sync.contains(&(group.0, replica))
    }

    /// Whether a follower of a group that this broker leads is known to lag. A follower that has
    /// not responded to its new leader yet is out of sync, but does not lag.
    pub(crate) fn lags(&self, group: GroupId, replica: ReplicaId) -> bool {
        self.lagging.load().contains(&(group.0, replica))
    }

    /// The out-of-sync replicas on live brokers, in the groups that this broker leads.
    pub(super) fn live_out_of_sync(&self) -> BTreeSet<(GroupId, ReplicaId)> {
        let findings = self.here.load();
        let all = findings.out_of_sync.iter();
        let live = all.filter(|(_, replica)| findings.is_live(*replica));
        live.map(|(group, replica)| (GroupId(*group), *replica))
            .collect_tree()
    }

    pub(super) fn set_lagging(&self, lagging: BTreeSet<(u64, ReplicaId)>) {
        self.lagging.store(Arc::new(lagging));
    }

    /// Whether no broker has found any replica out of sync.
    pub(crate) fn has_no_lagging_replica(&self) -> bool {
        let reports = self.reports.load();
        let mut findings = reports.values().map(|(_, report)| &report.findings);
        self.here.load().out_of_sync.is_empty() && findings.all(|it| it.out_of_sync.is_empty())
    }

    /// Whether another broker reported the replica as out of sync when that broker led the group.
    pub(crate) fn was_behind(&self, group: GroupId, replica: ReplicaId) -> bool {
        let reports = self.reports.load();
        let mut findings = reports.values().map(|(_, report)| &report.findings);
        findings.any(|findings| findings.out_of_sync.contains(&(group.0, replica)))
    }

    /// Whether a replica is in sync according to the group's leader.
    pub(crate) fn is_in_sync(
        &self,
        leader: &PeerStatus,
        group: GroupId,
        replica: ReplicaId,
    ) -> bool {
        replica.broker == leader.broker
            || self.has_reported(leader, |findings| findings.has_in_sync(group, replica))
    }

    /// Whether an adding replica has caught up, according to the group's leader. `here` is this
    /// broker's id.
    pub(crate) fn has_caught_up(
        &self,
        here: u32,
        leader: &PeerStatus,
        group: GroupId,
        replica: ReplicaId,
    ) -> bool {
        let is_listed = |findings: &Findings| findings.caught_up.contains(&(group.0, replica));
        if leader.broker == here {
            is_listed(&self.here.load())
        } else {
            self.has_reported(leader, is_listed)
        }
    }

    /// Whether the last report of a broker's current process meets the condition.
    fn has_reported(&self, broker: &PeerStatus, condition: impl Fn(&Findings) -> bool) -> bool {
        let reports = self.reports.load();
        let report = reports.get(&broker.broker);
        let report = report.filter(|(incarnation, _)| *incarnation == broker.incarnation);
        report.is_some_and(|(_, report)| condition(&report.findings))
    }

    fn receive(&self, broker: u32, incarnation: u64, report: IsrReport) {
        let report = Arc::new(report);
        self.reports.rcu(|before| {
            let mut all = BTreeMap::clone(before);
            let last = all.get(&broker);
            let is_late = last
                .is_some_and(|(known, last)| *known == incarnation && last.number >= report.number);
            if !is_late {
                all.insert(broker, (incarnation, report.clone()));
            }
            all
        });
    }
}

peer_request!(IsrReport, (), Service::InSync);

peer_request!(AddingReport, (), Service::InSyncAdding);

/// Registers the services that receive the findings of other brokers.
pub(crate) fn serve(metadata: &Arc<Metadata>) {
    serve_reports::<AddingReport>(metadata);
    serve_reports::<IsrReport>(metadata);
}

fn serve_reports<R: PeerRequest<Response = ()> + Into<IsrReport>>(metadata: &Arc<Metadata>) {
    metadata.serve(|metadata, from, report: R| async move {
        let peers = metadata.raft.peers();
        let sender = peers.iter().find(|peer| peer.broker == from.broker);
        if let Some(sender) = sender {
            (metadata.in_sync).receive(from.broker, sender.incarnation, report.into());
        }
    });
}

/// Publishes this broker's findings locally and to the other brokers.
#[derive(Default)]
pub(crate) struct IsrPublisher {
    number: u64,
    /// The number of the last report that each process has acknowledged.
    acked: BTreeMap<(u32, u64), u64>,
}

impl IsrPublisher {
    /// Sends the ISR state in `findings` to the live brokers that have not acknowledged it. `peers`
    /// must come from the same check, so that a restarted broker does not receive state that
    /// describes its previous process.
    pub(crate) async fn publish(
        &mut self,
        metadata: &Metadata,
        findings: Findings,
        peers: &[PeerStatus],
    ) {
        if **metadata.in_sync.here.load() != findings {
            metadata.in_sync.here.store(Arc::new(findings));
            self.number += 1;
        }
        let me = metadata.raft.replica().broker;
        let processes: BTreeSet<(u32, u64)> = (peers.iter())
            .filter(|peer| peer.alive && peer.broker != me)
            .map(|peer| (peer.broker, peer.incarnation))
            .collect_tree();
        self.acked.retain(|process, _| processes.contains(process));
        let has_acked = |process: &(u32, u64)| self.acked.get(process) == Some(&self.number);
        let uninformed: Vec<_> = (processes.into_iter())
            .filter(|process| !has_acked(process))
            .collect();
        if uninformed.is_empty() {
            return;
        }
        let mut findings = Findings::clone(&metadata.in_sync.here.load());
        let message = Arc::new(AddingReport {
            caught_up: std::mem::take(&mut findings.caught_up),
            report: IsrReport {
                number: self.number,
                findings,
            },
        });
        let mut calls = JoinSet::new();
        for process in uninformed {
            let (raft, message) = (metadata.raft.clone(), message.clone());
            calls.spawn(async move {
                let is_delivered = message.send(&raft, process.0).await.is_ok();
                is_delivered.then_some(process)
            });
        }
        for process in calls.join_all().await.into_iter().flatten() {
            self.acked.insert(process, self.number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::replacement::tests::{peer, replica};

    const GROUP: GroupId = GroupId(7);

    fn leader(incarnation: u64) -> PeerStatus {
        PeerStatus {
            incarnation,
            ..peer(replica(1, 1))
        }
    }

    fn isr_report(number: u64, out_of_sync: &[ReplicaId]) -> IsrReport {
        IsrReport {
            number,
            findings: Findings {
                nodes: [1, 2, 3].map(|broker| replica(broker, 1)).into(),
                out_of_sync: out_of_sync.iter().map(|it| (GROUP.0, *it)).collect(),
                caught_up: BTreeSet::new(),
            },
        }
    }

    #[test]
    fn a_replica_is_in_sync_only_if_its_leader_has_reported_on_it() {
        let known = InSync::default();
        let follower = replica(2, 1);
        let is_in_sync =
            |replica, incarnation| known.is_in_sync(&leader(incarnation), GROUP, replica);
        assert!(!is_in_sync(follower, 1), "the leader has not reported");
        assert!(is_in_sync(replica(1, 1), 1), "the leader itself");
        known.receive(1, 1, isr_report(1, &[]));
        assert!(is_in_sync(follower, 1));
        assert!(!is_in_sync(replica(2, 2), 1), "the follower has a new disk");
        assert!(!is_in_sync(follower, 2), "the leader has restarted");
        known.receive(1, 1, isr_report(3, &[follower]));
        known.receive(1, 1, isr_report(2, &[]));
        assert!(!is_in_sync(follower, 1), "the older message came later");
        assert!(known.was_behind(GROUP, follower));
        known.receive(1, 2, isr_report(1, &[]));
        assert!(is_in_sync(follower, 2));
    }

    #[test]
    fn caught_up_replicas_do_not_change_the_released_report_format() {
        let mut report = isr_report(1, &[replica(2, 1)]);
        report.findings.caught_up = report.findings.out_of_sync.clone();
        let released = (1_u64, &report.findings.nodes, &report.findings.out_of_sync);
        assert_eq!(report.encode(), drave_raft::codec::encode(1, &released));
    }
}
