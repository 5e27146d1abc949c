//! Requests of peers to this node's groups: the receiving half of `crate::openraft::network`.
//!
//! Called by the transport's reader tasks: nothing here may block. Appends of one group from one
//! peer stay in order: each such stream has a feed, a task that lives while appends arrive.

use std::collections::{HashMap, VecDeque};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use drave_storage::{GroupId, Unpoisoned};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use openraft::StoredMembership;
use openraft::errors::Fatal;
use openraft::raft::{AppendError, AppendResult, TransferLeaderRequest, VoteRequest};
use openraft::storage::{Snapshot, SnapshotMeta};
use openraft_rt::{MpscReceiver, MpscSender};
use tokio::time::{Instant, Sleep, sleep, timeout};
use tracing::{debug, warn};

use crate::codec;
use crate::flow::health::DiskHealth;
use crate::limits::{APPENDS_IN_RAFT_MAX, APPENDS_QUEUED_MAX, REQUESTED_GROUPS_MAX};
use crate::node::leadership_transfer::ATTEMPT;
use crate::node::state::NodeInner;
use crate::openraft::config::Types;
use crate::openraft::entry::decode_membership;
use crate::openraft::group::has_not_written_since_start;
use crate::openraft::instance::Instance;
use crate::openraft::network::VOTE_TIMEOUT;
use crate::openraft::runtime::mpsc;
use crate::replica::inner::ReplicaInner;
use crate::replica::leadership::{Action, Event};
use crate::replication::admission;
use crate::replication::history_requests::is_shared;
use crate::replication::messages::{self, Append, AppendReply, kind};
use crate::replication::snapshot_pieces::Transfers;
use crate::transport::{Inbound, Message, PeerEvent, ReplySender};
use crate::types::ReplicaId;

/// A feed ends when no append has arrived for this long.
const FEED_IDLE: Duration = Duration::from_secs(10);

type FeedKey = (GroupId, ReplicaId);
type FeedItem = (Append, ReplySender);

/// Dispatches the requests of peers.
pub(crate) struct Receiver {
    node: Weak<NodeInner>,
    feeds: Arc<Mutex<HashMap<FeedKey, mpsc::Sender<FeedItem>>>>,
    transfers: Transfers,
}

impl Receiver {
    pub(crate) fn new(node: Weak<NodeInner>) -> Self {
        Receiver {
            node,
            feeds: Arc::default(),
            transfers: Transfers::default(),
        }
    }

    fn on_append(
        &self,
        node: &NodeInner,
        group: &Arc<ReplicaInner>,
        from: ReplicaId,
        message: &Message,
        reply: ReplySender,
    ) {
        let mut append = match messages::decode_append(message) {
            Ok((to, append)) if to == group.replica.directory => append,
            Ok(_) => return debug!(%from, "append for another replica refused"),
            Err(reason) => return warn!(%from, group = %group.id, %reason, "append refused"),
        };
        // A commit index from a later term would make this replica diverge.
        messages::drop_foreign_commit(&mut append);
        if group.accepts_term_check(&append) {
            return reply.send(append_reply(Ok(None)));
        }
        if !append.entries.is_empty() && !admission::admits(node, group, from, &append) {
            return;
        }
        group.leadership.append_arrived();
        // Empty appends use the feed too. An empty append that overtook its preceding entries would
        // cause a conflict, and openraft's leader would restart its stream.
        let mut feeds = self.feeds.lock().unpoisoned();
        let item = match feeds.get(&(group.id, from)) {
            None => (append, reply),
            Some(feed) => match feed.try_send((append, reply)) {
                Ok(()) => return,
                Err(item) if feed.is_closed() => item,
                // Drop the append: the peer has exceeded its in-flight limit, and will send it
                // again.
                Err(_) => return,
            },
        };
        let (feed, items) = mpsc::channel(APPENDS_QUEUED_MAX);
        if feed.try_send(item).is_ok() {
            feeds.insert((group.id, from), feed);
            let feed = run_feed(group.clone(), from, items, self.feeds.clone());
            group.tasks.spawn(Box::pin(feed));
        }
    }
}

