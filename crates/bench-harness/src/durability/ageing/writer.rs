//! The writer is the only client that modifies its topic. It produces one batch per partition at a
//! time, and sends the topic's admin requests in between. Every request is recorded in the ledgers
//! before it is sent.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, bail};
use drave_client::{
    BatchReport, ClientError, Cluster, NewRecord, Producer, ProducerConfig, TransactionManager,
};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::ledger::{Ledger, Outcome, Shape};
use super::state::{State, Topic};
use super::topics::{Behaviour, Cleanup, IDLE_RETENTION_MS, STEADY, Workload};
use super::{STALL_LIMIT, admin};
use crate::history::{self, Write};
use crate::poison::Unpoisoned;
use crate::record::RecordId;

const VALUE_BYTES_MIN: u32 = 16;
const BATCH_RECORDS_MAX: u32 = 500;
/// Large enough that the producer splits no batch.
const PRODUCER_BATCH_BYTES: usize = 1_000_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(60);
/// One transaction in N is aborted.
const ABORTED_ONE_IN: u32 = 5;
/// After an outage the writer catches up with its rate for at most this long.
const CATCH_UP_MAX: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Batches per partition after time-based retention is turned off at the end.
const LAST_BATCHES: u32 = 5;

const BURST_SHAPE: Shape = Shape {
    records: 8,
    value_bytes: 100_000,
};
/// Time in which the cleaner reaches the end of an idle log.
const SETTLING_TIME: Duration = Duration::from_secs(4);

struct Session {
    producer: Producer,
    reports: Arc<Mutex<Vec<BatchReport>>>,
    transactions: Option<TransactionManager>,
}

/// The writer of one workload.
pub(super) struct Writer {
    state: Arc<State>,
    cluster: Cluster,
    workload: Workload,
    rng: StdRng,
    /// The current topic, for the reader.
    topic: watch::Sender<Arc<Topic>>,
    cleanup: Cleanup,
    session: Option<Session>,
    /// Bytes sent so far.
    bytes: u64,
    /// Value of `bytes` that triggers the next DeleteRecords or topic deletion.
    deletion_at_bytes: u64,
    /// Time of the next config change or pause.
    event_at: Instant,
}

impl Writer {
    /// Creates the topic of a workload.
    pub(super) async fn create(
        state: Arc<State>,
        cluster: Cluster,
        workload: Workload,
        mut rng: StdRng,
    ) -> Result<Writer, ClientError> {
        let topic = create_topic(&state, &cluster, workload.name, &workload, rng.random()).await?;
        let mut writer = Writer {
            state,
            cluster,
            workload,
            rng,
            topic: watch::Sender::new(topic),
            cleanup: workload.cleanup,
            session: None,
            bytes: 0,
            deletion_at_bytes: 0,
            event_at: Instant::now(),
        };
        writer.schedule();
        Ok(writer)
    }

    pub(super) fn topic(&self) -> Arc<Topic> {
        self.topic.borrow().clone()
    }

    /// Watches the current topic, which changes when the writer deletes it.
    pub(super) fn watch_topic(&self) -> watch::Receiver<Arc<Topic>> {
        self.topic.subscribe()
    }

    /// Writes until `stop` changes. Then turns time-based retention off and writes a few more
    /// batches, so that every partition has records for the final reads.
    pub(super) async fn run(&mut self, mut stop: watch::Receiver<bool>) -> anyhow::Result<()> {
        let mut due = Instant::now();
        while !*stop.borrow() {
            let (began, bytes_before) = (Instant::now(), self.bytes);
            self.write().await?;
            let seconds =
                (self.bytes - bytes_before) as f64 / self.workload.bytes_per_second as f64;
            due = (due + Duration::from_secs_f64(seconds)).max(Instant::now() - CATCH_UP_MAX);
            self.administer().await?;
            tokio::select! {
                () = sleep_until(due.max(began + self.workload.interval_min)) => {}
                _ = stop.changed() => {}
            }
        }
        if self.cleanup.retention_ms.is_some() {
            let retention_ms = None;
            self.configure(Cleanup {
                retention_ms,
                ..self.cleanup
            })
            .await?;
        }
        for _ in 0..LAST_BATCHES {
            self.write().await?;
        }
        Ok(())
    }

