//! Wakes a librdkafka producer that has sent AddOffsetsToTxn, but no TxnOffsetCommit.
//!
//! librdkafka caches the group coordinator. If a Metadata response omits that broker, the client
//! stops connecting to it, but still waits for it, without a time limit (librdkafka's bug 5511). It
//! looks up the coordinator again only when one of its connections opens or closes.
//!
//! The group coordinator verifies every TxnOffsetCommit with the transaction coordinator. If no
//! verification follows an AddOffsetsToTxn, the transaction coordinator therefore closes the
//! connection of that request. The transaction stays open, and a client that was only slow
//! reconnects. Other clients keep their connection, because some of them, such as KafkaJS, would
//! fail their transaction.
//!
//! Listing a stopped broker in Metadata responses would also prevent the hang, but admin clients
//! would then wait for that broker.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_kafka_server::Connection;
use drave_storage::Unpoisoned;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// librdkafka looks up a coordinator at most once per second. After this time, the second has
/// passed for a lookup that still returned the coordinator from before a failover.
const OFFSETS_WAIT: Duration = Duration::from_millis(1_500);

/// The producers whose offsets have not arrived yet, by producer id. Dropping a sender ends the
/// wait. An entry lasts for at most [`OFFSETS_WAIT`].
#[derive(Default)]
pub(crate) struct AwaitedOffsets(Arc<Mutex<BTreeMap<i64, oneshot::Sender<()>>>>);

impl AwaitedOffsets {
    /// Closes `connection` unless [`AwaitedOffsets::cancel`] is called in time.
    pub(crate) fn watch(&self, producer_id: i64, connection: Arc<Connection>) {
        let (sender, cancelled) = oneshot::channel();
        self.0.lock().unpoisoned().insert(producer_id, sender);
        let awaited = self.0.clone();
        tokio::spawn(async move {
            if timeout(OFFSETS_WAIT, cancelled).await.is_ok() {
                return;
            }
            connection.close("the producer has sent no TxnOffsetCommit after its AddOffsetsToTxn");
            let mut awaited = awaited.lock().unpoisoned();
            // An open sender belongs to a later request.
            if awaited
                .get(&producer_id)
                .is_some_and(oneshot::Sender::is_closed)
            {
                awaited.remove(&producer_id);
            }
        });
    }

    /// Notes that the producer has sent its offsets, or is ending its transaction.
    pub(super) fn cancel(&self, producer_id: i64) {
        self.0.lock().unpoisoned().remove(&producer_id);
    }
}
