//! `drave remote status`

use clap::Args;
use drave_admin::inspect::remote::faults;
use drave_api::remote::{Backup, DescribeRemote, INTEGRITY, Sizes, Status, TopicStatus};
use indicatif::HumanBytes;

use super::session::RemoteArgs;
use crate::output::{Output, print_json, print_line, table};

/// Arguments of `drave remote status`.
#[derive(Args)]
pub struct StatusArgs {
    /// Show each partition with its offsets
    #[arg(long)]
    partitions: bool,
    #[command(flatten)]
    remote: RemoteArgs,
}

pub(super) async fn run(StatusArgs { partitions, remote }: StatusArgs) -> anyhow::Result<()> {
    let session = remote.session();
    let topic = None;
    let query = DescribeRemote { topic, partitions };
    let status: Status = session.query(None, query).await?;
    if session.output.output == Output::Json {
        return print_json(&status);
    } else if status.url.is_none() && status.brokers.is_empty() {
        return print_line(
            "Remote storage is disabled: set remote.log.storage.url on all brokers.",
        );
    }
    let url = status.url.as_deref().unwrap_or("not set on this broker");
    print_line(&format!("Bucket:  {url}\nBackup:  {}", backup(&status)))?;
    for problem in faults(&status) {
        print_line(&format!("Problem: {problem}"))?;
    }
    let (mut header, mut rows) = (vec!["TOPIC"], Vec::new());
    if partitions {
        header.extend(["PARTITION", "START", "LOCAL START", "REMOTE END", "END"]);
        rows.extend(status.topics.iter().flat_map(partition_rows));
    } else {
        header.push("MODE");
        for it in &status.topics {
            rows.push([vec![it.name.clone(), it.mode.to_string()], sizes(it.sizes)].concat());
        }
    }
    header.extend(["LOCAL", "REMOTE", "PENDING"]);
    print_line(&format!("\n{}", table(&header, rows).trim_fmt()))
}

fn backup(status: &Status) -> String {
    let seconds = |ms| ms as f64 / 1000.0;
    let mut problems = status.brokers.iter().flat_map(|it| &it.problems);
    let has_lost_objects = problems.any(|it| it.activity == INTEGRITY);
    match status.backup {
        None => "off".to_owned(),
        Some(_) if has_lost_objects => "incomplete: objects are missing".to_owned(),
        Some(Backup { exists: false, .. }) => "none yet".to_owned(),
        Some(it) => format!(
            "{:.1} s behind (target: {} s)",
            seconds(it.lag_ms),
            seconds(it.interval_ms)
        ),
    }
}

fn sizes(of: Sizes) -> Vec<String> {
    let all = [of.local_bytes, of.remote_bytes, of.pending_bytes];
    all.map(|it| HumanBytes(it).to_string()).into()
}

fn partition_rows(topic: &TopicStatus) -> impl Iterator<Item = Vec<String>> {
    topic.partitions.iter().enumerate().map(|(index, tiers)| {
        let mut row = vec![topic.name.clone(), index.to_string()];
        match tiers {
            Some(it) => {
                let offsets = [
                    it.start_offset,
                    it.local_start_offset,
                    it.remote_end_offset,
                    it.end_offset,
                ];
                row.extend(offsets.map(|it| it.to_string()));
                row.extend(sizes(it.sizes));
            }
            None => row.push("unknown".to_owned()),
        }
        row
    })
}
