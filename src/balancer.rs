//! Evens the brokers out without being asked: when one has joined, is lost for long, or its disk fills up.
//!
//! A task on every broker, which acts where the controller is. It does what `drave cluster balance` does, in the broker's own name.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use drave_client::{Cluster, host_port};
use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};

use crate::broker::Broker;
use crate::config::Config;
use crate::envelope::{self, Older, Sender};
use crate::inspect::configs::Owner;
use crate::inspect::overview::{BrokerLine, State, load_free_disk_space};
use crate::metadata::state::feature_level::ARRIVALS;
use crate::metadata::state::image::Image;
use crate::metadata::state::topic_configs::{FILL, config_in_force};
use crate::operate::balance::{Aim, Change, carry_out, make_plan};
use crate::operate::configs;
use crate::security::authorizer::broker_principal;

/// Between two looks at the brokers …
const LOOK: Duration = Duration::from_secs(5);
/// … and at their disks.
const LOOK_AT_DISKS: Duration = Duration::from_secs(60);
/// What something was done for, or nothing could be done, is no reason again for so long.
const REST: Duration = Duration::from_secs(600);
/// A disk is only relieved if another one is less full by this part of it.
const WORTH_IT: f64 = 0.1;

/// What something is moved for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reason {
    /// The broker is new, and has no share yet.
    Joined(u32),
    /// The broker is down.
    Lost(u32),
    /// The broker's disk is fuller than others.
    Full(u32),
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::Joined(broker) => write!(f, "broker {broker} has joined"),
            Reason::Lost(broker) => write!(f, "broker {broker} is down"),
            Reason::Full(broker) => write!(f, "the disk of broker {broker} fills up"),
        }
    }
}

/// Reasons that there are.
#[derive(Default)]
struct Watch(BTreeMap<Reason, Seen>);

struct Seen {
    since: Instant,
    /// When it was last acted on.
    acted: Option<Instant>,
}

impl Watch {
    /// Notes what is true now. Returns what has been so for long enough.
    fn due(&mut self, found: Vec<Reason>, config: &Config, now: Instant) -> Vec<Reason> {
        self.0.retain(|reason, _| found.contains(reason));
        let patience = |reason: &Reason| match reason {
            Reason::Joined(_) => config.balancer_new_broker_ms,
            Reason::Lost(_) => config.balancer_dead_broker_ms,
            Reason::Full(_) => 0,
        };
        for reason in found {
            self.0.entry(reason).or_insert(Seen {
                since: now,
                acted: None,
            });
        }
        let due = self.0.iter_mut().filter(|(reason, seen)| {
            let is_long = now - seen.since >= Duration::from_millis(patience(reason));
            is_long && seen.acted.is_none_or(|acted| now - acted >= REST)
        });
        let act = |(reason, seen): (&Reason, &mut Seen)| {
            seen.acted = Some(now);
            reason.clone()
        };
        due.map(act).collect()
    }
}

/// What the metadata says: brokers that wait for their share, and those that are down and have something.
fn of_image(image: &Image) -> Vec<Reason> {
    let placements = image.topics.values().flat_map(|topic| &topic.partitions);
    let holders: BTreeSet<u32> = placements
        .flat_map(|placed| placed.holders().map(|replica| replica.broker))
        .collect();
    let reasons = image.brokers.iter().filter_map(|(id, broker)| {
        if broker.fenced {
            return holders.contains(id).then_some(Reason::Lost(*id));
        }
        let waits = waits_for_share(image, *id) && !image.is_cordoned(*id);
        waits.then_some(Reason::Joined(*id))
    });
    reasons.collect()
}

/// Whether [`FILL`] is set for the broker.
fn waits_for_share(image: &Image, broker: u32) -> bool {
    let configs = image.broker_configs.get(&broker.to_string());
    configs.is_some_and(|configs| configs.get(FILL).is_some_and(|value| value == "true"))
}

/// Brokers whose disks are fuller than `most`, of 1, while there is room elsewhere.
fn full(disks: &BTreeMap<u32, f64>, most: f64) -> Vec<Reason> {
    let emptiest = disks.values().copied().fold(1.0, f64::min);
    let full = disks
        .iter()
        .filter(|(_, used)| **used > most && **used - emptiest > WORTH_IT);
    full.map(|(id, _)| Reason::Full(*id)).collect()
}

/// How full the disk of each broker is.
async fn disks(cluster: &Cluster, image: &Image) -> BTreeMap<u32, f64> {
    let up = image.brokers.iter().filter(|(_, broker)| !broker.fenced);
    let lines = up.filter_map(|(id, broker)| {
        Some(BrokerLine {
            id: i32::try_from(*id).ok()?,
            address: host_port(&broker.host, broker.port.into()),
            state: State::Up,
            ..BrokerLine::default()
        })
    });
    let mut lines: Vec<BrokerLine> = lines.collect();
    load_free_disk_space(cluster, &mut lines).await;
    let used = lines.into_iter().filter_map(|line| {
        let (free, all) = (
            line.disk_free_bytes?,
            line.disk_bytes.filter(|all| *all > 0)?,
        );
        let used = 1.0 - free as f64 / all as f64;
        Some((u32::try_from(line.id).ok()?, used))
    });
    used.collect()
}

