//! The durability benchmark, `drave bench durability`: puts load on a cluster, injects faults,
//! repairs them and reads everything back. [`crate::judge`] then checks the recorded history.
//!
//! Each [`Scenario`] runs on a new cluster of `brokers`: processes of drave or Apache Kafka,
//! with simulated networks, disks and clocks where the scenario needs them. [`ExistingCluster`]
//! tests a running cluster whose faults the user injects. `producers`, `transactions`,
//! `transformers`, `sharers` and `consumers` record what they write and read; `admins` and `committers` contend for
//! topics and committed offsets. [`Ageing`] has its own load and checker.

mod admins;
mod ageing;
mod brokers;
mod caller;
mod chaos;
mod clients;
mod clock;
mod committers;
mod consumers;
mod existing_cluster;
mod implementation;
mod producers;
mod progress;
mod runner;
mod scenario;
mod sharers;
mod testbed;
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
