//! `drave doctor --bundle`: writes a diagnostic bundle, for troubleshooting without access to the
//! cluster.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use drave_admin::inspect::overview::{BrokerLine, State, load_free_disk_space, visible_overview};
use drave_admin::inspect::{groups, topics};
use drave_admin::query::ask;
use drave_api::broker::{Files, Report};
use drave_base::utc;
use drave_client::Cluster;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use serde_json::{Value, json};
use tar::{Builder, Header};

use super::anonymize::{KnownNames, anonymize};

/// Timeout for a broker's report, which takes 1 s of sampling and can be several megabytes.
const REPORT_TIMEOUT: Duration = Duration::from_secs(20);
const README: &str = "\
Diagnostic bundle, written by `drave doctor --bundle`.

doctor.json          the checks, their results and the advice
cluster.json         brokers, and partitions with a problem
topics.json          all topics
groups.json          all groups
broker-ID/
  settings.toml      non-default settings; paths of secret files, but no passwords or keys
  log.txt            recent log lines
  metrics.txt        metrics: requests, partitions, storage, Raft
  raft.txt           replicas: leaders, voters, log positions
  round-trips.txt    round trips to the other brokers
  threads.txt        CPU time by thread
  profile.txt        CPU time by function
";

/// Writes the archive. Returns the parts that could not be collected, with the reasons.
pub(super) async fn write(
    cluster: &Cluster,
    path: &Path,
    examined: &Value,
    known: &KnownNames,
    is_anonymous: bool,
) -> anyhow::Result<Vec<String>> {
    let mut files = Files::from([("README.txt".to_owned(), README.to_owned())]);
    let mut add = |name: &str, value: &Value| -> anyhow::Result<()> {
        files.insert(name.to_owned(), serde_json::to_string_pretty(value)?);
        Ok(())
    };
    add("doctor.json", examined)?;
    let mut missing = Vec::new();
    let mut brokers = Vec::new();
    match visible_overview(cluster).await {
        Ok(mut overview) => {
            load_free_disk_space(cluster, &mut overview.brokers).await;
            add("cluster.json", &json!(overview))?;
            missing.extend(
                overview
                    .hidden
                    .map(|why| format!("part of the cluster: {why}")),
            );
            brokers = overview.brokers;
        }
        Err(error) => missing.push(format!("the cluster: {error:#}")),
    }
    match cluster.metadata_with_retry(None).await {
        Ok(metadata) => add("topics.json", &json!(topics::list(&metadata)))?,
        Err(error) => missing.push(format!("topics: {error}")),
    }
    match groups::list(cluster).await {
        Ok(listed) => add("groups.json", &json!(listed.lines))?,
        Err(error) => missing.push(format!("groups: {error:#}")),
    }
    let up = brokers.iter().filter(|broker| broker.state == State::Up);
    let reports = up.map(async |broker| (broker.id, fetch_report(cluster, broker).await));
    for (id, reported) in join_all(reports).await {
        match reported {
            Ok(reported) => {
                let reported = reported.into_iter();
                files.extend(reported.map(|(name, text)| (format!("broker-{id}/{name}"), text)));
            }
            Err(error) => missing.push(format!("broker {id}: {error:#}")),
        }
    }
    let down = brokers.iter().filter(|broker| broker.state != State::Up);
    missing.extend(down.map(|broker| format!("broker {}: no response", broker.id)));
    if is_anonymous {
        anonymize(&mut files, known);
    }
    pack(path, &files).with_context(|| path.display().to_string())?;
    Ok(missing)
}

pub(crate) async fn fetch_report(cluster: &Cluster, broker: &BrokerLine) -> anyhow::Result<Files> {
    let connection = cluster.connection(&broker.address).await?;
    match ask(&connection, Report, REPORT_TIMEOUT).await {
        Err(error) if error.code() == Some(ResponseError::ClusterAuthorizationFailed.code()) => {
            bail!("a report requires the DescribeConfigs permission on the cluster")
        }
        reported => Ok(reported?),
    }
}

fn pack(path: &Path, files: &Files) -> std::io::Result<()> {
    let mut archive = Builder::new(GzEncoder::new(File::create(path)?, Compression::default()));
    let now = utc::now_ms() / 1_000;
    for (name, text) in files {
        let mut header = Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(u64::try_from(now).unwrap_or(0));
        archive.append_data(&mut header, format!("drave/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()?.flush()
}