    /// Writes one batch to each partition, or one transaction.
    pub(super) async fn write(&mut self) -> anyhow::Result<()> {
        if self.workload.behaviour != Behaviour::Transacts {
            return self.write_plain(None).await;
        }
        // A transaction may fail, for example by its timeout; the next producer aborts it.
        let deadline = Instant::now() + STALL_LIMIT;
        loop {
            match self.transact().await {
                Err(_) if Instant::now() < deadline => sleep(RETRY_PAUSE).await,
                result => return result,
            }
        }
    }

    async fn write_plain(&mut self, shape: Option<Shape>) -> anyhow::Result<()> {
        let session = self.take_session().await?;
        self.produce(&session, shape).await?;
        self.settle(Outcome::Committed);
        self.session = Some(session);
        Ok(())
    }

    /// Writes large batches at full speed, then a few normal batches. Brokers free log space only
    /// in large steps. Returns how long the large batches would take at the topic's rate.
    async fn write_burst(&mut self, bytes_max: u64) -> anyhow::Result<Duration> {
        let bytes = self.rng.random_range(bytes_max / 2..=bytes_max);
        for _ in 0..bytes / BURST_SHAPE.bytes() {
            self.write_plain(Some(BURST_SHAPE)).await?;
        }
        for _ in 0..self.rng.random_range(0..10) {
            self.write_plain(None).await?;
        }
        Ok(Duration::from_secs_f64(
            bytes as f64 / self.workload.bytes_per_second as f64,
        ))
    }

    async fn transact(&mut self) -> anyhow::Result<()> {
        let session = self.take_session().await?;
        let manager = session
            .transactions
            .as_ref()
            .expect("the session is transactional");
        let topic = self.topic();
        let partitions: Vec<i32> = (0..self.workload.partitions as i32).collect();
        let commits = !self.rng.random_ratio(1, ABORTED_ONE_IN);
        let mut outcome = Outcome::Aborted;
        let result = async {
            manager
                .add_partitions(&topic.name, &partitions, STALL_LIMIT)
                .await?;
            for _ in 0..self.rng.random_range(1..=3) {
                self.produce(&session, None).await?;
            }
            if commits {
                topic
                    .ledgers
                    .iter()
                    .for_each(|ledger| ledger.lock().unpoisoned().request_commit());
                outcome = Outcome::Unknown;
            }
            manager.end(commits, STALL_LIMIT).await?;
            if commits {
                outcome = Outcome::Committed;
            }
            anyhow::Ok(())
        };
        let result = result.await;
        self.settle(outcome);
        let counts = &mut self.state.results.lock().unpoisoned().counts;
        match outcome {
            Outcome::Committed => counts.transactions_committed += 1,
            Outcome::Aborted => counts.transactions_aborted += 1,
            Outcome::Unknown => counts.transactions_unknown += 1,
        }
        self.session = result.is_ok().then_some(session);
        result
    }

    fn settle(&self, outcome: Outcome) {
        for ledger in &self.topic().ledgers {
            ledger.lock().unpoisoned().settle(outcome);
        }
    }

    /// Returns the current producer, or starts one.
    async fn take_session(&mut self) -> Result<Session, ClientError> {
        if let Some(session) = self.session.take() {
            return Ok(session);
        }
        let (cluster, topic) = (self.cluster.clone(), self.topic());
        let mut transactions = None;
        if self.workload.behaviour == Behaviour::Transacts {
            let (id, timeout) = (self.workload.name, TRANSACTION_TIMEOUT);
            let manager = TransactionManager::init(cluster.clone(), id, timeout, STALL_LIMIT);
            transactions = Some(manager.await?);
        }
        let config = ProducerConfig {
            transactional: transactions.as_ref().map(|it| it.identity().clone()),
            batch_bytes: PRODUCER_BATCH_BYTES,
            request_timeout: REQUEST_TIMEOUT,
            delivery_timeout: STALL_LIMIT,
            ..ProducerConfig::default()
        };
        let reports = Arc::new(Mutex::new(Vec::new()));
        let reported = Arc::clone(&reports);
        let report = move |report| reported.lock().unpoisoned().push(report);
        let producer = Producer::new(cluster, &topic.name, config, report).await?;
        Ok(Session {
            producer,
            reports,
            transactions,
        })
    }

