//! The only source of a broker's health problems. `/health` lists them, and DescribeCluster returns
//! them to `drave cluster health`, the console and the doctor. Nothing here touches the disk.

use std::sync::atomic::Ordering;

use drave_metadata::state::image::Image;
use drave_raft::{DiskHealth, GroupId, LinkFault, StuckTask};
use drave_storage::Unpoisoned;

use crate::broker::Broker;

/// The problems that a broker knows, one sentence each. Callers destructure it without `..`, so
/// that a new field reaches every view of the health.
pub(crate) struct Problems {
    pub(crate) disk_stall: Option<String>,
    /// Why producers are refused, or get no acknowledgements.
    pub(crate) refusals: Vec<String>,
    pub(crate) single_points_of_failure: Vec<String>,
    /// Replicas that do not catch up unaided: followers that are stalled or cannot keep up.
    pub(crate) stalled_replicas: Vec<String>,
    /// Problems that leave the cluster healthy, so that they block no rolling restart.
    pub(crate) warnings: Vec<String>,
    /// All other problems.
    pub(crate) faults: Vec<String>,
}

impl Problems {
    pub(crate) fn of(broker: &Broker) -> Problems {
        let mut stalled_replicas = broker.metadata.stalled_replicas();
        let mut catching_up = Vec::new();
        let image = broker.metadata.image();
        for follower in broker.metadata.lagging_followers() {
            let Some(estimate) = follower.estimate else {
                continue;
            };
            let line = estimate.describe(broker.config.node_id, follower.broker, &image);
            if estimate.cannot_keep_up() {
                stalled_replicas.push(line);
            } else {
                catching_up.push(line);
            }
        }
        let mut refusals = broker.partitions.refusal_reasons();
        refusals.extend(broker.metadata.blocked_writes());
        Problems {
            disk_stall: disk_stall(broker),
            refusals,
            single_points_of_failure: broker.metadata.single_points_of_failure(),
            stalled_replicas,
            warnings: [
                catching_up,
                warnings(broker),
                outdated_directories(broker),
                broker.mirrors.warnings(),
                Vec::from_iter(broker.metadata.unreplicated_after_growth()),
                broker.groups.warnings(),
            ]
            .concat(),
            faults: [
                broker.metadata.shared_addresses(),
                outdated_peers(broker),
                persistent(broker),
            ]
            .concat(),
        }
    }
}

/// Describes the state budgets above 80%, where their alert fires, a growing cleaner backlog, and
/// a peer port without authentication in a secured cluster.
fn warnings(broker: &Broker) -> Vec<String> {
    let (id, backlog) = (broker.config.node_id, broker.partitions.cleaning.backlog());
    let budgets = crate::budgets::usage(broker).into_iter();
    let full = budgets.filter(|it| it.1 > 0.8).map(|(name, used)| {
        let (percent, page) = (used * 100.0, "docs/MONITORING.md#state-budgets");
        format!("broker {id}: the state budget {name} is {percent:.0}% full; see {page}")
    });
    let (replicas, mb) = (backlog.replicas, backlog.bytes as f64 / 1e6);
    let cleaner = format!(
        "broker {id}: the log cleaner's backlog is growing, with {mb:.1} MB in {replicas} of the \
         replicas; check log.cleaner.threads, log.cleaner.io.max.bytes.per.second and the free space"
    );
    let open_port = drave_config::open_peer_port_warning(&broker.config);
    full.chain(backlog.is_growing.then_some(cleaner))
        .chain(open_port.map(|warning| format!("broker {id}: {warning}")))
        .collect()
}

/// Describes the brokers that this broker refuses because their data directories are outdated.
fn outdated_peers(broker: &Broker) -> Vec<String> {
    let describe = |id| {
        format!(
            "broker {id} is refused, because its disk lost synced writes or was restored from a \
             snapshot; see its log and docs/DURABILITY.md#stale-disks"
        )
    };
    let peers = broker.raft.outdated_peers();
    peers.into_iter().map(describe).collect()
}

