//! The first steps of a controlled shutdown, during which the broker still serves its clients.

use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_kafka_server::CloseConnection;
use drave_protocol::api_key::ApiKey;
use drave_protocol::fetch::FetchResponse;
use kafka_protocol::ResponseError;
use tracing::info;

use crate::broker::Broker;

/// How long a former coordinator responds with NOT_COORDINATOR before it is fenced. librdkafka's
/// `send_offsets_to_transaction` stalls if the metadata omits the coordinator that it has cached,
/// until its transaction coordinator wakes it. kafkajs repeats all the records that it processes
/// before it notices the change.
const REDIRECT_TIME: Duration = Duration::from_secs(3);

/// Transfers the broker's leaderships, and removes the broker from Metadata responses.
pub async fn leave(broker: &Broker) {
    broker.is_stopping.store(true, Ordering::Relaxed);
    let leases = broker.partitions.release_read_leases();
    tokio::join!(leases, broker.raft.transfer_leaderships());
    let has_successor =
        (broker.raft.peers().iter()).any(|it| it.alive && it.broker != broker.config.node_id);
    let mut served = broker.request_metrics.by_api().into_iter();
    let needs_redirect = broker.has_staying_consumers.load(Ordering::Relaxed)
        || served.any(|it| it.api == ApiKey::TxnOffsetCommit && it.request_bytes > 0);
    if has_successor && needs_redirect {
        info!("waiting for clients to find their new coordinators");
        tokio::time::sleep(REDIRECT_TIME).await;
        // An election may have returned a leadership.
        broker.raft.transfer_leaderships().await;
    }
    broker.metadata.fence_before_exit().await;
}

/// Replaces the NOT_LEADER_OR_FOLLOWER of a stopping broker, for a consumer that stays with
/// followers. After a closed connection, kafkajs finds the new leader without rejoining its group.
pub(crate) fn close_instead_of_refusing(
    broker: &Broker,
    response: &FetchResponse,
) -> Result<(), CloseConnection> {
    broker.has_staying_consumers.store(true, Ordering::Relaxed);
    let mut partitions = response.topics.iter().flat_map(|it| &it.partitions);
    if broker.is_stopping.load(Ordering::Relaxed)
        && partitions.any(|it| it.error_code == ResponseError::NotLeaderOrFollower.code())
    {
        return Err(CloseConnection::because("the broker is shutting down"));
    }
    Ok(())
}
