//! Fetches from one source broker, and imports each response while the next one arrives.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_api::mirror::{Problem, ProblemKind};
use drave_client::Connection;
use drave_metadata::state::mirrors::{Phase, Stop};
use drave_partition::import::leader::ImportError;
use drave_partition::irreversible::Trim;
use drave_partition::registry::{PartitionSlot, Registry};
use drave_partition::{Partition, Partitions};
use drave_raft::{GroupId, ProposeError};
use futures_util::future::{join, join_all};
use kafka_protocol::messages::fetch_response::PartitionData;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Shared;
use super::cursor::{Assigned, Cursor, Step};
use super::throttle::{Backoff, Budget};
use super::tombstones::{Facts, Tombstones};
use crate::keys::{self, Keys, TombstoneBatches};
use crate::source::{self, Bound, Fetched};
use crate::{Link, TICK, problems};

const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a trim waits for the controller. After a timeout, the next response retries the trim.
const TRIM_TIMEOUT: Duration = Duration::from_secs(1);
/// The minimum time between two requests without records, if the source does not wait.
const IDLE_INTERVAL: Duration = Duration::from_millis(50);
const IDLE_AFTER: Duration = Duration::from_secs(3);
/// Maximum fetch wait while idle. New records end the wait at once, but new partitions do not.
const IDLE_WAIT_MS: i32 = 3_000;
/// After this many empty responses, a partition that lags is reported.
const EMPTY_RESPONSES_MAX: u32 = 20;
/// On a slow link, responses shrink until they take this long, which is well within their timeout.
const RESPONSE_MS: usize = 10_000;

struct Tracked {
    assigned: Assigned,
    cursor: Option<Cursor>,
    backoff: Backoff,
    /// When the partition last received records. The source fills a response in request order.
    served_at: Option<Instant>,
    empty_responses: u32,
    is_stopped: bool,
    tombstones: Tombstones,
    /// Runs [`compare_and_commit`]. Meanwhile the partition has no cursor.
    comparison: JoinSet<Result<(Facts, TombstoneBatches), Problem>>,
}

impl Tracked {
    fn is_due(&self) -> bool {
        !self.is_stopped && self.comparison.is_empty() && self.backoff.is_over()
    }
}

struct Fetcher {
    shared: Arc<Shared>,
    leader: i32,
    budget: Budget,
    /// Cursors are valid only for this connection: a new one may reach a restarted broker.
    connection: Option<Connection>,
    partitions: BTreeMap<GroupId, Tracked>,
    fetch_at: Instant,
    /// The bytes that the link transfers in [`RESPONSE_MS`], at most.
    link_bytes: usize,
    /// When records last arrived.
    active_at: Instant,
    /// When the latest Fetch request was sent, in ms since 1970.
    requested_ms: i64,
}

pub(super) async fn run(
    shared: Arc<Shared>,
    leader: i32,
    mut assignment: watch::Receiver<Vec<Assigned>>,
) {
    let broker = shared.link.broker.clone();
    let budget = broker.budget.clone();
    let mut fetcher = Fetcher {
        shared,
        leader,
        budget,
        connection: None,
        partitions: BTreeMap::new(),
        fetch_at: Instant::now(),
        link_bytes: usize::MAX,
        active_at: Instant::now(),
        requested_ms: 0,
    };
    let mut steps: Vec<(Arc<Partition>, Step)> = Vec::new();
    while let Ok(has_changed) = assignment.has_changed() {
        if has_changed {
            fetcher.adopt(&assignment.borrow_and_update());
        }
        fetcher.finish_comparisons();
        let commits = steps
            .drain(..)
            .map(|(replica, step)| commit(&broker.partitions, replica, step));
        let (committed, fetched) = join(join_all(commits), fetcher.fetch()).await;
        for (group, outcome) in committed {
            fetcher.report(group, outcome.map_err(problems::local));
        }
        match fetched {
            Ok((groups, fetched)) => {
                let is_idle = fetched.bytes == 0 && fetched.throttle.is_zero();
                for (group, data) in groups.into_iter().zip(fetched.partitions) {
                    steps.extend(fetcher.receive(group, data, is_idle).await);
                }
            }
            Err(problem) => {
                fetcher.connection = None;
                for group in Vec::from_iter(fetcher.partitions.keys().copied()) {
                    fetcher.report(group, Err(problem.clone()));
                }
            }
        }
    }
}

