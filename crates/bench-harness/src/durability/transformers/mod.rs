//! Consumer group members that run a consume-transform-produce loop. In one transaction, a member
//! polls records, sends derived records to the same topic, and commits its offsets.
//!
//! Members crash in the middle of a transaction. They also pause there while other members take
//! over, and then resume as zombies. Each such member is replaced immediately by a new member with
//! the same transactional id.

mod actions;
mod source;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_primitives::CollectTree;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::actions::{Action, ActionPicker};
use self::source::Source;
pub(super) use self::source::committed;
use super::producers::{
    PAUSE, ProducerHistory, ProducerTask, RecordedWrites, TICK, flush, send_record,
};
use super::transactions::{
    END_TIMEOUT, RESPONSE_TIMEOUT, init_transactions, partitions_of, start_producer,
};
use crate::history::{
    Assignment, Derived, Ending, Fenced, OffsetCommit, Poll, ProducerKind, Transaction, Transforms,
    is_transformed,
};
use crate::poison::Unpoisoned;
use crate::record::RecordId;
use drave_client::{
    ClientError, HEARTBEAT_INTERVAL, Member, MemberState, Producer, TransactionManager,
};

/// `session.timeout.ms`: the lowest that Kafka accepts by default.
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
/// Time limit for leaving the group.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Consumer group of the members.
pub(super) fn group(topic: &str) -> String {
    format!("{topic}-transformers")
}

/// How a member stopped.
enum End {
    /// The member leaves the group.
    Leaves,
    /// The member crashed without leaving the group, so the coordinator must detect the failure.
    Crashed,
    /// The member pauses before it continues with these records.
    Pauses(Vec<Poll>, Duration),
}

/// Runs one member after the other until the scenario stops.
pub(super) async fn transform(
    task: ProducerTask,
    number: u32,
    mut stop: watch::Receiver<bool>,
) -> ProducerHistory {
    let task = Arc::new(task);
    let id = format!("{}-{number}", group(&task.topic));
    let mut picker = ActionPicker::new(number);
    let mut produced = ProducerHistory::default();
    let mut paused = JoinSet::new();
    let mut fenced: Option<u32> = None;
    while !*stop.borrow() {
        let started = tokio::select! {
            started = Transformer::start(&task, &id) => started,
            _ = stop.changed() => break,
        };
        if let Ok(mut member) = started {
            if let Some(producer) = fenced.replace(member.kind.producer) {
                let at_us = member.began_us;
                produced.transforms.fenced.push(Fenced { producer, at_us });
            }
            match member.run(&mut picker, &mut stop).await {
                End::Leaves => member.leave(&mut produced).await,
                End::Crashed => member.end(&mut produced, "crashed"),
                End::Pauses(polls, pause) => {
                    paused.spawn(async move {
                        let mut produced = ProducerHistory::default();
                        let ended = member.transact(polls, Action::Pauses(pause)).await;
                        let error = ended.err().unwrap_or_else(|| "stopped".to_owned());
                        member.end(&mut produced, &error);
                        produced
                    });
                }
            }
        }
        sleep(PAUSE).await;
    }
    while let Some(Ok(member)) = paused.join_next().await {
        produced.append(member);
    }
    // Ends a transaction that was left open, which would block consumers until its timeout.
    init_transactions(&task.cluster, &id).await.ok();
    produced
}

/// A member of the group, and a producer with a transactional id.
struct Transformer {
    task: Arc<ProducerTask>,
    kind: ProducerKind,
    /// When the member's producer was initialised, which fenced the previous producer.
    began_us: u64,
    manager: TransactionManager,
    producer: Producer,
    member: Member,
    recorded: Arc<Mutex<RecordedWrites>>,
    /// Number of records sent.
    sequence: u64,
    transactions: Vec<Transaction>,
    transforms: Transforms,
}

impl Transformer {
    async fn start(task: &Arc<ProducerTask>, id: &str) -> Result<Transformer, ClientError> {
        let manager = init_transactions(&task.cluster, id).await?;
        let began_us = task.clock.now_us();
        let kind = task.next_producer();
        let recorded = RecordedWrites::new(task.partitions);
        let producer = start_producer(task, kind, &recorded, &manager).await?;
        let topics = [task.topic.clone()];
        let member = Member::new(&task.cluster, &group(&task.topic), &topics);
        Ok(Transformer {
            task: task.clone(),
            kind,
            began_us,
            manager,
            producer,
            member: member.with_session_timeout(SESSION_TIMEOUT),
            recorded,
            sequence: 0,
            transactions: Vec::new(),
            transforms: Transforms::default(),
        })
    }

