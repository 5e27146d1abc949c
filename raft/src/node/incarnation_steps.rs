//! Advances this node's incarnation regularly, and exchanges the [steps](drave_storage::steps) with
//! its peers. One task per node.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use drave_storage::DataDirectory;
use drave_storage::steps::Step;
use tokio::time::sleep;

use crate::blocking;
use crate::codec;
use crate::node::state::{NodeInner, Service};
use crate::planted_bugs;
use crate::replication::messages::kind;
use crate::transport::Message;

/// The service that takes a [`Step`]. Earlier releases ignore it.
pub(crate) const STEPS_SERVICE: u8 = 254;
/// A peer has stored a step within two intervals. The manual promises 10 s.
const INTERVAL: Duration = Duration::from_secs(4);
const TASK: &str = "advancing the incarnation";

pub(crate) fn service(node: Weak<NodeInner>) -> Service {
    Arc::new(move |from, request: Bytes| {
        if let Some(directory) = node.upgrade().and_then(|it| it.transport.directory())
            && let Ok(step) = codec::decode_message(&request)
        {
            directory.note_peer_step(from.directory, step);
        }
        Box::pin(std::future::ready(Bytes::new()))
    })
}

/// Takes steps for as long as the node runs. An idle node takes them too: a peer may stop just
/// before the next write, and must then know that an earlier snapshot is outdated.
pub(crate) async fn run_steps(node: Arc<NodeInner>, directory: Arc<DataDirectory>) {
    loop {
        sleep(INTERVAL).await;
        let has_peers = node.transport.peers().len() > 1;
        if !has_peers || planted_bugs::TAKE_NO_STEPS.is_planted() {
            continue;
        }
        let directory = directory.clone();
        let advanced = blocking::on_directory(move || directory.advance_incarnation()).await;
        let advanced = advanced.and_then(|it| it.map_err(std::io::Error::other));
        node.repairs.retries.report(TASK, None, &advanced);
        if let Ok(step) = advanced {
            announce(&node, step);
        }
    }
}

fn announce(node: &NodeInner, mut step: Step) {
    step.count += u64::from(planted_bugs::ANNOUNCE_UNSYNCED_STEPS.is_planted());
    let message = Message {
        kind: kind::CALL,
        group: STEPS_SERVICE.into(),
        payload: vec![codec::encode_message(&step)],
        ..Message::default()
    };
    // A peer that misses this step gets the next one.
    for peer in node.transport.peers() {
        node.transport.notify(peer.broker, message.clone());
    }
}
