//! `drave mirror list` and `drave mirror describe`.

use clap::Args;
use drave_admin::inspect::mirrors::{self, Lag, State, Summary, faults};
use drave_admin::operate::cutover::operator::Operator;
use drave_admin::operate::cutover::readiness;
use drave_api::mirror::{Description, FindingKind, PartitionStatus, SchemaStatus, TopicStatus};
use drave_metadata::state::mirrors::Verdict;

use super::session::{MirrorArgs, Selection};
use crate::Connect;
use crate::output::{
    Output, OutputArgs, print_done, print_json, print_line, print_list, printable, table,
};

/// Arguments of `drave mirror describe`.
#[derive(Args)]
pub struct DescribeArgs {
    /// Show each partition
    #[arg(long)]
    partitions: bool,
    /// Wait until the mirror is ready for a promotion; fails after --timeout without progress
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    mirror: MirrorArgs,
}

pub(super) async fn list(connect: Connect, output: OutputArgs) -> anyhow::Result<()> {
    let all = connect
        .run(async |cluster| Ok(mirrors::describe(cluster, "").await?))
        .await?;
    let header = ["MIRROR", "SOURCE", "STATE", "TOPICS", "LAG"];
    print_list(
        output,
        &Vec::from_iter(all.iter().map(Summary::of)),
        &header,
        |it| {
            vec![
                it.description.name.clone(),
                it.description.settings.bootstrap.clone(),
                it.state.to_string(),
                it.description.topics.len().to_string(),
                total_lag(it),
            ]
        },
    )
}

pub(super) async fn run(args: DescribeArgs) -> anyhow::Result<()> {
    let session = args.mirror.session();
    let mirror = if args.wait {
        readiness::wait(&session, &Selection::default()).await?
    } else {
        session.describe().await?
    };
    session.bar.finish_and_clear();
    print(session.output, &mirror, args.partitions)
}

/// Prints the table of the account. In JSON, the account is a field of the command's result.
pub(super) fn print_account(output: OutputArgs, mirror: &Description) -> anyhow::Result<()> {
    if output.output != Output::Table {
        return Ok(());
    }
    let table = format!("\n{}", crate::account::format(&mirror.account));
    print_done(output, &table, serde_json::Value::Null)
}

pub(super) fn print(
    output: OutputArgs,
    mirror: &Description,
    partitions: bool,
) -> anyhow::Result<()> {
    let summary = Summary::of(mirror);
    if output.output == Output::Json {
        return print_json(&summary);
    }
    for (label, value) in facts(&summary) {
        print_line(&format!("{label:<16}{}", printable(&value)))?;
    }
    let body = match summary.state {
        _ if !mirror.topics.is_empty() && partitions => partition_table(mirror),
        _ if !mirror.topics.is_empty() => topic_table(mirror),
        State::Mirroring => {
            "The source has no matching topics that the mirror may describe.".to_owned()
        }
        _ => "No topics are mirrored yet.".to_owned(),
    };
    print_line(&format!("\n{body}"))?;
    if !mirror.topics.is_empty() {
        print_account(output, mirror)?;
    }
    let faults = faults(mirror);
    let of_kind = |kind| {
        let found = mirror
            .readiness
            .findings
            .iter()
            .filter(|it| it.kind == kind)
            .filter(|_| kind == FindingKind::Warning || summary.state != State::Promoted);
        let new = found.filter(|it| {
            !faults
                .iter()
                .any(|fault| it.message.ends_with(&fault.problem.remedy))
        });
        Vec::from_iter(new.map(|it| it.message.clone()))
    };
    for (title, lines) in [
        ("Problems", faults.iter().map(ToString::to_string).collect()),
        ("Not ready for a promotion", of_kind(FindingKind::Blocked)),
        ("Warnings", of_kind(FindingKind::Warning)),
    ] {
        if !lines.is_empty() {
            print_line(&format!("\n{title}:"))?;
        }
        lines
            .iter()
            .try_for_each(|line| print_line(&printable(&format!("  {line}"))))?;
    }
    Ok(())
}

