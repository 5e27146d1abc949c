//! `drave cluster verify`: compares the replicas of partitions, and repairs the minority on
//! request.

use std::process::ExitCode;

use anyhow::bail;
use clap::Args;
use drave_admin::inspect::visibility;
use drave_admin::verify::check::{Checked, check};
use drave_admin::verify::client::{Assignment, Client};
use drave_admin::verify::compare::{Difference, Kind};
use drave_admin::verify::repair::Plan;
use drave_client::Cluster;
use drave_metadata::state::internal_topic::OFFSETS_TOPIC;
use futures_util::{StreamExt, stream};
use serde::Serialize;

use super::output::{
    Output, OutputArgs, causes, commas, count, print_json, print_line, print_message,
};
use super::{Connect, waiting};

/// Partitions that are compared or repaired at the same time.
pub(crate) const CONCURRENT_PARTITIONS: usize = 4;
/// The exit status if a difference remains.
const EXIT_DIFFERENT: u8 = 3;
/// The exit status if no difference was found, but not every replica was compared.
const EXIT_INCOMPLETE: u8 = 4;

/// Arguments of `drave cluster verify`.
#[derive(Args)]
pub struct VerifyArgs {
    /// The topic to verify; all topics by default
    topic: Option<String>,
    /// Delete the replicas that differ from an intact majority and copy them again
    #[arg(long)]
    repair: bool,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Status {
    Consistent,
    Repaired,
    Different,
    Incomplete,
}

#[derive(Default, Serialize)]
struct Report {
    partitions: usize,
    /// Bytes of records compared, counted for one replica of each partition.
    bytes: u64,
    consistent: usize,
    repaired: usize,
    different: usize,
    incomplete: usize,
    /// All partitions that were not consistent.
    findings: Vec<Finding>,
}

#[derive(Serialize)]
struct Finding {
    topic: String,
    partition: i32,
    replicas: Vec<i32>,
    status: Status,
    differences: Vec<Difference>,
    unverified: Vec<Unverified>,
    repaired_on_read: Vec<RepairedOnRead>,
    /// The brokers whose replicas `--repair` has rebuilt.
    rebuilt: Vec<i32>,
    /// Why a repair is not possible, or has failed.
    repair_error: Option<String>,
}

#[derive(Serialize)]
struct Unverified {
    broker: i32,
    reason: String,
}

#[derive(Serialize)]
struct RepairedOnRead {
    broker: i32,
    first_offset: i64,
}

pub(crate) async fn run(args: VerifyArgs) -> anyhow::Result<ExitCode> {
    let topic = args.topic.as_deref();
    let cluster = args.connect.cluster();
    let listed = assignments(&cluster, topic);
    let assignments = waiting::with_timeout(&cluster, args.connect.timeout, listed).await?;
    let verified = verify_all(&cluster, assignments, &args);
    let report = waiting::with_messages(&cluster, verified).await?;
    match args.output.output {
        Output::Json => print_json(&report)?,
        Output::Table => print_line(&report.summary())?,
    }
    Ok(exit_status(report.different, report.incomplete))
}

/// The exit status for these numbers of partitions.
pub(crate) fn exit_status(different: usize, incomplete: usize) -> ExitCode {
    match (different, incomplete) {
        (1.., _) => ExitCode::from(EXIT_DIFFERENT),
        (_, 1..) => ExitCode::from(EXIT_INCOMPLETE),
        _ => ExitCode::SUCCESS,
    }
}

/// Lists the partitions of one topic, or of all topics that have records.
async fn assignments(cluster: &Cluster, topic: Option<&str>) -> anyhow::Result<Vec<Assignment>> {
    let names = topic.map(|topic| [topic]);
    let metadata = (cluster.metadata_with_retry(names.as_ref().map(|it| &it[..]))).await?;
    if topic.is_none() {
        visibility::require_complete(cluster).await?;
    }
    let mut assignments = Vec::new();
    for listed in &metadata.topics {
        let name = listed.name.as_ref().map_or("", |name| name.as_str());
        drave_client::check_topic(listed.error_code, name, None)?;
        if listed.is_internal && name == OFFSETS_TOPIC {
            if topic.is_some() {
                bail!("topic {name} has no records to compare");
            }
            continue;
        }
        assignments.extend(listed.partitions.iter().map(|partition| Assignment {
            topic_id: listed.topic_id.as_u128(),
            topic: name.to_owned(),
            partition: partition.partition_index,
            replicas: partition.replica_nodes.iter().map(|id| id.0).collect(),
        }));
    }
    assignments.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    Ok(assignments)
}

async fn verify_all(
    cluster: &Cluster,
    assignments: Vec<Assignment>,
    args: &VerifyArgs,
) -> anyhow::Result<Report> {
    let client = Client::new(cluster, args.connect.timeout);
    // After an error no further partition is started, and repairs in progress still finish.
    let failure = std::sync::OnceLock::new();
    let mut results = stream::iter(assignments)
        .take_while(|_| std::future::ready(failure.get().is_none()))
        .map(|assignment| verify(&client, assignment, args.repair))
        .buffer_unordered(CONCURRENT_PARTITIONS);
    let mut report = Report::default();
    while let Some(result) = results.next().await {
        let added = result.and_then(|verified| match verified {
            Some((bytes, finding)) => report.add(bytes, finding, args.output.output),
            None => Ok(()),
        });
        if let Err(error) = added {
            failure.get_or_init(|| error);
        }
    }
    drop(results);
    (report.findings).sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    failure.into_inner().map_or(Ok(report), Err)
}

/// Compares one partition and repairs it if requested. Also returns the bytes compared.
async fn verify(
    client: &Client<'_>,
    assignment: Assignment,
    repair: bool,
) -> anyhow::Result<Option<(u64, Finding)>> {
    let Some(checked) = check(client, assignment).await? else {
        return Ok(None);
    };
    let mut finding = Finding::of(&checked);
    match (finding.status == Status::Different).then(|| Plan::of(&checked)) {
        Some(Err(refusal)) => finding.repair_error = Some(refusal.to_string()),
        Some(Ok(plan)) if repair => {
            let (name, brokers) = (finding.name(), commas(&plan.minority));
            let command = plan.restore_command();
            let note = format!("{name} on broker {brokers}; if interrupted, run `{command}`");
            print_message("repairing", &note);
            match plan.run(client).await {
                Ok(()) => (finding.status, finding.rebuilt) = (Status::Repaired, plan.minority),
                Err(error) => finding.repair_error = Some(causes(&error)),
            }
        }
        _ => {}
    }
    Ok(Some((checked.bytes, finding)))
}

impl Finding {
    fn of(checked: &Checked) -> Finding {
        let status = if !checked.differences.is_empty() {
            Status::Different
        } else if !checked.unverified.is_empty() {
            Status::Incomplete
        } else if !checked.repaired_on_read.is_empty() {
            Status::Repaired
        } else {
            Status::Consistent
        };
        let unverified = checked
            .unverified
            .iter()
            .map(|(broker, reason)| Unverified {
                broker: *broker,
                reason: reason.to_string(),
            });
        let repaired = checked.repaired_on_read.iter();
        let repaired = repaired.map(|(&broker, &first_offset)| RepairedOnRead {
            broker,
            first_offset,
        });
        Finding {
            topic: checked.assignment.topic.clone(),
            partition: checked.assignment.partition,
            replicas: checked.assignment.replicas.clone(),
            status,
            differences: checked.differences.clone(),
            unverified: unverified.collect(),
            repaired_on_read: repaired.collect(),
            rebuilt: Vec::new(),
            repair_error: None,
        }
    }

