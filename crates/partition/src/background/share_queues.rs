//! Frees the memory of share group queues that are no longer valid, and logs the queues that have
//! reached their limit.

use std::sync::Arc;
use std::time::Duration;

use drave_base::log_message_rate;
use tokio::time::sleep;
use tracing::warn;

use crate::requests::Partitions;

const INTERVAL: Duration = Duration::from_secs(5);

pub(crate) async fn run(partitions: Arc<Partitions>) {
    loop {
        sleep(INTERVAL).await;
        if partitions.share_queues.has_queues() {
            sweep(&partitions);
        } else {
            partitions.share_queues.clear_cache();
        }
    }
}

fn sweep(partitions: &Partitions) {
    let (registry, image) = (partitions.registry(), partitions.image());
    let slots = registry.topics().flat_map(|topic| &topic.partitions);
    for replica in slots.filter_map(|slot| slot.replica()) {
        for group in replica.sweep_queues(&image) {
            if let Some(withheld) = log_message_rate::pass("waiting records limit") {
                let (topic, partition) = (&replica.topic, replica.index);
                warn!(
                    group,
                    topic,
                    partition,
                    withheld,
                    "a share group has reached the limit of waiting records; later records are \
                     delayed, see `drave group describe`"
                );
            }
        }
    }
}
