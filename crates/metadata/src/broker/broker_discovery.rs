//! Lets a new broker discover the other brokers of the cluster.
//!
//! The leader of the metadata group adds the brokers that connect to it, but a broker with an empty
//! disk may know only a follower. Until the new broker has a metadata image, it requests the list
//! of brokers from every broker that it reaches, and connects to those too.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drave_raft::{FormatError, HostPort};
use serde::{Deserialize, Serialize};

use crate::Metadata;
use crate::peer_calls::{self, PeerRequest, Service};

const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Requests the list of registered brokers.
#[derive(Serialize, Deserialize)]
struct ListBrokersRequest;

impl PeerRequest for ListBrokersRequest {
    /// Ids and peer addresses of the registered brokers.
    type Response = Vec<(u32, HostPort)>;
    const SERVICE: Service = Service::Brokers;

    fn refuse(_: Option<FormatError>) -> Self::Response {
        Vec::new()
    }

    fn decode(_: &Bytes) -> Result<ListBrokersRequest, FormatError> {
        Ok(ListBrokersRequest)
    }
}

/// Registers the service that other brokers call.
pub(crate) fn serve(metadata: &Arc<Metadata>) {
    metadata.serve(|metadata, _, ListBrokersRequest| async move {
        let image = metadata.image();
        let brokers = image.brokers.iter();
        let brokers = brokers.map(|(id, broker)| (*id, broker.peer_address.clone()));
        brokers
            .filter(|(_, address)| !metadata.raft.is_left_behind(address))
            .collect()
    });
}

/// Requests the broker list from every connected broker, and passes it to the transport.
pub(crate) async fn discover(metadata: &Metadata) {
    let me = metadata.raft.replica().broker;
    let peers = metadata.raft.peers().into_iter();
    for peer in peers.filter(|peer| peer.alive && peer.broker != me) {
        let response = peer_calls::call(
            &metadata.raft,
            peer.broker,
            &ListBrokersRequest,
            CALL_TIMEOUT,
        );
        if let Ok(brokers) = response.await {
            metadata.raft.set_registered(brokers);
        }
    }
}
