//! Hastens the elections that clients wait for, on whichever broker they wait.
//!
//! After a failure, parked replicas hold their elections last (`crate::node::election_schedule`).
//! This node does not know where a group has replicas, so it names the group to every live broker.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use drave_storage::{GroupId, Unpoisoned};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::codec;
use crate::limits::LEADERSHIPS_PER_MESSAGE_MAX;
use crate::node::state::{NodeInner, Service};
use crate::replication::messages::kind;
use crate::transport::Message;

/// The service that takes a list of groups. Brokers before 0.5.0 ignore it.
pub(crate) const WANTED_LEADERS_SERVICE: u8 = 255;
/// A group is named at most once in this time.
const REPEAT_AFTER: Duration = Duration::from_secs(1);
/// Time between two messages to a broker.
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Default)]
struct Groups {
    unsent: Vec<u64>,
    /// The groups that were wanted since `since`.
    recent: BTreeSet<GroupId>,
    since: Option<Instant>,
}

/// The groups without a leader that a client waits for.
#[derive(Default)]
pub(crate) struct WantedLeaders {
    groups: Mutex<Groups>,
    wake: Notify,
}

impl WantedLeaders {
    pub(crate) fn add(&self, group: GroupId) {
        let mut groups = self.groups.lock().unpoisoned();
        if groups.since.is_none_or(|it| it.elapsed() >= REPEAT_AFTER) {
            (groups.recent, groups.since) = (BTreeSet::new(), Some(Instant::now()));
        }
        if groups.recent.insert(group) {
            groups.unsent.push(group.0);
            self.wake.notify_one();
        }
    }
}

fn prioritize(node: &NodeInner, groups: &[u64]) {
    let open = groups.iter().filter_map(|id| node.group(GroupId(*id)));
    open.for_each(|group| group.prioritize());
}

pub(crate) fn service(node: Weak<NodeInner>) -> Service {
    Arc::new(move |_, request: Bytes| {
        if let (Some(node), Ok(groups)) =
            (node.upgrade(), codec::decode_message::<Vec<u64>>(&request))
        {
            prioritize(&node, &groups);
        }
        Box::pin(std::future::ready(Bytes::new()))
    })
}

/// Names the wanted groups to all brokers, for as long as the node runs.
pub(crate) async fn run_wanted_leaders(node: Arc<NodeInner>) {
    loop {
        node.wanted_leaders.wake.notified().await;
        let groups = std::mem::take(&mut node.wanted_leaders.groups.lock().unpoisoned().unsent);
        prioritize(&node, &groups);
        for part in groups.chunks(LEADERSHIPS_PER_MESSAGE_MAX) {
            let message = Message {
                kind: kind::CALL,
                group: WANTED_LEADERS_SERVICE.into(),
                payload: vec![codec::encode_message(&part)],
                ..Message::default()
            };
            // A client that still waits will want the group again.
            for peer in node.transport.peers().iter().filter(|it| it.alive) {
                node.transport.notify(peer.broker, message.clone());
            }
        }
        sleep(PAUSE).await;
    }
}
