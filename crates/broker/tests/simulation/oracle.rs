//! The oracle: records the clients' requests and responses, and checks what clients and replicas
//! read:
//!
//! - An acknowledged record appears once, at its offset. An abandoned record appears at most once,
//!   and a refused record never. The records of a producer keep their order.
//! - A transaction is atomic across its partitions and its group's offset. Its outcome matches the
//!   response that its client received.
//! - A `read_committed` consumer gets every committed record once and in order, and no other
//!   record, even while surrounding transactions are open.
//! - Group members copy every record that they have read, once and in order.
//! - A share group delivers every committed record until a member accepts it, and never afterwards.
//! - A compacted log keeps the latest record of each key, and no older record reappears.

use std::collections::{BTreeMap, BTreeSet};

use tracing::info;

use super::cluster::{COPIES, LEDGER, PLACES, STATE, TopicPartition};
use super::copiers::COPIERS;
use super::group_history::GroupHistory;
use super::history::{
    History, ReadRecord, RecordId, TransactionNumber, TransactionOutcome, Written,
};
use super::retention::AgeingLog;
use super::share_consumers::{SHARED, ShareHistory};

#[derive(Default)]
pub(crate) struct Oracle {
    pub(crate) history: History,
    /// The history of each consumer group.
    pub(crate) groups: BTreeMap<&'static str, GroupHistory>,
    /// The records that the share group has accepted.
    pub(crate) shared: ShareHistory,
    /// The records written to the topics with deletions.
    pub(crate) ageing: BTreeMap<TopicPartition, AgeingLog>,
    /// The records that consumers read during the writes, and their next offsets.
    consumed: BTreeMap<TopicPartition, (Vec<ReadRecord>, i64)>,
    /// The records of the final read.
    pub(crate) left: BTreeMap<TopicPartition, Vec<ReadRecord>>,
    /// The final offsets of the groups.
    pub(crate) offsets: BTreeMap<String, i64>,
    /// The offsets of the copying group, by partition.
    copied: BTreeMap<i32, i64>,
    pub(crate) is_all_read: bool,
    /// The start time of each client's latest completed operation.
    progress_ms: BTreeMap<usize, u64>,
    violation: Option<String>,
}

impl Oracle {
    pub(crate) fn violated(&mut self, what: String) {
        info!(target: "simulation", what, "VIOLATION");
        self.violation.get_or_insert(what);
    }

    pub(crate) fn violation(&self) -> Option<&str> {
        self.violation.as_deref()
    }

    /// Records that a client has completed an operation that began at `begun_ms`.
    pub(crate) fn progressed(&mut self, driver: usize, begun_ms: u64) {
        self.progress_ms.insert(driver, begun_ms);
    }

    /// Returns which of the first `count` clients have completed no operation begun after `ms`.
    pub(crate) fn without_progress(&self, count: usize, ms: u64) -> Vec<usize> {
        let has_progressed =
            |driver: &usize| self.progress_ms.get(driver).is_some_and(|at| *at > ms);
        (0..count)
            .filter(|driver| !has_progressed(driver))
            .collect()
    }

    /// Records the acknowledgement of records, starting at `offset`.
    pub(crate) fn acknowledged(&mut self, ids: &[RecordId], offset: Option<i64>) {
        info!(target: "simulation", ?ids, offset, "acknowledged");
        for (at, id) in ids.iter().enumerate() {
            let written = self.history.writes.get_mut(id).expect("a sent record");
            written.is_acknowledged = true;
            written.offset = offset
                .filter(|offset| *offset >= 0)
                .map(|offset| offset + at as i64);
        }
    }

    /// Records that a consumer has read these records, and continues at `next_offset`.
    pub(crate) fn consumed(
        &mut self,
        place: TopicPartition,
        records: Vec<ReadRecord>,
        next_offset: i64,
        stable_offset: i64,
    ) {
        if next_offset > stable_offset {
            self.violated(format!(
                "a consumer of {place:?} got records up to {next_offset}, but only those before {stable_offset} are \
                 stable"
            ));
        }
        let (all, next) = self.consumed.entry(place).or_default();
        all.extend(records);
        *next = next_offset;
    }

    /// Checks the final committed offset of a ledger partition.
    pub(crate) fn left_by_group(&mut self, group: &'static str, partition: i32, offset: i64) {
        let known = self.groups.entry(group).or_default();
        if let Err(what) = known.check_left(partition, offset) {
            self.violated(format!("{group}, in the end: {what}"));
        }
        if group == COPIERS {
            self.copied.insert(partition, offset);
        }
    }

