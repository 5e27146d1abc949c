//! Sends a leader's appends to one follower.
//!
//! Appends are pipelined, with up to [`APPENDS_IN_FLIGHT_MAX`] in flight. A replication stream
//! first waits until the follower is reachable, then finds the end of the follower's log
//! (`crate::openraft::network::search`), and reads each append only with credit (`crate::flow`).

use std::collections::VecDeque;
use std::future::{Future, ready};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use drave_storage::Unpoisoned;
use futures_util::stream::Abortable;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, Unreachable};
use openraft::network::{NetStreamAppend, RPCOption};
use openraft::raft::{AppendError, AppendResult};
use tokio::time::{sleep, timeout};
use tracing::error;

use crate::codec;
use crate::flow::gate::Gate;
use crate::flow::window::Credit;
use crate::limits::APPENDS_IN_FLIGHT_MAX;
use crate::openraft::config::Types;
use crate::openraft::entry::EntryId;
use crate::openraft::network::acknowledgements::Sent;
use crate::openraft::network::notices;
use crate::openraft::network::search::Search;
use crate::openraft::network::term_checks::term_check;
use crate::openraft::network::{Client, Purpose, backoff_after, malformed, unreachable};
use crate::planted_bugs;
use crate::replication::messages::{self, Append, AppendReply};
use crate::transport::{Message, TransportError};

/// An append is sent again if it has no response after this time. A lost connection fails it at
/// once, so this only has to exceed the latency of the slowest usable disk.
const APPEND_TIMEOUT: Duration = Duration::from_secs(20);

type Reply = Result<AppendResult<Types>, RPCError<Types>>;

fn decode_reply(reply: Result<Message, TransportError>) -> Reply {
    let reply = reply.map_err(unreachable)?;
    Ok(
        match codec::decode_message(&reply.header).map_err(malformed)? {
            AppendReply::Stored(id) => Ok(id.map(messages::id_from)),
            AppendReply::Conflict(id) => conflict(messages::id_from(id)),
            AppendReply::HigherVote(vote) => Err(AppendError::HigherVote(vote.into())),
        },
    )
}

fn conflict(log_id: EntryId) -> AppendResult<Types> {
    Err(AppendError::Conflict { log_id, hint: None })
}

fn stopped(reason: &'static str) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::from_string(reason))
}

/// Returns the responses to the appends in `sent`, in order. Unlike `StreamExt::buffered`, this
/// polls only the oldest append, and needs no allocation per append.
fn responses<F>(sent: impl Stream<Item = F>) -> impl Stream<Item = Reply>
where
    F: Future<Output = Reply> + Unpin,
{
    let (mut sent, mut in_flight) = (Box::pin(sent.fuse()), VecDeque::<F>::new());
    stream::poll_fn(move |context| {
        loop {
            let oldest = in_flight.front_mut().map(|it| it.poll_unpin(context));
            if let Some(Poll::Ready(reply)) = oldest {
                in_flight.pop_front();
                return Poll::Ready(Some(reply));
            }
            if in_flight.len() == APPENDS_IN_FLIGHT_MAX {
                return Poll::Pending;
            }
            match sent.poll_next_unpin(context) {
                Poll::Ready(Some(append)) => in_flight.push_back(append),
                Poll::Ready(None) if in_flight.is_empty() => return Poll::Ready(None),
                Poll::Ready(None) | Poll::Pending => return Poll::Pending,
            }
        }
    })
}

