//! The durability benchmark, `drave bench durability`. It puts load on a cluster, injects and
//! repairs faults, and reads all data back. [`crate::checker`] then verifies the recorded history.
//!
//! Each [`Scenario`] injects its faults through a `driver`, and the `observer` confirms them. The
//! cluster is a [`Deployment`], or consists of new drave or Apache Kafka processes (`brokers`) with
//! simulated networks, disks and clocks. [`Ageing`] has its own load and checker.
//!
//! The clients record what they write and read: `producers`, `transactions`,
//! `transformers` (consume-transform-produce), `share_consumers` and `consumers`. `admins` contend
//! for topics, and `committers` for committed offsets.

mod admins;
mod ageing;
mod brokers;
mod bulk;
mod chaos;
mod clients;
mod clock;
mod committers;
mod consumers;
mod deployment;
mod driver;
mod final_reads;
mod flipped_bits;
mod implementation;
mod job_queue;
pub mod memory;
mod observer;
mod operation_client;
mod outcome;
mod ports;
mod producers;
mod progress;
mod runner;
mod scenario;
mod share_consumers;
mod testbed;
mod topics;
mod transactions;
mod transformers;
mod verb;
mod wall_clock;

pub use ageing::Ageing;
pub use chaos::{Application, Chaos, ChaosOutcome};
pub use clients::Load;
pub use deployment::{Deployment, Faults, HealthCheck, Program, shell_word};
pub use implementation::Implementation;
pub use outcome::ScenarioOutcome;
pub use progress::Progress;
pub use runner::{LocalCluster, Runner};
pub use scenario::Scenario;
