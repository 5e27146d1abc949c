//! Copies the records of the mirrored partitions that this broker leads.
//!
//! [`run`] assigns each partition to the [`fetcher`] for its leader in the source. A fetcher keeps
//! a [`cursor`] per partition, validates the [`batches`], and imports them while it fetches again.
//! It stops a partition that has missed transaction [`markers`] or [`tombstones`].

mod batches;
mod cursor;
mod fetcher;
mod markers;
pub(crate) mod throttle;
mod tombstones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use drave_api::mirror::{Problem, ProblemKind};
use drave_client::Cluster;
use drave_metadata::state::mirrors::Stop;
use drave_partition::Partition;
use drave_primitives::CollectTree;
use drave_raft::GroupId;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use self::cursor::Assigned;
use self::throttle::{Backoff, RateLimit};
use crate::source::Layout;
use crate::{Link, TICK};

/// The source's metadata is requested at least this often.
const LAYOUT_AGE: Duration = Duration::from_secs(30);
/// Maximum number of ticks between two scans of the partitions that this broker leads.
const SURVEY_TICKS: u32 = 10;

/// The state that the fetchers of a mirror share.
struct Shared {
    link: Arc<Link>,
    source: Cluster,
    rate: RateLimit,
    /// Set after an error that new metadata may resolve.
    is_layout_stale: AtomicBool,
}

/// Each replica with its leader epoch and the id of its topic in the source.
type Led = BTreeMap<GroupId, (Arc<Partition>, i32, Uuid)>;

/// The fetchers by source broker. Dropping an entry aborts its task.
type Fetchers = BTreeMap<i32, (watch::Sender<Vec<Assigned>>, JoinSet<()>)>;

pub(crate) async fn run(link: Arc<Link>) {
    let source = loop {
        match link.broker.client(&link.name, &link.mirror).await {
            Ok(source) => break source,
            Err(problem) => report(&link, &survey(&link).0, &problem),
        }
        sleep(LAYOUT_AGE).await;
    };
    let rate = RateLimit::new(link.mirror.settings.bytes_per_second);
    let shared = Arc::new(Shared {
        link: link.clone(),
        source,
        rate,
        is_layout_stale: AtomicBool::new(true),
    });
    let (mut fetchers, mut backoff) = (Fetchers::new(), Backoff::default());
    let (mut epochs, mut read_at) = (Vec::new(), Instant::now());
    loop {
        let (led, leaders) = survey(&link);
        shared.rate.share_among(leaders);
        let now: Vec<_> = led.iter().map(|(group, it)| (*group, it.1)).collect();
        let is_stale = shared.is_layout_stale.load(Ordering::Relaxed);
        if now != epochs || (is_stale && backoff.is_over()) || read_at.elapsed() > LAYOUT_AGE {
            (epochs, read_at) = (now, Instant::now());
            link.progress.retain(|group| led.contains_key(group));
            shared.is_layout_stale.store(false, Ordering::Relaxed);
            if !assign(&shared, &led, &mut fetchers).await {
                shared.is_layout_stale.store(true, Ordering::Relaxed);
            }
            backoff.fail();
        } else if backoff.is_over() {
            backoff = Backoff::default();
        }
        // A scan visits every partition, so it is repeated early only after a change.
        let won = link.broker.raft.leaderships_won();
        for _ in 0..SURVEY_TICKS {
            sleep(TICK).await;
            if shared.is_layout_stale.load(Ordering::Relaxed)
                || read_at.elapsed() < TICK * SURVEY_TICKS
                || link.broker.raft.leaderships_won() != won
            {
                break;
            }
        }
    }
}

/// Returns the mirror's partitions that this broker leads, and the number of brokers that lead any
/// of the mirror's partitions.
fn survey(link: &Link) -> (Led, usize) {
    let partitions = &link.broker.partitions;
    let registry = partitions.registry();
    let (mut led, mut leaders) = (Led::new(), BTreeSet::new());
    for (_, topic) in registry.image().mirrors.topics_of(&link.name) {
        let known = registry
            .by_id(&topic.id)
            .filter(|_| topic.phase.follows_source());
        for slot in known.iter().flat_map(|it| &it.partitions) {
            if link.mirror.settings.bytes_per_second.is_some() {
                leaders.extend(partitions.leadership(slot.group).map(|it| it.leader.broker));
            }
            if let Ok((replica, epoch)) = slot.leader() {
                led.insert(slot.group, (replica, epoch, topic.source_id));
            }
        }
    }
    (led, leaders.len())
}

fn report(link: &Link, led: &Led, problem: &Problem) {
    for (replica, ..) in led.values() {
        link.progress.set_problem(replica, Some(problem.clone()));
    }
}

/// Assigns the partitions by the source's current metadata. Returns whether all have a fetcher.
async fn assign(shared: &Arc<Shared>, led: &Led, fetchers: &mut Fetchers) -> bool {
    if led.is_empty() {
        fetchers.clear();
        return true;
    }
    let topics: BTreeSet<&str> = led.values().map(|it| &*it.0.topic).collect_tree();
    let layout = match Layout::read(&shared.source, Some(&Vec::from_iter(topics))).await {
        Ok(layout) => layout,
        Err(problem) => {
            report(&shared.link, led, &problem);
            return false;
        }
    };
    let (mut by_leader, mut is_complete) = (BTreeMap::<i32, Vec<Assigned>>::new(), true);
    let (image, mut deleted) = (shared.link.broker.metadata.image(), BTreeMap::new());
    for (replica, epoch, source_id) in led.values().cloned() {
        match layout.find(
            &replica.topic,
            source_id,
            replica.index,
            replica.view.log_end(),
        ) {
            Ok(remote) => by_leader.entry(remote.leader).or_default().push(Assigned {
                replica,
                epoch,
                remote,
            }),
            Err(problem) => {
                // Without a topic id, a recreated topic would look like the deleted one.
                if problem.kind == ProblemKind::SourceDeleted
                    && source_id.is_nil()
                    && !shared.link.is_stopped(&image, &replica)
                {
                    if !deleted.contains_key(&replica.topic) {
                        let is_deleted = layout
                            .confirm_deletion(&shared.source, &replica.topic)
                            .await;
                        deleted.insert(replica.topic.clone(), is_deleted);
                    }
                    if deleted[&replica.topic] {
                        let message = format!(
                            "the source topic was deleted, and the copy ends at offset {}",
                            replica.view.log_end()
                        );
                        shared
                            .link
                            .progress
                            .hold(&replica, Stop::Diverged(message), None);
                    }
                }
                shared.link.progress.set_problem(&replica, Some(problem));
                is_complete = false;
            }
        }
    }
    fetchers.retain(|leader, _| by_leader.contains_key(leader));
    for (leader, assigned) in by_leader {
        let (assignment, _) = fetchers.entry(leader).or_insert_with(|| {
            let ((sender, receiver), mut task) = (watch::channel(Vec::new()), JoinSet::new());
            task.spawn(fetcher::run(shared.clone(), leader, receiver));
            (sender, task)
        });
        assignment.send_replace(assigned);
    }
    is_complete
}