/// Runs until it is aborted.
pub(crate) async fn run(broker: Arc<Broker>) {
    let sender = Sender {
        principal: broker_principal(broker.config.node_id),
        address: Ipv4Addr::LOCALHOST.into(),
        client_id: "drave-balancer",
    };
    let cluster = envelope::cluster_for(&broker, sender, &Older::default());
    let mut watch = Watch::default();
    let mut known = None;
    let mut looked_at_disks = Instant::now();
    let mut full_disks = Vec::new();
    let mut images = broker.metadata.watch();
    loop {
        let (mut new, next_look) = (Vec::new(), Instant::now() + LOOK);
        // Somebody may join at once after the cluster was formed.
        while let Ok(changed) = timeout_at(next_look, images.changed()).await {
            if changed.is_err() {
                return;
            }
            new.extend(newcomers(&mut known, &images.borrow_and_update()));
        }
        let image = broker.metadata.image();
        if !is_controller(&broker) || image.feature_level < ARRIVALS {
            watch = Watch::default();
            full_disks.clear();
            continue;
        }
        for id in new {
            set_waits(&cluster, id, true).await;
        }
        let config = config_in_force(&image, &broker.config);
        if !config.balancer_enable {
            watch = Watch::default();
            continue;
        }
        if looked_at_disks.elapsed() >= LOOK_AT_DISKS {
            looked_at_disks = Instant::now();
            full_disks = full(
                &disks(&cluster, &image).await,
                config.balancer_disk_max_load,
            );
        }
        let found = [of_image(&image), full_disks.clone()].concat();
        let due = watch.due(found, &config, Instant::now());
        if let Err(error) = even_out(&broker, &cluster, &due, config.balancer_disk_max_load).await {
            warn!(%error, "the brokers can't be evened out now");
        }
    }
}

/// Brokers that have come since the last look. Those with which a cluster is formed are there from the beginning.
fn newcomers(known: &mut Option<BTreeSet<u32>>, image: &Image) -> Vec<u32> {
    if image.coordinators.is_empty() {
        return Vec::new();
    }
    let now: BTreeSet<u32> = image.brokers.keys().copied().collect();
    let before = known.replace(now.clone());
    before.map_or_else(Vec::new, |before| {
        now.difference(&before).copied().collect()
    })
}

/// Notes for all controllers whether a broker still waits for its share.
async fn set_waits(cluster: &Cluster, broker: u32, waits: bool) {
    let (set, reset) = if waits {
        (vec![(FILL.to_owned(), true.to_string())], Vec::new())
    } else {
        (Vec::new(), vec![FILL.to_owned()])
    };
    let altered = configs::alter(cluster, Owner::Broker(broker), &set, &reset).await;
    if let Err(error) = altered {
        warn!(broker, %error, "can't note that a broker has joined: drave cluster balance gives it its share");
    }
}

fn is_controller(broker: &Broker) -> bool {
    broker.metadata.controller() == Some(broker.config.node_id)
}

async fn even_out(
    broker: &Broker,
    cluster: &Cluster,
    due: &[Reason],
    disk_max: f64,
) -> anyhow::Result<()> {
    let id = |id: &u32| i32::try_from(*id).ok();
    let lost = due.iter().filter_map(|reason| match reason {
        Reason::Lost(lost) => id(lost),
        _ => None,
    });
    let lost: BTreeSet<i32> = lost.collect();
    let joined = due.iter().filter_map(|reason| match reason {
        Reason::Joined(joined) => Some(*joined),
        _ => None,
    });
    let joined: Vec<u32> = joined.collect();
    // What is in danger comes first.
    let repair = (!lost.is_empty()).then_some(Aim::Repair(lost));
    let relieve = due.iter().filter_map(|reason| match reason {
        Reason::Full(full) => Some(Aim::Relieve(id(full)?, disk_max)),
        _ => None,
    });
    let even = (!joined.is_empty()).then_some(Aim::Even);
    for aim in repair.into_iter().chain(relieve).chain(even) {
        if !reach(broker, cluster, &aim, due).await? {
            return Ok(());
        }
    }
    for broker in joined {
        set_waits(cluster, broker, false).await;
    }
    Ok(())
}