    /// Sends one batch to each partition and waits for the acknowledgements. Without a `shape`,
    /// the sizes are random.
    async fn produce(&mut self, session: &Session, shape: Option<Shape>) -> anyhow::Result<()> {
        let (topic, sent_us) = (self.topic(), self.state.clock.now_us());
        let retries = || session.producer.retries().values().sum::<u64>();
        let retries_before = retries();
        let mut batches = Vec::new();
        for (partition, ledger) in topic.ledgers.iter().enumerate() {
            let shape = shape.unwrap_or_else(|| self.choose_shape());
            let (sent, contents) = ledger.lock().unpoisoned().send(shape, sent_us);
            if session.transactions.is_none() {
                ledger.lock().unpoisoned().request_commit();
            }
            self.bytes += shape.bytes();
            self.state.results.lock().unpoisoned().counts.sent += u64::from(shape.records);
            let records: Vec<_> = (contents.iter())
                .map(|content| NewRecord {
                    key: Some(&content.key),
                    value: content.value,
                    ..NewRecord::default()
                })
                .map(|record| (partition, record))
                .collect();
            session.producer.send_all(records).await?;
            batches.push((sent, shape));
        }
        let flushed = session.producer.flush().await;
        let retries = retries() - retries_before;
        let reports = std::mem::take(&mut *session.reports.lock().unpoisoned());
        let mut acknowledged = 0;
        for report in reports {
            let partition = report.partition as usize;
            let ((sent, shape), Ok(offset @ 0..)) = (batches[partition], report.outcome) else {
                continue;
            };
            assert_eq!(
                report.appended_at.len(),
                shape.records as usize,
                "the producer split a batch"
            );
            let mut ledger = topic.ledgers[partition].lock().unpoisoned();
            ledger.acknowledge(
                sent,
                offset,
                retries,
                &mut self.state.results.lock().unpoisoned().findings,
            );
            self.count(partition, shape.records, offset, sent_us);
            acknowledged += 1;
        }
        flushed.context("Produce")?;
        if acknowledged < batches.len() {
            bail!("a batch was acknowledged without its offset");
        }
        Ok(())
    }

    /// Counts an acknowledged batch for the report.
    fn count(&self, partition: usize, records: u32, offset: i64, sent_us: u64) {
        let (counters, answered_us) = (&self.state.counters, self.state.clock.now_us());
        let mut results = self.state.results.lock().unpoisoned();
        results.counts.acknowledged += u64::from(records);
        if self.workload.name != STEADY {
            counters
                .acknowledged
                .fetch_add(u64::from(records), Ordering::Relaxed);
            return;
        }
        counters.count(partition, records as usize, answered_us);
        let sequence = results.steady_writes.len() as u64;
        results.steady_writes.push(Write {
            id: RecordId::new(0, sequence),
            partition: partition as u32,
            transaction: None,
            sent_us,
            answered_us,
            outcome: history::Outcome::Acknowledged {
                offset: Some(offset),
            },
        });
    }

    /// Chooses sizes of batch and values so that all orders of magnitude are equally likely.
    fn choose_shape(&mut self) -> Shape {
        let mut size_up_to = |max: u32| {
            let ratio = f64::from(max.max(VALUE_BYTES_MIN)) / f64::from(VALUE_BYTES_MIN);
            (f64::from(VALUE_BYTES_MIN) * ratio.powf(self.rng.random())) as u32
        };
        let batch_bytes = size_up_to(self.workload.batch_bytes_max);
        let value_bytes = size_up_to(batch_bytes.min(self.workload.value_bytes_max));
        let records = (batch_bytes / value_bytes).clamp(1, BATCH_RECORDS_MAX);
        Shape {
            records,
            value_bytes,
        }
    }

