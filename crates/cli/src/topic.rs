//! `drave topic`: creates, lists, describes, changes and deletes topics.

use std::cell::RefCell;
use std::collections::BTreeSet;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use drave_admin::inspect::configs::{self, EffectiveConfig};
use drave_admin::inspect::topics::{self, PartitionLine};
use drave_admin::operate;
use drave_admin::operate::topics::TopicSpec;
use drave_client::Cluster;
use drave_metadata::state::internal_topic::OFFSETS_TOPIC;
use serde::Serialize;
use serde_json::json;

use super::configs::config_value;
use super::explained::client_error;
use super::hints;
use super::output::{
    Output, OutputArgs, commas, count, print_done, print_json, print_line, print_list, table,
};
use super::topic_names::{change_each, confirm_patterns, matching};
use super::waiting::warn_if_outdated;
use super::{ClientArgs, Connect, holds, reassign, sizes, trim};

const TOPIC_ALREADY_EXISTS: i16 = 36;

/// Subcommands of `drave topic`.
#[derive(Subcommand)]
pub enum TopicCommand {
    /// Create a topic
    Create(CreateArgs),
    /// List topics
    List {
        /// Only these topics; * matches any characters, ? matches one
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        /// Connection options and output format.
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Show topics' partitions, leaders, replicas, offsets and configs
    Describe {
        /// The topics; * matches any characters, ? matches one
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Connection options and output format.
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Show topics' effective configs, including defaults, and where each value is set
    #[command(alias = "configs")]
    Config {
        /// The topics; * matches any characters, ? matches one
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Connection options and output format.
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Show the sizes of partitions on the live brokers, the largest first
    Sizes(sizes::SizesArgs),
    /// Show the groups, restores and mirrors that keep records from retention
    Holds(holds::HoldsArgs),
    /// End the hold on retention that follows a restore
    EndHold(holds::EndHoldArgs),
    /// Change topics' configs or add partitions, if every change is valid
    Alter(AlterArgs),
    /// Reassign partitions to other brokers, or show or cancel reassignments
    Reassign(reassign::ReassignArgs),
    /// Wait until each partition is led by its preferred leader
    Elect(reassign::ElectArgs),
    /// Permanently delete the oldest records of a topic
    #[command(visible_aliases = ["trim-prefix", "delete-records"])]
    Trim(trim::TrimArgs),
    /// Delete topics and their records
    Delete(DeleteArgs),
}

/// Arguments of `drave topic delete`.
#[derive(Args)]
pub struct DeleteArgs {
    /// The topics; * matches any characters, ? matches one
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Show the topics without deleting them
    #[arg(long)]
    dry_run: bool,
    /// Do not ask on a terminal before deleting the topics that match a pattern
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

/// Arguments of `drave topic create`.
#[derive(Args)]
pub struct CreateArgs {
    /// The topics
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Succeed without changes if a topic already exists
    #[arg(long)]
    if_not_exists: bool,
    /// Partitions [default: the brokers' num.partitions]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Replicas of each partition [default: the brokers' default.replication.factor]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// A config of the topic; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = config_value)]
    config: Vec<(String, String)>,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

/// Arguments of `drave topic alter`.
#[derive(Args)]
pub struct AlterArgs {
    /// The topics; * matches any characters, ? matches one
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Set a config; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = config_value)]
    config: Vec<(String, String)>,
    /// Reset a config to its default; may be repeated
    #[arg(long, value_name = "KEY")]
    delete_config: Vec<String>,
    /// New number of partitions, which must be larger than the current one
    #[arg(long, value_name = "N")]
    partitions: Option<i32>,
    /// Do not ask on a terminal before changing the retention of the topics that match a pattern
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs a `drave topic` subcommand.
pub async fn run(command: TopicCommand) -> anyhow::Result<()> {
    match command {
        TopicCommand::Create(args) => {
            let create_all = async |cluster: &Cluster| {
                for name in &args.names {
                    create(cluster, name, &args).await?;
                }
                anyhow::Ok(())
            };
            args.connect.run(create_all).await
        }
        TopicCommand::List { names, client } => {
            let list_all = async |cluster: &Cluster| list(cluster, &names, client.output).await;
            client.connect.run(list_all).await
        }
        TopicCommand::Describe { names, client } => {
            let describe_all = async |cluster: &Cluster| {
                for name in matching(cluster, &names).await? {
                    describe(cluster, &name, client.output).await?;
                }
                anyhow::Ok(())
            };
            client.connect.run(describe_all).await
        }
        TopicCommand::Config { names, client } => {
            let show_all =
                async |cluster: &Cluster| show_configs(cluster, &names, client.output).await;
            client.connect.run(show_all).await
        }
        TopicCommand::Sizes(args) => sizes::run(args).await,
        TopicCommand::Holds(args) => holds::show(args).await,
        TopicCommand::EndHold(args) => holds::end(args).await,
        TopicCommand::Alter(args) => alter(args).await,
        TopicCommand::Reassign(args) => reassign::reassign(args).await,
        TopicCommand::Elect(args) => reassign::elect(args).await,
        TopicCommand::Trim(args) => trim::run(args).await,
        TopicCommand::Delete(args) => delete(args).await,
    }
}

async fn create(cluster: &Cluster, name: &str, args: &CreateArgs) -> anyhow::Result<()> {
    let wanted = TopicSpec {
        partitions: args.partitions,
        replication_factor: args.replication_factor,
        configs: args.config.iter().cloned().collect(),
    };
    let exists = match operate::topics::create(cluster, name, &wanted).await {
        Err(error) if args.if_not_exists && error.code() == Some(TOPIC_ALREADY_EXISTS) => true,
        made => made.map(|()| false).inspect_err(|error| {
            hints::print_config(Some(error), configs::Owner::Topic(name), &args.config);
        })?,
    };
    hints::print_caveats(&args.config);
    // An existing topic can have a partition without a leader.
    let partitions = if exists {
        cluster.leaders_with_retry(name).await?.len()
    } else {
        operate::topics::wait_for_leaders(cluster, name).await?
    };
    // Read the replication factor from the metadata, because it may be the brokers' default.
    if !exists && let Ok(metadata) = cluster.metadata(Some(&[name]), false).await {
        for line in topics::list(&metadata) {
            reassign::warn_of_two_replicas(name, line.replication_factor);
        }
    }
    let counted = count(partitions, "partition");
    let sentence = if exists {
        format!("topic {name} already exists with {counted}")
    } else {
        format!("created topic {name} with {counted}")
    };
    let done = json!({ "topic": name, "partitions": partitions, "created": !exists });
    print_done(args.output, &sentence, done)
}

async fn list(cluster: &Cluster, names: &[String], output: OutputArgs) -> anyhow::Result<()> {
    let wanted = if names.is_empty() {
        None
    } else {
        Some(BTreeSet::from_iter(matching(cluster, names).await?))
    };
    let metadata = cluster.metadata_with_retry(None).await?;
    warn_if_outdated(cluster, *metadata.controller_id).await;
    let mut lines = topics::list(&metadata);
    // An internal topic is listed only if it is named, because patterns don't match it.
    lines.retain(|line| match &wanted {
        Some(wanted) => wanted.contains(&line.name),
        None => !line.internal,
    });
    let header = [
        "TOPIC",
        "PARTITIONS",
        "REPLICAS",
        "WITHOUT LEADER",
        "UNDER-REPLICATED",
    ];
    print_list(output, &lines, &header, |line| {
        vec![
            line.name.clone(),
            line.partitions.to_string(),
            line.replication_factor.to_string(),
            line.without_leader.to_string(),
            line.under_replicated.to_string(),
        ]
    })
}

async fn describe(cluster: &Cluster, name: &str, output: OutputArgs) -> anyhow::Result<()> {
    let topic = topics::describe(cluster, name).await?;
    warn_if_outdated(cluster, topic.controller_id).await;
    if output.output == Output::Json {
        return print_json(&topic);
    }
    let internal = if !topic.internal {
        ""
    } else if name != OFFSETS_TOPIC {
        ", internal: only brokers can write to it"
    } else {
        ", internal: its partitions represent the group coordinators"
    };
    print_line(&format!("topic {name}, id {}{internal}", topic.id))?;
    for EffectiveConfig { name, value, .. } in &topic.configs {
        print_line(&format!("  {name}={value}"))?;
    }
    for EffectiveConfig {
        name,
        value,
        source,
    } in &topic.defaults
    {
        print_line(&format!("  {name}={value} ({source})"))?;
    }
    print_partitions(&topic.partitions)
}

fn print_partitions(lines: &[PartitionLine]) -> anyhow::Result<()> {
    let is_compacted = lines.iter().any(|line| line.cleaning.is_some());
    let mut header = vec![
        "PARTITION",
        "LEADER",
        "EPOCH",
        "REPLICAS",
        "IN SYNC",
        "FIRST",
        "NEXT",
    ];
    if is_compacted {
        header.extend(["COMPACTED TO", "DIRTY", "LAST CLEANED"]);
    }
    let number = |number: Option<i64>| number.map_or("-".to_owned(), |number| number.to_string());
    let rows = lines.iter().map(|line| {
        let mut cells = vec![
            line.partition.to_string(),
            number(line.leader.map(i64::from)),
            line.leader_epoch.to_string(),
            commas(&line.replicas),
            commas(&line.in_sync),
            number(line.first_offset),
            number(line.next_offset),
        ];
        if is_compacted {
            let ago = line.cleaning.and_then(|state| state.cleaned_seconds_ago);
            cells.extend([
                number(line.cleaning.map(|state| state.compacted_offset)),
                (line.cleaning).map_or("-".to_owned(), |state| {
                    format!("{:.0}%", state.dirty_ratio * 100.0)
                }),
                ago.map_or("-".to_owned(), |seconds| format!("{seconds:.0} s ago")),
            ]);
        }
        cells
    });
    print_line(&table(&header, rows).trim_fmt())
}

#[derive(Serialize)]
struct ConfigLine {
    topic: String,
    #[serde(flatten)]
    config: EffectiveConfig,
}

async fn show_configs(
    cluster: &Cluster,
    names: &[String],
    output: OutputArgs,
) -> anyhow::Result<()> {
    let mut lines = Vec::new();
    for topic in matching(cluster, names).await? {
        for config in configs::all(cluster, configs::Owner::Topic(&topic)).await? {
            let topic = topic.clone();
            lines.push(ConfigLine { topic, config });
        }
    }
    let header = ["TOPIC", "CONFIG", "VALUE", "SOURCE"];
    print_list(output, &lines, &header, |line| {
        vec![
            line.topic.clone(),
            line.config.name.clone(),
            line.config.value.clone(),
            line.config.source.to_string(),
        ]
    })
}

/// Whether a change of this config can make the brokers delete records.
fn affects_retention(key: &str) -> bool {
    key.contains("retention.")
        || key.contains("compaction.lag.")
        || key.starts_with("remote.")
        || key == "cleanup.policy"
}

async fn alter(args: AlterArgs) -> anyhow::Result<()> {
    if !args.has_configs() && args.partitions.is_none() {
        bail!("nothing to change: specify --config, --delete-config or --partitions");
    }
    let find = async |cluster: &Cluster| matching(cluster, &args.names).await;
    let names = args.connect.run(find).await?;
    let check_all = async |cluster: &Cluster| check_alter(cluster, &names, &args).await;
    args.connect
        .run(check_all)
        .await
        .context("nothing was changed")?;
    let mut keys = args
        .config
        .iter()
        .map(|(key, _)| key)
        .chain(&args.delete_config);
    if !args.yes && keys.any(|key| affects_retention(key)) {
        let action = "This can delete records. Change the retention of";
        confirm_patterns(&args.connect, action, &args.names, &names).await?;
    }
    // The steps are kept outside the future, which a timeout drops.
    let steps = RefCell::new(Steps::default());
    let alter_all = async |cluster: &Cluster| {
        change_each(cluster, &names, async |name| {
            alter_one(cluster, name, &args, &steps).await
        })
        .await
    };
    let altered = args.connect.run(alter_all).await;
    altered.with_context(|| steps.borrow().summary())
}

impl AlterArgs {
    fn has_configs(&self) -> bool {
        !self.config.is_empty() || !self.delete_config.is_empty()
    }
}

/// Validates every change, because the brokers cannot apply several of them atomically.
async fn check_alter(cluster: &Cluster, names: &[String], args: &AlterArgs) -> anyhow::Result<()> {
    for name in names {
        if args.has_configs() {
            let of = configs::Owner::Topic(name);
            operate::configs::check_alter(cluster, of, &args.config, &args.delete_config)
                .await
                .inspect_err(|error| hints::print_config(client_error(error), of, &args.config))?;
        }
        if let Some(partitions) = args.partitions {
            operate::topics::check_partitions(cluster, name, partitions).await?;
        }
    }
    Ok(())
}

/// The progress of `drave topic alter`, for the message of an error.
#[derive(Default)]
struct Steps {
    done: Vec<String>,
    /// The step whose request has been sent, but has not succeeded.
    current: Option<String>,
}

impl Steps {
    fn finish(&mut self) {
        self.done.extend(self.current.take());
    }

    fn summary(&self) -> String {
        let done = if self.done.is_empty() {
            "nothing".to_owned()
        } else {
            self.done.join(", ")
        };
        match &self.current {
            Some(current) => format!("changed {done}; check {current}, whose change failed"),
            None => format!("changed {done}"),
        }
    }
}

async fn alter_one(
    cluster: &Cluster,
    name: &str,
    args: &AlterArgs,
    steps: &RefCell<Steps>,
) -> anyhow::Result<()> {
    if args.has_configs() {
        steps.borrow_mut().current = Some(format!("the configs of {name}"));
        let of = configs::Owner::Topic(name);
        operate::configs::alter(cluster, of, &args.config, &args.delete_config).await?;
        steps.borrow_mut().finish();
        hints::print_caveats(&args.config);
    }
    if let Some(partitions) = args.partitions {
        steps.borrow_mut().current = Some(format!("the partitions of {name}"));
        operate::topics::add_partitions(cluster, name, partitions).await?;
        steps.borrow_mut().finish();
    }
    print_done(
        args.output,
        &format!("changed topic {name}"),
        json!({ "topic": name }),
    )
}

async fn delete(args: DeleteArgs) -> anyhow::Result<()> {
    let find = async |cluster: &Cluster| matching(cluster, &args.names).await;
    let names = args.connect.run(find).await?;
    if !args.yes && !args.dry_run {
        confirm_patterns(&args.connect, "Permanently delete", &args.names, &names).await?;
    }
    let delete_all = async |cluster: &Cluster| {
        change_each(cluster, &names, async |name| {
            let (verb, done) = if args.dry_run {
                // Fails if the topic does not exist, as the deletion would.
                cluster.leaders_with_retry(name).await?;
                ("would delete", json!({ "topic": name, "dry_run": true }))
            } else {
                operate::topics::delete(cluster, name).await?;
                ("deleted", json!({ "topic": name }))
            };
            print_done(args.output, &format!("{verb} topic {name}"), done)
        })
        .await
    };
    args.connect.run(delete_all).await
}
