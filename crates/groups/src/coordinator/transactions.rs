//! Reads and stores the state of transactional ids for `drave_broker::transactions`.

use drave_base::limits::TRANSACTION_BYTES_MAX;
use kafka_protocol::ResponseError;

use super::Coordinator;
use crate::command::{GroupCommand, StoreTransaction};
use crate::machine::Outcome;
use crate::transactions::TransactionRecord;
use crate::transactions::stored::StoredTransactions;

impl Coordinator {
    /// Reads the records of all transactional ids. They may be stale unless
    /// [`Coordinator::confirm_leadership`] has succeeded.
    pub fn read_transactions<T>(
        &self,
        read: impl FnOnce(&StoredTransactions) -> T,
    ) -> Result<T, ResponseError> {
        drop(self.serving()?);
        Ok(read(&self.state().transactions))
    }

    /// Stores a record that was derived from the stored one. Returns CONCURRENT_TRANSACTIONS if the
    /// stored record has changed since. `bytes_max` is the budget of all transactional ids.
    pub async fn store_transaction(
        &self,
        id: &str,
        record: TransactionRecord,
        bytes_max: usize,
    ) -> Result<(), ResponseError> {
        self.check_voters()?;
        if !self.has_capacity_for(id, &record, bytes_max) {
            return Err(self.refuse_full(id, ResponseError::PolicyViolation));
        }
        let _admitted = self.commit_gate.admit(record.state).await;
        let store = StoreTransaction {
            transactional_id: id.to_owned(),
            record,
        };
        match self.propose(GroupCommand::StoreTransaction(store)).await? {
            Outcome::Done => Ok(()),
            _ => Err(ResponseError::ConcurrentTransactions),
        }
    }

    fn has_capacity_for(&self, id: &str, record: &TransactionRecord, bytes_max: usize) -> bool {
        let state = self.state();
        id.len() + record.participants.bytes() <= TRANSACTION_BYTES_MAX
            && (state.transactions).has_capacity(id, record, bytes_max)
    }

    /// Returns the groups in which a producer has pending offsets. Scans all groups, and is meant
    /// for transaction markers that an operator writes.
    pub fn groups_in_transaction(&self, producer_id: i64) -> Result<Vec<String>, ResponseError> {
        drop(self.serving()?);
        let state = self.state();
        let groups = state
            .groups
            .iter()
            .filter(|(_, it)| it.pending.has_producer(producer_id));
        Ok(groups.map(|(id, _)| id.clone()).collect())
    }

    /// The coordinator's Raft replica.
    pub fn replica(&self) -> &drave_raft::Replica {
        &self.group
    }

    /// Kafka's coordinator epoch, which increases with each leader.
    pub fn epoch(&self) -> Result<i32, ResponseError> {
        let term = self.group.ready_term().ok_or_else(|| self.not_serving())?;
        Ok(i32::try_from(term).unwrap_or(i32::MAX))
    }
}
