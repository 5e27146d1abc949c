//! Transactional producers that record how each transaction ended.
//!
//! The producer ends a transaction once all its records are acknowledged. 20% of the transactions
//! are aborted. After an error, the producer initialises its transactional id again. The cluster
//! then aborts the open transaction, or completes it if the commit request had arrived.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::history::{Ending, ProducerKind, Transaction};
use crate::poison::Unpoisoned;
use crate::record::RecordId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::producers::{
    DELIVERY_TIMEOUT, PAUSE, Pace, ProducerHistory, ProducerTask, REQUEST_TIMEOUT, RecordedWrites,
    flush, reporter, send_record,
};
use drave_client::{ClientError, Cluster, Producer, ProducerConfig, TransactionManager};

/// How long records are added to a transaction.
const LENGTH: Duration = Duration::from_millis(100);
/// Maximum number of partitions in a transaction.
const PARTITIONS: u32 = 3;
/// One transaction in N is aborted.
pub(super) const ABORTED_ONE_IN: u32 = 5;
/// `transaction.timeout.ms`.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for commits and aborts. Shorter than some faults, so that the results of some
/// transactions are unknown.
pub(super) const END_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for all other requests to the coordinator.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Transactional id of the producer with this number.
pub(super) fn transactional_id(topic: &str, number: u32) -> String {
    format!("{topic}-{number}")
}

/// Waits until the cluster is ready for transactions. Returns `false` if it does not support them.
pub(super) async fn prepare(cluster: &Cluster, topic: &str) -> Result<bool, ClientError> {
    let supported = cluster
        .retry(RESPONSE_TIMEOUT, || {
            TransactionManager::are_supported(cluster)
        })
        .await?;
    if supported {
        init_transactions(cluster, &transactional_id(topic, 0)).await?;
    }
    Ok(supported)
}

/// Initialises a producer. The previous producer with this id is fenced, and its transaction has
/// ended.
pub(super) async fn init_transactions(
    cluster: &Cluster,
    id: &str,
) -> Result<TransactionManager, ClientError> {
    TransactionManager::init(cluster.clone(), id, TIMEOUT, RESPONSE_TIMEOUT).await
}

/// Starts a producer that writes in the manager's transactions.
pub(super) async fn start_producer(
    task: &ProducerTask,
    kind: ProducerKind,
    recorded: &Arc<Mutex<RecordedWrites>>,
    manager: &TransactionManager,
) -> Result<Producer, ClientError> {
    let config = ProducerConfig {
        acks: kind.acks,
        idempotent: kind.idempotent,
        transactional: Some(manager.identity().clone()),
        request_timeout: REQUEST_TIMEOUT,
        delivery_timeout: DELIVERY_TIMEOUT,
        ..ProducerConfig::default()
    };
    let report = reporter(task, kind, recorded);
    Producer::new(task.cluster.clone(), &task.topic, config, report).await
}

/// The partitions of the transaction with this number.
pub(super) fn partitions_of(task: &ProducerTask, number: u32) -> Vec<i32> {
    let count = task.partitions.min(PARTITIONS);
    let partitions = (0..count).map(|n| (number.wrapping_add(n) % task.partitions) as i32);
    partitions.collect()
}

/// Writes transactions until the scenario stops.
pub(super) async fn produce(
    task: ProducerTask,
    transactional_id: String,
    mut stop: watch::Receiver<bool>,
) -> ProducerHistory {
    let mut produced = ProducerHistory::default();
    let mut left_open = false;
    while !*stop.borrow() {
        let initialized = tokio::select! {
            initialized = init_transactions(&task.cluster, &transactional_id) => initialized,
            _ = stop.changed() => break,
        };
        if let Ok(manager) = initialized {
            let (kind, recorded) = (task.next_producer(), RecordedWrites::new(task.partitions));
            let transactions = &mut produced.transactions;
            let outcome = run_producer(&task, kind, &recorded, &manager, transactions, &stop).await;
            left_open = outcome.is_err();
            let ended = outcome.err().unwrap_or_else(|| "stopped".to_owned());
            produced.add(kind, &recorded, &ended, task.clock.now_us());
        }
        sleep(PAUSE).await;
    }
    if left_open {
        // An open transaction would block `read_committed` consumers. If this request fails, the
        // cluster aborts the transaction after its timeout.
        init_transactions(&task.cluster, &transactional_id)
            .await
            .ok();
    }
    produced
}

/// Writes as one producer until an error, or until the scenario stops and the current transaction
/// has ended.
async fn run_producer(
    task: &ProducerTask,
    kind: ProducerKind,
    recorded: &Arc<Mutex<RecordedWrites>>,
    manager: &TransactionManager,
    transactions: &mut Vec<Transaction>,
    stop: &watch::Receiver<bool>,
) -> Result<(), String> {
    let producer = start_producer(task, kind, recorded, manager)
        .await
        .map_err(|error| error.to_string())?;
    let ended = write(task, kind, recorded, manager, &producer, transactions, stop).await;
    recorded.lock().unpoisoned().repeated = producer.retries();
    ended
}

async fn write(
    task: &ProducerTask,
    kind: ProducerKind,
    recorded: &Mutex<RecordedWrites>,
    manager: &TransactionManager,
    producer: &Producer,
    transactions: &mut Vec<Transaction>,
    stop: &watch::Receiver<bool>,
) -> Result<(), String> {
    let text = |error: ClientError| error.to_string();
    let mut pace = Pace::new(task.rate);
    let mut sequence = 0;
    while !*stop.borrow() {
        let counter = &task.counters.next_transaction;
        let number = counter.fetch_add(1, Ordering::Relaxed);
        let partitions = partitions_of(task, number);
        manager
            .add_partitions(&task.topic, &partitions, RESPONSE_TIMEOUT)
            .await
            .map_err(text)?;
        let position = transactions.len();
        transactions.push(Transaction {
            number,
            producer: kind.producer,
            ending: Ending::Aborted,
        });
        let until = Instant::now() + LENGTH;
        while Instant::now() < until {
            for _ in 0..pace.due(sequence).await {
                let id = RecordId::new(kind.producer, sequence);
                let partition = partitions[sequence as usize % partitions.len()] as u32;
                if send_record(task, recorded, producer, id, partition, Some(number))? {
                    sequence += 1
                } else {
                    break;
                }
            }
        }
        flush(producer).await?;
        if number % ABORTED_ONE_IN == ABORTED_ONE_IN - 1 {
            manager.end(false, END_TIMEOUT).await.map_err(text)?;
            continue;
        }
        let asked_us = task.clock.now_us();
        transactions[position].ending = Ending::Unknown { asked_us };
        manager.end(true, END_TIMEOUT).await.map_err(text)?;
        transactions[position].ending = Ending::Committed { asked_us };
        let last_us = &task.counters.last_transaction_us;
        last_us.fetch_max(task.clock.now_us(), Ordering::Relaxed);
    }
    Ok(())
}