/// Describes why this broker was rebuilt, until the operator deletes the former data directory.
fn outdated_directories(broker: &Broker) -> Vec<String> {
    let id = broker.config.node_id;
    let paths = broker.outdated_directories.lock().unpoisoned();
    let warnings = paths.iter().map(|path| {
        format!(
            "broker {id}: its disk lost synced writes or was restored from a snapshot, so its data \
             directory was replaced; check that the disk honours syncs, and then delete {}",
            path.display()
        )
    });
    warnings.collect()
}

/// Describes this broker's disk if it is stalled.
fn disk_stall(broker: &Broker) -> Option<String> {
    let seconds = broker.raft.disk_stall()?.as_secs_f64();
    let (id, data) = (broker.config.node_id, broker.config.data.display());
    Some(format!(
        "broker {id}: the disk of {data} is stalled; its latest sync has taken {seconds:.1} s"
    ))
}

/// Describes a slow disk, broken links, an unreadable table, failures of remote storage, an
/// unfinished recovery, hanging transactions and stuck tasks, in one sentence each.
fn persistent(broker: &Broker) -> Vec<String> {
    let (id, image) = (broker.config.node_id, broker.metadata.image());
    let table = broker.unreadable_table.lock().unpoisoned().clone();
    let stuck = broker.raft.retries().stuck().into_iter();
    let slow_disk = (broker.raft.disk_health(id) == DiskHealth::LowRate).then(|| {
        let data = broker.config.data.display();
        let mb = broker.raft.disk_bytes_per_second() as f64 / 1e6;
        format!("the disk of {data} writes {mb:.1} MB/s, far less than those of the other brokers")
    });
    let recovery = match broker.unreconciled_partitions.load(Ordering::Relaxed) {
        0 => None,
        count => Some(format!(
            "committed offsets are not yet reconciled with {count} of the recovered partitions: do \
             not start consumers until this is complete"
        )),
    };
    let links = broker.raft.link_faults().into_iter();
    let faults = slow_disk
        .into_iter()
        .chain(links.map(|(peer, fault)| describe_link(id, peer, fault)))
        .chain(table)
        .chain(broker.remote.degraded())
        .chain(recovery)
        .chain(broker.transactions.faults())
        .chain(stuck.map(|task| describe(&task, &image)));
    faults
        .map(|fault| format!("broker {id}: {fault}"))
        .collect()
}

fn describe_link(here: u32, peer: u32, fault: LinkFault) -> String {
    let cannot_dial = |from: u32, to: u32| {
        format!(
            "broker {from} cannot connect to broker {to}, but the opposite direction works: check \
             DNS, the firewall, and the peer address of broker {to}; the log of broker {from} names \
             the step that fails"
        )
    };
    match fault {
        LinkFault::CannotDial => cannot_dial(here, peer),
        LinkFault::NotDialed => cannot_dial(peer, here),
        LinkFault::LargePacketsLost => {
            format!("the link to broker {peer} loses large packets: check the MTU of the network")
        }
        LinkFault::Disconnected => {
            format!("the link to broker {peer} is down, but other brokers reach that broker")
        }
    }
}

fn describe(stuck: &StuckTask, image: &Image) -> String {
    let place = match (stuck.group, stuck.other_groups) {
        (None, _) => String::new(),
        (Some(group), 0) => format!(" in {}", name(group, image)),
        (Some(group), others) => format!(" in {} and {others} more", name(group, image)),
    };
    let (StuckTask { task, error, .. }, seconds) = (stuck, stuck.duration.as_secs());
    format!("{task} has been failing for {seconds} s{place}: {error}")
}

fn name(group: GroupId, image: &Image) -> String {
    let partition = image.all_topics().find_map(|topic| {
        let index = topic.partitions.iter().position(|it| it.group == group.0)?;
        Some(format!("{}-{index}", topic.name))
    });
    partition.unwrap_or_else(|| format!("Raft group {group}"))
}
