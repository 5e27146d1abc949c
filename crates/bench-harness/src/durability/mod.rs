//! The durability benchmark, `drave bench durability`. It puts load on a cluster, injects and
//! repairs faults, and reads all data back. [`crate::checker`] then verifies the recorded history.
//!
//! Each [`Scenario`] runs on a new cluster of drave or Apache Kafka processes (`brokers`), with
//! simulated networks, disks and clocks where the scenario needs them. [`ExistingCluster`] tests a
//! running cluster into which the user injects faults. [`Ageing`] has its own load and checker.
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
mod existing_cluster;
mod implementation;
mod job_queue;
pub mod memory;
mod operation_client;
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
mod wall_clock;

pub use ageing::Ageing;
pub use chaos::{Application, Chaos, ChaosOutcome};
pub use clients::Load;
pub use existing_cluster::ExistingCluster;
pub use implementation::Implementation;
pub use progress::Progress;
pub use runner::{Runner, ScenarioOutcome};
pub use scenario::Scenario;
