//! `drave txn`: lists, describes and aborts transactions.

use std::time::Duration;

use anyhow::{Context, bail};
use clap::Subcommand;
use drave_admin::inspect::times;
use drave_admin::inspect::transactions::{self, ONGOING};
use drave_client::{Cluster, TransactionManager, check, str_bytes};
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::{DescribeTransactionsRequest, TransactionalId};
use serde::Serialize;
use serde_json::json;

use super::ClientArgs;
use super::connect::seconds;
use super::output::{
    Output, OutputArgs, print_done, print_json, print_line, print_list, printable, table,
};

const INVALID_TRANSACTION_TIMEOUT: i16 = 50;

/// Subcommands of `drave txn`.
#[derive(Subcommand)]
pub enum TxnCommand {
    /// List transactional ids and the states of their transactions
    List {
        /// Only transactions that have been open for longer than this
        #[arg(long, value_name = "SECONDS", value_parser = seconds)]
        open_for: Option<Duration>,
        /// Connection options and output format.
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Show the state, producer and partitions of transactions
    Describe {
        /// The transactional ids
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
        /// Connection options and output format.
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Abort open transactions; their producers are fenced and must be restarted
    Abort {
        /// The transactional ids
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
        /// Connection options and output format.
        #[command(flatten)]
        client: ClientArgs,
    },
}

#[derive(Serialize)]
struct PartitionLine {
    topic: String,
    partition: i32,
}

/// Runs a `drave txn` subcommand.
pub async fn run(command: TxnCommand) -> anyhow::Result<()> {
    match command {
        TxnCommand::List { open_for, client } => {
            let list_all = async |cluster: &Cluster| list(cluster, open_for, client.output).await;
            client.connect.run(list_all).await
        }
        TxnCommand::Describe { ids, client } => {
            let describe_all = async |cluster: &Cluster| {
                for id in &ids {
                    describe(cluster, id, client.output).await?;
                }
                anyhow::Ok(())
            };
            client.connect.run(describe_all).await
        }
        TxnCommand::Abort { ids, client } => {
            let abort_all = async |cluster: &Cluster| {
                for id in &ids {
                    abort(cluster, id, client.output).await?;
                }
                anyhow::Ok(())
            };
            client.connect.run(abort_all).await
        }
    }
}

async fn list(
    cluster: &Cluster,
    open_for: Option<Duration>,
    output: OutputArgs,
) -> anyhow::Result<()> {
    let listed = transactions::list(cluster, open_for).await?;
    let header = ["TRANSACTIONAL ID", "STATE", "PRODUCER", "COORDINATOR"];
    print_list(output, &listed.lines, &header, |line| {
        vec![
            line.transactional_id.clone(),
            line.state.clone(),
            line.producer_id.to_string(),
            line.coordinator.to_string(),
        ]
    })?;
    listed.check_complete()
}

/// Requests the state from the transaction coordinator, and retries if the coordinator changes.
async fn fetch_state(cluster: &Cluster, id: &str) -> anyhow::Result<TransactionState> {
    let request = DescribeTransactionsRequest::default()
        .with_transactional_ids(vec![TransactionalId(str_bytes(id))]);
    let retry_timeout = cluster.retry_timeout();
    let attempt = || async {
        let coordinator = cluster.transaction_coordinator(id).await?;
        let response = coordinator.call(&request, retry_timeout).await?;
        let state = response.transaction_states.into_iter().next();
        let code = state.as_ref().map_or(0, |state| state.error_code);
        check(code, || format!("transactional id {id}"), None).map(|()| state)
    };
    let state = cluster.retry(retry_timeout, attempt).await?;
    state.context("the response contains no transactional id")
}

async fn describe(cluster: &Cluster, id: &str, output: OutputArgs) -> anyhow::Result<()> {
    let state = fetch_state(cluster, id).await?;
    let partitions = state.topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions.map(|partition| PartitionLine {
            topic: topic.topic.to_string(),
            partition: *partition,
        })
    });
    let mut lines: Vec<_> = partitions.collect();
    lines.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    let started = Some(state.transaction_start_time_ms).filter(|ms| *ms > 0);
    if output.output == Output::Json {
        return print_json(&json!({
            "transactional_id": id,
            "state": state.transaction_state.to_string(),
            "producer_id": *state.producer_id,
            "producer_epoch": state.producer_epoch,
            "timeout_ms": state.transaction_timeout_ms,
            "started_ms": started,
            "partitions": lines,
        }));
    }
    let since = started.map_or_else(String::new, |ms| format!(" since {}", times::utc(ms)));
    print_line(&format!(
        "transactional id {}: {}{since}, producer {} with epoch {}, timeout {} s",
        printable(id),
        state.transaction_state.as_str(),
        *state.producer_id,
        state.producer_epoch,
        f64::from(state.transaction_timeout_ms) / 1_000.0,
    ))?;
    let rows = lines.iter();
    let rows = rows.map(|line| vec![line.topic.clone(), line.partition.to_string()]);
    print_line(&table(&["TOPIC", "PARTITION"], rows).trim_fmt())
}

/// Aborts the transaction by fencing its producer, as a new producer with the same id would.
async fn abort(cluster: &Cluster, id: &str, output: OutputArgs) -> anyhow::Result<()> {
    let state = fetch_state(cluster, id).await?;
    if state.transaction_state.as_str() != ONGOING {
        let state = state.transaction_state.as_str();
        bail!("transactional id {id} has no open transaction: its state is {state}");
    }
    let init = |timeout_ms: u64| {
        let timeout = Duration::from_millis(timeout_ms);
        TransactionManager::init(cluster.clone(), id, timeout, cluster.retry_timeout())
    };
    // Reuse the transaction timeout, which applies to the id until its producer restarts.
    let timeout_ms = u64::try_from(state.transaction_timeout_ms).unwrap_or(0);
    match init(timeout_ms.max(1)).await {
        // The brokers' maximum transaction timeout was lowered after the producer started.
        Err(error) if error.code() == Some(INVALID_TRANSACTION_TIMEOUT) => init(1).await?,
        outcome => outcome?,
    };
    let sentence = format!("aborted the transaction of {id}");
    print_done(output, &sentence, json!({ "transactional_id": id }))
}