/// The task of a feed: passes appends to openraft and sends the replies, both in order.
async fn run_feed(
    group: Arc<ReplicaInner>,
    from: ReplicaId,
    mut items: mpsc::Receiver<FeedItem>,
    feeds: Arc<Mutex<HashMap<FeedKey, mpsc::Sender<FeedItem>>>>,
) {
    let work = async {
        let mut idle = pin!(sleep(FEED_IDLE));
        let mut pipeline: Option<Pipeline> = None;
        let key = (group.id, from);
        while let Some(first) = next_or_end(&mut items, idle.as_mut(), &feeds, key).await {
            if !is_shared(&group, from, &first.0.vote).await {
                continue;
            }
            if group.raft.instance.accepts_while_parked(&first.0) {
                first.1.send(append_reply(Ok(first.0.prev_log_id)));
            } else if let Some(instance) = group.raft.instance.wake().await {
                let open = pipeline.filter(|it| it.feeds(&instance));
                let open = open.unwrap_or_else(|| Pipeline::open(&instance));
                pipeline = open.pass_on(&group, &instance, first, &mut items).await;
            }
        }
    };
    tokio::select! {
        () = work => {}
        () = group.closed() => {
            feeds.lock().unpoisoned().remove(&(group.id, from));
        }
    }
}

/// Waits for the next append. Removes the feed and returns `None` if none arrives in time.
async fn next_or_end(
    items: &mut mpsc::Receiver<FeedItem>,
    mut idle: Pin<&mut Sleep>,
    feeds: &Mutex<HashMap<FeedKey, mpsc::Sender<FeedItem>>>,
    key: FeedKey,
) -> Option<FeedItem> {
    loop {
        idle.as_mut().reset(Instant::now() + FEED_IDLE);
        tokio::select! {
            biased;
            item = items.recv() => return item,
            () = &mut idle => {}
        }
        // Senders hold this lock, so an empty queue stays empty.
        let mut feeds = feeds.lock().unpoisoned();
        if items.is_empty() {
            feeds.remove(&key);
            return None;
        }
    }
}

/// A stream of appends into openraft. It is reused, because a new stream needs a task and channels.
struct Pipeline {
    /// Weak, so that an idle pipeline does not keep the replica from being parked.
    instance: Weak<Instance>,
    appends: mpsc::Sender<Append>,
    results: BoxStream<'static, Result<AppendResult<Types>, Fatal<Types>>>,
    waiting: VecDeque<ReplySender>,
}

impl Pipeline {
    fn open(instance: &Arc<Instance>) -> Pipeline {
        let (appends, mut queue) = mpsc::channel(APPENDS_QUEUED_MAX);
        let input = futures_util::stream::poll_fn(move |context| queue.poll_recv(context));
        Pipeline {
            instance: Arc::downgrade(instance),
            appends,
            results: instance.stream_append(input).boxed(),
            waiting: VecDeque::new(),
        }
    }

    fn feeds(&self, instance: &Arc<Instance>) -> bool {
        std::ptr::eq(self.instance.as_ptr(), Arc::as_ptr(instance))
    }

    /// Forwards appends until none is in flight. Accepts no more once the history must be compared
    /// again. Returns `None` if openraft refuses an append, which ends the stream.
    async fn pass_on(
        mut self,
        group: &ReplicaInner,
        instance: &Instance,
        first: FeedItem,
        items: &mut mpsc::Receiver<FeedItem>,
    ) -> Option<Pipeline> {
        let mut next = Some(first);
        loop {
            if let Some((append, reply)) = next.take() {
                if (append.entries.last()).is_some_and(|entry| entry.command().is_some()) {
                    instance.note_command();
                }
                self.appends.send(append).await.ok()?;
                self.waiting.push_back(reply);
            }
            if self.waiting.is_empty() {
                return Some(self);
            }
            let takes_more =
                self.waiting.len() < APPENDS_IN_RAFT_MAX && group.history.is_compared();
            tokio::select! {
                biased;
                result = self.results.next() => {
                    let result = result?.ok()?;
                    let ended = result.is_err();
                    self.waiting.pop_front()?.send(append_reply(result));
                    if ended {
                        return None;
                    }
                }
                item = items.recv(), if takes_more => next = Some(item?),
            }
        }
    }
}

fn append_reply(result: AppendResult<Types>) -> Message {
    let reply = match result {
        Ok(id) => AppendReply::Stored(id.as_ref().map(messages::id_record)),
        Err(AppendError::Conflict { log_id, .. }) => {
            AppendReply::Conflict(messages::id_record(&log_id))
        }
        Err(AppendError::HigherVote(vote)) => AppendReply::HigherVote((&vote).into()),
    };
    header_only(kind::APPEND, &reply)
}

fn header_only<T: serde::Serialize>(kind: u8, header: &T) -> Message {
    Message {
        kind,
        group: 0,
        header: codec::encode_message(header),
        payload: Vec::new(),
    }
}

