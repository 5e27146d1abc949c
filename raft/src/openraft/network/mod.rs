//! Implements openraft's network interface on the node's transport. [`peer_requests`] is the
//! receiving side.
//!
//! There is one client per group, target replica and [`Purpose`]. [`appends`] sends the entries.

pub(crate) mod acknowledgements;
mod appends;
#[cfg(test)]
mod appends_tests;
pub(crate) mod notices;
#[cfg(test)]
mod parking_tests;
pub(crate) mod peer_requests;
#[cfg(test)]
mod peer_requests_tests;
pub(crate) mod replay;
mod search;
pub(crate) mod streams;
mod term_checks;

use std::collections::VecDeque;
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use drave_storage::GroupId;
use futures_util::FutureExt;
use openraft::base::BoxFuture;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::EmptyNode;
use openraft::network::{Backoff, NetBackoff, NetSnapshot, NetTransferLeader, NetVote, RPCOption};
use openraft::raft::{
    SnapshotResponse, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use openraft::{OptionalSend, RaftNetworkFactory};

use crate::codec;
use crate::flow::Flow;
use crate::flow::gate::{Route, Voters};
use crate::limits::{
    SNAPSHOT_INSTALL_BYTES_PER_SECOND_MIN, SNAPSHOT_PIECE_BYTES, SNAPSHOT_PIECES_IN_FLIGHT_MAX,
};
use crate::log::repairs::Lifecycle;
use crate::node::election_schedule::Elections;
use crate::node::resyncs::Resyncs;
use crate::openraft::config::Types;
use crate::openraft::entry::{EntryId, encode_membership};
use crate::openraft::network::acknowledgements::Acknowledgements;
use crate::openraft::network::notices::ServingFollowers;
use crate::openraft::network::replay::Replay;
use crate::openraft::network::streams::Streams;
use crate::openraft::storage::LogStorage;
use crate::replica::votes::Votes;
use crate::replication::messages::{self, RaftVote, kind};
use crate::replication::snapshot_pieces;
use crate::transport::{Message, Transport, TransportError};
use crate::types::ReplicaId;

/// How long a candidate waits for a vote. A late vote counts until the next election begins.
pub(crate) const VOTE_TIMEOUT: Duration = Duration::from_secs(30);
/// A snapshot or a piece of one is sent again after this time, plus the time to install it.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);

/// Creates the clients of one group.
pub(crate) struct Network {
    pub(crate) group: GroupId,
    pub(crate) replica: ReplicaId,
    pub(crate) log: LogStorage,
    /// See [`Route::has_records`].
    pub(crate) has_records: bool,
    pub(crate) transport: Arc<Transport>,
    pub(crate) flow: Arc<Flow>,
    pub(crate) elections: Arc<Elections>,
    pub(crate) commit_notice_wait: Duration,
    pub(crate) serving_followers: ServingFollowers,
    pub(crate) streams: Streams,
    pub(crate) replay: Replay,
    pub(crate) acknowledgements: Acknowledgements,
    pub(crate) voters: Arc<Voters>,
    pub(crate) votes: Votes,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) resyncs: Arc<Resyncs>,
}

impl Network {
    fn client(self: &Arc<Self>, target: ReplicaId, purpose: Purpose) -> Client {
        let replay = self.replay.of(target);
        Client {
            network: self.clone(),
            route: Arc::new(Route {
                flow: self.flow.clone(),
                peer: self.flow.peer(target.broker),
                group: self.group,
                target,
                voters: self.voters.clone(),
                has_records: self.has_records,
            }),
            purpose,
            follower: Mutex::new(Follower {
                end: replay.map(|last| last.index() + 1),
                replay,
                failures: 0,
            }),
        }
    }
}

impl RaftNetworkFactory<Types> for Arc<Network> {
    type Network = Client;

    async fn new_client(&mut self, target: ReplicaId, _node: &EmptyNode) -> Client {
        self.client(target, Purpose::Log)
    }

    async fn new_heartbeat_client(&mut self, target: ReplicaId, _node: &EmptyNode) -> Client {
        self.client(target, Purpose::Heartbeats)
    }

    async fn new_snapshot_client(&mut self, target: ReplicaId, _node: &EmptyNode) -> Client {
        self.client(target, Purpose::Snapshot)
    }
}

/// The purpose for which openraft uses a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// The entries of one term, a vote request or a leadership transfer.
    Log,
    Heartbeats,
    Snapshot,
}

