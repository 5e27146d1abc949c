//! Handlers for idempotent producers and transactions.

pub(crate) mod begin_transaction;
pub(crate) mod describe_producers;
pub(crate) mod producer_ids;
pub(crate) mod producer_requests;
pub(crate) mod transaction_admin;
