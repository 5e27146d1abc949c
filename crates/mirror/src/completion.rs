//! Completes promotions that the controller has decided. Resumes after any failure, and does not
//! need the source.
//!
//! Each leader ends the imports of its partitions. When all imports have ended, the controller
//! makes the topics writable with one command. After `promote --now`, the controller first makes
//! the schema registry skip ids. A new controller repeats that step.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use drave_metadata::state::image::Image;
use drave_metadata::state::mirror_changes::MirrorChange;
use drave_metadata::state::mirrors::{Mirror, Phase};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use tracing::{debug, info};
use uuid::Uuid;

use crate::{Mirroring, TICK};

const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn run(broker: Arc<Mirroring>) {
    let mut images = broker.metadata.watch();
    loop {
        let image = images.borrow_and_update().clone();
        let topics = &image.mirrors.topics;
        if !topics.values().any(|it| it.phase == Phase::Promoting) {
            if images
                .wait_for(|now| !now.mirrors.topics.ptr_eq(topics))
                .await
                .is_err()
            {
                return;
            }
            continue;
        }
        end_imports(&broker).await;
        if broker.controller_term().is_some() {
            for (name, mirror) in &image.mirrors.by_name {
                complete(&broker, &image, name, mirror).await;
            }
        }
        sleep(TICK).await;
    }
}

async fn end_imports(broker: &Mirroring) {
    let registry = broker.partitions.registry();
    let mut ends = Vec::new();
    for topic in registry.image().mirrors.topics.values() {
        let known = registry
            .by_id(&topic.id)
            .filter(|_| topic.phase == Phase::Promoting);
        for slot in known.iter().flat_map(|it| &it.partitions) {
            if let Ok((replica, _)) = slot.leader()
                && !replica.has_import_ended()
            {
                ends.push(async move { replica.end_import().await?.committed().await });
            }
        }
    }
    let outcomes = timeout(COMMIT_TIMEOUT, join_all(ends))
        .await
        .unwrap_or_default();
    for error in outcomes.into_iter().filter_map(Result::err) {
        debug!(%error, "cannot end an import, retrying");
    }
}

async fn complete(broker: &Mirroring, image: &Image, name: &str, mirror: &Mirror) {
    let promoting = (image.mirrors.topics_of(name)).filter(|(_, it)| it.phase == Phase::Promoting);
    let ids: BTreeSet<Uuid> = promoting.map(|(_, it)| it.id).collect();
    if ids.is_empty() {
        return;
    }
    let Ok(description) = broker.collect_description(name).await else {
        return;
    };
    let have_ended = (description.topics.iter())
        .filter(|topic| topic.phase == Phase::Promoting)
        .flat_map(|topic| &topic.partitions)
        .all(|it| it.as_ref().is_some_and(|it| it.import_ended));
    if !have_ended || !broker.skip_lost_ids(name, mirror, &ids).await {
        return;
    }
    let topics = ids.len();
    let change = MirrorChange::Complete(ids, broker.partitions.now_ms());
    if broker.change(name, mirror.id, change).await.is_ok() {
        info!(mirror = name, topics, "promoted mirrored topics");
    }
}