impl Fetcher {
    fn adopt(&mut self, assignment: &[Assigned]) {
        let mut before = std::mem::take(&mut self.partitions);
        for assigned in assignment {
            let group = assigned.replica.group();
            let kept = before.remove(&group).filter(|it| {
                (it.assigned.epoch, &it.assigned.remote) == (assigned.epoch, &assigned.remote)
            });
            let tracked = kept.unwrap_or_else(|| Tracked {
                assigned: assigned.clone(),
                cursor: None,
                backoff: Backoff::default(),
                served_at: None,
                empty_responses: 0,
                is_stopped: false,
                tombstones: Tombstones::default(),
                comparison: JoinSet::new(),
            });
            self.partitions.insert(group, tracked);
        }
    }

    fn report(&mut self, group: GroupId, outcome: Result<(), Problem>) {
        let Some(tracked) = self.partitions.get_mut(&group) else {
            return;
        };
        match &outcome {
            Ok(()) => tracked.backoff = Backoff::default(),
            Err(problem) => {
                if let Some((cursor, stop)) = tracked.cursor.take().zip(problems::to_stop(problem))
                {
                    self.shared.link.progress.hold(
                        &tracked.assigned.replica,
                        stop,
                        Some(cursor.next),
                    );
                }
                tracked.tombstones.interrupt();
                tracked.backoff.fail();
                if problem.kind != ProblemKind::Local {
                    self.shared.is_layout_stale.store(true, Ordering::Relaxed);
                }
            }
        }
        self.shared
            .link
            .progress
            .set_problem(&tracked.assigned.replica, outcome.err());
    }

    fn finish_comparisons(&mut self) {
        let mut outcomes = Vec::new();
        for (group, tracked) in &mut self.partitions {
            if let Some(joined) = tracked.comparison.try_join_next() {
                let compared = joined.map_err(problems::local).flatten();
                let outcome =
                    compared.map(|(facts, awaited)| tracked.tombstones.confirm(facts, awaited));
                outcomes.push((*group, outcome));
            }
        }
        for (group, outcome) in outcomes {
            self.report(group, outcome);
        }
    }

    /// Fetches the partitions that are not backing off. Returns them in the order of the response.
    async fn fetch(&mut self) -> Result<(Vec<GroupId>, Fetched), Problem> {
        if self.fetch_at > Instant::now() {
            sleep_until(self.fetch_at).await;
        }
        let image = self.shared.link.broker.metadata.image();
        for tracked in self.partitions.values_mut() {
            tracked.is_stopped = self
                .shared
                .link
                .is_stopped(&image, &tracked.assigned.replica);
            tracked.cursor.take_if(|_| tracked.is_stopped);
        }
        if !self.partitions.values().any(Tracked::is_due) {
            sleep(TICK).await;
            return Ok(Default::default());
        }
        // The source would close a connection whose SASL session has expired.
        if self.connection.take_if(|it| !it.is_reusable()).is_some() {
            self.partitions.values_mut().for_each(|it| it.cursor = None);
            // Pending entries must be committed before the cursors are rebuilt.
            return Ok(Default::default());
        }
        let leader = match &self.connection {
            Some(connection) => connection.clone(),
            None => {
                let source = self.shared.source.with_own_connections();
                self.connection
                    .insert(source.broker(self.leader).await.map_err(problems::of)?)
                    .clone()
            }
        };
        self.place_cursors(&leader).await?;
        let mut ready = Vec::from_iter(&self.partitions);
        ready.sort_by_key(|(_, it)| it.served_at);
        let (groups, wanted): (Vec<_>, Vec<_>) = (ready.into_iter())
            .filter_map(|(group, it)| {
                Some((
                    *group,
                    (&it.assigned.remote, it.cursor.as_ref()?.fetch_offset()),
                ))
            })
            .unzip();
        let Shared { rate, link, .. } = &*self.shared;
        let bytes_max = self.budget.fetch_bytes().min(rate.fetch_bytes());
        let (bytes_max, sent_at) = (bytes_max.min(self.link_bytes), Instant::now());
        let is_idle =
            self.active_at.elapsed() > IDLE_AFTER && wanted.len() == self.partitions.len();
        let wait_ms = if is_idle {
            IDLE_WAIT_MS
        } else {
            source::FETCH_WAIT_MS
        };
        self.requested_ms = link.broker.partitions.now_ms();
        let fetched = source::fetch(&leader, &wanted, bytes_max, wait_ms).await;
        let took_ms = sent_at.elapsed().as_millis() as usize + 1;
        if took_ms > RESPONSE_MS {
            self.link_bytes = (bytes_max * RESPONSE_MS / took_ms).max(1024);
        }
        let fetched = fetched?;
        self.link_bytes = self.link_bytes.max(fetched.bytes * RESPONSE_MS / took_ms);
        if fetched.bytes > 0 {
            self.active_at = Instant::now();
        }
        link.progress
            .fetched_bytes
            .fetch_add(fetched.bytes as u64, Ordering::Relaxed);
        self.fetch_at = (Instant::now() + fetched.throttle).max(match fetched.bytes {
            0 => sent_at + IDLE_INTERVAL,
            bytes => rate.spend(bytes, sent_at),
        });
        Ok((groups, fetched))
    }

