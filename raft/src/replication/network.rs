//! Implements openraft's network interface on the node's transport.
//! `crate::replication::peer_requests` is the receiving side.
//!
//! There is one client per group and target replica. Appends are pipelined, with up to
//! [`APPENDS_IN_FLIGHT_MAX`] in flight.

use std::collections::VecDeque;
use std::future::{Future, ready};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drave_storage::GroupId;
use futures_util::future::Either;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::EmptyNode;
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
};
use openraft::raft::{
    SnapshotResponse, StreamAppendError, StreamAppendResult, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use openraft::{OptionalSend, RaftNetworkFactory};

use crate::codec;
use crate::config::{Types, VOTE_TIMEOUT};
use crate::limits::{
    APPENDS_IN_FLIGHT_MAX, FRAME_BYTES_MAX, LEARNER_APPEND_BYTES,
    SNAPSHOT_INSTALL_BYTES_PER_SECOND_MIN, SNAPSHOT_PIECE_BYTES, SNAPSHOT_PIECES_IN_FLIGHT_MAX,
};
use crate::log::entry::{EntryId, encode_membership};
use crate::log::repairs::Lifecycle;
use crate::node::election_schedule::Elections;
use crate::node::learner_pace::{Gain, LearnerPace, Learners, OnItsWay};
use crate::node::resyncs::Resyncs;
use crate::replica::votes::Votes;
use crate::replication::messages::{self, Append, AppendReply, RaftVote, kind};
use crate::replication::notices::{self, ServingFollowers};
use crate::replication::parts::split;
use crate::replication::snapshot_pieces;
use crate::transport::{Message, Transport, TransportError};
use crate::types::ReplicaId;

/// An append that is not answered this long after it should have arrived is sent again.
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for a snapshot or a piece of one, without the time to install it.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);

/// Makes the clients of one group.
pub(crate) struct Network {
    pub(crate) group: GroupId,
    pub(crate) transport: Arc<Transport>,
    pub(crate) elections: Arc<Elections>,
    pub(crate) commit_notice_wait: Duration,
    pub(crate) serving_followers: Arc<ServingFollowers>,
    /// Whether its appends wait for their turn on a full link. Those of a group with a short log don't: all others may depend on it.
    pub(crate) takes_turns: bool,
    pub(crate) learners: Arc<Learners>,
    pub(crate) votes: Arc<Votes>,
    pub(crate) pace: Arc<LearnerPace>,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) resyncs: Arc<Resyncs>,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: ReplicaId, _node: &EmptyNode) -> Client {
        Client {
            group: self.group,
            target,
            transport: self.transport.clone(),
            elections: self.elections.clone(),
            commit_notice_wait: self.commit_notice_wait,
            serving_followers: self.serving_followers.clone(),
            takes_turns: self.takes_turns,
            learners: self.learners.clone(),
            votes: self.votes.clone(),
            pace: self.pace.clone(),
            lifecycle: self.lifecycle.clone(),
            resyncs: self.resyncs.clone(),
            gain: Gain::default(),
        }
    }
}

/// Sends to one replica of a group.
pub(crate) struct Client {
    group: GroupId,
    target: ReplicaId,
    transport: Arc<Transport>,
    elections: Arc<Elections>,
    commit_notice_wait: Duration,
    serving_followers: Arc<ServingFollowers>,
    takes_turns: bool,
    learners: Arc<Learners>,
    votes: Arc<Votes>,
    pace: Arc<LearnerPace>,
    lifecycle: Lifecycle,
    resyncs: Arc<Resyncs>,
    gain: Gain,
}

