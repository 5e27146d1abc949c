//! Reads a *cut*: the group offsets and log ends at a time when no transaction is committing.
//!
//! 1. All coordinators pause new commits, and complete the earlier ones.
//! 2. The coordinators take snapshots of their offsets. The controller then reads the log ends, and
//!    the leaders pin their records.
//! 3. The coordinators resume, and confirm that nothing has committed.
//! 4. The controller reads the snapshots, and the leaders unpin the records that all groups have
//!    consumed.
//!
//! A transaction thus has all its commit markers and offsets in the cut, or none. So has every
//! transaction whose output it has read. Produce requests never wait. The cut becomes the
//! catalog's [consistent point](super::points) when the uploads have reached it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_base::planted_bugs::{READ_OFFSETS_IN_PAUSE, SKIP_COMMIT_PAUSE};
use drave_groups::coordinator::commit_pause::Quiescence;
use drave_metadata::peer_calls::{self, Service, peer_request};
use drave_metadata::state::image::{Image, Topic};
use drave_primitives::CollectTree;
use drave_raft::{GroupId, Selection};
use futures_util::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};
use tracing::debug;
use uuid::Uuid;

use super::obstacle::Obstacle;
use super::offsets::{CALL_TIMEOUT, Offsets, by_leader, take_snapshot};
use crate::Remote;
use crate::catalog::{Catalog, Point};

/// A request to pause or resume transaction commits, sent to the leader of a coordinator group.
#[derive(Serialize, Deserialize)]
enum Commits {
    Pause(u64, Duration),
    Resume(u64, Option<Quiescence>),
}

// The response also reports whether the coordinator has transactional ids. `None` is a failure.
peer_request!(Commits, Option<(Quiescence, bool)>, Service::RemoteCommits);

#[derive(Serialize, Deserialize)]
enum Ends {
    /// Reads and pins partitions. The map holds each partition's lowest committed offset, by Raft
    /// group.
    Pin(BTreeMap<u64, i64>, Duration),
    /// Releases all pins of the broker.
    Release,
    /// Narrows the pins to these offsets.
    Narrow(BTreeMap<u64, i64>),
}

/// The leader epoch and the point of each partition, by Raft group.
type Points = BTreeMap<u64, (i32, Point)>;

peer_request!(Ends, Points, Service::RemoteEnds);

pub(crate) fn serve(remote: &Arc<Remote>) {
    peer_calls::serve(&remote.raft, remote, |remote, _, request: Commits| {
        request.handle(remote)
    });
    peer_calls::serve(
        &remote.raft,
        remote,
        |remote, _, request: Ends| async move { request.handle(&remote).await },
    );
}

impl Commits {
    fn group(&self) -> GroupId {
        let (Commits::Pause(id, _) | Commits::Resume(id, _)) = self;
        GroupId(*id)
    }

    async fn send(self, remote: &Remote, wait: Duration) -> Result<(Quiescence, bool), Obstacle> {
        let group = self.group();
        let leadership = remote.raft.leadership(group);
        let broker = leadership.ok_or(Obstacle::Offline(group.0))?.leader.broker;
        let response = peer_calls::call(&remote.raft, broker, &self, wait).await;
        response
            .map_err(|_| Obstacle::Offline(group.0))?
            .ok_or(match self {
                Commits::Pause(..) => Obstacle::Committing(group.0),
                Commits::Resume(..) => Obstacle::Resumed(group.0),
            })
    }

    async fn handle(self, remote: Arc<Remote>) -> Option<(Quiescence, bool)> {
        let mut coordinators = remote.groups.coordinators().into_iter();
        let coordinator = coordinators.find(|it| it.id() == self.group())?;
        let quiescence = match self {
            Commits::Pause(_, limit) => coordinator.pause_commits(limit).await?,
            Commits::Resume(_, since) => {
                coordinator.resume_commits(since).await.then_some(since?)?
            }
        };
        Some((quiescence, coordinator.has_transactional_ids()))
    }
}

