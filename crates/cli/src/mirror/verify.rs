//! `drave mirror verify`: requests that each partition's leader compare its records with the
//! source.

use std::process::ExitCode;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use drave_admin::inspect::mirrors;
use drave_admin::operate::cutover::operator::{Operator, Selector};
use drave_admin::operate::cutover::readiness;
use drave_api::Question;
use drave_api::mirror::{Difference, VerifiedKeys, VerifyKeys, VerifyRecords};
use drave_client::{ClientError, Cluster};
use drave_primitives::Unpoisoned;
use futures_util::future::join_all;
use indicatif::ProgressBar;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::session::{MirrorArgs, Selection, Session, progress_bar};
use crate::output::{Output, causes, count, print_json, print_line, printable};
use crate::verify::{CONCURRENT_PARTITIONS, exit_status};

/// Progress bar steps per partition.
const STEPS: u64 = 1000;
/// The pause after a response without progress.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Arguments of `drave mirror verify`.
#[derive(Args)]
pub struct VerifyArgs {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    mirror: MirrorArgs,
}

#[derive(Default, Serialize)]
struct Report {
    partitions: usize,
    equal: usize,
    different: usize,
    incomplete: usize,
    equal_records: u64,
    compacted_records: u64,
    /// The partitions that differ, or whose comparison has failed.
    findings: Vec<Compared>,
}

#[derive(Default, Serialize)]
struct Compared {
    topic: String,
    partition: i32,
    equal_records: u64,
    compacted_records: u64,
    difference: Option<Difference>,
    error: Option<String>,
}

pub(super) async fn run(args: VerifyArgs) -> anyhow::Result<ExitCode> {
    let session = args.mirror.session();
    let mut queue = Vec::new();
    let mirror = session.describe().await?;
    let left_out = readiness::left_out(&mirror, &args.selection)
        .into_iter()
        .map(|it| Compared {
            topic: it.topic.clone().unwrap_or_default(),
            error: Some(it.message.clone()),
            ..Compared::default()
        });
    for topic in args.selection.of(&mirror)? {
        queue.extend(
            (0..topic.partitions.len() as i32).map(|partition| Compared {
                topic: topic.name.clone(),
                partition,
                ..Compared::default()
            }),
        );
    }
    let (partitions, bar) = (queue.len(), progress_bar());
    bar.set_length(partitions as u64 * STEPS);
    let queue = Mutex::new(queue.into_iter());
    let workers = (0..CONCURRENT_PARTITIONS)
        .map(|_| work(&session, || queue.lock().unpoisoned().next(), &bar));
    let compared = join_all(workers).await;
    drop(bar);
    let report = Report::new(
        partitions + left_out.len(),
        compared.into_iter().flatten().chain(left_out),
    );
    match session.output.output {
        Output::Json => print_json(&report)?,
        Output::Table => report.print()?,
    }
    Ok(exit_status(report.different, report.incomplete))
}

/// Compares partitions until one fails, so that an unreachable source times out only once.
async fn work(
    session: &Session,
    next: impl Fn() -> Option<Compared>,
    bar: &ProgressBar,
) -> Vec<Compared> {
    // Use separate connections, because a broker responds in order on each connection.
    let cluster = session.cluster.with_own_connections();
    let mut done: Vec<Compared> = Vec::new();
    while done.last().is_none_or(|it| it.error.is_none())
        && let Some(mut partition) = next()
    {
        let mut outcome = compare(session, &cluster, &mut partition, bar).await;
        if outcome.is_ok() && partition.difference.is_none() && partition.compacted_records > 0 {
            outcome = compare_keys(session, &cluster, &mut partition).await;
        }
        partition.error = outcome.err().map(|error| causes(&error));
        done.push(partition);
    }
    done
}