    fn name(&self) -> String {
        format!("{}-{}", self.topic, self.partition)
    }

    fn lines(&self) -> Vec<String> {
        let mut lines: Vec<String> = self.differences.iter().map(describe).collect();
        lines.extend(self.unverified.iter().map(|Unverified { broker, reason }| {
            format!("broker {broker} was not verified: {reason}")
        }));
        lines.extend(self.repaired_on_read.iter().map(|it| {
            let (broker, offset) = (it.broker, it.first_offset);
            format!("broker {broker} repaired corrupt log entries, the first at offset {offset}")
        }));
        match (&self.repair_error, self.status) {
            (Some(error), _) => lines.push(format!("not repaired: {error}")),
            (None, Status::Different) => lines.push("--repair rebuilds the minority".to_owned()),
            _ => {}
        }
        let rebuilt = self.rebuilt.iter();
        lines.extend(rebuilt.map(|broker| format!("rebuilt the replica on broker {broker}")));
        lines
    }
}

fn describe(difference: &Difference) -> String {
    let what = match difference.kind {
        Kind::Different => "has records that differ from the majority",
        Kind::Missing => "lacks records that the majority has",
        Kind::Extra => "has records that the majority lacks",
        Kind::Unreadable => "can't serve records",
        Kind::NoMajority => "disagrees with another replica, and there is no majority",
    };
    let offsets = match (difference.first_offset, difference.last_offset) {
        (first, last) if first == last => format!("offset {first}"),
        (first, last) => format!("offsets {first} to {last}"),
    };
    let reason = difference.reason.as_ref();
    let reason = reason.map_or(String::new(), |reason| format!(": {reason}"));
    format!("{offsets}: broker {} {what}{reason}", difference.broker)
}

impl Report {
    /// Adds a partition's result. In a long run, prints each finding as soon as it is known.
    fn add(&mut self, bytes: u64, finding: Finding, output: Output) -> anyhow::Result<()> {
        self.partitions += 1;
        self.bytes += bytes;
        *match finding.status {
            Status::Consistent => &mut self.consistent,
            Status::Repaired => &mut self.repaired,
            Status::Different => &mut self.different,
            Status::Incomplete => &mut self.incomplete,
        } += 1;
        if finding.status == Status::Consistent {
            return Ok(());
        }
        if output == Output::Table {
            for line in finding.lines() {
                print_line(&format!("{}: {line}", finding.name()))?;
            }
        }
        self.findings.push(finding);
        Ok(())
    }

    fn summary(&self) -> String {
        format!(
            "verified {} ({:.1} MiB): {} consistent, {} repaired, {} different, {} incomplete",
            count(self.partitions, "partition"),
            self.bytes as f64 / f64::from(1 << 20),
            self.consistent,
            self.repaired,
            self.different,
            self.incomplete
        )
    }
}
