//! Collects the events of a history that prove a violation, and the faults around them.
//!
//! Each proof scans the history, which is affordable because only a few samples get one.

use std::collections::BTreeMap;

use super::describe;
use super::index::describe_record;
use super::sample::Subject;
use super::verdict::Event;
use crate::history::{
    Acknowledged, Client, Delivery, DeliveryAction, Ending, History, Outcome, Seen, Write,
};
use crate::record::RecordId;

/// A proof shows at most this many reads or deliveries of one record, and polls of one transaction.
const READS_MAX: usize = 3;
/// A proof shows at most this many faults.
const FAULTS_MAX: usize = 6;

/// The events of these subjects in order of time, between the faults around them.
pub(super) fn events(history: &History, subjects: &[Subject]) -> Vec<Event> {
    let mut proof = Collector {
        history,
        events: Vec::new(),
    };
    for subject in subjects {
        proof.add_subject(subject);
    }
    proof.add_faults();
    let mut events = proof.events;
    events.sort_by_key(|it| it.at_us.unwrap_or(u64::MAX));
    events
}

struct Collector<'a> {
    history: &'a History,
    events: Vec<Event>,
}

impl Collector<'_> {
    fn add_subject(&mut self, subject: &Subject) {
        match *subject {
            Subject::Record(id) => self.add_record(id),
            Subject::Offset { partition, offset } => self.add_offset(partition, offset),
            Subject::Position {
                consumer,
                partition,
                read,
            } => self.add_position(consumer, partition, read),
            Subject::Transaction(number) => self.add_transaction(number),
            Subject::Generation(generation) => self.add_generation(generation),
            Subject::Fencing(producer) => self.add_fencing(producer),
            Subject::Operation(ref operation) => {
                let client = Client::Caller(operation.client);
                let text = describe::operation(operation);
                self.add_response(operation.answered_us, client, 0, text);
            }
            Subject::Gap {
                partition,
                from_us,
                until_us,
            } => {
                let text = format!("partition {partition} stops acknowledging records");
                self.add_action(from_us, text);
                self.add_action(until_us, "the gap or its measurement ends".to_owned());
            }
        }
    }

    /// Subjects can share events.
    fn add(&mut self, event: Event) {
        if !self.events.contains(&event) {
            self.events.push(event);
        }
    }

    /// Adds an event without a broker's response.
    fn add_action(&mut self, at_us: u64, text: String) {
        self.add(Event {
            at_us: Some(at_us),
            text,
            broker: None,
            is_fault: false,
        });
    }

    fn add_response(&mut self, at_us: u64, client: Client, partition: u32, text: String) {
        self.add(Event {
            at_us: Some(at_us),
            text,
            broker: self.history.responder(client, partition, at_us),
            is_fault: false,
        });
    }

    fn add_record(&mut self, id: RecordId) {
        let history = self.history;
        let write = history.writes.iter().find(|it| it.id == id);
        if let Some(write) = write {
            self.add_write(write);
        }
        self.add_live_reads(id);
        self.add_polls(id);
        self.add_deliveries(id);
        if let Some(write) = write {
            self.add_final_reads(write);
        }
    }

    fn add_write(&mut self, write: &Write) {
        let record = describe_record(write.id);
        let partition = write.partition;
        let mut text = format!("{record} is sent to partition {partition}");
        if let Some(number) = write.transaction {
            text += &format!(" in transaction {number}");
            self.add_ending(number);
        }
        self.add_action(write.sent_us, text);
        match &write.outcome {
            Outcome::Acknowledged { offset } => {
                let place = offset.map_or(String::new(), |it| format!(" at offset {it}"));
                let text = format!("{record} is acknowledged{place}");
                let client = Client::Producer(write.id.producer);
                self.add_response(write.answered_us, client, partition, text);
            }
            Outcome::GivenUp { error } => {
                self.add_action(write.answered_us, format!("{record} fails: {error}"));
            }
        }
    }

    fn add_live_reads(&mut self, id: RecordId) {
        for live in &self.history.live {
            let reads = live.seen.iter().filter(|(_, seen)| seen.record == Ok(id));
            for (at_us, seen) in reads.take(READS_MAX) {
                self.add_read(live.consumer, live.partition, *at_us, seen);
            }
        }
    }

    fn add_read(&mut self, consumer: u32, partition: u32, at_us: u64, seen: &Seen) {
        let text = format!("consumer {consumer} reads {}", describe_seen(seen));
        self.add_response(at_us, Client::Consumer(consumer), partition, text);
    }

    fn add_polls(&mut self, id: RecordId) {
        let polls = self.history.transforms.polls.iter();
        let polls = polls.filter_map(|poll| {
            let seen = poll.seen.iter().find(|it| it.record == Ok(id))?;
            Some((poll, seen))
        });
        for (poll, seen) in polls.take(READS_MAX) {
            let text = format!(
                "member {} polls {} in transaction {}",
                poll.member,
                describe_seen(seen),
                poll.transaction
            );
            let client = Client::Member(poll.member);
            self.add_response(poll.polled_us, client, poll.partition, text);
        }
    }

    fn add_deliveries(&mut self, id: RecordId) {
        let deliveries = self.history.shares.deliveries.iter();
        let deliveries = deliveries.filter_map(|delivery| {
            let mut records = delivery.records.iter();
            Some((delivery, records.find(|it| it.seen.record == Ok(id))?))
        });
        for (delivery, record) in deliveries.take(READS_MAX) {
            let text = format!(
                "share consumer {} receives {} with delivery count {}",
                delivery.member,
                describe_seen(&record.seen),
                record.delivery_count
            );
            let client = Client::ShareConsumer(delivery.member);
            self.add_response(delivery.arrived_us, client, delivery.partition, text);
            self.add_acknowledgement(delivery, record.treatment);
        }
    }

    fn add_acknowledgement(&mut self, delivery: &Delivery, treatment: DeliveryAction) {
        let Some(acknowledgement) = &delivery.acknowledgement else {
            return;
        };
        let verb = match treatment {
            DeliveryAction::Accepted => "accepts",
            DeliveryAction::Released => "releases",
            DeliveryAction::Rejected => "rejects",
        };
        let result = match &acknowledgement.outcome {
            Acknowledged::Done => "confirmed",
            Acknowledged::Refused => "refused",
            Acknowledged::Unknown { error } => error,
        };
        let member = delivery.member;
        let text = format!("share consumer {member} {verb} the record: {result}");
        let client = Client::ShareConsumer(member);
        self.add_response(
            acknowledgement.answered_us,
            client,
            delivery.partition,
            text,
        );
    }

    /// Adds one event for all final reads with the same result.
    fn add_final_reads(&mut self, write: &Write) {
        let record = describe_record(write.id);
        let mut readers: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        let reads = self.history.finals.iter();
        for read in reads.filter(|it| it.partition == write.partition) {
            let Ok(log) = &read.seen else { continue };
            let found = log.iter().filter(|it| it.record == Ok(write.id));
            let offsets = Vec::from_iter(found.take(READS_MAX).map(|it| it.offset.to_string()));
            let result = if offsets.is_empty() {
                format!("{record} is missing")
            } else {
                format!("{record} is at offset {}", offsets.join(" and at offset "))
            };
            readers.entry(result).or_default().push(&read.from);
        }
        for (result, readers) in readers {
            self.add(Event {
                at_us: None,
                text: format!("{result} in the reads of {}", readers.join(", ")),
                broker: None,
                is_fault: false,
            });
        }
    }

    fn add_offset(&mut self, partition: u32, offset: i64) {
        let history = self.history;
        let outcome = Outcome::Acknowledged {
            offset: Some(offset),
        };
        let writes = history.writes.iter();
        let acknowledged = writes.filter(|it| it.partition == partition && it.outcome == outcome);
        let mut ids = Vec::from_iter(acknowledged.map(|it| it.id));
        for read in history.finals.iter().filter(|it| it.partition == partition) {
            let found = read.seen.iter().flatten().find(|it| it.offset == offset);
            ids.extend(found.and_then(|it| it.record.as_ref().ok()));
        }
        ids.sort_unstable();
        ids.dedup();
        for id in ids.into_iter().take(READS_MAX) {
            self.add_record(id);
        }
    }

    fn add_position(&mut self, consumer: u32, partition: u32, read: usize) {
        let mut reads = self.history.live.iter();
        let Some(live) = reads.find(|it| it.consumer == consumer && it.partition == partition)
        else {
            return;
        };
        for (at_us, seen) in live.seen.iter().take(read + 1).skip(read.saturating_sub(1)) {
            self.add_read(consumer, partition, *at_us, seen);
        }
    }

    fn add_transaction(&mut self, number: u32) {
        let transforms = &self.history.transforms;
        let polls = transforms
            .polls
            .iter()
            .filter(|it| it.transaction == number);
        for poll in polls.take(READS_MAX) {
            let text = format!(
                "member {} polls partition {} from offset {} to {} in transaction {number}",
                poll.member, poll.partition, poll.from_offset, poll.next_offset
            );
            let client = Client::Member(poll.member);
            self.add_response(poll.polled_us, client, poll.partition, text);
        }
        if let Some(commit) = transforms
            .commits
            .iter()
            .find(|it| it.transaction == number)
        {
            let text = format!(
                "the offsets of transaction {number} are sent in generation {}, and accepted",
                commit.generation
            );
            self.add_action(commit.sent_us, text);
        }
        self.add_ending(number);
    }

    /// An aborted transaction has no event, because the history lacks the time of its abort.
    fn add_ending(&mut self, number: u32) {
        let mut transactions = self.history.transactions.iter();
        let ending = transactions
            .find(|it| it.number == number)
            .map(|it| it.ending);
        let (asked_us, result) = match ending {
            Some(Ending::Committed { asked_us }) => (asked_us, "is confirmed"),
            Some(Ending::Unknown { asked_us }) => (asked_us, "gets no confirmation"),
            Some(Ending::Aborted) | None => return,
        };
        let text = format!("the commit of transaction {number} is requested, and {result}");
        self.add_action(asked_us, text);
    }

    fn add_generation(&mut self, generation: i32) {
        let assignments = self.history.transforms.assignments.iter();
        let assignments = assignments.filter(|it| it.generation == generation);
        for assignment in assignments.take(READS_MAX) {
            let text = format!(
                "member {} joins generation {generation} with the partitions {:?}",
                assignment.member, assignment.partitions
            );
            self.add_action(assignment.joined_us, text);
        }
    }

    fn add_fencing(&mut self, producer: u32) {
        let mut fenced = self.history.transforms.fenced.iter();
        if let Some(fenced) = fenced.find(|it| it.producer == producer) {
            let text = format!("the successor of producer {producer} is initialized");
            self.add_action(fenced.at_us, text);
        }
    }

    /// Adds the last fault before the events, those between them, and the first one after them,
    /// which can have destroyed what the events wrote.
    fn add_faults(&mut self) {
        let times = self.events.iter().filter_map(|it| it.at_us);
        let (Some(first_us), Some(last_us)) = (times.clone().min(), times.max()) else {
            return;
        };
        let faults = &self.history.faults;
        let earlier = faults.partition_point(|it| it.from_us <= first_us);
        let later = faults.partition_point(|it| it.from_us <= last_us);
        let around = (1..).zip(faults).take(later + 1);
        for (number, fault) in around.skip(earlier.saturating_sub(1)).take(FAULTS_MAX) {
            let begin = format!("fault {number} begins: {}", fault.name);
            let end = format!("fault {number} ends");
            for (at_us, text) in [(fault.from_us, begin), (fault.until_us, end)] {
                self.add(Event {
                    at_us: Some(at_us),
                    text,
                    broker: None,
                    is_fault: true,
                });
            }
        }
    }
}

fn describe_seen(seen: &Seen) -> String {
    let offset = seen.offset;
    match &seen.record {
        Ok(id) => format!("{} at offset {offset}", describe_record(*id)),
        Err(why) => format!("{why} at offset {offset}"),
    }
}
