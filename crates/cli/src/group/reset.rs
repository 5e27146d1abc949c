//! `drave group reset-offsets`: changes the committed offsets of a consumer group, or the start
//! offsets of a share group.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;
use drave_admin::inspect::times;
use drave_admin::operate::group_offsets::{self, IdleGroup, Offsets};
use drave_base::text;
use drave_client::Cluster;

use crate::Connect;
use crate::output::{OutputArgs, print_list, print_message};
use crate::start_position::StartPosition;

/// Arguments of `drave group reset-offsets`.
#[derive(Args)]
pub struct ResetArgs {
    /// The group, which must not have members
    name: String,
    /// Only this topic; may be repeated [default: all topics with committed offsets]
    #[arg(long, value_name = "NAME")]
    topic: Vec<String>,
    #[command(flatten)]
    to: To,
    /// Show the changes without committing them
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    pub(super) connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

/// New position of the group; exactly one is required.
#[derive(Args)]
#[group(required = true, multiple = false)]
struct To {
    /// Reset to the earliest offset
    #[arg(long)]
    to_earliest: bool,
    /// Reset to the latest offset
    #[arg(long)]
    to_latest: bool,
    /// Reset to the first record at or after this time, such as 2026-12-17T18:00:00Z, or 15m for 15
    /// minutes ago
    #[arg(long, value_name = "TIME", value_parser = times::time)]
    to_datetime: Option<i64>,
    /// Reset to this offset
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(0..))]
    to_offset: Option<i64>,
    /// Move the committed offsets by N records, backwards if negative
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    shift_by: Option<i64>,
    /// Reset to the offsets in a CSV file with lines of TOPIC,PARTITION,OFFSET
    #[arg(long, value_name = "FILE")]
    from_file: Option<PathBuf>,
}

pub(super) async fn run(cluster: &Cluster, args: ResetArgs) -> anyhow::Result<()> {
    let name = &args.name;
    let group = IdleGroup::find(cluster, name).await?;
    let from_file = args.to.from_file.as_deref().map(read_offsets).transpose()?;
    let topics: Vec<&String> = match (&from_file, args.topic.is_empty()) {
        (_, false) => args.topic.iter().collect(),
        (Some(offsets), true) => offsets.keys().collect(),
        (None, true) => group.before.keys().collect(),
    };
    ensure!(
        !topics.is_empty(),
        "group {name} does not exist or has no committed offsets: specify topics with --topic"
    );
    let mut after = Offsets::new();
    for topic in topics {
        let offsets = match &from_file {
            Some(offsets) => offsets.get(topic).cloned().unwrap_or_default(),
            None => group.offsets(cluster, topic, &args.to.position()).await?,
        };
        after.insert(topic.clone(), offsets);
    }
    if !args.dry_run {
        group.set(cluster, &after).await?;
    }
    if !group.exists && group.before.is_empty() {
        let verb = if args.dry_run { "would be" } else { "was" };
        print_message(
            "note",
            &format!("group {name} did not exist, and {verb} created"),
        );
    }
    let header = ["TOPIC", "PARTITION", "BEFORE", "AFTER"];
    print_list(args.output, &group.lines(&after), &header, |line| {
        vec![
            line.topic.clone(),
            line.partition.to_string(),
            line.before.map_or("-".to_owned(), |at| at.to_string()),
            line.after.to_string(),
        ]
    })
}

impl To {
    fn position(&self) -> group_offsets::To {
        let start = match (self.to_offset, self.to_datetime, self.shift_by) {
            (Some(offset), ..) => StartPosition::Offset(offset),
            (_, Some(time), _) => StartPosition::Time(time),
            (.., Some(by)) => return group_offsets::To::Shifted(by),
            _ if self.to_earliest => StartPosition::Beginning,
            _ => StartPosition::End,
        };
        group_offsets::To::Start(start)
    }
}

/// Reads TOPIC,PARTITION,OFFSET lines, as `kafka-consumer-groups --export` writes for one group.
fn read_offsets(file: &Path) -> anyhow::Result<Offsets> {
    let name = file.display();
    let text = text::read_file(file).with_context(|| format!("can't read {name}"))?;
    let mut offsets = Offsets::new();
    for (number, line) in (1..).zip(text.lines()) {
        let fields: Vec<&str> = line
            .split(',')
            .map(|it| it.trim().trim_matches('"'))
            .collect();
        let parsed = match fields[..] {
            [""] => continue,
            [topic, partition, offset] => (partition.parse().ok())
                .zip(offset.parse().ok().filter(|offset| *offset >= 0))
                .map(|(partition, offset)| (topic, partition, offset)),
            _ => None,
        };
        let (topic, partition, offset) = parsed
            .with_context(|| format!("{name}: line {number} is not TOPIC,PARTITION,OFFSET"))?;
        let of_topic = offsets.entry(topic.to_owned()).or_default();
        of_topic.insert(partition, offset);
    }
    Ok(offsets)
}
