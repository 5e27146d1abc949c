//! `drave recover report`: describes a stopped broker's replica of each Raft group, as input for
//! the [plan](super::plan). The command changes no data.

use std::collections::BTreeMap;
use std::io::Write as _;

use anyhow::anyhow;
use clap::Args;
use drave_metadata::state::feature_level::GENERATIONS;
use drave_metadata::state::image::{Image, METADATA_GROUP, PARTITION_GROUP_MIN};
use drave_metadata::state::stored_image;
use drave_partition::log::stored::offset_before;
use drave_raft::quorum_loss::TERMS_AHEAD;
use drave_raft::{GroupId, ReplicaId, TermHistory, restoration};
use drave_storage::generation::{Fence, Generation};
use drave_storage::{DataDirectory, SharedStore};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::corruption::Corruption;
use super::term_openings::Openings;
use super::{BrokerArgs, open, open_any};

const FORMAT: u32 = 2;
/// Earlier versions must refuse such a report, because they would take the replica for absent.
const FORMAT_WITH_UNREADABLE: u32 = 3;
/// A report includes the offsets of this many of a log's latest terms.
const OFFSETS: usize = 16;

/// Arguments of `drave recover report`.
#[derive(Args)]
pub(super) struct ReportArgs {
    /// Accept an empty data directory, which replaces a lost one
    #[arg(long)]
    new_disk: bool,
    #[command(flatten)]
    broker: BrokerArgs,
}

/// A [`ReplicaId`]. Its directory is text in JSON, because tools round large numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Member(u32, Uuid);

impl From<ReplicaId> for Member {
    fn from(replica: ReplicaId) -> Member {
        Member(replica.broker, Uuid::from_u128(replica.directory))
    }
}

impl Member {
    pub(super) fn id(&self) -> ReplicaId {
        ReplicaId {
            broker: self.0,
            directory: self.1.as_u128(),
        }
    }
}

/// A group in a broker's metadata.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct GroupReport {
    /// Human-readable name of the group.
    pub(super) name: String,
    /// The topic id of a partition.
    pub(super) topic: Option<Uuid>,
    /// The assigned replicas, including those that a reassignment is removing. For the metadata
    /// group, these are all registered brokers.
    pub(super) holders: Vec<Member>,
}

/// The contents of a stopped broker's data directory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) format: u32,
    pub(super) broker: u32,
    pub(super) directory: Uuid,
    pub(super) cluster: Option<Uuid>,
    /// In ms since 1970; 0 in the report of an earlier version.
    #[serde(default)]
    pub(super) written_at_ms: i64,
    /// `None` if a version without generations has written the report.
    pub(super) generation: Option<Generation>,
    pub(super) fence: Option<Fence>,
    /// Whether the cluster's feature level excludes versions without generations.
    #[serde(default)]
    pub(super) requires_generations: bool,
    /// Whether the directory has diverged, or has applied only a part of a plan.
    #[serde(default)]
    pub(super) is_undecided: bool,
    /// Data directories that the broker has seen or that its metadata lists, each with an
    /// incarnation.
    pub(super) met: Vec<(u32, Uuid, u64)>,
    /// The incarnation of the last process that ran on the directory.
    pub(super) incarnation: u64,
    /// The directory with which each other broker last connected.
    pub(super) last_seen: BTreeMap<u32, Uuid>,
    /// Whether the cluster stores records in a bucket.
    pub(super) has_bucket: bool,
    /// The sequence number of the last backup catalog in the broker's metadata, or 0. `None` in the
    /// report of an earlier version.
    pub(super) catalog: Option<u64>,
    /// The corrupt replicas, by group id.
    #[serde(default)]
    pub(super) corrupt: BTreeMap<u64, Corruption>,
    /// The groups in the broker's metadata, by id.
    pub(super) groups: BTreeMap<u64, GroupReport>,
    pub(super) replicas: Vec<ReplicaReport>,
}