    /// Runs the admin requests and bursts that are due.
    async fn administer(&mut self) -> anyhow::Result<()> {
        let is_time = Instant::now() >= self.event_at;
        let is_full = self.bytes >= self.deletion_at_bytes;
        let mut delay = Duration::ZERO;
        match self.workload.behaviour {
            Behaviour::Idles(bytes) if is_time => {
                delay = self.write_burst(bytes).await?;
                sleep(Duration::from_millis(IDLE_RETENTION_MS + 1_500)).await;
            }
            Behaviour::Purges(bytes) if is_time => {
                delay = self.write_burst(bytes).await?;
                self.delete_records().await?;
            }
            Behaviour::ChangesRetention | Behaviour::ChangesPolicy if is_time => {
                let cleanup = self.workload.next_cleanup(&mut self.rng);
                self.configure(cleanup).await?;
            }
            Behaviour::DeletesRecords(_) if is_full => {
                // Wait for compaction, so that the new log start offset is in the compacted part.
                sleep(SETTLING_TIME).await;
                self.delete_records().await?;
                sleep(SETTLING_TIME / 2).await;
            }
            Behaviour::DeletesTopic(_) if is_full => self.replace_topic().await?,
            _ => return Ok(()),
        }
        self.schedule();
        self.event_at = self.event_at.max(Instant::now() + delay);
        Ok(())
    }

    fn schedule(&mut self) {
        self.event_at =
            Instant::now() + Duration::from_millis(self.rng.random_range(1_000..10_000));
        if let Behaviour::DeletesRecords(bytes) | Behaviour::DeletesTopic(bytes) =
            self.workload.behaviour
        {
            self.deletion_at_bytes = self.bytes + self.rng.random_range(bytes / 8..=bytes);
        }
    }

    async fn configure(&mut self, cleanup: Cleanup) -> Result<(), ClientError> {
        let (topic, clock) = (self.topic(), self.state.clock);
        for ledger in &topic.ledgers {
            ledger
                .lock()
                .unpoisoned()
                .request_config(cleanup, clock.now_us());
        }
        admin::configure(&self.cluster, &topic.name, cleanup).await?;
        for ledger in &topic.ledgers {
            ledger.lock().unpoisoned().confirm_config(clock.now_us());
        }
        self.cleanup = cleanup;
        self.state.results.lock().unpoisoned().config_changes += 1;
        Ok(())
    }

    /// Deletes the records of each partition up to a random offset, up to an offset near the end,
    /// or up to the end as Kafka Streams does.
    async fn delete_records(&mut self) -> Result<(), ClientError> {
        let topic = self.topic();
        for (partition, ledger) in topic.ledgers.iter().enumerate() {
            let offset = {
                let mut ledger = ledger.lock().unpoisoned();
                let (start, end) = (ledger.log_start(), ledger.end());
                let records = (end - start).max(0);
                let kept_max = [0, records.min(10), records][self.rng.random_range(0..3)];
                let offset = end - self.rng.random_range(0..=kept_max);
                ledger.request_deletion(offset, self.state.clock.now_us());
                offset
            };
            admin::delete_records(&self.cluster, &topic.name, partition, offset).await?;
            self.state.results.lock().unpoisoned().record_deletions += 1;
        }
        Ok(())
    }

    /// Replaces the topic under a new name, because a paused broker may still serve the old one.
    async fn replace_topic(&mut self) -> Result<(), ClientError> {
        let old = self.topic();
        let number = self.state.results.lock().unpoisoned().topic_deletions + 1;
        let name = format!("{}-{number}", self.workload.name);
        let stream = self.rng.random();
        let new = create_topic(&self.state, &self.cluster, &name, &self.workload, stream).await?;
        self.session = None;
        self.topic.send_replace(new);
        for ledger in &old.ledgers {
            ledger
                .lock()
                .unpoisoned()
                .request_deletion(i64::MAX, self.state.clock.now_us());
        }
        admin::delete(&self.cluster, &old.name).await?;
        self.state.results.lock().unpoisoned().topic_deletions += 1;
        Ok(())
    }
}

async fn create_topic(
    state: &State,
    cluster: &Cluster,
    name: &str,
    workload: &Workload,
    stream: u64,
) -> Result<Arc<Topic>, ClientError> {
    admin::create(cluster, name, workload).await?;
    let ledgers = (0..workload.partitions).map(|partition| {
        let stream = stream.wrapping_add(u64::from(partition) << 48);
        Mutex::new(Ledger::new(
            format!("{name}-{partition}"),
            stream,
            workload.cleanup,
        ))
    });
    let topic = Arc::new(Topic {
        name: name.to_owned(),
        workload: *workload,
        ledgers: ledgers.collect(),
    });
    state
        .results
        .lock()
        .unpoisoned()
        .topics
        .push(Arc::clone(&topic));
    Ok(topic)
}