async fn on_vote(group: Arc<ReplicaInner>, message: Message, reply: ReplySender) {
    let Ok(header) = codec::decode_message::<messages::VoteHeader>(&message.header) else {
        return;
    };
    if header.to != group.replica.directory {
        return;
    }
    if message.kind == kind::PRE_VOTE
        && group.network.flow.disk_health(group.replica.broker) == DiskHealth::Hung
    {
        // Ignore the pre-vote, because the hung disk could not store the vote that follows.
        return;
    }
    let last = header.last.map(messages::id_from);
    let lacks_entries = last < group.floor;
    if lacks_entries || message.kind == kind::PRE_VOTE && is_denied(&group, &header.vote).await {
        // Respond with the local vote. The candidate would treat any later vote, even its own, as a
        // missed election, and raise its term without being elected.
        let vote = messages::VoteReply {
            vote: (&group.raft.vote()).into(),
            granted: false,
            last: group
                .floor
                .filter(|_| lacks_entries)
                .as_ref()
                .map(messages::id_record),
        };
        return reply.send(header_only(message.kind, &vote));
    }
    let request = VoteRequest::<Types>::new(header.vote.into(), last);
    let response = async {
        match message.kind {
            kind::VOTE => group.raft.vote_for(request).await,
            _ => group.raft.pre_vote(request).await,
        }
    };
    let Ok(Some(mut response)) = timeout(VOTE_TIMEOUT, response).await else {
        return;
    };
    if response.vote_granted && message.kind == kind::PRE_VOTE {
        let next_term = response.vote.leader_id.term.saturating_add(1);
        let actions = group.step(Event::PreVoteQualified {
            candidate: header.vote.replica,
            is_ahead: last > response.last_log_id || header.vote.term > next_term,
            is_campaigning: group.elections.is_campaigning(group.id),
        });
        response.vote_granted = !actions.contains(&Action::DenyRival);
    } else if response.vote_granted {
        group.step(Event::VoteGranted);
    } else if response.last_log_id > last {
        group.step(Event::CandidateLacksEntries);
    }
    let response = messages::VoteReply {
        vote: (&response.vote).into(),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(messages::id_record),
    };
    reply.send(header_only(message.kind, &response));
}

/// Returns whether to deny a pre-vote because the group has a live leader.
async fn is_denied(group: &ReplicaInner, vote: &messages::VoteRecord) -> bool {
    let term = vote.term;
    let candidacy_actions = group.step(Event::Candidacy { term });
    if candidacy_actions.contains(&Action::CheckQuorum) {
        group.reconfirm_quorum().await;
    }
    let candidate = vote.replica;
    let pre_vote_actions = group.step(Event::PreVote(candidate));
    pre_vote_actions.iter().any(|action| match action {
        Action::DenyPreVote(live) => {
            debug!(group = %group.id, %candidate, leader = %live.leader, "pre-vote denied");
            true
        }
        Action::AwaitLease => true,
        _ => false,
    })
}

async fn on_transfer(group: Arc<ReplicaInner>, message: Message, reply: ReplySender) {
    let Ok(header) = codec::decode_message::<messages::TransferHeader>(&message.header) else {
        return;
    };
    let (from, last) = (header.from.into(), header.last.map(messages::id_from));
    let Some(instance) = group.raft.instance.wake().await else {
        return;
    };
    if header.to == group.replica && has_not_written_since_start(&instance, from, last) {
        group.raft.take_over().await;
        return reply.send(header_only(kind::TRANSFER, &true));
    }
    let request = TransferLeaderRequest::new(from, header.to, last);
    // The successor first syncs the leader's last entry.
    let handled = instance.handle_transfer_leader(request);
    let accepted = matches!(group.with_step_timeout(ATTEMPT, handled).await, Some(Ok(_)));
    reply.send(header_only(kind::TRANSFER, &accepted));
}

async fn on_snapshot(
    node: Arc<NodeInner>,
    group: Arc<ReplicaInner>,
    from: ReplicaId,
    (header, state): (messages::SnapshotHeader, Bytes),
    reply: ReplySender,
) {
    if header.to != group.replica.directory {
        return;
    }
    let Ok(membership) = decode_membership(&header.membership) else {
        return;
    };
    let meta = SnapshotMeta {
        last_log_id: header.last.map(messages::id_from),
        last_membership: StoredMembership::new(
            header.membership_at.map(messages::id_from),
            membership,
        ),
    };
    if !is_shared(&group, from, &header.vote.into()).await {
        return;
    }
    let index = meta.last_log_id.as_ref().map_or(0, |last| last.index());
    let side_data = node.side_data.get().filter(|_| group.purged_by_owner);
    if let Some(side_data) = side_data
        && !side_data.copy(group.id, from, index).await
    {
        return debug!(%from, group = %group.id, "snapshot refused until the side data is copied");
    }
    let snapshot = Snapshot {
        meta,
        snapshot: state,
    };
    if let Some(instance) = group.raft.instance.wake().await
        && let Ok(response) = (instance.install_full_snapshot(header.vote.into(), snapshot)).await
    {
        reply.send(header_only(
            kind::SNAPSHOT,
            &messages::VoteRecord::from(&response.vote),
        ));
    }
}