    async fn place_cursors(&mut self, leader: &Connection) -> Result<(), Problem> {
        let (mut groups, mut remotes) = (Vec::new(), Vec::new());
        for (group, tracked) in &mut self.partitions {
            if tracked.cursor.is_none() && tracked.is_due() {
                tracked.cursor = Cursor::at_end(&tracked.assigned.replica);
                if tracked.cursor.is_none() {
                    groups.push(*group);
                    remotes.push(&tracked.assigned.remote);
                }
            }
        }
        if groups.is_empty() {
            return Ok(());
        }
        let starts = source::offsets(leader, &remotes, Bound::Start).await?;
        for (group, start) in groups.into_iter().zip(starts) {
            match start.and_then(Cursor::at_start) {
                Ok(cursor) => {
                    self.partitions
                        .entry(group)
                        .and_modify(|it| it.cursor = Some(cursor));
                }
                Err(problem) => self.report(group, Err(problem)),
            }
        }
        Ok(())
    }

    /// Returns the changes that a partition must commit.
    async fn receive(
        &mut self,
        group: GroupId,
        data: Option<PartitionData>,
        is_idle: bool,
    ) -> Option<(Arc<Partition>, Step)> {
        let mut data = data?;
        if let Err(problem) = self.shared.link.broker.convert(&mut data).await {
            self.report(group, Err(problem));
            return None;
        }
        let (tracked, link) = (self.partitions.get_mut(&group)?, &self.shared.link);
        let (cursor, assigned @ Assigned { replica, .. }) =
            (tracked.cursor.as_mut()?, &tracked.assigned);
        let registry = link.broker.partitions.registry();
        let compaction = registry.by_name(&replica.topic)?.settings.compaction;
        let now_ms = link.broker.partitions.now_ms();
        let horizon = compaction.map(|it| now_ms - it.delete_retention_ms);
        let step = cursor
            .advance(
                &link.broker,
                self.connection.as_ref()?,
                assigned,
                &data,
                horizon,
                is_idle,
            )
            .await;
        let facts = Facts {
            requested_ms: self.requested_ms,
            now_ms,
            retention_ms: compaction.map_or(i64::MAX, |it| it.delete_retention_ms),
            is_first: is_first_copy(link, replica),
            has_gaps: has_gaps(replica),
            end: cursor.next,
            source_end: data.high_watermark,
        };
        let step = match step {
            Ok(Some(step)) if !tracked.tombstones.admit(&step, facts) => {
                let task = compare_and_commit(self.shared.clone(), assigned.clone(), step, facts);
                tracked.comparison.spawn(task);
                tracked.cursor = None;
                return None;
            }
            step => step,
        };
        let is_behind = data.high_watermark > cursor.next;
        // Zero lag is reported only for a confirmed copy.
        if data.error_code == 0 && (is_behind || matches!(step, Ok(Some(_)))) {
            link.progress
                .observe(replica, data.high_watermark, cursor.next);
        }
        let is_empty = is_idle && is_behind;
        tracked.empty_responses = if is_empty {
            tracked.empty_responses + 1
        } else {
            0
        };
        let outcome = match step {
            Ok(Some(step))
                if step.begin.is_some()
                    || !step.entries.is_empty()
                    || step.start > replica.view.log_start_offset() =>
            {
                tracked.served_at = Some(Instant::now());
                return Some((replica.clone(), step));
            }
            Ok(_) if tracked.empty_responses > EMPTY_RESPONSES_MAX => {
                let problem = problems::no_records(cursor.next, data.high_watermark);
                link.progress.set_problem(replica, Some(problem));
                return None;
            }
            Ok(Some(_)) if !is_behind => Ok(()),
            Ok(_) => return None,
            Err(problem) => Err(problem),
        };
        self.report(group, outcome);
        None
    }
}