    /// Checks the final state. `logs` has the committed records of the uncompacted logs, according
    /// to their markers.
    pub(crate) fn final_check(&mut self, logs: &BTreeMap<TopicPartition, Vec<ReadRecord>>) {
        let checked = self.check(logs);
        if let Err(violation) = checked {
            self.violated(violation);
        }
    }

    /// Checks only the records and transactions of uncompacted logs, as a consumer has read them.
    pub(crate) fn check_records(&mut self, logs: BTreeMap<TopicPartition, Vec<ReadRecord>>) {
        self.left = logs;
        let checked = (self.left.iter()).try_for_each(|(place, log)| self.check_log(*place, log));
        if let Err(violation) = checked.and_then(|()| self.committed()) {
            self.violated(violation);
        }
    }

    fn check(&self, logs: &BTreeMap<TopicPartition, Vec<ReadRecord>>) -> Result<(), String> {
        for (place, log) in logs {
            self.check_log(*place, log)?;
        }
        self.check_copies()?;
        self.shared.check_left(&logs[&SHARED])?;
        let committed = self.committed()?;
        for place in PLACES.iter().filter(|(topic, _)| *topic == STATE) {
            self.check_compacted(*place, &committed)?;
        }
        for (group, offset) in &self.offsets {
            let of_group = |number: &&TransactionNumber| {
                self.history.transactions[*number].group.as_ref() == Some(group)
            };
            let expected = committed
                .iter()
                .rfind(of_group)
                .map_or(-1, |last| *last as i64);
            if *offset != expected {
                return Err(format!(
                    "{group} has offset {offset}, but its last transaction has committed {expected}"
                ));
            }
        }
        Ok(())
    }

    fn written(&self, place: TopicPartition, read: &ReadRecord) -> Result<&Written, String> {
        let written = &self.history.writes[&read.id];
        let is_same = written.place == place
            && written.key == read.key
            && written.is_tombstone == read.is_tombstone
            && written.offset.is_none_or(|offset| offset == read.offset);
        if is_same {
            Ok(written)
        } else {
            Err(format!(
                "{place:?} has {read:?}, which was written as {written:?}"
            ))
        }
    }

    /// Checks an uncompacted log: consumers read the right records, and no non-transactional record
    /// is missing.
    fn check_log(&self, place: TopicPartition, log: &[ReadRecord]) -> Result<(), String> {
        let left = &self.left[&place];
        if left != log {
            let differs = left.iter().zip(log).find(|(left, log)| left != log);
            return Err(format!(
                "a consumer gets other records of {place:?} than its markers say: {} instead of {}, first {differs:?}",
                left.len(),
                log.len()
            ));
        }
        let (mut found, mut last_by_sender) = (BTreeSet::new(), BTreeMap::new());
        for read in left {
            self.written(place, read)?;
            if !found.insert(read.id) {
                return Err(format!("{read:?} is in {place:?} twice"));
            }
            if self.history.refused.contains(&read.id) {
                return Err(format!("{read:?} was refused, but is in {place:?}"));
            }
            let sender = self.history.senders.get(&read.id);
            let last = sender.and_then(|sender| last_by_sender.insert(sender, read.id));
            if let Some(last) = last.filter(|last| *last > read.id) {
                return Err(format!("record {last} has overtaken {read:?} in {place:?}"));
            }
        }
        let mut writes = self.history.writes.iter();
        let lost = writes.find(|(id, written)| {
            let is_certain = written.is_acknowledged && written.transaction.is_none();
            written.place == place && is_certain && !found.contains(id)
        });
        if let Some((id, written)) = lost {
            return Err(format!(
                "record {id} was acknowledged and is lost: {written:?}"
            ));
        }
        if let Some((consumed, next)) = self.consumed.get(&place) {
            let before = left.iter().take_while(|read| read.offset < *next);
            let before: Vec<_> = before.collect();
            if !consumed.iter().eq(before.iter().copied()) {
                let differs = consumed.iter().zip(&before).find(|(got, is)| got != *is);
                return Err(format!(
                    "a consumer of {place:?} got {} records before offset {next}, of which {} are committed; first \
                     {differs:?}",
                    consumed.len(),
                    before.len()
                ));
            }
        }
        Ok(())
    }