impl Inbound for Receiver {
    fn on_request(&self, from: ReplicaId, message: Message, reply: ReplySender) {
        let Some(node) = self.node.upgrade() else {
            return;
        };
        match message.kind {
            kind::LEADERSHIPS => return on_leaderships(&node, from, &message),
            kind::CALL => {
                tokio::spawn(async move {
                    let service = message.group as u8;
                    let request = messages::concat_payload(&message.payload);
                    if let Some(response) = node.dispatch(from, service, request).await {
                        let payload = vec![response];
                        reply.send(Message {
                            kind: kind::CALL,
                            payload,
                            ..Message::default()
                        });
                    }
                });
                return;
            }
            // Also serve an opening group, because two replicas may need each other's entries to
            // open.
            kind::ENTRIES if node.repairs.is_open(GroupId(message.group)) => {
                tokio::spawn(node.repairs.clone().serve(message, reply));
                return;
            }
            kind::ENTRIES => return,
            _ => {}
        }
        // The group is not open here. The dropped reply makes the peer retry later.
        let Some(group) = node.group(GroupId(message.group)) else {
            let mut requested = node.requested.lock().unpoisoned();
            if requested.len() < REQUESTED_GROUPS_MAX {
                requested.insert(GroupId(message.group));
            }
            return;
        };
        if group.raft.instance.is_parked()
            && node.flow.disk_health(node.replica.broker) == DiskHealth::Hung
        {
            // A woken replica could store nothing, and could not be parked again.
            return;
        }
        match message.kind {
            kind::APPEND => self.on_append(&node, &group, from, &message, reply),
            kind::VOTE | kind::PRE_VOTE => {
                tokio::spawn(on_vote(group, message, reply));
            }
            kind::TRANSFER => {
                tokio::spawn(on_transfer(group, message, reply));
            }
            kind::SNAPSHOT => {
                if let Ok(header) = codec::decode_message(&message.header) {
                    let snapshot = (header, messages::concat_payload(&message.payload));
                    tokio::spawn(on_snapshot(node, group, from, snapshot, reply));
                }
            }
            kind::SNAPSHOT_PIECE => {
                let id = group.id;
                // Use weak references: the node owns the transfer, which can wait for minutes.
                let (node, group) = (self.node.clone(), Arc::downgrade(&group));
                let install = move |snapshot, reply| async move {
                    if let Some((node, group)) = node.upgrade().zip(group.upgrade()) {
                        on_snapshot(node, group, from, snapshot, reply).await;
                    }
                };
                self.transfers.receive((id, from), &message, reply, install);
            }
            unknown => warn!(%from, kind = unknown, "message of unknown kind ignored"),
        }
    }

    fn on_peer(&self, event: PeerEvent) {
        if let Some(node) = self.node.upgrade() {
            node.on_peer(event);
        }
    }

    fn on_tick(&self, interval: Duration) {
        if let Some(node) = self.node.upgrade() {
            node.flow.disk.set_sync_floor(node.store.sync_floor());
            node.flow.tick(interval);
        }
    }

    fn report_to(&self, broker: u32) -> Bytes {
        let node = self.node.upgrade();
        node.map_or_else(Bytes::new, |node| node.flow.report_to(broker))
    }

    fn on_report(&self, broker: u32, incarnation: u64, report: &[u8]) {
        if let Some(node) = self.node.upgrade() {
            node.flow.on_report(broker, incarnation, report);
        }
    }

    fn on_resync_needed(&self, broker: u32) {
        if let Some(node) = self.node.upgrade() {
            node.resyncs.request(broker);
        }
    }
}

fn on_leaderships(node: &NodeInner, from: ReplicaId, message: &Message) {
    let Ok(leaderships) = codec::decode_message::<messages::Leaderships>(&message.header) else {
        return warn!(%from, "malformed leadership announcement ignored");
    };
    node.learn_leaderships(from, &leaderships);
}
