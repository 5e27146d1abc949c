//! Delays a Metadata response until this broker knows the first leaders of new partitions.
//!
//! CreateTopics waits for the leaders on one broker, and another broker can learn them a moment
//! later. Kafka lists a new partition together with its leader. rskafka depends on that, because it
//! never refreshes cached metadata in which a partition has no leader.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_metadata::Metadata;
use drave_metadata::state::image::Image;
use drave_raft::{GroupId, RaftNode};
use drave_storage::Unpoisoned;
use tokio::time::{Instant, timeout_at};

/// The longest delay of a response. A new leader is normally announced within this time.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// A topic without leaders no longer delays responses after this time.
const NEW_MAX: Duration = Duration::from_secs(10);

/// The topics whose first leaders this broker may not know yet.
#[derive(Default)]
pub(crate) struct NewPartitions(Mutex<State>);

#[derive(Default)]
struct State {
    /// The newest image that was checked. `None` until the broker has caught up.
    image: Option<Arc<Image>>,
    /// The topics that were created or extended, with the time of that change.
    topics: BTreeMap<String, Instant>,
}

impl NewPartitions {
    /// Follows the metadata, so that a topic is forgotten as soon as its leaders are known. A later
    /// failover then delays no response. Topics that exist at startup are not new.
    pub(crate) async fn follow(&self, metadata: &Metadata, raft: &RaftNode) {
        while !metadata.wait_caught_up(NEW_MAX).await {
            tokio::time::sleep(WAIT_MAX).await;
        }
        let mut images = metadata.watch();
        loop {
            images.mark_unchanged();
            self.wait_for_leaders(metadata, raft, None).await;
            let is_idle = self.0.lock().unpoisoned().topics.is_empty();
            if is_idle && images.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits for the new partitions of the named topics, or of all topics. Returns the image that
    /// was checked. A newer image can have partitions without leaders.
    pub(crate) async fn wait_for_leaders(
        &self,
        metadata: &Metadata,
        raft: &RaftNode,
        names: Option<&[&str]>,
    ) -> Arc<Image> {
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            let (image, groups) = {
                let mut state = self.0.lock().unpoisoned();
                let image = metadata.image();
                state.update(&image);
                let groups = state.leaderless(&image, raft, names);
                (image, groups)
            };
            if groups.is_empty() || Instant::now() >= deadline {
                return image;
            }
            let all = async {
                for group in groups {
                    raft.wait_for_leader(group).await;
                }
            };
            drop(timeout_at(deadline, all).await);
        }
    }
}

impl State {
    fn update(&mut self, image: &Arc<Image>) {
        let previous = self.image.replace(image.clone());
        let Some(previous) = previous.filter(|it| !Arc::ptr_eq(it, image)) else {
            return;
        };
        self.topics.retain(|_, since| since.elapsed() < NEW_MAX);
        for change in image.topics_since(&previous) {
            let Some(topic) = change.now else { continue };
            let before = change.before.filter(|it| it.id == topic.id);
            if before.is_none_or(|it| it.partitions.len() < topic.partitions.len()) {
                self.topics.insert(topic.name.clone(), Instant::now());
            }
        }
    }

    /// The groups to wait for. Forgets the topics that have all their leaders.
    fn leaderless(
        &mut self,
        image: &Image,
        raft: &RaftNode,
        names: Option<&[&str]>,
    ) -> Vec<GroupId> {
        let mut groups = Vec::new();
        let mut is_waiting = |name: &str, since: &Instant| {
            let (known, topic) = (groups.len(), image.topics.get(name));
            if let Some(topic) = topic.filter(|_| since.elapsed() < NEW_MAX) {
                let all = topic.partitions.iter().map(|it| GroupId(it.group));
                groups.extend(all.filter(|it| raft.leadership(*it).is_none()));
            }
            groups.len() > known
        };
        match names {
            None => self.topics.retain(|name, since| is_waiting(name, since)),
            Some(names) => {
                for name in names {
                    let since = self.topics.get(*name);
                    if since.is_some_and(|since| !is_waiting(name, since)) {
                        self.topics.remove(*name);
                    }
                }
            }
        }
        groups
    }
}
