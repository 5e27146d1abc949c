//! `drave recover --lost`: recovers from a permanent loss of quorum, for example after two of three
//! replicas have lost their disks.
//!
//! The command makes a stopped broker the only voter of the affected groups. Records that existed
//! only on the lost replicas are lost, so the command explains its plan and asks for confirmation.

use anyhow::{anyhow, bail};
use clap::Args;
use drave_admin::inspect::times;
use drave_cli::output::{count, print_line, table};
use drave_metadata::name_brokers;
use drave_metadata::schemas_topic::SCHEMAS_TOPIC;
use drave_metadata::state::image::{Image, METADATA_GROUP};
use drave_metadata::state::stored_image;
use drave_raft::quorum_loss::{self, Orphan};
use drave_raft::{GroupId, LogError, ReplicaId};
use drave_storage::{DataDirectory, SharedStore};

use super::{BrokerArgs, confirm, open};

/// Arguments of `drave recover --lost`.
#[derive(Args)]
pub(super) struct LostMajorityArgs {
    /// Brokers whose disks are permanently lost
    #[arg(long, required = true, value_delimiter = ',', value_name = "ID,…")]
    lost: Vec<u32>,
    /// Skip the confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    broker: BrokerArgs,
}

pub(super) fn run(args: &LostMajorityArgs) -> anyhow::Result<()> {
    let config = args.broker.config()?;
    let (directory, store) = open(&config)?;
    let node = ReplicaId {
        broker: config.node_id,
        directory: directory.directory_id(),
    };
    let orphans = find_orphans(&store, node, &args.lost)?;
    if orphans.is_empty() && args.lost.contains(&config.node_id) {
        bail!(
            "--lost includes this broker ({}): run the command on a surviving broker, and list \
             only the brokers whose disks are lost",
            config.node_id
        );
    }
    if orphans.is_empty() {
        print_line("no group needs the lost brokers to elect a leader: there is nothing to do")?;
        return Ok(());
    }
    print_orphans(&orphans)?;
    print_line(&format!(
        "\nBroker {} will become the only voter of {}. Records that existed only on {} will be \
         lost, including acknowledged records.\n\
         Run this command on one broker only. Start the lost brokers with empty data directories, \
         never with their old disks.",
        config.node_id,
        count(orphans.len(), "group"),
        name_brokers(&args.lost),
    ))?;
    confirm(args.yes)?;
    if orphans.iter().any(|it| may_lose_schemas(it.0, &it.1)) {
        DataDirectory::mark_recovered(directory.path())?;
    }
    for (group, _, orphan) in &orphans {
        quorum_loss::make_only_voter(&store, *group, orphan.replica)
            .map_err(|reason| anyhow!("{group}: {reason}"))?;
    }
    directory.decide(&[])?;
    print_line("done: start the broker")?;
    Ok(())
}

/// Whether a group has the registry's records, or the metadata that locates them.
fn may_lose_schemas(group: GroupId, name: &str) -> bool {
    group == METADATA_GROUP || name.strip_suffix("-0") == Some(SCHEMAS_TOPIC)
}

/// Finds the groups that can't elect a leader without the lost brokers.
fn find_orphans(
    store: &SharedStore,
    node: ReplicaId,
    lost: &[u32],
) -> anyhow::Result<Vec<(GroupId, String, Orphan)>> {
    let image = stored_image::read(store)
        .map_err(|reason| anyhow!("can't read the cluster metadata: {reason}"))?;
    let mut orphans = Vec::new();
    for (group, name) in stored_image::groups(&image) {
        let orphan = quorum_loss::orphaned(store, group, node, lost);
        let orphan = orphan
            .and_then(|found| match found {
                // A broker with a new disk is not a surviving replica.
                Some(orphan) if !lost.contains(&node.broker) => Ok(Some(orphan)),
                _ => all_replicas_lost(&image, store, group, node, lost),
            })
            .map_err(|reason| anyhow!("can't read {name}: {reason}"))?;
        orphans.extend(orphan.map(|orphan| (group, name, orphan)));
    }
    Ok(orphans)
}

/// Handles a group whose data is lost on all brokers. It has no voters left, and restarts empty.
fn all_replicas_lost(
    image: &Image,
    store: &SharedStore,
    group: GroupId,
    node: ReplicaId,
    lost: &[u32],
) -> Result<Option<Orphan>, LogError> {
    let replica = stored_image::all_replicas_lost(image, store, group, node, lost)?;
    Ok(replica.map(|replica| Orphan {
        replica,
        voters: Vec::new(),
        last_index: 0,
        last_ms: 0,
    }))
}

fn print_orphans(orphans: &[(GroupId, String, Orphan)]) -> anyhow::Result<()> {
    let rows = orphans.iter().map(|(_, name, orphan)| {
        let voters = orphan.voters.iter().map(|voter| voter.broker.to_string());
        let voters: Vec<String> = voters.collect();
        if voters.is_empty() {
            return vec![
                name.clone(),
                "none".into(),
                "none: restarts empty".into(),
                "-".into(),
            ];
        }
        vec![
            name.clone(),
            voters.join(","),
            orphan.last_index.to_string(),
            times::utc(orphan.last_ms),
        ]
    });
    print_line(
        &table(
            &["GROUP", "REPLICAS", "LAST ENTRY HERE", "LAST WRITE HERE"],
            rows,
        )
        .to_string(),
    )
}
