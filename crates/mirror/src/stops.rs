//! Persists two events of this broker's mirrored partitions: mirroring has stopped, and the initial
//! sync has completed.
//!
//! A fetcher records a stop event in memory immediately. A deposed leader's shorter log can look as
//! if the source had deleted records, so the event is submitted only after a quorum has confirmed
//! the log end offset.

use std::sync::Arc;
use std::time::Duration;

use drave_metadata::state::mirror_changes::MirrorChange;
use drave_metadata::state::mirror_copies::{CopyEvent, CopyId};
use drave_metadata::state::mirrors::{Mirror, TopicState};
use drave_partition::Partition;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::progress::Progress;
use crate::{Mirroring, TICK};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Submits a mirror's `Stopped` and `CaughtUp` events to the controller, even while the mirror is
/// paused.
pub(crate) async fn run(broker: Arc<Mirroring>, name: String, mirror: Arc<Mirror>) {
    let progress = broker.progress_of(&mirror);
    loop {
        let registry = broker.partitions.registry();
        let mut observations = Vec::new();
        for (_, topic) in registry.image().mirrors.topics_of(&name) {
            let known = registry
                .by_id(&topic.id)
                .filter(|_| topic.phase.follows_source());
            let led = known
                .iter()
                .flat_map(|it| &it.partitions)
                .filter_map(|it| it.leader().ok());
            observations.extend(led.map(|led| events_of(&progress, &topic.state, led)));
        }
        let events = join_all(observations).await.concat();
        if !events.is_empty()
            && let Err(error) = broker
                .change(&name, mirror.id, MirrorChange::Observe(events))
                .await
        {
            tracing::debug!(mirror = name, %error, "cannot record the state of mirrored partitions, retrying");
        }
        drop(registry);
        sleep(TICK).await;
        timeout(RETRY_INTERVAL, progress.has_events.notified())
            .await
            .ok();
    }
}

async fn events_of(
    progress: &Progress,
    state: &TopicState,
    (replica, epoch): (Arc<Partition>, i32),
) -> Vec<(CopyId, CopyEvent)> {
    let (observed, mut events) = (progress.of(&replica), Vec::new());
    if state.stop(replica.index).is_some() {
        return events;
    }
    let copy = || CopyId {
        topic: replica.topic.clone(),
        index: replica.index,
        group: replica.group().0,
        term: epoch as u64,
    };
    if observed.caught_up_at.is_some() && state.is_first(replica.index) {
        events.push((copy(), CopyEvent::CaughtUp));
    }
    if let Some((stop, end)) = observed.held
        && Box::pin(replica.confirm_leadership(CONFIRM_TIMEOUT))
            .await
            .is_ok()
        && replica.pending_entries() == 0
    {
        if end.is_none_or(|end| end == replica.view.log_end()) {
            events.push((copy(), CopyEvent::Stopped(stop)));
        } else {
            progress.release(&replica);
        }
    }
    events
}