/// Whether the partition has never caught up.
fn is_first_copy(link: &Link, replica: &Partition) -> bool {
    let image = link.broker.metadata.image();
    let topic = image.mirrors.topics.get(&replica.topic);
    topic.is_some_and(|it| it.state.is_first(replica.index))
        && link.progress.of(replica).caught_up_at.is_none()
}

fn has_gaps(replica: &Partition) -> bool {
    let shared = replica.view.read();
    shared.import.as_ref().is_some_and(|it| it.sparse_end > 0)
}

/// Commits a step unless the copy has a key that the source has deleted.
async fn compare_and_commit(
    shared: Arc<Shared>,
    Assigned {
        replica, remote, ..
    }: Assigned,
    step: Step,
    facts: Facts,
) -> Result<(Facts, TombstoneBatches), Problem> {
    let Link {
        broker, progress, ..
    } = &*shared.link;
    let end = replica.view.log_end();
    if end < facts.source_end {
        progress.observe(&replica, facts.source_end, end);
    }
    // On a full disk, each retry of the step would read the whole source again.
    let registry = broker.partitions.registry();
    let admitted =
        mirrored_slot(&registry, &replica).and_then(|slot| broker.partitions.admit_import(slot, 0));
    admitted.map_err(problems::local)?;
    drop(registry);
    progress.set_problem(&replica, Some(problems::comparing_keys()));
    match keys::compare(broker, &shared.source, &remote, &replica, &shared.rate).await? {
        Keys::Equal { awaited } => {
            let (_, committed) = commit(&broker.partitions, replica.clone(), step).await;
            committed.map_err(problems::local)?;
            progress.observe(&replica, facts.source_end, facts.end);
            Ok((facts, awaited))
        }
        Keys::Deleted { offset } => {
            let problem = problems::tombstone_removed(offset);
            let stop = Stop::RecordsDeleted(problem.message.clone());
            progress.hold(&replica, stop, Some(end));
            Err(problem)
        }
    }
}

async fn commit(
    partitions: &Partitions,
    replica: Arc<Partition>,
    step: Step,
) -> (GroupId, Result<(), ImportError>) {
    let outcome = timeout(COMMIT_TIMEOUT, import(partitions, &replica, step)).await;
    (
        replica.group(),
        outcome.unwrap_or(Err(ProposeError::Unknown.into())),
    )
}

fn mirrored_slot<'a>(
    registry: &'a Registry,
    replica: &Partition,
) -> Result<&'a PartitionSlot, ImportError> {
    let topic = registry.by_name(&replica.topic);
    let topic = topic.filter(|it| it.mirror_phase.is_some_and(Phase::follows_source));
    let slot = topic.and_then(|it| it.partition(replica.index));
    slot.map(Arc::as_ref).ok_or(ImportError::Outdated)
}

async fn import(
    partitions: &Partitions,
    replica: &Partition,
    step: Step,
) -> Result<(), ImportError> {
    let registry = partitions.registry();
    let slot = mirrored_slot(&registry, replica)?;
    let appended = async {
        let mut pending = Vec::new();
        if let Some(offset) = step.begin {
            pending.push(replica.begin_import(offset).await?);
        }
        for entry in step.entries {
            partitions.admit_import(slot, entry.len())?;
            pending.push(replica.import(entry).await?);
        }
        for entry in pending {
            entry.committed().await?;
        }
        Ok(())
    }
    .await;
    // Trim even on a full disk, to free space. After a failed append, the source's log start offset
    // can exceed the local log end offset. Cap the trim there: a delayed trim could otherwise
    // delete records that were produced after a promotion.
    let offset = step.start.min(replica.view.log_end());
    if offset > replica.view.log_start_offset() {
        let decision = replica.decide(Trim { offset }, registry.image());
        if let Ok(Ok(trim)) = timeout(TRIM_TIMEOUT, partitions.confirm(decision)).await {
            replica.delete_before(trim, COMMIT_TIMEOUT).await?;
        }
    }
    appended
}
