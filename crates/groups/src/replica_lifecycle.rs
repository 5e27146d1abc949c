//! The task that opens and closes this broker's coordinator replicas to match their placement in
//! the metadata.

use std::sync::Arc;
use std::time::Duration;

use drave_metadata::broker::freshness::has_caught_up;
use drave_metadata::state::image::Image;
use drave_raft::{COMMIT_NOTICE_WAIT, DataAfterClose, GroupId, GroupSpec, StoredLog};
use drave_storage::Unpoisoned;
use tokio::task::JoinSet;
use tracing::{error, info};

use super::assigned::Settings;
use super::classic::Limits;
use super::coordinator::Coordinator;
use super::machine::CoordinatorMachine;
use super::{Groups, Opened, raft_group};
use crate::limits::COORDINATOR_CHECKPOINT_BYTES;

/// Backoff after a coordinator fails to open.
const OPEN_RETRY: Duration = Duration::from_secs(1);

impl Groups {
    /// Whether this broker has a replica of the coordinator, and its log is empty.
    pub async fn has_empty_replica(&self, group: GroupId) -> bool {
        let image = self.image();
        let placed = image.coordinators.iter().find(|it| it.group == group.0);
        match placed.and_then(|it| it.replica_on(self.raft.replica())) {
            Some(replica) => self.raft.stored_log(group, replica).await == StoredLog::Empty,
            None => false,
        }
    }

    /// Makes an empty replica the only voter of its coordinator, with terms above `term`. The
    /// caller must know that no other replica has a log. Returns whether it has succeeded.
    pub async fn restart_empty(&self, group: GroupId, term: u64) -> bool {
        let _opening = self.opening.lock().await;
        if !self.has_empty_replica(group).await {
            return false;
        }
        (self.coordinators.write().unpoisoned()).retain(|at, _| raft_group(*at) != group);
        self.raft.close_group(group, DataAfterClose::Kept).await;
        self.open_placed(&self.image(), Some((group, term))).await
    }

    /// Opens the coordinators that are placed on this broker. Returns `false` if one cannot be
    /// opened yet. `restart` has the arguments of [`Groups::restart_empty`].
    async fn open_placed(&self, image: &Image, restart: Option<(GroupId, u64)>) -> bool {
        let here = self.raft.replica();
        let mut all_open = true;
        for (position, placement) in image.coordinators.iter().enumerate() {
            let Some(replica) = placement.replica_on(here) else {
                continue;
            };
            if self.is_open(position) {
                if let Some(open) = self.raft.group(raft_group(position)) {
                    open.set_placement(placement.holders().copied().collect());
                }
                continue;
            }
            // After a restart, a stale image may list a replica that has been replaced. That
            // replica must not open the log of its replacement.
            let stored = self.raft.stored_log(raft_group(position), replica).await;
            if stored == StoredLog::Foreign && !has_caught_up(image, &self.raft) {
                all_open = false;
                continue;
            }
            let (machine, view) = CoordinatorMachine::new();
            let (voters, first_term) = match restart {
                Some((group, term)) if group == raft_group(position) => (vec![replica], term),
                _ => (placement.first_voters(replica), 0),
            };
            let spec = GroupSpec {
                group: raft_group(position),
                replica,
                voters,
                first_term,
                checkpoint_bytes: COORDINATOR_CHECKPOINT_BYTES,
                purge_behind_checkpoints: Some(1),
                commit_notice_wait: COMMIT_NOTICE_WAIT,
            };
            let opened = self.raft.open_group(spec, machine).await;
            self.raft.retries().report(
                "the startup of a replica",
                Some(raft_group(position)),
                &opened,
            );
            let group = match opened {
                Ok(group) => group,
                Err(reason) => {
                    error!(position, %reason, "cannot open a coordinator; retrying");
                    all_open = false;
                    continue;
                }
            };
            group.set_placement(placement.holders().copied().collect());
            let limits = Limits {
                initial_rebalance_delay_ms: self.config.initial_rebalance_delay_ms,
                members_max: self.config.members_max,
                bytes_max: self.config.group_bytes_max,
                coordinator_bytes_max: self.config.coordinator_bytes_max,
            };
            let consumer_settings = Settings {
                migration_policy: self.config.migration_policy,
                bounds: self.config.bounds,
                assignors: self.config.assignors,
                members_max: self.config.consumer_members_max,
                share_members_max: self.config.share_members_max,
                streams_members_max: self.config.streams_members_max,
                bytes_max: self.config.group_bytes_max,
            };
            let (image, clock) = (self.image.clone(), self.raft.clock());
            let counts = self.rebalance_counts.clone();
            let coordinator =
                Coordinator::new(group, view, limits, consumer_settings, image, clock, counts);
            let mut tasks = JoinSet::new();
            tasks.spawn(coordinator.clone().lead());
            tasks.spawn(coordinator.clone().submit_queue());
            tasks.spawn(coordinator.clone().clean_up_offsets(self.image.clone()));
            info!(position, "opened a coordinator");
            self.coordinators.write().unpoisoned().insert(
                position,
                Opened {
                    coordinator,
                    _tasks: tasks,
                },
            );
        }
        all_open
    }

    fn is_open(&self, position: usize) -> bool {
        let coordinators = self.coordinators.read().unpoisoned();
        coordinators.contains_key(&position)
    }

    /// Closes the coordinators that were reassigned to other brokers, or back to this one with a
    /// new replica id. Their data is kept, because the new replicas may need it.
    async fn close_moved(&self, image: &Image) {
        let here = self.raft.replica();
        let stays = |position: usize| {
            // If the image has no coordinators, this broker has not received the metadata yet.
            let placement = image.coordinators.get(position);
            let placed = placement.and_then(|placement| placement.replica_on(here));
            let open = self.raft.group(raft_group(position));
            image.coordinators.is_empty()
                || placed.is_some() && open.is_none_or(|open| placed == Some(open.replica()))
        };
        let moved: Vec<usize> = {
            let mut coordinators = self.coordinators.write().unpoisoned();
            let moved = coordinators.extract_if(.., |position, _| !stays(*position));
            moved.map(|(position, _)| position).collect()
        };
        for position in moved {
            self.raft
                .close_group(raft_group(position), DataAfterClose::Kept)
                .await;
            info!(position, "closed a coordinator replica that was reassigned");
        }
    }
}

pub(crate) async fn follow_placement(groups: Arc<Groups>) {
    let mut changes = groups.image.clone();
    loop {
        let image = changes.borrow_and_update().clone();
        let opening = groups.opening.lock().await;
        groups.close_moved(&image).await;
        let all_open = groups.open_placed(&image, None).await;
        drop(opening);
        if !all_open {
            tokio::time::sleep(OPEN_RETRY).await;
            continue;
        }
        let is_relevant = |now: &Arc<Image>| now.coordinators != image.coordinators;
        if changes.wait_for(is_relevant).await.is_err() {
            return;
        }
    }
}
