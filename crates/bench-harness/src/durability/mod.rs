//! The durability benchmark, `drave bench durability`. It puts load on a cluster, injects and
//! repairs faults, and reads all data back. [`crate::checker`] then verifies the recorded history.
//!
//! Each [`Scenario`] injects its faults through a `driver`, and the `observer` confirms them. The
//! cluster is a [`Deployment`], or consists of new drave or Apache Kafka processes (`brokers`) with
//! simulated networks, disks and clocks. [`Ageing`] has its own load and checker. [`Periods`]
//! repeats a scenario on one cluster for a given time.
//!
//! The clients record what they write and read: `producers`, `transactions`,
//! `transformers` (consume-transform-produce), `share_consumers` and `consumers`. `admins` contend
//! for topics, and `committers` for committed offsets.

mod activity;
mod admins;
mod ageing;
mod attempt;
mod brokers;
mod bulk;
mod clients;
mod clock;
mod committers;
mod consumers;
mod deployment;
mod driver;
mod failure;
mod final_reads;
mod flipped_bits;
mod implementation;
mod job_queue;
pub mod memory;
mod observer;
mod operation_client;
mod outcome;
mod periods;
mod ports;
mod producers;
mod progress;
mod runner;
mod scenario;
mod sentinels;
mod share_consumers;
mod testbed;
mod topics;
mod transactions;
mod transformers;
mod verb;
mod waiting;
mod wall_clock;

pub use ageing::Ageing;
pub use clients::Load;
pub use deployment::{Deployment, Faults, HealthCheck, Program, SyncProbe, SyncTotals, shell_word};
pub use failure::Failure;
pub use implementation::Implementation;
pub use outcome::ScenarioOutcome;
pub use periods::Periods;
pub use progress::Progress;
pub use runner::{LocalCluster, Runner};
pub use scenario::Scenario;
