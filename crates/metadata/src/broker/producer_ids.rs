//! Producer ids. Each broker allocates a block of them from the controller at a time.

use tokio::sync::Mutex;

use crate::Metadata;
use crate::state::command::{Command, PRODUCER_ID_BLOCK, Refusal, Reply};

/// The rest of this broker's block. If the broker stops, these ids are never used.
#[derive(Debug, Default)]
pub(crate) struct Block(Mutex<std::ops::Range<i64>>);

impl Metadata {
    /// Returns a producer id that was never used before, in the whole cluster.
    pub async fn next_producer_id(&self) -> Result<i64, Refusal> {
        let mut block = self.producer_ids.0.lock().await;
        if let Some(id) = block.next() {
            return Ok(id);
        }
        match self
            .submit(Command::AllocateProducerIds {
                count: PRODUCER_ID_BLOCK,
            })
            .await
        {
            Ok(Reply::ProducerIds { first, count }) => {
                *block = first + 1..first + i64::from(count);
                Ok(first)
            }
            Ok(Reply::Refused(refusal)) => Err(refusal),
            Ok(other) => Err(Refusal::unexpected(&other)),
            Err(error) => Err(error.refusal()),
        }
    }
}