fn facts(summary: &Summary) -> Vec<(&'static str, String)> {
    let (mirror, settings) = (summary.description, &summary.description.settings);
    let or_all = |pattern: &str| if pattern.is_empty() { "all" } else { pattern }.to_owned();
    let mut facts = vec![
        ("Mirror", mirror.name.clone()),
        ("Source", settings.bootstrap.clone()),
        ("State", summary.state.to_string()),
        ("Lag", total_lag(summary)),
        ("Topics", or_all(&settings.topics)),
    ];
    facts.extend(settings.exclude_topics.clone().map(|it| ("Excluded", it)));
    facts.push(("Groups", or_all(&settings.groups)));
    facts.extend(
        settings
            .acls
            .then(|| ("ACLs", format!("copied ({})", mirror.owned_acls))),
    );
    facts.extend(mirror.schemas.iter().map(|it| ("Schemas", schemas(it))));
    facts.extend(mirror.source_id.clone().map(|it| ("Source ID", it)));
    facts.extend(mirror.secret.clone().map(|it| ("Secret", it)));
    facts.extend(
        settings
            .bytes_per_second
            .map(|it| ("Rate limit", format!("{it} bytes/s"))),
    );
    if summary.state != State::Promoted
        && let Some(promotion) = &mirror.promotion
        && let Some(Verdict::Refused { reason }) = &promotion.verdict
    {
        facts.push(("Last promotion", format!("refused: {reason}")));
    }
    facts
}

/// Describes the source's schema registry and the age of its copy.
pub(super) fn schemas(status: &SchemaStatus) -> String {
    let state = match status.synced_ms_ago {
        _ if status.finished => "copied until the promotion".to_owned(),
        Some(ms) => format!("synchronized {:.1} s ago", ms as f64 / 1000.0),
        None => "not synchronized by this controller yet".to_owned(),
    };
    format!("{}, {state}", status.url)
}

fn total_lag(summary: &Summary) -> String {
    match summary.state {
        State::Promoted => "-".to_owned(),
        State::Paused | State::Failing if summary.lag.lag_records.is_some() => {
            format!("{} (last known)", summary.lag)
        }
        _ => summary.lag.to_string(),
    }
}

fn or_unknown(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "unknown".to_owned(), |it| it.to_string())
}

/// Returns the state cell and the two lag cells for the given partitions of a topic.
fn status_cells(topic: &TopicStatus, partitions: &[Option<PartitionStatus>]) -> Vec<String> {
    let phase = format!("{:?}", topic.phase).to_lowercase();
    if !topic.phase.follows_source() {
        return vec![phase, "-".to_owned(), "-".to_owned()];
    }
    let problems = partitions
        .iter()
        .filter_map(|it| it.as_ref()?.problem.as_ref());
    let state = match problems.map(|it| it.kind.stops()).max() {
        Some(true) => "stopped",
        Some(false) => "retrying",
        None if partitions.contains(&None) => "no leader",
        None if topic.is_armed() => "armed",
        None => &phase,
    };
    let lag = Lag::of(partitions);
    let seconds = lag.lag_seconds.map(|it| format!("{it:.1}"));
    vec![
        state.to_owned(),
        or_unknown(lag.lag_records),
        or_unknown(seconds),
    ]
}

fn topic_table(mirror: &Description) -> String {
    let rows = mirror.topics.iter().map(|topic| {
        let cells = vec![topic.name.clone(), topic.partitions.len().to_string()];
        [cells, status_cells(topic, &topic.partitions)].concat()
    });
    table(
        &["TOPIC", "PARTITIONS", "STATE", "LAG", "LAG SECONDS"],
        rows,
    )
    .trim_fmt()
}

fn partition_table(mirror: &Description) -> String {
    let mut rows = Vec::new();
    for topic in &mirror.topics {
        for (index, status) in topic.partitions.iter().enumerate() {
            let mut cells = vec![topic.name.clone(), index.to_string()];
            cells.extend(status_cells(topic, std::slice::from_ref(status)));
            let status = status.as_ref();
            cells.push(or_unknown(status.map(|it| it.end_offset)));
            cells.push(or_unknown(status.and_then(|it| it.source_end_offset)));
            cells.extend(status.and_then(|it| Some(it.problem.clone()?.message)));
            rows.push(cells);
        }
    }
    let header = [
        "TOPIC",
        "PARTITION",
        "STATE",
        "LAG",
        "LAG SECONDS",
        "END",
        "SOURCE END",
        "PROBLEM",
    ];
    table(&header, rows).trim_fmt()
}