    /// Joins the group again after each rebalance, and processes the assigned partitions.
    async fn run(&mut self, picker: &mut ActionPicker, stop: &mut watch::Receiver<bool>) -> End {
        let mut begun = false;
        while !*stop.borrow() {
            let joined = tokio::select! {
                joined = self.join() => joined,
                _ = stop.changed() => break,
            };
            let Ok(partitions) = joined else { break };
            if !std::mem::replace(&mut begun, true) {
                picker.begin();
            }
            if let Some(end) = self.process(&partitions, picker, stop).await {
                return end;
            }
        }
        End::Leaves
    }

    async fn join(&mut self) -> Result<Vec<i32>, ClientError> {
        let mut assigned = self.member.join().await?;
        let partitions = assigned.remove(&self.task.topic).unwrap_or_default();
        self.transforms.assignments.push(Assignment {
            member: self.kind.producer,
            generation: self.member.committer().generation,
            partitions: partitions.iter().map(|it| *it as u32).collect(),
            joined_us: self.task.clock.now_us(),
        });
        Ok(partitions)
    }

    /// Processes the partitions until a rebalance (`None`), or until this member stops.
    async fn process(
        &mut self,
        partitions: &[i32],
        picker: &mut ActionPicker,
        stop: &watch::Receiver<bool>,
    ) -> Option<End> {
        let mut heartbeat = Instant::now() + HEARTBEAT_INTERVAL;
        let mut source: Option<Source> = None;
        while !*stop.borrow() {
            if Instant::now() >= heartbeat {
                heartbeat = Instant::now() + HEARTBEAT_INTERVAL;
                match self.member.heartbeat().await {
                    Ok(MemberState::Stable) => {}
                    Ok(MemberState::Rebalancing) => return None,
                    Err(_) => return Some(End::Leaves),
                }
            }
            let current = match &mut source {
                Some(source) => source,
                None => match Source::start(&self.task, partitions).await {
                    Ok(started) => source.insert(started),
                    Err(_) => continue,
                },
            };
            let polls = current.poll(&self.task, self.kind.producer).await;
            if polls.is_empty() {
                // The consumer may have stopped after an error.
                source = source.filter(|source| !source.failed);
                continue;
            }
            let action = picker.next();
            if let Action::Pauses(pause) = action {
                return Some(End::Pauses(self.own(polls), pause));
            }
            let polls = self.own(polls);
            match self.transact(polls, action).await {
                Ok(()) if action == Action::Aborts => source = None,
                Ok(()) if action == Action::Leaves => return Some(End::Leaves),
                Ok(()) => {}
                Err(_) if action == Action::Crashes => return Some(End::Crashed),
                Err(_) => return Some(End::Leaves),
            }
        }
        Some(End::Leaves)
    }

    /// Adds this member's identity to the polls.
    fn own(&self, mut polls: Vec<Poll>) -> Vec<Poll> {
        let generation = self.member.committer().generation;
        for poll in &mut polls {
            (poll.member, poll.generation) = (self.kind.producer, generation);
        }
        polls
    }