    /// Checks that exactly the records before the committed offset were copied, once and in order.
    fn check_copies(&self) -> Result<(), String> {
        for (partition, end) in &self.copied {
            let place = (LEDGER, *partition);
            let read = self.left[&place].iter();
            let read = read.take_while(|read| read.offset < *end);
            let read: Vec<_> = read.map(|read| read.id).collect();
            let copies = self.left[&COPIES].iter().map(|copy| copy.id);
            let copies: Vec<_> = copies
                .filter(|id| self.history.writes[id].place == place)
                .collect();
            if read != copies {
                let differs = read.iter().zip(&copies).find(|(read, copy)| read != copy);
                return Err(format!(
                    "{} records of {place:?} before offset {end} were copied to {} records; first {differs:?}",
                    read.len(),
                    copies.len()
                ));
            }
        }
        Ok(())
    }

    /// Returns the committed transactions in order. Fails if a transaction is not atomic, or its
    /// outcome differs from its client's response.
    fn committed(&self) -> Result<Vec<TransactionNumber>, String> {
        let of_ledger = self.left.iter().filter(|((topic, _), _)| *topic == LEDGER);
        let visible: BTreeSet<RecordId> = of_ledger
            .flat_map(|(_, left)| left.iter().map(|read| read.id))
            .collect();
        // The number of records found and written, by transaction.
        let mut counts: BTreeMap<TransactionNumber, (usize, usize)> = BTreeMap::new();
        for (id, written) in &self.history.writes {
            if let (Some(number), LEDGER) = (written.transaction, written.place.0) {
                let (there, all) = counts.entry(number).or_default();
                *there += usize::from(visible.contains(id));
                *all += 1;
            }
        }
        for (number, (there, all)) in &counts {
            let fate = self.history.transactions[number].fate;
            let is_right = match fate {
                TransactionOutcome::Aborted => *there == 0,
                TransactionOutcome::Committed => there == all,
                TransactionOutcome::Unknown => *there == 0 || there == all,
            };
            if !is_right {
                return Err(format!(
                    "{there} of {all} records of transaction {number} are there, whose fate is {fate:?}"
                ));
            }
        }
        let mut committed: Vec<TransactionNumber> = Vec::new();
        for read in &self.left[&PLACES[0]] {
            let number = self.history.writes[&read.id].transaction;
            let is_new = |number: &TransactionNumber| !committed.contains(number);
            committed.extend(number.filter(is_new));
        }
        Ok(committed)
    }

    fn check_compacted(
        &self,
        place: TopicPartition,
        committed: &[TransactionNumber],
    ) -> Result<(), String> {
        let is_committed = |written: &Written| {
            let number = written.transaction;
            number.is_none_or(|number| committed.contains(&number))
        };
        let (mut last, mut found) = (BTreeMap::new(), BTreeSet::new());
        for read in &self.left[&place] {
            let written = self.written(place, read)?;
            if !is_committed(written) || !found.insert(read.id) {
                return Err(format!(
                    "{place:?} has {read:?}, which is aborted or there twice: {written:?}"
                ));
            }
            last.insert(&read.key, read);
        }
        let mut newest: BTreeMap<_, (i64, &Written)> = BTreeMap::new();
        // Keys with a tombstone whose offset was never returned to the producer.
        let mut perhaps_deleted = BTreeSet::new();
        for written in self
            .history
            .writes
            .values()
            .filter(|written| written.place == place)
        {
            match written.offset {
                Some(offset) if is_committed(written) => {
                    let newest = newest.entry(&written.key).or_insert((offset, written));
                    if offset > newest.0 {
                        *newest = (offset, written);
                    }
                }
                None if written.is_tombstone => {
                    perhaps_deleted.insert(&written.key);
                }
                _ => {}
            }
        }
        for (key, (offset, written)) in newest {
            let is_right = match last.get(key) {
                Some(read) => read.offset >= offset,
                None => written.is_tombstone || perhaps_deleted.contains(key),
            };
            if !is_right {
                return Err(format!(
                    "the newest record of {key:?} in {place:?} is {written:?}, but {:?} is left",
                    last.get(key)
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn acknowledged_count(&self) -> usize {
        let writes = self.history.writes.values();
        writes.filter(|written| written.is_acknowledged).count()
    }

    pub(crate) fn copied_count(&self) -> usize {
        self.left.get(&COPIES).map_or(0, Vec::len)
    }

    /// Returns the number of transactions whose commit was confirmed to the client.
    pub(crate) fn committed_count(&self) -> usize {
        let transactions = self.history.transactions.values();
        transactions
            .filter(|it| it.fate == TransactionOutcome::Committed)
            .count()
    }
}