/// A replica. Also sent by running brokers: never reorder the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReplicaReport {
    pub(super) group: u64,
    /// Human-readable name of the group.
    pub(super) name: String,
    #[serde(rename = "lineage")]
    pub(super) term_history: TermHistory,
    /// Index after the last entry that is known to be committed.
    pub(super) committed_end: u64,
    /// The voters: one set, or two during a change.
    pub(super) quorums: Vec<Vec<Member>>,
    /// The members that do not vote.
    pub(super) learners: Vec<Member>,
    /// When a command was last proposed, in ms since 1970; 0 if unknown.
    pub(super) last_ms: i64,
    /// For a partition: the offsets at the start of terms and at the end of the log, by index.
    pub(super) offsets: Vec<(u64, i64)>,
    /// Timestamp and checksum of the first command of each term whose start is still in the log.
    /// Running brokers and earlier versions report only this part of the `openings`.
    pub(super) first_commands: BTreeMap<u64, (i64, u32)>,
    /// Index and term of the entry that an earlier recovery requires of every leader.
    pub(super) floor: Option<(u64, u64)>,
    #[serde(default)]
    pub(super) openings: Openings,
}

impl ReplicaReport {
    /// Term and index of the last entry, by which Raft compares two logs.
    pub(super) fn reach(&self) -> Option<(u64, u64)> {
        let last = self.term_history.last();
        last.map(|(index, term)| (term, index))
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = ReplicaId> {
        self.quorums.iter().flatten().map(Member::id)
    }

    /// Whether the log ends with the entry of a `drave recover` that did not know the copies of the
    /// other voters. The term of that entry says nothing about which copy is the best.
    pub(super) fn awaits_other_voters(&self) -> bool {
        let [.., (before, _), (term, start)] = self.term_history.terms()[..] else {
            return false;
        };
        term == before + TERMS_AHEAD
            && start + 1 == self.term_history.end()
            && self.committed_end <= start
            && self.voters().count() > 1
    }

    /// For a partition: the offset after its last record.
    pub(super) fn end_offset(&self) -> Option<i64> {
        self.offset_at(self.term_history.end())
    }

    /// For a partition: the offset at a log index, if the report has it.
    pub(super) fn offset_at(&self, index: u64) -> Option<i64> {
        self.offsets.iter().find(|it| it.0 == index).map(|it| it.1)
    }
}

impl Report {
    /// The broker and its data directory.
    pub(super) fn node(&self) -> ReplicaId {
        Member(self.broker, self.directory).id()
    }

    /// Whether the broker has a replica of the group that it cannot describe.
    pub(super) fn is_unreadable(&self, group: u64) -> bool {
        (self.corrupt.get(&group)).is_some_and(Corruption::is_unreadable)
    }

    pub(super) fn warn_of_corruption(&self) {
        for (group, corruption) in &self.corrupt {
            if let Some(known) = self.groups.get(group) {
                corruption.warn(&known.name, self.broker);
            }
        }
    }

