//! Producer ids. Each broker allocates a block of them from the controller at a time.

use tokio::sync::Mutex;
use uuid::Uuid;

use crate::Metadata;
use crate::state::command::{Command, PRODUCER_ID_BLOCK, Refusal, Reply};

/// The unused ids in this broker's block. If the broker stops, these ids are never used.
#[derive(Debug, Default)]
pub(crate) struct Block(Mutex<std::ops::Range<i64>>);

impl Metadata {
    /// Returns a producer id that was never used before, in the whole cluster.
    pub async fn next_producer_id(&self) -> Result<i64, Refusal> {
        let mut block = self.producer_ids.0.lock().await;
        if let Some(id) = block.next() {
            return Ok(id);
        }
        // Restored metadata can be older than a partition's producer state, and the partition would
        // discard batches with a reused id as duplicates. The first block of each process therefore
        // follows a random gap of up to 2^31 ids.
        let gap = if block.end == 0 {
            Uuid::new_v4().as_fields().0 >> 1
        } else {
            0
        };
        match self
            .submit(Command::AllocateProducerIds {
                count: gap + PRODUCER_ID_BLOCK,
            })
            .await
        {
            Ok(Reply::ProducerIds { first, count }) => {
                let id = first + i64::from(gap);
                *block = id + 1..first + i64::from(count);
                Ok(id)
            }
            Ok(Reply::Refused(refusal)) => Err(refusal),
            Ok(other) => Err(Refusal::unexpected(&other)),
            Err(error) => Err(error.refusal()),
        }
    }
}