async fn compare(
    session: &Session,
    cluster: &Cluster,
    compared: &mut Compared,
    bar: &ProgressBar,
) -> anyhow::Result<()> {
    let (topic, partition) = (&compared.topic, compared.partition);
    let (mut from, mut range, mut shown, mut progressed) = (0, None, 0, Instant::now());
    loop {
        bar.set_message(printable(&format!("{topic}-{partition}")));
        let query = VerifyRecords {
            mirror: session.name.clone(),
            topic: topic.clone(),
            partition,
            from,
        };
        let attempt = || request(cluster, &session.name, topic, partition, query.clone());
        let verified = cluster.retry(session.timeout, attempt).await?;
        let (start, end) = *range.get_or_insert((verified.start, verified.end));
        compared.equal_records += verified.equal_records;
        compared.compacted_records += verified.compacted_records;
        compared.difference = verified.difference;
        if compared.difference.is_some() || verified.next >= end {
            bar.inc(STEPS - shown);
            return Ok(());
        }
        if verified.next > from {
            (from, progressed) = (verified.next, Instant::now());
            let share = (from - start) as f64 / (end - start) as f64;
            let steps = ((share * STEPS as f64) as u64).clamp(shown, STEPS);
            bar.inc(steps - shown);
            shown = steps;
        } else {
            ensure!(
                progressed.elapsed() < session.timeout,
                "no progress at offset {from} of {end} within --timeout: see `drave mirror describe`"
            );
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Compaction explains a missing record only if its key is not deleted in the source alone.
async fn compare_keys(
    session: &Session,
    cluster: &Cluster,
    compared: &mut Compared,
) -> anyhow::Result<()> {
    let topic = &compared.topic;
    let partition = compared.partition;
    let mut is_continued = false;
    loop {
        let query = VerifyKeys {
            mirror: session.name.clone(),
            topic: topic.clone(),
            partition,
            is_continued,
        };
        let attempt = || request(cluster, &session.name, topic, partition, query.clone());
        match cluster.retry(session.timeout, attempt).await? {
            VerifiedKeys::Running => is_continued = true,
            VerifiedKeys::Equal => return Ok(()),
            VerifiedKeys::Different(difference) => {
                compared.difference = Some(difference);
                return Ok(());
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Sends a query to the partition's leader.
async fn request<Q: Question>(
    cluster: &Cluster,
    mirror: &str,
    topic: &str,
    partition: i32,
    query: Q,
) -> Result<Q::Answer, ClientError> {
    let leaders = cluster.leaders(topic, false).await?;
    let Some(leader @ 0..) = leaders.get(partition as usize).copied() else {
        return Err(ClientError::NoLeader {
            topic: topic.to_owned(),
            partition,
            down: Vec::new(),
        });
    };
    mirrors::query(cluster, &cluster.broker(leader).await?, mirror, query).await
}

impl Report {
    fn new(partitions: usize, compared: impl Iterator<Item = Compared>) -> Report {
        let mut report = Report {
            partitions,
            ..Report::default()
        };
        for partition in compared {
            report.equal_records += partition.equal_records;
            report.compacted_records += partition.compacted_records;
            report.different += usize::from(partition.difference.is_some());
            if partition.difference.is_some() || partition.error.is_some() {
                report.findings.push(partition);
            } else {
                report.equal += 1;
            }
        }
        report.incomplete = partitions - report.equal - report.different;
        report
            .findings
            .sort_by_key(|it| (it.topic.clone(), it.partition));
        report
    }

    fn print(&self) -> anyhow::Result<()> {
        for it in &self.findings {
            let name = format!("{}-{}", it.topic, it.partition);
            if let Some(Difference { offset, reason }) = &it.difference {
                print_line(&format!(
                    "{name}: first difference at offset {offset}: {reason}"
                ))?;
            }
            if let Some(error) = &it.error {
                print_line(&format!("{name}: not verified: {error}"))?;
            }
        }
        if self.compacted_records > 0 {
            let records = count(self.compacted_records as usize, "record");
            print_line(&format!(
                "Compaction has removed {records} from one side only."
            ))?;
        }
        let partitions = count(self.partitions, "partition");
        let Report {
            equal,
            different,
            incomplete,
            ..
        } = *self;
        print_line(&if equal == self.partitions {
            let records = count(self.equal_records as usize, "record");
            format!("Verified {records} in {partitions}: no differences.")
        } else {
            format!(
                "{partitions}: {equal} equal, {different} different, {incomplete} not verified."
            )
        })
    }
}
