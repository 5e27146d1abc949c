//! `drave cluster erasure`: the deleted records that may still be on the brokers' disks.

use std::process::ExitCode;

use drave_admin::inspect::overview::{BrokerLine, State, overview};
use drave_base::utc;
use drave_client::Cluster;
use serde_json::json;

use super::output::{Output, OutputArgs, print_json, print_line, print_message, table};

const HEADER: &[&str] = &[
    "BROKER", "PENDING", "OVERDUE", "OLDEST", "DELETED", "DEADLINE",
];
const OVERDUE: u8 = 3;
const UNKNOWN: u8 = 4;

pub(crate) async fn run(cluster: &Cluster, output: OutputArgs) -> anyhow::Result<ExitCode> {
    let brokers = overview(cluster).await?.brokers;
    if output.output == Output::Json {
        let lines = brokers
            .iter()
            .map(|it| json!({ "broker": it.id, "erasure": it.erasure }));
        print_json(&lines.collect::<Vec<_>>())?;
    } else {
        print_line(&table(HEADER, brokers.iter().map(row)).trim_fmt())?;
    }
    let problems: Vec<(u8, String)> = brokers.iter().filter_map(problem).collect();
    for (_, text) in &problems {
        print_message("warning", text);
    }
    Ok(ExitCode::from(
        problems.iter().map(|it| it.0).min().unwrap_or(0),
    ))
}

fn row(broker: &BrokerLine) -> Vec<String> {
    let mut row = vec![broker.id.to_string()];
    if let Some(status) = &broker.erasure {
        row.extend([status.pending, status.overdue].map(|count| count.to_string()));
        if let Some(oldest) = &status.oldest {
            row.push(oldest.subject.clone());
            row.extend([oldest.deleted_at_ms, oldest.deadline_ms].map(utc::text));
        }
    }
    let missing = if broker.erasure.is_some() { "-" } else { "?" };
    row.resize(HEADER.len(), missing.to_owned());
    row
}

/// The exit status and the message for a broker that is late, or whose report is missing or stale.
fn problem(broker: &BrokerLine) -> Option<(u8, String)> {
    let id = broker.id;
    let Some(status) = &broker.erasure else {
        let reason = match (broker.state, &broker.status_error) {
            (State::Up, Some(error)) => &format!("does not report its deletions ({error})"),
            (State::Up, None) => "does not report its deletions",
            (State::Down, _) => "is down",
            (State::NoAnswer, _) => "does not respond",
        };
        return Some((
            UNKNOWN,
            format!("broker {id} {reason}, and may still have deleted records"),
        ));
    };
    let Some(late) = status.most_urgent.as_ref().filter(|_| status.overdue > 0) else {
        let is_behind = broker.is_stale || broker.behind > 0 || broker.catching_up != Some(0);
        let text = format!(
            "broker {id} is not in sync, and may not know of all deletions; see `drave cluster \
             health`"
        );
        return is_behind.then_some((UNKNOWN, text));
    };
    let (subject, deadline) = (&late.subject, utc::text(late.deadline_ms));
    let text = format!(
        "broker {id} has missed the deadline {deadline} for {subject}; see DraveErasureOverdue in \
         docs/RUNBOOKS.md"
    );
    Some((OVERDUE, text))
}
