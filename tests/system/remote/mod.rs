//! Tiered storage, backup and restore on `file://`, from the view of clients and operators.

mod bucket;
mod carried;
mod faults;
mod fixture;
mod history;
mod holds;
pub(crate) mod levels;
mod maintenance;
mod operations;
mod point;
mod reads;
mod recovery;
mod replicas;
mod restore;
mod restore_choice;
mod restore_gaps;
mod restore_topic;
mod retention;
mod schemas;
mod settings;
mod tools;
mod topic;

const DAY_MS: i64 = 86_400_000;
/// A transaction timeout that outlasts any test.
const TRANSACTION_TIMEOUT_MS: i32 = 900_000;
