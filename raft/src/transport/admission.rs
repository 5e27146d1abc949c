//! Decides whether a broker of this cluster may connect. Both directions use the same checks.
//!
//! A peer's generation is compared last. A peer that fails an earlier check runs on a copy or on a
//! former volume, and must not fence this node on its own.

use std::sync::atomic::Ordering::Relaxed;

use drave_storage::generation::Fence;

use super::handshake::{HandshakeError, HandshakeRefusal, Hello};
use super::{Shared, lock};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    /// The peer has dialed this node.
    Incoming,
    /// This node has dialed a known address, and the hello is the peer's response.
    Outgoing,
}

impl Shared {
    /// Fails if either side refuses the other. Otherwise the peer's generation and incarnation are
    /// on disk when this returns. Fences this node if the peer proves that a recovery requires it.
    pub(super) async fn admit(
        &self,
        hello: &Hello,
        direction: Direction,
    ) -> Result<(), HandshakeError> {
        let (local, refusal) = (self.hello(0), self.check_process(hello, direction)?);
        let fence = local.side().fenced_by(hello.side());
        if let Some(fence) = fence.filter(|_| local.trusts(hello))
            && self.is_proven(fence, hello, refusal, direction)
        {
            self.store_fence(fence, hello.identity.replica.broker).await;
        }
        let is_separate = self.fences(hello) || self.fence.borrow().is_some();
        // A fenced peer knows only the old history, but it can see a second process.
        let is_in_use = hello.subject == HandshakeRefusal::InUse as u32;
        if direction == Direction::Outgoing && (!is_separate || is_in_use) {
            hello.check_accepted()?;
        }
        let conflict = (is_separate || fence.is_some()).then_some(HandshakeRefusal::Generation);
        if let Some(refusal) = refusal.or(conflict) {
            return Err(HandshakeError::RefusedHere(refusal));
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
        // A version without generations stops permanently on this refusal.
        if hello.side().generation.is_none() && self.fences(hello) {
            return Ok(Some(HandshakeRefusal::Outdated));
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
            _ if is_outdated => Some(HandshakeRefusal::Outdated),
            (_, other) => other.map(|_| HandshakeRefusal::Duplicate),
        })
    }

    /// Whether a peer's generation may fence this node. `refusal` is this node's view of the peer.
    fn is_proven(
        &self,
        fence: Fence,
        hello: &Hello,
        refusal: Option<HandshakeRefusal>,
        direction: Direction,
    ) -> bool {
        let peer = self.peer(hello.identity.replica.broker);
        if direction == Direction::Incoming {
            // Any copy can dial this node. Only a dialer learns whether it lacks a plan because its
            // own directory is outdated.
            let is_copy = peer.is_some_and(|it| *lock(&it.second_process) == Some(hello.identity));
            let is_original = refusal.is_none() && !is_copy && self.has_seen(hello);
            return is_original && fence != Fence::PlanNotApplied;
        }
        if refusal == Some(HandshakeRefusal::Outdated) && fence != Fence::PlanNotApplied {
            // A peer that was restored from a backup looks like a former volume. A majority of such
            // peers is the cluster.
            peer.inspect(|it| it.has_other_history.store(true, Relaxed));
            let peers = self.peers.load();
            let others = peers
                .values()
                .filter(|it| it.has_other_history.load(Relaxed));
            return 2 * others.count() > peers.len() + 1;
        }
        // An outdated copy of a participant's directory is replaced like any other outdated one.
        let copies = [HandshakeRefusal::Outdated, HandshakeRefusal::InUse];
        let is_outdated_here = copies.iter().any(|it| *it as u32 == hello.subject);
        refusal.is_none() && !(is_outdated_here && fence == Fence::PlanNotApplied)
    }
}
