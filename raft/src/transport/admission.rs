//! Decides whether a broker of this cluster may connect. Both directions use the same checks.
//!
//! A single peer can declare this node outdated only if it shares this node's history. Peers from
//! another history must outnumber this node's side. A recovery that names this node's directory
//! fences it nevertheless, because the old directories can outnumber the recovered ones. Decision
//! 17 has the reasons.

use std::sync::atomic::Ordering::Acquire;

use drave_storage::generation::Fence;

use super::handshake::{HandshakeError, HandshakeRefusal, Hello, NO_DIRECTORY};
use super::peer::Standing;
use super::{Shared, lock};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    /// The peer has dialed this node.
    Incoming,
    /// This node has dialed a known address, and the hello is the peer's response.
    Outgoing,
}

/// How the history of a peer relates to that of this node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum History {
    /// This node would admit the peer, and the peer has all of this node's recoveries.
    Shared,
    /// A recovery of the peer names this node's directory.
    Later,
    /// This node's generation fences the peer, or this node is fenced already.
    Separate,
    /// This node refuses the peer, or has a recovery that the peer lacks.
    Other,
}

impl Shared {
    /// Fails if either side refuses the other. Otherwise the peer's generation and incarnation are
    /// on disk when this returns. Fences this node if the peer proves that a recovery requires it.
    pub(super) async fn admit(
        &self,
        hello: &Hello,
        direction: Direction,
    ) -> Result<(), HandshakeError> {
        let local = self.hello(0);
        let refusal = self.check_process(hello, direction)?;
        let fence = local.side().fenced_by(hello.side());
        if let Some(fence) = fence.filter(|_| local.trusts(hello)) {
            self.weigh(fence, hello, refusal, direction).await;
        }
        let history = self.history_of(hello, &local, refusal);
        if direction == Direction::Outgoing {
            if hello.subject == HandshakeRefusal::Outdated as u32 {
                self.weigh_outdated(hello, history).await;
            }
            // A fenced peer knows only the old history, but it can see a second process.
            let is_credible = refusal.is_none() || history == History::Later;
            if is_credible && hello.subject == HandshakeRefusal::InUse as u32 {
                return Err(HandshakeError::RefusedByPeer(HandshakeRefusal::InUse));
            }
        }
        if let Some(refusal) = refusal {
            return Err(HandshakeError::RefusedHere(refusal));
        }
        if fence.is_some() || history == History::Separate {
            return Err(HandshakeError::RefusedHere(HandshakeRefusal::Generation));
        }
        if direction == Direction::Outgoing {
            hello.check_accepted()?;
        }
        if *self.outdated.borrow() {
            return Err(HandshakeError::OutdatedHere);
        }
        self.adopt_generation(hello).await?;
        let is_recorded = self.record_peer(hello).await?;
        (is_recorded.then_some(())).ok_or(HandshakeError::RefusedHere(HandshakeRefusal::Outdated))
    }

    /// Returns the reason for refusing a peer's binary, directory or process.
    fn check_process(
        &self,
        hello: &Hello,
        direction: Direction,
    ) -> Result<Option<HandshakeRefusal>, HandshakeError> {
        // A lost broker of an old version must stop too, and does so permanently on this refusal.
        if hello.side().generation.is_none() && self.fences(hello) {
            return Ok(Some(HandshakeRefusal::Outdated));
        }
        if hello.levels.max < self.config.levels.min && self.is_below_lowest_level() {
            // The refusal below would stop a broker that may still belong to a working majority.
            return Err(self.give_way_to(hello));
        }
        if !self.can_follow(hello) {
            return Ok(Some(HandshakeRefusal::OldBinary));
        }
        let is_outdated = !self.recognises(hello)?;
        let (now_ms, dead_after_ms) = (self.now_ms(), self.dead_after().as_millis() as u64);
        // The process at a peer's own address replaces one that only seems to be connected.
        let peer = self.peer(hello.identity.replica.broker);
        let peer = peer.filter(|_| direction == Direction::Incoming);
        let other =
            (peer.as_ref()).and_then(|it| it.other_process(hello.identity, now_ms, dead_after_ms));
        Ok(match (peer, other) {
            // An outdated copy gets this refusal too, or it would try to replace its original.
            (Some(peer), Some(other)) if other.replica == hello.identity.replica => {
                *lock(&peer.second_process) = Some(hello.identity);
                Some(HandshakeRefusal::InUse)
            }
            _ if is_outdated => {
                self.note_outdated(hello.identity.replica);
                Some(HandshakeRefusal::Outdated)
            }
            (_, other) => other.map(|_| HandshakeRefusal::Duplicate),
        })
    }

