//! Fills the fields CurrentLeader and NodeEndpoints of Produce and Fetch responses. They redirect a
//! client to a partition's leader without a Metadata request (KIP-951).

use std::sync::Arc;

use drave_config::protocol::ClientListener;
use drave_metadata::state::image::Image;
use drave_partition::Partitions;
use drave_partition::registry::PartitionSlot;
use drave_protocol::wire::{CurrentLeader, NodeEndpoint};
use kafka_protocol::ResponseError;

/// Collects the hints of one response.
pub(crate) struct LeaderHints<'a> {
    partitions: &'a Partitions,
    listener: &'a ClientListener,
    image: Option<Arc<Image>>,
    /// The endpoint of each leader that [`Self::of`] has returned.
    pub(crate) endpoints: Vec<NodeEndpoint>,
}

impl<'a> LeaderHints<'a> {
    pub(crate) fn new(partitions: &'a Partitions, listener: &'a ClientListener) -> LeaderHints<'a> {
        LeaderHints {
            partitions,
            listener,
            image: None,
            endpoints: Vec::new(),
        }
    }

    /// The partition's leader, if it is known and `error` makes the client look for a new leader.
    pub(crate) fn of(&mut self, slot: &PartitionSlot, error: i16) -> Option<CurrentLeader> {
        let sent_away = error == ResponseError::NotLeaderOrFollower.code()
            || error == ResponseError::FencedLeaderEpoch.code();
        if !sent_away {
            return None;
        }
        let known = self.partitions.need_leader(slot.group)?;
        let broker = known.leader.broker;
        // A hint to this broker while it is not serving yet would cause a client retry loop.
        let itself = broker == self.partitions.broker();
        if itself && error == ResponseError::NotLeaderOrFollower.code() {
            return None;
        }
        let image = self.image.get_or_insert_with(|| self.partitions.image());
        let registered = image
            .advertised_broker(broker)
            .filter(|registered| !registered.fenced)?;
        let (host, port) = registered.endpoint(self.listener)?;
        let node_id = broker as i32;
        if !self
            .endpoints
            .iter()
            .any(|endpoint| endpoint.node_id == node_id)
        {
            self.endpoints.push(NodeEndpoint {
                node_id,
                host: host.to_owned(),
                port: i32::from(port),
                rack: registered.rack.clone(),
            });
        }
        let leader_epoch = i32::try_from(known.term).unwrap_or(i32::MAX);
        Some(CurrentLeader {
            leader_id: node_id,
            leader_epoch,
        })
    }
}
