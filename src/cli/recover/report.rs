//! `drave recover report`: describes a stopped broker's replica of each Raft group, as input for
//! `drave recover restore`. The command changes no data.

use std::collections::BTreeMap;
use std::io::Write as _;

use anyhow::anyhow;
use drave_metadata::state::image::{Image, PARTITION_GROUP_MIN};
use drave_metadata::state::stored_image;
use drave_partition::log::stored::offset_before;
use drave_raft::{COMMAND_TAG_MIN, GroupId, TermHistory, restoration};
use drave_storage::{DataDirectory, SharedLog, SharedStore};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{BrokerArgs, open};

const FORMAT: u32 = 1;
/// A report includes the offsets of this many of a log's latest terms.
const OFFSETS: usize = 16;
/// Entries searched for a command at the start of a term.
const FIRST_ENTRIES: usize = 16;

/// The contents of a stopped broker's data directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) format: u32,
    pub(super) broker: u32,
    pub(super) directory: Uuid,
    pub(super) cluster: Option<Uuid>,
    /// Data directories that the broker has seen or that its metadata lists, each with an
    /// incarnation.
    pub(super) met: Vec<(u32, Uuid, u64)>,
    /// Ids of all groups in the broker's metadata.
    pub(super) known: Vec<u64>,
    /// Topic id of each partition in the broker's metadata, by group id.
    #[serde(default)]
    pub(super) topics: BTreeMap<u64, Uuid>,
    /// The brokers that host each group according to this broker's metadata, by group id.
    #[serde(default)]
    pub(super) placed: BTreeMap<u64, Vec<u32>>,
    pub(super) replicas: Vec<ReplicaReport>,
}

/// A replica on a stopped broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReplicaReport {
    pub(super) group: u64,
    /// Human-readable name of the group.
    pub(super) name: String,
    #[serde(rename = "lineage")]
    pub(super) term_history: TermHistory,
    /// Index after the last entry that is known to be committed.
    pub(super) committed_end: u64,
    /// Broker ids of the voters.
    pub(super) voters: Vec<u32>,
    /// When a command was last proposed, in ms since 1970; 0 if unknown.
    pub(super) last_ms: i64,
    /// For a partition: the offsets at the start of terms and at the end of the log, by index.
    pub(super) offsets: Vec<(u64, i64)>,
    /// Timestamp and checksum of the first command of each term whose start is still in the log.
    #[serde(default)]
    pub(super) first_commands: BTreeMap<u64, (i64, u32)>,
}

impl Report {
    /// Parses a report from untrusted text.
    pub(super) fn parse(text: &str) -> anyhow::Result<Report> {
        #[derive(Deserialize)]
        struct Version {
            format: u32,
        }
        let wrong = |error| anyhow!("not valid output of `drave recover report`: {error}");
        let Version { format } = serde_json::from_str(text).map_err(wrong)?;
        if format != FORMAT {
            return Err(anyhow!(
                "the report has format {format}, but this version of drave supports format \
                 {FORMAT}: use the same version on all brokers"
            ));
        }
        serde_json::from_str(text).map_err(wrong)
    }
}

pub(super) fn run(broker: &BrokerArgs) -> anyhow::Result<()> {
    let (directory, store) = open(&broker.config()?)?;
    let report = read(&directory, &store)?;
    let mut out = std::io::stdout().lock();
    serde_json::to_writer(&mut out, &report)?;
    writeln!(out)?;
    Ok(())
}

/// Builds the report from a stopped broker's store.
pub(super) fn read(directory: &DataDirectory, store: &SharedStore) -> anyhow::Result<Report> {
    let image = stored_image::read(store)
        .map_err(|reason| anyhow!("can't read the cluster metadata: {reason}"))?;
    let groups: Vec<(GroupId, String)> = stored_image::groups(&image).collect();
    // An earlier run of `drave recover restore` may have emptied the metadata and kept these logs.
    let stored = store.groups()?.into_iter();
    let mut names: BTreeMap<GroupId, String> =
        stored.map(|id| (id, format!("group {}", id.0))).collect();
    names.extend(groups.iter().cloned());
    let mut replicas = Vec::new();
    for (group, name) in &names {
        let replica = replica(store, *group, name);
        replicas.extend(replica.map_err(|reason| anyhow!("can't read {name}: {reason}"))?);
    }
    let topics = image.topics.values().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions.map(move |placement| (placement.group, topic.id))
    });
    let placed = image.placements().map(|placement| {
        let brokers = placement.holders().map(|replica| replica.broker);
        (placement.group, brokers.collect::<Vec<u32>>())
    });
    Ok(Report {
        format: FORMAT,
        broker: directory.broker_id(),
        directory: Uuid::from_u128(directory.directory_id()),
        cluster: directory.cluster_id().map(Uuid::from_u128),
        met: peer_directories(directory, &image),
        known: groups.iter().map(|(group, _)| group.0).collect(),
        topics: topics.collect(),
        placed: placed.collect(),
        replicas,
    })
}

fn replica(
    store: &SharedStore,
    group: GroupId,
    name: &str,
) -> Result<Option<ReplicaReport>, String> {
    let stored = restoration::read(store, group).map_err(|error| error.to_string())?;
    let Some(stored) = stored else {
        return Ok(None);
    };
    let log = store.log(group).map_err(|error| error.to_string())?;
    let first_commands = first_commands(&log, &stored.term_history);
    let mut offsets = Vec::new();
    if group.0 >= PARTITION_GROUP_MIN {
        let starts = stored.term_history.terms().iter().rev();
        let starts = starts.map(|(_, index)| *index).take(OFFSETS);
        for index in [stored.term_history.end()].into_iter().chain(starts) {
            let offset = offset_before(&log, index).map_err(|error| error.to_string())?;
            offsets.push((index, offset));
        }
    }
    Ok(Some(ReplicaReport {
        group: group.0,
        name: name.to_owned(),
        term_history: stored.term_history,
        committed_end: stored.committed_end,
        voters: stored.voters.iter().map(|voter| voter.broker).collect(),
        last_ms: stored.last_ms,
        offsets,
        first_commands,
    }))
}

/// Reads [`ReplicaReport::first_commands`]. A term is omitted if its first entries are unreadable.
fn first_commands(log: &SharedLog, term_history: &TermHistory) -> BTreeMap<u64, (i64, u32)> {
    let first_index = log.state().first_index();
    let retained = term_history.terms().iter().filter(|it| it.1 >= first_index);
    let commands = retained.filter_map(|&(term, start)| {
        let indexes = (start..term_history.end()).take(FIRST_ENTRIES);
        let entries = indexes.map_while(|index| log.read(index, index + 1, 1).ok()?.pop());
        let mut of_term = entries.take_while(|entry| entry.term == term);
        let command = of_term.find(|entry| entry.tag >= COMMAND_TAG_MIN)?;
        Some((term, (command.stamp, command.checksum)))
    });
    commands.collect()
}

/// Returns the data directories and incarnations that this broker has seen or that its metadata
/// lists.
fn peer_directories(directory: &DataDirectory, image: &Image) -> Vec<(u32, Uuid, u64)> {
    let met = directory.peer_directories().into_iter();
    let registered = image.brokers.values().map(|broker| {
        let replica = broker.replica;
        (replica.broker, replica.directory, broker.incarnation)
    });
    met.chain(registered)
        .map(|(broker, directory, known)| (broker, Uuid::from_u128(directory), known))
        .collect()
}