    /// Parses a report from untrusted text.
    pub(super) fn parse(text: &str) -> anyhow::Result<Report> {
        #[derive(Deserialize)]
        struct Version {
            format: u32,
        }
        let wrong = |error| anyhow!("not valid output of `drave recover report`: {error}");
        let Version { format } = serde_json::from_str(text).map_err(wrong)?;
        if ![FORMAT, FORMAT_WITH_UNREADABLE].contains(&format) {
            return Err(anyhow!(
                "the report has format {format}, but this version of drave supports format \
                 {FORMAT}: use the same version on all brokers"
            ));
        }
        serde_json::from_str(text).map_err(wrong)
    }
}

pub(super) fn run(args: &ReportArgs) -> anyhow::Result<()> {
    let open = if args.new_disk { open_any } else { open };
    let (directory, store) = open(&args.broker.config()?)?;
    let report = read(&directory, &store)?;
    report.warn_of_corruption();
    let mut out = std::io::stdout().lock();
    serde_json::to_writer(&mut out, &report)?;
    writeln!(out)?;
    Ok(())
}

/// Builds the report from a stopped broker's store.
pub(super) fn read(directory: &DataDirectory, store: &SharedStore) -> anyhow::Result<Report> {
    let image = stored_image::read(store)
        .map_err(|reason| anyhow!("can't read the cluster metadata: {reason}"))?;
    let groups = groups(&image);
    // An earlier run of `drave recover restore` may have emptied the metadata and kept these logs.
    let stored = store.groups()?.into_iter();
    let mut names: BTreeMap<GroupId, String> =
        stored.map(|id| (id, format!("group {}", id.0))).collect();
    names.extend(
        groups
            .iter()
            .map(|(id, it)| (GroupId(*id), it.name.clone())),
    );
    let (mut replicas, mut corrupt) = (Vec::new(), BTreeMap::new());
    for (group, name) in &names {
        corrupt.extend(Corruption::find(store, *group)?.map(|it| (group.0, it)));
        if corrupt.get(&group.0).is_some_and(Corruption::is_unreadable) {
            continue;
        }
        let replica = replica(store, *group, name);
        replicas.extend(replica.map_err(|reason| anyhow!("can't read {name}: {reason}"))?);
    }
    // The most recently seen directory is last.
    let met = directory.peer_directories().into_iter();
    let met = met.filter(|(_, directory, _)| *directory != 0);
    Ok(Report {
        format: if corrupt.values().any(Corruption::is_unreadable) {
            FORMAT_WITH_UNREADABLE
        } else {
            FORMAT
        },
        broker: directory.broker_id(),
        directory: Uuid::from_u128(directory.directory_id()),
        cluster: directory.cluster_id().map(Uuid::from_u128),
        written_at_ms: drave_base::utc::now_ms(),
        generation: Some(directory.generation().generation),
        fence: directory.generation().fence,
        requires_generations: directory.feature_level() >= Some(GENERATIONS.0),
        is_undecided: directory.pending_decision().is_some(),
        met: peer_directories(directory, &image),
        incarnation: directory.incarnations().current(),
        last_seen: met.map(|(id, on, _)| (id, Uuid::from_u128(on))).collect(),
        has_bucket: image.remote.is_claimed,
        catalog: Some(image.remote.catalog_id().map_or(0, |it| it.sequence)),
        corrupt,
        groups,
        replicas,
    })
}

fn groups(image: &Image) -> BTreeMap<u64, GroupReport> {
    let named = stored_image::groups(image).map(|(group, name)| {
        let report = GroupReport {
            name,
            ..GroupReport::default()
        };
        (group.0, report)
    });
    let mut groups: BTreeMap<u64, GroupReport> = named.collect();
    let brokers = image.brokers.values().map(|it| it.replica.into());
    groups.entry(METADATA_GROUP.0).or_default().holders = brokers.collect();
    for placed in image.placements() {
        let holders = placed.holders().map(|it| Member::from(*it));
        groups.entry(placed.group).or_default().holders = holders.collect();
    }
    for topic in image.topics.values() {
        for placed in &topic.partitions {
            groups.entry(placed.group).or_default().topic = Some(topic.id);
        }
    }
    groups
}

/// Reads the store's replica of a group, if it has one. Blocks.
pub(super) fn replica(
    store: &SharedStore,
    group: GroupId,
    name: &str,
) -> Result<Option<ReplicaReport>, String> {
    let stored = restoration::read(store, group).map_err(|error| error.to_string())?;
    let Some(stored) = stored else {
        return Ok(None);
    };
    let log = store.log(group).map_err(|error| error.to_string())?;
    let openings = Openings::read(&log);
    let first_commands = openings.first_commands(&stored.term_history);
    let mut offsets = Vec::new();
    if group.0 >= PARTITION_GROUP_MIN {
        let starts = stored.term_history.terms().iter().rev();
        let starts = starts.map(|(_, index)| *index).take(OFFSETS);
        for index in [stored.term_history.end()].into_iter().chain(starts) {
            // The plan does not depend on the offsets, so a damaged entry must not prevent it.
            offsets.extend(
                offset_before(&log, index)
                    .ok()
                    .map(|offset| (index, offset)),
            );
        }
    }
    let members = |all: Vec<ReplicaId>| all.into_iter().map(Member::from).collect();
    Ok(Some(ReplicaReport {
        group: group.0,
        name: name.to_owned(),
        term_history: stored.term_history,
        committed_end: stored.committed_end,
        quorums: stored.quorums.into_iter().map(members).collect(),
        learners: members(stored.learners),
        last_ms: stored.last_ms,
        offsets,
        first_commands,
        floor: stored.floor,
        openings,
    }))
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