/// Moves what an aim takes. Returns whether all of it is done.
async fn reach(
    broker: &Broker,
    cluster: &Cluster,
    aim: &Aim,
    due: &[Reason],
) -> anyhow::Result<bool> {
    let planned = make_plan(cluster, aim).await?;
    if planned.is_empty() {
        return Ok(true);
    }
    let because: Vec<String> = due.iter().map(Reason::to_string).collect();
    info!(
        because = because.join(", "),
        partitions = planned.len(),
        bytes = planned.iter().map(|it| it.bytes).sum::<u64>(),
        "evening out the brokers; drave cluster balance --pause stops it"
    );
    // A move to a broker that is down would never end, nor one of a partition that has lost its majority.
    let goes_on = |changes: &[&Change]| {
        let image = broker.metadata.image();
        let is_up = |id: &i32| {
            let known = u32::try_from(*id)
                .ok()
                .and_then(|id| image.brokers.get(&id));
            known.is_some_and(|known| !known.fenced)
        };
        let mut new = changes.iter().flat_map(|it| {
            let before = &it.replicas_before;
            it.replicas.iter().filter(|id| !before.contains(id))
        });
        // It may have been drained since the plan was made.
        let takes_more =
            |id: &i32| is_up(id) && u32::try_from(*id).is_ok_and(|id| !image.is_cordoned(id));
        let is_enabled = || config_in_force(&image, &broker.config).balancer_enable;
        let has_majority = |it: &&Change| {
            let up = it.replicas_before.iter().filter(|id| is_up(id));
            up.count() * 2 > it.replicas_before.len()
        };
        is_controller(broker)
            && is_enabled()
            && new.all(takes_more)
            && changes.iter().all(has_majority)
    };
    let is_done = carry_out(cluster, &planned, goes_on).await?;
    info!(
        is_done,
        partitions = planned.len(),
        "evening out the brokers has ended"
    );
    Ok(is_done)
}

#[cfg(test)]
mod tests {
    use drave_raft::ReplicaId;
    use uuid::Uuid;

    use super::*;
    use crate::metadata::state::image::{BrokerRegistration, Placement, Topic};

    fn image(brokers: &[(u32, bool)], replicas: &[u32]) -> Image {
        let replica = |broker: u32| ReplicaId {
            broker,
            directory: 1,
        };
        let brokers = brokers.iter().map(|(id, fenced)| {
            let registration = BrokerRegistration {
                replica: replica(*id),
                incarnation: 7,
                host: "localhost".into(),
                port: 1,
                peer_address: "127.0.0.1:1".parse().unwrap(),
                rack: None,
                fenced: *fenced,
                endpoints: Vec::new(),
            };
            (*id, Arc::new(registration))
        });
        let placed = replicas.iter().copied().map(replica).collect();
        let topic = Topic {
            id: Uuid::from_u128(5),
            name: "t".into(),
            partitions: vec![Placement::new(1024, placed)],
            configs: BTreeMap::new(),
        };
        Image {
            brokers: brokers.collect(),
            topics: [("t".to_owned(), Arc::new(topic))].into_iter().collect(),
            ..Image::default()
        }
    }

    #[test]
    fn who_has_nothing_and_who_is_lost_is_a_reason_after_a_while() {
        let mut image = image(&[(1, false), (2, true), (3, false), (4, true)], &[1, 2]);
        assert_eq!(of_image(&image), [Reason::Lost(2)], "nobody is new");
        let fill = BTreeMap::from([(FILL.to_owned(), "true".to_owned())]);
        image.broker_configs.insert("3".to_owned(), fill);
        let found = of_image(&image);
        assert_eq!(found, [Reason::Lost(2), Reason::Joined(3)]);

        let config = Config::default();
        let mut watch = Watch::default();
        let begin = Instant::now();
        let mut at = |minutes: u64, found: &[Reason]| {
            let now = begin + Duration::from_secs(60 * minutes);
            watch.due(found.to_vec(), &config, now)
        };
        assert_eq!(at(0, &found), []);
        assert_eq!(at(5, &found), [Reason::Joined(3)]);
        assert_eq!(at(14, &[Reason::Joined(3)]), [], "it was seen to");
        assert_eq!(at(15, &found), [Reason::Joined(3)], "broker 2 was back");
        assert_eq!(at(30, &found), [Reason::Joined(3), Reason::Lost(2)]);
    }

    #[test]
    fn only_who_comes_to_a_formed_cluster_is_new() {
        let mut known = None;
        let mut image = image(&[(1, false), (2, false)], &[1]);
        assert!(newcomers(&mut known, &image).is_empty() && known.is_none());
        image.coordinators = Arc::new(vec![Placement::new(16, Vec::new())]);
        assert!(newcomers(&mut known, &image).is_empty());
        let third = image.brokers[&1].clone();
        image.brokers.insert(3, third);
        assert_eq!(newcomers(&mut known, &image), [3]);
        assert!(newcomers(&mut known, &image).is_empty());
    }

    #[test]
    fn a_disk_is_full_while_others_are_not() {
        let disks = |used: &[f64]| (1..).zip(used.iter().copied()).collect();
        assert_eq!(full(&disks(&[0.85, 0.5, 0.79]), 0.8), [Reason::Full(1)]);
        assert_eq!(full(&disks(&[0.85, 0.84, 0.86]), 0.8), []);
        assert_eq!(full(&disks(&[]), 0.8), []);
    }
}
