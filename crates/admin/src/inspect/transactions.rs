//! Lists transactional ids, and describes the open transactions.

use std::collections::BTreeMap;
use std::time::Duration;

use drave_client::{ClientError, Cluster, check, str_bytes};
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::{
    DescribeTransactionsRequest, ListTransactionsRequest, ListTransactionsResponse, TransactionalId,
};
use serde::Serialize;

use super::all_brokers::{self, Listed};
use super::controller::REQUEST_TIMEOUT;
use super::plural::count;

/// State of a transaction that its producer has not ended yet.
pub const ONGOING: &str = "Ongoing";
/// The states in which a transaction can hold back the last stable offset.
const OPEN: [&str; 3] = [ONGOING, "PrepareCommit", "PrepareAbort"];
/// Maximum number of open transactions that are described on each broker.
const DESCRIBED_MAX: usize = 2_000;
/// Maximum number of topics that are listed for each transaction.
const TOPICS_MAX: usize = 10;

/// One row of `drave txn list`.
#[derive(Serialize)]
pub struct TransactionLine {
    /// The producer's `transactional.id`.
    pub transactional_id: String,
    /// Kafka's name of the transaction state, such as `Ongoing`.
    pub state: String,
    /// The producer id.
    pub producer_id: i64,
    /// Id of the broker that coordinates the transaction.
    pub coordinator: i32,
}

/// A transaction that has begun and is not complete.
#[derive(Serialize)]
pub struct OpenTransaction {
    /// The id, state, producer and coordinator.
    #[serde(flatten)]
    pub line: TransactionLine,
    /// Start time in milliseconds since 1970, if the coordinator reports it.
    pub started_ms: Option<i64>,
    /// The producer's `transaction.timeout.ms`.
    pub timeout_ms: i32,
    /// Number of the transaction's partitions in topics that the principal may describe.
    pub partitions: usize,
    /// The names of the transaction's topics, truncated to a fixed limit.
    pub topics: Vec<String>,
    /// Number of topics that `topics` omits.
    pub more_topics: usize,
}

/// Lists all transactional ids, or those whose transaction has been open for longer than
/// `open_for`.
pub async fn list(
    cluster: &Cluster,
    open_for: Option<Duration>,
) -> anyhow::Result<Listed<TransactionLine>> {
    let mut request = ListTransactionsRequest::default();
    if let Some(open_for) = open_for {
        request.duration_filter = i64::try_from(open_for.as_millis()).unwrap_or(i64::MAX);
        request.state_filters = vec![str_bytes(ONGOING)];
    }
    list_matching(cluster, &request).await
}

async fn list_matching(
    cluster: &Cluster,
    request: &ListTransactionsRequest,
) -> anyhow::Result<Listed<TransactionLine>> {
    let read = |id: i32, response: ListTransactionsResponse| {
        let about = || format!("transactions of broker {id}");
        check(response.error_code, about, None)?;
        let lines = response
            .transaction_states
            .iter()
            .map(|it| TransactionLine {
                transactional_id: it.transactional_id.to_string(),
                state: it.transaction_state.to_string(),
                producer_id: *it.producer_id,
                coordinator: id,
            });
        Ok(lines.collect())
    };
    let mut listed = all_brokers::list(cluster, "transactions", request, read).await?;
    (listed.lines).sort_by(|a, b| a.transactional_id.cmp(&b.transactional_id));
    Ok(listed)
}

/// Describes the open transactions, the oldest first.
pub async fn open(cluster: &Cluster) -> anyhow::Result<Listed<OpenTransaction>> {
    let request = ListTransactionsRequest::default().with_state_filters(OPEN.map(str_bytes).into());
    let Listed { lines, mut missing } = list_matching(cluster, &request).await?;
    let mut by_coordinator: BTreeMap<i32, Vec<TransactionalId>> = BTreeMap::new();
    for line in lines {
        let id = TransactionalId(str_bytes(&line.transactional_id));
        by_coordinator.entry(line.coordinator).or_default().push(id);
    }
    let mut lines = Vec::new();
    for (broker, mut ids) in by_coordinator {
        let listed = ids.len();
        ids.truncate(DESCRIBED_MAX);
        match describe(cluster, broker, ids).await {
            Ok(mut states) => {
                states.retain(|it| it.error_code == 0);
                if states.len() < listed {
                    let omitted = count(listed - states.len(), "transaction");
                    missing.push(format!("{omitted} of broker {broker}"));
                }
                // A transaction may have completed since it was listed.
                states.retain(|it| OPEN.contains(&it.transaction_state.as_str()));
                lines.extend(states.iter().map(|it| OpenTransaction::new(broker, it)));
            }
            Err(error) => missing.push(format!("transactions of broker {broker}: {error}")),
        }
    }
    lines.sort_by_key(|it: &OpenTransaction| it.started_ms);
    Ok(Listed { lines, missing })
}

async fn describe(
    cluster: &Cluster,
    broker: i32,
    ids: Vec<TransactionalId>,
) -> Result<Vec<TransactionState>, ClientError> {
    let request = DescribeTransactionsRequest::default().with_transactional_ids(ids);
    let connection = cluster.broker(broker).await?;
    let response = connection.call(&request, REQUEST_TIMEOUT).await?;
    Ok(response.transaction_states)
}

impl OpenTransaction {
    fn new(coordinator: i32, state: &TransactionState) -> OpenTransaction {
        let named = state.topics.iter().take(TOPICS_MAX);
        OpenTransaction {
            line: TransactionLine {
                transactional_id: state.transactional_id.to_string(),
                state: state.transaction_state.to_string(),
                producer_id: *state.producer_id,
                coordinator,
            },
            started_ms: Some(state.transaction_start_time_ms).filter(|ms| *ms > 0),
            timeout_ms: state.transaction_timeout_ms,
            partitions: state.topics.iter().map(|it| it.partitions.len()).sum(),
            topics: named.map(|it| it.topic.to_string()).collect(),
            more_topics: state.topics.len().saturating_sub(TOPICS_MAX),
        }
    }
}