impl Ends {
    async fn handle(self, remote: &Remote) -> Points {
        let led = remote.partitions.registry().led(&Selection::All);
        let (committed, limit) = match self {
            Ends::Pin(committed, limit) => (committed, limit),
            Ends::Release => {
                led.iter().for_each(|(_, it)| it.backup_pin.release());
                return Points::new();
            }
            Ends::Narrow(committed) => {
                for (_, replica) in &led {
                    if let Some(offset) = committed.get(&replica.group().0) {
                        replica.backup_pin.narrow(*offset);
                    }
                }
                return Points::new();
            }
        };
        for (_, replica) in &led {
            if let Some(offset) = committed.get(&replica.group().0) {
                replica.backup_pin.set(*offset, limit);
            }
        }
        // A deletion that commits after the log start offset is read can invalidate the cut.
        let expiries = async {
            for (_, replica) in &led {
                replica.backup_pin.wait_for_expiries().await;
            }
        };
        let pause_ms = remote.bucket.settings().remote_backup_commit_pause_max_ms;
        drop(
            timeout(
                limit.min(Duration::from_millis(pause_ms.into()) / 4),
                expiries,
            )
            .await,
        );
        let points = led.iter().filter_map(|(_, replica)| {
            let (group, epoch) = (replica.group().0, replica.serving_epoch()?);
            let shared = replica.view.read();
            let offsets = shared.offsets();
            let point = Point {
                end_offset: offsets.high_watermark,
                stable_offset: offsets.last_stable_offset,
                unconsumed_offset: offsets.log_start_offset.max(*committed.get(&group)?),
                round: shared.compaction_number(),
                ..Point::default()
            };
            replica.backup_pin.narrow(point.unconsumed_offset);
            Some((group, (epoch, point)))
        });
        points.collect_tree()
    }
}

pub(super) struct Cut {
    /// The cut includes all transactions acknowledged before this time, in ms since 1970.
    pub at_ms: i64,
    pub has_transactional_ids: bool,
    /// Valid only if a quorum later confirms each leader epoch.
    pub points: Points,
}

/// The input of one round of the backup.
pub(super) struct Round<'a> {
    pub remote: &'a Remote,
    pub image: &'a Image,
    pub topics: &'a [&'a Arc<Topic>],
    pub previous: Option<&'a Catalog>,
    pub at_ms: i64,
}