/// The state that a client tracks for its follower.
struct Follower {
    /// The index after the last matching entry, as found by the search.
    end: Option<u64>,
    /// The response to the first stream of a woken leader; see [`Replay`].
    replay: Option<EntryId>,
    /// Consecutive streams that have failed.
    failures: u32,
}

/// Sends to one replica of a group.
pub(crate) struct Client {
    network: Arc<Network>,
    route: Arc<Route>,
    purpose: Purpose,
    follower: Mutex<Follower>,
}

impl Client {
    fn request(
        &self,
        message: Message,
        timeout: Duration,
    ) -> impl Future<Output = Result<Message, TransportError>> + Send + 'static {
        self.network
            .transport
            .request(self.route.target.broker, message, timeout)
    }

    /// Queues a snapshot or a piece of one, once it has credit. The last message does not keep its
    /// credit, because its response waits for the installation.
    async fn request_bulk(
        &self,
        message: Message,
        is_last: bool,
        timeout: Duration,
    ) -> impl Future<Output = Result<Message, TransportError>> + Send + use<> {
        let window = self.route.peer.window(self.route.backlog_class());
        let credit = window.acquire(Some(message.wire_bytes())).await;
        let (to, credit) = (self.route.target.broker, (!is_last).then_some(credit));
        (self
            .network
            .transport
            .request_bulk(to, message, credit, timeout))
        .await
    }

    async fn vote_request(
        &mut self,
        kind: u8,
        request: VoteRequest<Types>,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let header = messages::VoteHeader {
            to: self.route.target.directory,
            vote: (&request.vote).into(),
            last: request.last_log_id.as_ref().map(messages::id_record),
            transfer: request.leadership_transfer_from.is_some(),
        };
        let reply = self
            .request(
                self.message(kind, codec::encode_message(&header)),
                VOTE_TIMEOUT,
            )
            .await;
        let mut reply = match reply {
            Ok(reply) => {
                codec::decode_message::<messages::VoteReply>(&reply.header).map_err(malformed)
            }
            Err(error) => Err(unreachable(error)),
        };
        if let (Ok(reply), kind::PRE_VOTE) = (&mut reply, kind) {
            // openraft has no command that cancels a pre-vote.
            reply.granted &= !self.network.votes.is_withdrawn();
        }
        if !reply.as_ref().is_ok_and(|reply| reply.granted) {
            self.network.elections.vote_refused(self.network.group);
        }
        let reply = reply?;
        let last = reply.last.map(messages::id_from);
        if reply.granted && kind == kind::VOTE {
            let end = |last: Option<&EntryId>| last.map_or(0, |id| id.index() + 1);
            let (own, its) = (end(request.last_log_id.as_ref()), end(last.as_ref()));
            (self.network.votes).granted(header.vote.term, own, self.route.target, its);
        }
        Ok(VoteResponse::new(
            RaftVote::from(reply.vote),
            last,
            reply.granted,
        ))
    }

    /// Sends a snapshot, in pieces if it is large. Returns the reply to its installation.
    async fn send_snapshot(
        &self,
        header: messages::SnapshotHeader,
        state: Bytes,
    ) -> Result<Message, TransportError> {
        let installing = state.len() / SNAPSHOT_INSTALL_BYTES_PER_SECOND_MIN;
        let timeout = SNAPSHOT_TIMEOUT + Duration::from_secs(installing as u64);
        if state.len() > SNAPSHOT_PIECE_BYTES {
            let mut pieces =
                snapshot_pieces::split(self.network.group, &header, &state).into_iter();
            let first = pieces.next().expect("a large snapshot has pieces");
            self.request_bulk(first, false, SNAPSHOT_TIMEOUT)
                .flatten()
                .await?;
            return self.send_pieces(pieces, timeout).await;
        }
        let mut message = self.message(kind::SNAPSHOT, codec::encode_message(&header));
        message.payload.push(state);
        self.request_bulk(message, true, timeout).flatten().await
    }

    /// Sends the remaining pieces of a snapshot, several at a time. Returns the last reply.
    async fn send_pieces(
        &self,
        mut pieces: std::vec::IntoIter<Message>,
        timeout: Duration,
    ) -> Result<Message, TransportError> {
        let mut in_flight: VecDeque<BoxFuture<'static, Result<Message, TransportError>>> =
            VecDeque::new();
        while let Some(piece) = pieces.next() {
            if in_flight.len() == SNAPSHOT_PIECES_IN_FLIGHT_MAX
                && let Some(oldest) = in_flight.pop_front()
            {
                oldest.await?;
            }
            in_flight.push_back(Box::pin(
                self.request_bulk(piece, pieces.len() == 0, timeout).await,
            ));
        }
        let mut last = Message::default();
        for reply in in_flight {
            last = reply.await?;
        }
        Ok(last)
    }

    fn message(&self, kind: u8, header: Bytes) -> Message {
        Message {
            kind,
            group: self.network.group.0,
            header,
            payload: Vec::new(),
        }
    }
}

