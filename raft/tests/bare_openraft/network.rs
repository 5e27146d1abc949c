//! A network that hands each call for [`PEER`] to the test, which responds to it. Calls for other
//! members never complete.

use std::collections::VecDeque;
use std::future::{pending, ready};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::{FutureExt, Stream, StreamExt, stream};
use openraft::RaftNetworkFactory;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::EmptyNode;
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
};
use openraft::raft::{
    AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use tokio::sync::{mpsc, oneshot};

use crate::runtime::{attempt, settle};
use crate::types::{Append, EntryId, PEER, Snapshot, Types, Vote};

type Reply = Result<AppendResult<Types>, RPCError<Types>>;

fn unreachable() -> Unreachable<Types> {
    Unreachable::from_string("the test has failed the call")
}

/// A call with one response.
pub(crate) struct Call<Request, Response> {
    pub(crate) request: Request,
    response: oneshot::Sender<Response>,
}

impl<Request, Response> Call<Request, Response> {
    fn new(request: Request) -> (Self, oneshot::Receiver<Response>) {
        let (response, receiver) = oneshot::channel();
        (Call { request, response }, receiver)
    }

    pub(crate) fn respond(self, response: Response) {
        assert!(self.response.send(response).is_ok(), "nobody waits");
        settle();
    }

    pub(crate) fn fail(self) {
        drop(self);
        settle();
    }
}

pub(crate) type VoteCall = Call<VoteRequest<Types>, VoteResponse<Types>>;
pub(crate) type SnapshotCall = Call<Snapshot, ()>;

/// A stream of appends and their responses.
pub(crate) struct AppendStream {
    /// The number of the client that has opened the stream.
    pub(crate) client: usize,
    requests: BoxStream<'static, Append>,
    responses: mpsc::Sender<Reply>,
}

impl AppendStream {
    /// Returns the next request, unless the stream waits or has ended.
    pub(crate) fn next_request(&mut self) -> Option<Append> {
        attempt(self.requests.next()).flatten()
    }

    /// Like [`AppendStream::next_request`], but runs no task.
    pub(crate) fn poll_once(&mut self) -> Option<Append> {
        self.requests.next().now_or_never().flatten()
    }

    fn respond(&self, reply: Reply) {
        assert!(self.responses.try_send(reply).is_ok(), "nobody waits");
        settle();
    }

    pub(crate) fn acknowledge(&self, last: Option<EntryId>) {
        self.respond(Ok(Ok(last)));
    }

    /// Acknowledges each request until the stream waits or ends.
    pub(crate) fn acknowledge_all(&mut self) {
        while let Some(append) = self.next_request() {
            let last = append.entries.last().map(|entry| entry.log_id);
            self.acknowledge(last.or(append.prev_log_id));
        }
    }

    pub(crate) fn conflict(self, log_id: EntryId) {
        self.respond(Ok(Err(AppendError::Conflict { log_id, hint: None })));
        self.end();
    }

    pub(crate) fn fail(self) {
        self.respond(Err(RPCError::Unreachable(unreachable())));
        self.end();
    }

    pub(crate) fn end(self) {
        drop(self);
        settle();
    }
}

/// The calls that the test has not taken yet.
#[derive(Default)]
pub(crate) struct Calls {
    pub(crate) pre_votes: VecDeque<VoteCall>,
    pub(crate) votes: VecDeque<VoteCall>,
    pub(crate) streams: VecDeque<AppendStream>,
    pub(crate) heartbeats: VecDeque<AppendStream>,
    pub(crate) snapshots: VecDeque<SnapshotCall>,
    pub(crate) transfers: Vec<TransferLeaderRequest<Types>>,
    clients: usize,
}

#[derive(Clone, Default)]
pub(crate) struct Network(Arc<Mutex<Calls>>);

impl Network {
    pub(crate) fn calls(&self) -> MutexGuard<'_, Calls> {
        self.0.lock().unwrap()
    }

    fn client(&self, target: u64, purpose: Purpose) -> Client {
        let mut calls = self.calls();
        calls.clients += 1;
        Client {
            network: self.clone(),
            number: calls.clients,
            target,
            purpose,
        }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> Client {
        self.client(target, Purpose::Other)
    }

    async fn new_heartbeat_client(&mut self, target: u64, _: &EmptyNode) -> Client {
        self.client(target, Purpose::Heartbeats)
    }
}

enum Purpose {
    Heartbeats,
    Other,
}

pub(crate) struct Client {
    network: Network,
    number: usize,
    target: u64,
    purpose: Purpose,
}

impl Client {
    /// Waits forever unless the target is [`PEER`].
    async fn connect(&self) {
        if self.target != PEER {
            pending::<()>().await;
        }
    }
}

impl NetStreamAppend<Types> for Client {
    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Reply>, RPCError<Types>>>
    where
        S: Stream<Item = Append> + Send + Unpin + 'static,
    {
        if self.target != PEER {
            return Box::pin(pending());
        }
        let (responses, mut receiver) = mpsc::channel(1);
        let opened = AppendStream {
            client: self.number,
            requests: Box::pin(requests.fuse()),
            responses,
        };
        let mut calls = self.network.calls();
        match self.purpose {
            Purpose::Heartbeats => calls.heartbeats.push_back(opened),
            Purpose::Other => calls.streams.push_back(opened),
        }
        let replies = stream::poll_fn(move |context| receiver.poll_recv(context));
        Box::pin(ready(Ok(replies.boxed())))
    }
}

impl NetVote<Types> for Client {
    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.connect().await;
        let (call, response) = Call::new(request);
        self.network.calls().votes.push_back(call);
        response.await.map_err(|_| unreachable().into())
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.connect().await;
        let (call, response) = Call::new(request);
        self.network.calls().pre_votes.push_back(call);
        response.await.map_err(|_| unreachable().into())
    }
}

impl NetSnapshot<Types> for Client {
    type SnapshotData = &'static str;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        self.connect().await;
        let (call, response) = Call::new(snapshot);
        self.network.calls().snapshots.push_back(call);
        match response.await {
            Ok(()) => Ok(SnapshotResponse { vote }),
            Err(_) => Err(StreamingError::Unreachable(unreachable())),
        }
    }
}

impl NetTransferLeader<Types> for Client {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        self.connect().await;
        self.network.calls().transfers.push(request);
        Ok(Ok(()))
    }
}

impl NetBackoff<Types> for Client {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(Duration::ZERO)))
    }
}
