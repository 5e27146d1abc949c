//! Hastens the elections that clients wait for, on whichever broker they wait.
//!
//! After a failure, parked replicas hold their elections last (`crate::node::election_schedule`).
//! This node does not know where a group has replicas, so it names the group to every live broker.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use drave_storage::GroupId;
use tokio::time::sleep;

use crate::codec;
use crate::limits::LEADERSHIPS_PER_MESSAGE_MAX;
use crate::node::state::{NodeInner, Service};
use crate::replication::messages::kind;
use crate::transport::Message;

/// The service that takes a list of groups.
pub(crate) const WANTED_LEADERS_SERVICE: u8 = 255;
/// Time between two messages to a broker.
const PAUSE: Duration = Duration::from_millis(20);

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
        let groups = node.wanted_leaders.next().await;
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