impl Client {
    /// Queues an append. The returned future resolves with the response.
    async fn send(
        &self,
        append: Append,
        credit: Option<Credit>,
    ) -> impl Future<Output = Reply> + Send + Unpin + '_ {
        let (network, target) = (&self.network, self.route.target);
        let is_notice = append.entries.is_empty() && append.leader_commit.is_some();
        let term = append.vote.leader_id.term;
        let sent = network.acknowledgements.begin_append(term, target);
        let message = messages::encode_append(network.group.0, target, append);
        let queued =
            (network.transport).request_bulk(target.broker, message, credit, APPEND_TIMEOUT);
        queued.await.map(move |reply| {
            if is_notice && reply.is_ok() {
                (network.resyncs.unacknowledged()).remove(&(network.group, target.broker));
            }
            self.check_response(sent, decode_reply(reply)?)
        })
    }

    /// Records an acknowledgement, or expels a follower that has lost acknowledged entries. Sending
    /// the entries again would not suffice, because its disk may have lost votes too.
    fn check_response(&self, sent: Sent, response: AppendResult<Types>) -> Reply {
        let network = &self.network;
        match &response {
            Ok(last) => network.acknowledgements.record(sent, *last),
            Err(AppendError::Conflict { log_id, .. })
                if network.acknowledgements.is_lost(sent, *log_id)
                    && !planted_bugs::IGNORE_LOST_ENTRIES.is_planted() =>
            {
                let follower = self.route.target;
                error!(
                    group = %network.group, %follower, index = log_id.index(),
                    "a follower lacks an entry that it has acknowledged: its disk lost synced writes"
                );
                network.transport.expel(follower);
                return Err(stopped("the follower's disk lost synced writes"));
            }
            Err(_) => {}
        }
        Ok(response)
    }

    async fn send_heartbeat(&self, heartbeat: Append) -> Reply {
        if self.network.replay.of(self.route.target).is_some() {
            return Ok(Ok(heartbeat.prev_log_id));
        }
        self.send(heartbeat, None).await.await
    }

    fn notice_wait(&self) -> Duration {
        let network = &self.network;
        if network.serving_followers.contains(self.route.target.broker) {
            Duration::ZERO
        } else {
            network.commit_notice_wait
        }
    }

    /// Waits out the backoff after a failure, and until the follower is connected. openraft's own
    /// backoff comes after the read, so it would hold entries and credit.
    async fn wait_for_follower(&self) {
        let (transport, target) = (&self.network.transport, self.route.target);
        let mut peers = transport.watch_peers();
        let failures = self.follower.lock().unpoisoned().failures;
        if failures > 0 {
            drop(timeout(backoff_after(failures), peers.changed()).await);
        }
        for attempt in 1.. {
            if !transport.is_replica_alive(target) {
                // This cannot fail, because the transport owns the sender.
                drop(peers.changed().await);
                self.follower.lock().unpoisoned().failures = 0;
            } else if transport.is_connected(target.broker) {
                return;
            } else {
                sleep(backoff_after(attempt)).await;
            }
        }
    }

    /// Waits until entries may be read for the follower. After a failure, its replica must first
    /// respond, because a starting broker drops the appends of replicas that it has not opened.
    async fn prepare(&self) -> Result<(), RPCError<Types>> {
        let has_failed = self.follower.lock().unpoisoned().failures > 0;
        self.wait_for_follower().await;
        let leadership = self.network.log.stored_leadership();
        if let Some(own) = leadership.filter(|it| has_failed && it.leader == self.network.replica) {
            let response = self.send(term_check(own), None).await.await;
            if response.is_err() {
                self.count(&response);
            }
            // If the follower has a higher vote, the first append finds that out too.
            drop(response?);
        }
        Ok(())
    }

    fn count(&self, reply: &Reply) {
        let failures = &mut self.follower.lock().unpoisoned().failures;
        *failures = reply.as_ref().map_or(failures.saturating_add(1), |_| 0);
    }

    /// Responds to openraft's probe with the follower's log end. A lagging follower needs two
    /// calls: the first returns the conflict, and the second returns the last matching entry.
    async fn search(&self) -> Reply {
        let outline = self.network.log.leader_outline(self.network.replica);
        let outline = outline.ok_or_else(|| stopped("this replica no longer leads"))?;
        let id = |index| (outline.id_at(index)).ok_or_else(|| stopped("the entry is purged"));
        let known_end = self.follower.lock().unpoisoned().end;
        let mut search = Search::new(match known_end {
            // Probe the follower again, because openraft treats the result as a response.
            Some(end) => end - 1..=end - 1,
            None => outline.indexes.clone(),
        });
        while let Some(index) = search.next_index() {
            let append = Append {
                vote: outline.vote,
                prev_log_id: Some(id(index)?),
                entries: Vec::new(),
                leader_commit: None,
            };
            match self.send(append, None).await.await? {
                higher @ Err(AppendError::HigherVote(_)) => return Ok(higher),
                response => search.record(index, response.is_ok()),
            }
        }
        let (matching, conflicting) = search.result();
        self.follower.lock().unpoisoned().end = Some(matching.map_or(0, |index| index + 1));
        Ok(match conflicting {
            Some(index) => conflict(id(index)?),
            None => Ok(matching.map(id).transpose()?),
        })
    }

    /// The responses to `requests`, which are read and sent with credit.
    fn pipeline<S>(&self, mut requests: S) -> impl Stream<Item = Reply> + Send + '_
    where
        S: Stream<Item = Append> + Send + Unpin + 'static,
    {
        let known_end = self.follower.lock().unpoisoned().end;
        let gate = Gate::new(self.route.clone(), known_end.unwrap_or(u64::MAX));
        let (reading, sending) = (Arc::clone(&gate), Arc::clone(&gate));
        let requests = stream::poll_fn(move |context| {
            match reading.enter(|| requests.poll_next_unpin(context)) {
                Poll::Pending if reading.has_skipped() => Poll::Ready(None),
                polled => polled,
            }
        });
        let searched = stream::once(ready(gate))
            .filter(|gate| ready(gate.has_skipped()))
            .then(move |_| Box::pin(self.search()));
        let sent = notices::coalesced(requests, self.network.flow.started, move || {
            self.notice_wait()
        })
        .then(move |append| {
            let has_entries = !append.entries.is_empty();
            self.send(append, has_entries.then(|| sending.take_credit()).flatten())
        });
        (responses(sent).chain(searched)).inspect(move |reply| self.count(reply))
    }

    fn replicate<S>(&self, requests: S) -> BoxStream<'_, Reply>
    where
        S: Stream<Item = Append> + Send + Unpin + 'static,
    {
        if let Some(last) = self.follower.lock().unpoisoned().replay.take() {
            return Box::pin(stream::once(ready(Ok(Ok(Some(last))))));
        }
        let registration = self.network.streams.register(self.route.target);
        let interrupted = stream::once(ready(registration.handle()))
            .filter(|handle| ready(handle.is_aborted()))
            .map(|_| Err(stopped("the stream was interrupted")));
        let replies = self.prepare().map(|prepared| match prepared {
            Ok(()) => self.pipeline(requests).left_stream(),
            Err(error) => stream::once(ready(Err(error))).right_stream(),
        });
        Box::pin(Abortable::new(replies.flatten_stream(), registration).chain(interrupted))
    }
}

impl NetStreamAppend<Types> for Client {
    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Reply>, RPCError<Types>>>
    where
        S: Stream<Item = Append> + OptionalSend + Unpin + 'static,
    {
        let client: &Client = self;
        Box::pin(ready(Ok(match client.purpose {
            Purpose::Log => client.replicate(requests),
            Purpose::Heartbeats | Purpose::Snapshot => {
                Box::pin(requests.then(|heartbeat| client.send_heartbeat(heartbeat)))
            }
        })))
    }
}