    /// Classifies a peer. `refusal` is the result of [`Shared::check_process`].
    fn history_of(
        &self,
        hello: &Hello,
        local: &Hello,
        refusal: Option<HandshakeRefusal>,
    ) -> History {
        if self.fences(hello) || self.fence.borrow().is_some() {
            return History::Separate;
        }
        if local.side().fenced_by(hello.side()).is_some() {
            // A restore from a backup lacks the incarnations that the old directories have seen.
            let is_compatible = matches!(refusal, None | Some(HandshakeRefusal::Outdated));
            return if is_compatible && local.trusts(hello) {
                History::Later
            } else {
                History::Other
            };
        }
        if refusal.is_none() && hello.has_recoveries_of(local) {
            History::Shared
        } else {
            History::Other
        }
    }

    /// Handles a peer that has refused this node as outdated.
    async fn weigh_outdated(&self, hello: &Hello, history: History) {
        let standing = match history {
            History::Shared => {
                self.declare_outdated();
                return;
            }
            History::Separate => return,
            History::Later => Standing::Restored,
            History::Other => Standing::Diverged,
        };
        if let Some(peer) = self.peer(hello.identity.replica.broker) {
            *lock(&peer.standing) = standing;
            self.compare_sides().await;
        }
    }

    /// Reports an older broker of this cluster, for which this node exits. A guest is not a
    /// running broker.
    fn give_way_to(&self, hello: &Hello) -> HandshakeError {
        let peer = hello.identity.replica;
        let is_of_cluster =
            hello.cluster_id.is_some() && hello.cluster_id == *lock(&self.cluster_id);
        if is_of_cluster && peer.directory != NO_DIRECTORY {
            self.older_peer.send_replace(Some(peer.broker));
        }
        HandshakeError::OlderPeer
    }

    /// Handles a peer whose generation names this node. `refusal` is this node's view of the peer.
    async fn weigh(
        &self,
        fence: Fence,
        hello: &Hello,
        refusal: Option<HandshakeRefusal>,
        direction: Direction,
    ) {
        let broker = hello.identity.replica.broker;
        let (peer, is_outdated) = (
            self.peer(broker),
            refusal == Some(HandshakeRefusal::Outdated),
        );
        let is_evidence = if direction == Direction::Incoming {
            // Any copy can dial this node. Only a dialer learns whether it lacks a plan because its
            // own directory is outdated.
            let second = peer.as_ref().and_then(|it| *lock(&it.second_process));
            let is_original = second != Some(hello.identity) && self.has_seen(hello);
            refusal.is_none() && is_original && fence != Fence::PlanNotApplied
        } else if fence == Fence::PlanNotApplied {
            // An outdated copy of a participant's directory is replaced like any other one.
            let copies = [HandshakeRefusal::Outdated, HandshakeRefusal::InUse];
            refusal.is_none() && copies.iter().all(|it| *it as u32 != hello.subject)
        } else {
            // A restore from a backup lacks the incarnations that the lost disks have seen.
            refusal.is_none() || is_outdated
        };
        if is_evidence && fence != Fence::OtherPlan {
            self.store_fence(fence, broker).await;
        } else if let Some(peer) = peer.filter(|_| is_evidence) {
            *lock(&peer.standing) = Standing::OtherPlan { is_outdated };
            self.compare_sides().await;
        }
    }

    /// Fences this node if more brokers follow another plan than its own. A tie stops both sides,
    /// unless the other side is outdated.
    ///
    /// This node is outdated if more brokers from another history report that than are on its side.
    /// Fewer restored brokers only fence it, because they may come from a test restore.
    ///
    /// Has no effect until each peer has been dialed.
    pub(super) async fn compare_sides(&self) {
        let peers = self.peers.load_full();
        let (mut own_side, mut others, mut loses_tie) = (1, Vec::new(), false);
        let mut diverged = 0;
        let mut restored = Vec::new();
        for peer in peers.values() {
            match *lock(&peer.standing) {
                _ if !peer.tried.load(Acquire) => return,
                Standing::Unknown => {}
                Standing::Admitted => own_side += 1,
                Standing::Diverged => diverged += 1,
                Standing::Restored => restored.push(peer.broker),
                Standing::OtherPlan { is_outdated } => {
                    others.push(peer.broker);
                    loses_tie |= !is_outdated;
                }
            }
        }
        if others.len() + usize::from(loses_tie) > own_side {
            self.store_fence(Fence::OtherPlan, others[0]).await;
        } else if diverged + restored.len() > own_side {
            self.declare_outdated();
        } else if let Some(&broker) = restored.first() {
            self.store_fence(Fence::OtherPlan, broker).await;
        }
    }
}