impl Client {
    fn request(
        &self,
        message: Message,
        timeout: Duration,
    ) -> impl Future<Output = Result<Message, TransportError>> + Send + 'static {
        self.transport.request(self.target.broker, message, timeout)
    }

    async fn request_bulk(
        &self,
        message: Message,
        timeout: Duration,
    ) -> impl Future<Output = Result<Message, TransportError>> + Send + use<> {
        let (to, in_turn) = (self.target.broker, self.takes_turns);
        self.transport
            .request_bulk(to, message, in_turn, timeout)
            .await
    }

    /// Waits until entries of so many bytes may be sent, which those for voters may at once.
    async fn admit(&self, bytes: usize, entries: u64, committed: Option<u64>) -> Option<OnItsWay> {
        if bytes == 0 || !self.is_learner() {
            return None;
        }
        let has_gained = self.gain.is_enough(entries, committed);
        let can_wait = || has_gained && self.is_in_no_hurry();
        let to = (self.group, self.target.broker);
        self.pace.admit(to, bytes, can_wait).await
    }

    fn notice_wait(&self) -> Duration {
        if self.serving_followers.contains(self.target.broker) {
            Duration::ZERO
        } else {
            self.commit_notice_wait
        }
    }

    fn is_learner(&self) -> bool {
        self.learners.load().learners.contains(&self.target)
    }

    /// Whether the replica is a learner and all voters are there, so that nobody depends on it.
    fn is_in_no_hurry(&self) -> bool {
        let members = self.learners.load();
        let mut voters = members.voters.iter();
        members.learners.contains(&self.target)
            && voters.all(|voter| self.transport.is_replica_alive(*voter))
    }

    async fn vote_request(
        &mut self,
        kind: u8,
        request: VoteRequest<Types>,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let header = messages::VoteHeader {
            to: self.target.directory,
            vote: (&request.vote).into(),
            last: request.last_log_id.as_ref().map(messages::id_record),
            transfer: request.leadership_transfer,
        };
        let reply = self
            .request(
                self.message(kind, codec::encode_message(&header)),
                VOTE_TIMEOUT,
            )
            .await;
        let reply = match reply {
            Ok(reply) => {
                codec::decode_message::<messages::VoteReply>(&reply.header).map_err(malformed)
            }
            Err(error) => Err(unreachable(error)),
        };
        if !reply.as_ref().is_ok_and(|reply| reply.granted) {
            self.elections.vote_refused(self.group);
        }
        let reply = reply?;
        let last = reply.last.map(messages::id_from);
        if reply.granted && kind == kind::VOTE {
            let end = |last: Option<&EntryId>| last.map_or(0, |id| id.index() + 1);
            let (own, its) = (end(request.last_log_id.as_ref()), end(last.as_ref()));
            (self.votes).granted(header.vote.term, own, self.target, its);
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
            let mut pieces = snapshot_pieces::split(self.group, &header, &state).into_iter();
            let first = pieces.next().expect("a large snapshot has pieces");
            match self.request_bulk(first, SNAPSHOT_TIMEOUT).flatten().await {
                // Brokers up to feature level 7 know only whole snapshots that fit into a frame.
                Err(TransportError::Refused) => {}
                Err(error) => return Err(error),
                Ok(_) => return self.send_pieces(pieces, timeout).await,
            }
        }
        let mut message = self.message(kind::SNAPSHOT, codec::encode_message(&header));
        message.payload.push(state);
        if message.wire_bytes() > FRAME_BYTES_MAX {
            return Err(TransportError::Full);
        }
        self.request_bulk(message, timeout).flatten().await
    }

    /// Sends the remaining pieces of a snapshot, several at a time. Returns the last reply.
    async fn send_pieces(
        &self,
        pieces: std::vec::IntoIter<Message>,
        timeout: Duration,
    ) -> Result<Message, TransportError> {
        let mut in_flight: VecDeque<BoxFuture<'static, Result<Message, TransportError>>> =
            VecDeque::new();
        for piece in pieces {
            if in_flight.len() == SNAPSHOT_PIECES_IN_FLIGHT_MAX
                && let Some(oldest) = in_flight.pop_front()
            {
                oldest.await?;
            }
            in_flight.push_back(Box::pin(self.request_bulk(piece, timeout).await));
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
            group: self.group.0,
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

fn append_result(
    reply: Result<Message, TransportError>,
) -> Result<StreamAppendResult<Types>, RPCError<Types>> {
    let reply = reply.map_err(unreachable)?;
    Ok(
        match codec::decode_message(&reply.header).map_err(malformed)? {
            AppendReply::Stored(id) => Ok(id.map(messages::id_from)),
            AppendReply::Conflict(id) => Err(StreamAppendError::Conflict(messages::id_from(id))),
            AppendReply::HigherVote(vote) => Err(StreamAppendError::HigherVote(vote.into())),
        },
    )
}

impl NetStreamAppend<Types> for Client {
    #[expect(
        clippy::async_yields_async,
        reason = "a request is queued in order, its reply is awaited later"
    )]
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<StreamAppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
    >
    where
        S: Stream<Item = Append> + OptionalSend + Unpin + 'static,
    {
        let client: &Client = self;
        let replies = notices::coalesced(input, move || client.notice_wait())
            .flat_map(move |append| {
                if client.is_learner() {
                    Either::Left(stream::iter(split(append, LEARNER_APPEND_BYTES)))
                } else {
                    Either::Right(stream::once(ready((append, true))))
                }
            })
            .then(move |(append, is_last)| async move {
                let entries = append.entries.len() as u64;
                // A new leader may have one from an earlier time.
                let term = append.vote.leader_id.term;
                let committed = append.leader_commit.as_ref();
                let committed = committed.filter(|id| id.committed_leader_id().term == term);
                let committed = committed.map(EntryId::index);
                let message = messages::encode_append(client.group.0, client.target, append);
                let bytes = message.payload.iter().map(Bytes::len).sum();
                let mut permit = client.admit(bytes, entries, committed).await;
                // Queued here, in order; only the reply is awaited later.
                let queued = client.request_bulk(message, APPEND_TIMEOUT);
                let reply = OnItsWay::wait(&mut permit, queued).await;
                async move {
                    let reply = OnItsWay::wait(&mut permit, reply).await;
                    if entries == 0 && reply.is_ok() {
                        let acknowledged = (client.group, client.target.broker);
                        client.resyncs.unacknowledged().remove(&acknowledged);
                    }
                    (append_result(reply), is_last)
                }
            })
            .buffered(APPENDS_IN_FLIGHT_MAX)
            // openraft takes the first answer for that to the whole append.
            .filter_map(|(reply, is_last)| {
                ready((is_last || !matches!(reply, Ok(Ok(_)))).then_some(reply))
            });
        let replies: BoxStream<'s, _> = Box::pin(replies);
        Box::pin(std::future::ready(Ok(replies)))
    }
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
        if !self.transport.is_replica_alive(self.target) {
            // openraft reads a new snapshot for each attempt. Encoding a large state delays the
            // group's writes, so the next attempt waits until the replica is back.
            drop(snapshot);
            let (mut peers, target) = (self.transport.watch_peers(), self.target);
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
            to: self.target.directory,
            vote: (&vote).into(),
            last: snapshot.meta.last_log_id.as_ref().map(messages::id_record),
            membership_at: membership.log_id().as_ref().map(messages::id_record),
            membership: encode_membership(membership.membership()).to_vec(),
        };
        let reply = tokio::select! {
            reply = self.send_snapshot(header, snapshot.snapshot) => reply,
            closed = cancel => return Err(StreamingError::Closed(closed)),
        };
        let reply =
            reply.map_err(|error| StreamingError::Unreachable(Unreachable::from_string(error)))?;
        let vote: messages::VoteRecord = codec::decode_message(&reply.header)
            .map_err(|reason| StreamingError::Network(NetworkError::from_string(reason)))?;
        Ok(SnapshotResponse { vote: vote.into() })
    }
}

impl NetTransferLeader<Types> for Client {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        // A blocked leader may be unable to send its last entry, so the successor does not wait for it.
        let last = request.last_log_id().copied();
        let last: Option<EntryId> = last.filter(|_| !self.lifecycle.is_blocked());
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
    /// Leaves a replica that is down alone until it is up again: `OpenraftGroup::replicate_to` then
    /// ends the wait.
    fn backoff(&self) -> Option<Backoff> {
        let (transport, target) = (self.transport.clone(), self.target);
        let mut delay = Duration::from_millis(50);
        Some(Backoff::new(std::iter::from_fn(move || {
            if !transport.is_replica_alive(target) {
                return Some(Duration::from_secs(2));
            }
            let now = delay;
            delay = (delay * 2).min(Duration::from_secs(1));
            Some(now)
        })))
    }
}