impl Round<'_> {
    /// Reads the offsets. With a `pause`, also tries to read a cut: delays commits for up to that
    /// time, and pins records until [`Round::release`] or for `pin`.
    pub(super) async fn read(
        &self,
        pause: Option<Duration>,
        pin: Duration,
    ) -> (Offsets, Option<Result<Cut, Obstacle>>) {
        let mut offsets = Offsets::read_shares(self.remote, self.topics, self.at_ms).await;
        let cut = match pause {
            Some(pause) => Some(self.read_cut(&mut offsets, pause, pin).await),
            None => None,
        };
        if !matches!(cut, Some(Ok(_))) {
            offsets.read_committed(self.remote, self.image, None).await;
        }
        (offsets, cut)
    }

    async fn read_cut(
        &self,
        offsets: &mut Offsets,
        pause: Duration,
        pin: Duration,
    ) -> Result<Cut, Obstacle> {
        let (remote, image) = (self.remote, self.image);
        let mut coordinators = image.coordinators.iter().map(|it| it.group);
        let leaderless = coordinators.find(|it| remote.raft.leadership(GroupId(*it)).is_none());
        if let Some(group) = offsets.missing(image).or(leaderless) {
            return Err(Obstacle::Offline(group));
        }
        let snapshot = Uuid::new_v4();
        let mut cut = if SKIP_COMMIT_PAUSE.is_planted() {
            self.read_paused(snapshot, true, pin).await?
        } else {
            self.read_in_pause(snapshot, pause, pin).await?
        };
        offsets.read_committed(remote, image, Some(snapshot)).await;
        if let Some(group) = offsets.missing(image) {
            return Err(Obstacle::Offline(group));
        }
        let least = offsets.unprocessed(self.topics, self.previous);
        for (group, (_, point)) in &mut cut.points {
            let committed = least.get(group).copied().unwrap_or(i64::MAX);
            point.unconsumed_offset = point.unconsumed_offset.max(committed);
        }
        if cut.has_transactional_ids {
            self.call_leaders(&least, i64::MAX, Ends::Narrow).await;
        }
        for topic in self.topics {
            for (index, placement) in (0..).zip(&topic.partitions) {
                let point = cut.points.get_mut(&placement.group);
                let (_, point) = point.ok_or(Obstacle::Offline(placement.group))?;
                (point.offsets, point.share_offsets) = offsets.of(topic.id, index, placement.group);
            }
        }
        // A transaction in the cut may have written to a partition that this round has not read.
        self.check_read(|it| cut.points.contains_key(it)).await?;
        Ok(cut)
    }

    /// Fails unless the round has read the Raft group of every partition that exists now.
    pub(super) async fn check_read(&self, is_read: impl Fn(&u64) -> bool) -> Result<(), Obstacle> {
        let caught_up = self.remote.metadata.catch_up(CALL_TIMEOUT).await;
        caught_up.map_err(|_| Obstacle::Unconfirmed)?;
        let image = self.remote.metadata.image();
        let topics = image
            .topics
            .values()
            .filter(|it| !image.remote.is_restoring(&it.name, it.id));
        let unread = topics
            .flat_map(|it| &it.partitions)
            .find(|it| !is_read(&it.group));
        unread.map_or(Ok(()), |it| Err(Obstacle::Changed(it.group)))
    }

    async fn read_in_pause(
        &self,
        snapshot: Uuid,
        pause: Duration,
        pin: Duration,
    ) -> Result<Cut, Obstacle> {
        let (remote, coordinators) = (self.remote, &self.image.coordinators);
        let (started, wait) = (Instant::now(), pause.max(CALL_TIMEOUT));
        let pauses = coordinators
            .iter()
            .map(|it| Commits::Pause(it.group, pause).send(remote, wait));
        let (cut, paused) = match try_join_all(pauses).await {
            Ok(paused) => {
                let has_ids = paused.iter().any(|it| it.1);
                (self.read_paused(snapshot, has_ids, pin).await, paused)
            }
            Err(obstacle) => (Err(obstacle), Vec::new()),
        };
        let resumes = coordinators.iter().enumerate().map(|(position, it)| {
            Commits::Resume(it.group, paused.get(position).map(|it| it.0))
                .send(remote, CALL_TIMEOUT)
        });
        let elapsed = started.elapsed();
        let failure = join_all(resumes).await.into_iter().find_map(Result::err);
        debug!(
            ?elapsed,
            ?failure,
            "paused transaction commits for a backup"
        );
        cut.and_then(|cut| failure.map_or(Ok(cut), Err))
    }

    async fn read_paused(
        &self,
        snapshot: Uuid,
        has_transactional_ids: bool,
        pin: Duration,
    ) -> Result<Cut, Obstacle> {
        let taken = take_snapshot(self.remote, self.image, snapshot).await;
        taken.map_err(Obstacle::Offline)?;
        if READ_OFFSETS_IN_PAUSE.is_planted() {
            let mut offsets = Offsets::default();
            offsets.read_committed(self.remote, self.image, None).await;
        }
        if SKIP_COMMIT_PAUSE.is_planted() {
            // Waits long enough for a commit to occur with any simulation seed.
            tokio::time::sleep(3 * crate::TICK).await;
        }
        let pin = if has_transactional_ids {
            pin
        } else {
            Duration::ZERO
        };
        // Until the snapshot is read, all records count as unconsumed.
        let points = self
            .call_leaders(&BTreeMap::new(), 0, |it| Ends::Pin(it, pin))
            .await;
        Ok(Cut {
            at_ms: self.at_ms,
            has_transactional_ids,
            points,
        })
    }

    /// Sends each leader a request with an offset for each of its partitions.
    async fn call_leaders(
        &self,
        offsets: &BTreeMap<u64, i64>,
        default: i64,
        request: impl Fn(BTreeMap<u64, i64>) -> Ends,
    ) -> Points {
        let mut calls = Vec::new();
        for (broker, groups) in by_leader(self.remote, self.topics) {
            let offset = |group| (group, offsets.get(&group).copied().unwrap_or(default));
            calls.push(self.call(
                broker,
                request(groups.into_iter().map(offset).collect_tree()),
            ));
        }
        join_all(calls).await.into_iter().flatten().collect_tree()
    }

    /// Releases the pins. They also expire, so this does not wait for an unresponsive broker.
    pub(super) async fn release(&self) {
        let brokers = by_leader(self.remote, self.topics).into_keys();
        drop(
            timeout(
                CALL_TIMEOUT / 4,
                join_all(brokers.map(|it| self.call(it, Ends::Release))),
            )
            .await,
        );
    }

    async fn call(&self, broker: u32, request: Ends) -> Points {
        peer_calls::call(&self.remote.raft, broker, &request, CALL_TIMEOUT)
            .await
            .unwrap_or_default()
    }
}