fn unreachable(error: TransportError) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::from_string(error))
}

fn malformed(reason: impl ToString) -> RPCError<Types> {
    RPCError::Network(NetworkError::from_string(reason))
}

/// Returns the backoff after `failures` consecutive failures.
fn backoff_after(failures: u32) -> Duration {
    Duration::from_millis(25 << failures.min(6)).min(Duration::from_secs(1))
}

impl NetVote<Types> for Client {
    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.vote_request(kind::VOTE, request).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.vote_request(kind::PRE_VOTE, request).await
    }
}

impl NetSnapshot<Types> for Client {
    type SnapshotData = Bytes;

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: SnapshotOf<Types, Bytes>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        if !self.network.transport.is_replica_alive(self.route.target) {
            // openraft reads a new snapshot for each attempt. Encoding a large state delays the
            // group's writes, so the next attempt waits until the replica is back.
            drop(snapshot);
            let (mut peers, target) = (self.network.transport.watch_peers(), self.route.target);
            let is_back = peers.wait_for(|peers| peers.iter().any(|peer| peer.has_live(target)));
            return Err(tokio::select! {
                () = is_back.map(drop) => {
                    StreamingError::Unreachable(Unreachable::from_string(TransportError::Unreachable))
                }
                closed = cancel => StreamingError::Closed(closed),
            });
        }
        let membership = &snapshot.meta.last_membership;
        let header = messages::SnapshotHeader {
            to: self.route.target.directory,
            vote: (&vote).into(),
            last: snapshot.meta.last_log_id.as_ref().map(messages::id_record),
            membership_at: membership.log_id().as_ref().map(messages::id_record),
            membership: encode_membership(membership.membership()).to_vec(),
        };
        let acknowledgements = &self.network.acknowledgements;
        let last = snapshot.meta.last_log_id;
        let sent = acknowledgements.begin_snapshot(vote.leader_id.term, self.route.target, last);
        let reply = tokio::select! {
            reply = self.send_snapshot(header, snapshot.snapshot) => reply,
            closed = cancel => return Err(StreamingError::Closed(closed)),
        };
        let reply =
            reply.map_err(|error| StreamingError::Unreachable(Unreachable::from_string(error)))?;
        let theirs: messages::VoteRecord = codec::decode_message(&reply.header)
            .map_err(|reason| StreamingError::Network(NetworkError::from_string(reason)))?;
        let theirs = RaftVote::from(theirs);
        if theirs == vote {
            acknowledgements.record(sent, last);
        }
        Ok(SnapshotResponse { vote: theirs })
    }
}

impl NetTransferLeader<Types> for Client {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        // A blocked leader may never send its last entry, so the successor must not wait for it.
        let last = request.last_log_id().copied();
        let last: Option<EntryId> = last.filter(|_| !self.network.lifecycle.is_blocked());
        let header = messages::TransferHeader {
            from: request.from_leader().into(),
            to: *request.to_node_id(),
            last: last.as_ref().map(messages::id_record),
        };
        let message = self.message(kind::TRANSFER, codec::encode_message(&header));
        let reply = self
            .request(message, VOTE_TIMEOUT)
            .await
            .map_err(unreachable)?;
        let accepted: bool = codec::decode_message(&reply.header).map_err(malformed)?;
        if accepted {
            return Ok(Ok(()));
        }
        Ok(Err(TransferLeaderError::LogNotFlushed {
            expected: last,
            actual: None,
        }))
    }
}

impl NetBackoff<Types> for Client {
    fn backoff(&self) -> Option<Backoff> {
        Some(match self.purpose {
            // No backoff here, because a replication stream applies its own backoff before it
            // reads.
            Purpose::Log | Purpose::Heartbeats => Backoff::new(std::iter::repeat(Duration::ZERO)),
            Purpose::Snapshot => Backoff::new((1..u32::MAX).map(backoff_after)),
        })
    }
}
