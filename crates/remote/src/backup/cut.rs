//! Reads a *cut*: the group offsets and log ends at a time when no transaction is committing.
//!
//! 1. All coordinators pause new commits, and complete the earlier ones.
//! 2. The controller reads the offsets, and then the log ends. The leaders pin their records.
//! 3. The coordinators resume, and confirm that nothing has committed.
//!
//! A transaction thus has all its commit markers and offsets in the cut, or none. So has every
//! transaction whose output it has read. Produce requests never wait. The cut becomes the
//! catalog's [consistent point](super::points) when the uploads have reached it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_base::planted_bugs;
use drave_groups::coordinator::commit_pause::Quiescence;
use drave_metadata::peer_calls::{self, PeerRequest, Service};
use drave_metadata::state::image::{Image, Topic};
use drave_raft::{FormatError, GroupId, Selection};
use futures_util::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::offsets::{CALL_TIMEOUT, Offsets, by_leader};
use crate::Remote;
use crate::catalog::{Catalog, Point};

/// A request to pause or resume transaction commits, sent to the leader of a coordinator group.
#[derive(Serialize, Deserialize)]
enum Commits {
    Pause(u64, Duration),
    Resume(u64, Option<Quiescence>),
}

impl PeerRequest for Commits {
    /// The response also reports whether the coordinator has transactional ids. `None` is a
    /// failure.
    type Response = Option<(Quiescence, bool)>;
    const SERVICE: Service = Service::RemoteCommits;

    fn refuse(_: Option<FormatError>) -> Self::Response {
        None
    }
}

#[derive(Serialize, Deserialize)]
enum Ends {
    /// Reads and pins partitions. The map holds each partition's lowest committed offset, by Raft
    /// group.
    Pin(BTreeMap<u64, i64>, Duration),
    /// Releases all pins of the broker.
    Release,
}

/// The leader epoch and the point of each partition, by Raft group.
type Points = BTreeMap<u64, (i32, Point)>;

impl PeerRequest for Ends {
    type Response = Points;
    const SERVICE: Service = Service::RemoteEnds;

    fn refuse(_: Option<FormatError>) -> Points {
        Points::new()
    }
}

pub(crate) fn serve(remote: &Arc<Remote>) {
    peer_calls::serve(&remote.raft, remote, |remote, _, request: Commits| {
        request.handle(remote)
    });
    peer_calls::serve(
        &remote.raft,
        remote,
        |remote, _, request: Ends| async move { request.handle(&remote) },
    );
}

impl Commits {
    fn group(&self) -> GroupId {
        let (Commits::Pause(id, _) | Commits::Resume(id, _)) = self;
        GroupId(*id)
    }

    async fn send(self, remote: &Remote, wait: Duration) -> Result<(Quiescence, bool), ()> {
        let broker = remote
            .raft
            .leadership(self.group())
            .ok_or(())?
            .leader
            .broker;
        peer_calls::call(&remote.raft, broker, &self, wait)
            .await
            .ok()
            .flatten()
            .ok_or(())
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
    fn handle(self, remote: &Remote) -> Points {
        let led = remote.partitions.registry().led(&Selection::All);
        let Ends::Pin(committed, limit) = self else {
            led.iter().for_each(|(_, it)| it.backup_pin.release());
            return Points::new();
        };
        let points = led.iter().filter_map(|(_, replica)| {
            let (group, epoch) = (replica.group().0, replica.serving_epoch()?);
            let shared = replica.view.read();
            let offsets = shared.offsets();
            let point = Point {
                end_offset: offsets.high_watermark,
                stable_offset: offsets.last_stable_offset,
                unconsumed_offset: offsets.log_start_offset.max(*committed.get(&group)?),
                round: shared.rounds.last(),
                ..Point::default()
            };
            replica.backup_pin.set(point.unconsumed_offset, limit);
            Some((group, (epoch, point)))
        });
        points.collect()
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
    pub(super) async fn read_offsets(&self) -> Offsets {
        Offsets::read(self.remote, self.image, self.topics, self.at_ms).await
    }

    /// Delays commits for up to `pause`, and pins records until [`Round::release`] or for `pin`.
    pub(super) async fn read_cut(&self, pause: Duration, pin: Duration) -> Option<(Offsets, Cut)> {
        let (remote, coordinators) = (self.remote, &self.image.coordinators);
        let partitions = self.topics.iter().flat_map(|it| &it.partitions);
        let groups = Vec::from_iter(partitions.chain(coordinators.iter()).map(|it| it.group));
        if groups
            .iter()
            .any(|it| remote.raft.leadership(GroupId(*it)).is_none())
        {
            return None;
        }
        if planted_bugs::SKIP_COMMIT_PAUSE.is_planted() {
            return self.read_paused(true, pin).await;
        }
        let (started, wait) = (Instant::now(), pause.max(CALL_TIMEOUT));
        let pauses = coordinators
            .iter()
            .map(|it| Commits::Pause(it.group, pause).send(remote, wait));
        let (paused, mut read) = (try_join_all(pauses).await.unwrap_or_default(), None);
        if !paused.is_empty() {
            read = self.read_paused(paused.iter().any(|it| it.1), pin).await;
        }
        let resumes = coordinators.iter().enumerate().map(|(position, it)| {
            Commits::Resume(it.group, paused.get(position).map(|it| it.0))
                .send(remote, CALL_TIMEOUT)
        });
        let elapsed = started.elapsed();
        let is_valid = join_all(resumes).await.iter().all(Result::is_ok);
        debug!(
            ?elapsed,
            is_valid, "paused transaction commits for a backup"
        );
        let read = read.filter(|_| is_valid)?;
        // A transaction in the cut may have written to a partition that this round has not read.
        remote.metadata.catch_up(CALL_TIMEOUT).await.ok()?;
        let image = remote.metadata.image();
        let topics = image
            .topics
            .values()
            .filter(|it| !image.remote.is_restoring(&it.name, it.id));
        let is_complete = topics
            .flat_map(|it| &it.partitions)
            .all(|it| read.1.points.contains_key(&it.group));
        is_complete.then_some(read)
    }

    async fn read_paused(
        &self,
        has_transactional_ids: bool,
        pin: Duration,
    ) -> Option<(Offsets, Cut)> {
        let offsets = Some(self.read_offsets().await).filter(|it| it.is_complete)?;
        if planted_bugs::SKIP_COMMIT_PAUSE.is_planted() {
            // Waits long enough for a commit to occur with any simulation seed.
            tokio::time::sleep(3 * crate::TICK).await;
        }
        let least = offsets.unprocessed(self.topics, self.previous);
        let pin = if has_transactional_ids {
            pin
        } else {
            Duration::ZERO
        };
        let calls = by_leader(self.remote, self.topics)
            .into_iter()
            .map(|(broker, groups)| {
                let committed = groups
                    .iter()
                    .map(|it| (*it, least.get(it).copied().unwrap_or(i64::MAX)));
                self.call(broker, Ends::Pin(committed.collect(), pin))
            });
        let mut points: Points = join_all(calls).await.into_iter().flatten().collect();
        for topic in self.topics {
            for (index, placement) in (0..).zip(&topic.partitions) {
                let (_, point) = points.get_mut(&placement.group)?;
                (point.offsets, point.share_offsets) = offsets.of(topic.id, index, placement.group);
            }
        }
        Some((
            offsets,
            Cut {
                at_ms: self.at_ms,
                has_transactional_ids,
                points,
            },
        ))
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