    /// Sends the derived records, and commits the offsets of the polled records. An error leaves
    /// the transaction open.
    async fn transact(&mut self, mut polls: Vec<Poll>, action: Action) -> Result<(), String> {
        let text = |error: ClientError| error.to_string();
        let task = self.task.clone();
        let number = (task.counters.next_transaction).fetch_add(1, Ordering::Relaxed);
        polls.iter_mut().for_each(|poll| poll.transaction = number);
        let offsets = polls.iter().map(|it| (it.partition as i32, it.next_offset));
        let offsets: BTreeMap<i32, i64> = offsets.collect_tree();
        let polled = polls.iter().flat_map(|poll| {
            let records = poll.seen.iter().map(|seen| (poll.partition, seen));
            let transformed = |id: &RecordId| is_transformed(*id);
            records.filter(move |(_, seen)| seen.record.as_ref().is_ok_and(transformed))
        });
        let polled: Vec<(u32, i64)> = polled.map(|(from, seen)| (from, seen.offset)).collect();
        self.transforms.polls.append(&mut polls);
        self.transactions.push(Transaction {
            number,
            producer: self.kind.producer,
            ending: Ending::Aborted,
        });
        let partitions = partitions_of(&task, number);
        if !polled.is_empty() {
            let added = self
                .manager
                .add_partitions(&task.topic, &partitions, RESPONSE_TIMEOUT);
            added.await.map_err(text)?;
        }
        let (first, second) = polled.split_at(polled.len() / 2);
        self.derive(number, first, &partitions).await?;
        // Half of the crashes happen here, and the rest after the offsets were sent.
        match action {
            Action::Crashes if number.is_multiple_of(2) => return Err("crashed".to_owned()),
            Action::Pauses(pause) => sleep(pause).await,
            _ => {}
        }
        self.derive(number, second, &partitions).await?;
        flush(&self.producer).await?;
        self.commit_offsets(number, &offsets).await.map_err(text)?;
        match action {
            Action::Crashes => Err("crashed".to_owned()),
            Action::Aborts => self.manager.end(false, END_TIMEOUT).await.map_err(text),
            _ => self.commit().await.map_err(text),
        }
    }

    /// Sends one derived record for each polled record, given by partition and offset.
    async fn derive(
        &mut self,
        transaction: u32,
        polled: &[(u32, i64)],
        partitions: &[i32],
    ) -> Result<(), String> {
        for (partition, offset) in polled {
            let id = RecordId::new(self.kind.producer, self.sequence);
            self.sequence += 1;
            let to = partitions[id.sequence as usize % partitions.len()] as u32;
            let (partition, offset) = (*partition, *offset);
            self.transforms.derived.push(Derived {
                id,
                partition,
                offset,
            });
            while !send_record(
                &self.task,
                &self.recorded,
                &self.producer,
                id,
                to,
                Some(transaction),
            )? {
                sleep(TICK).await;
            }
        }
        Ok(())
    }

    /// Adds the offsets to the transaction.
    async fn commit_offsets(
        &mut self,
        number: u32,
        offsets: &BTreeMap<i32, i64>,
    ) -> Result<(), ClientError> {
        let topic = &self.task.topic;
        let (group, by) = (group(topic), self.member.committer());
        let sent_us = self.task.clock.now_us();
        let added = (self.manager).commit_offsets(&group, &by, topic, offsets, END_TIMEOUT);
        added.await?;
        self.transforms.commits.push(OffsetCommit {
            transaction: number,
            generation: by.generation,
            sent_us,
            committed_us: None,
        });
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), ClientError> {
        let asked_us = self.task.clock.now_us();
        let transaction = self
            .transactions
            .last_mut()
            .expect("a transaction has begun");
        transaction.ending = Ending::Unknown { asked_us };
        self.manager.end(true, END_TIMEOUT).await?;
        transaction.ending = Ending::Committed { asked_us };
        let commit = self
            .transforms
            .commits
            .last_mut()
            .expect("the transaction has offsets");
        let now_us = self.task.clock.now_us();
        commit.committed_us = Some(now_us);
        let last_us = &self.task.counters.last_transform_us;
        last_us.fetch_max(now_us, Ordering::Relaxed);
        Ok(())
    }

    /// Stops this member and leaves the group.
    async fn leave(self, produced: &mut ProducerHistory) {
        let member = self.finish(produced, "stopped");
        // If the request fails, the session expires after its timeout.
        tokio::time::timeout(LEAVE_TIMEOUT, member.leave())
            .await
            .ok();
    }

    /// Stops this member without leaving the group.
    fn end(self, produced: &mut ProducerHistory, error: &str) {
        drop(self.finish(produced, error));
    }

    fn finish(mut self, produced: &mut ProducerHistory, error: &str) -> Member {
        self.recorded.lock().unpoisoned().repeated = self.producer.retries();
        drop(self.producer);
        produced.add(self.kind, &self.recorded, error, self.task.clock.now_us());
        produced.transactions.append(&mut self.transactions);
        produced.transforms.append(self.transforms);
        self.member
    }
}
