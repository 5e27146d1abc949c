//! Inspects and operates a cluster over Kafka's protocol, for the command line and the console.
//!
//! [`inspect`] reads the cluster's state, [`operate`] changes it, and [`verify`] compares and
//! repairs the replicas of a partition. [`records`] prints fetched records and reads new ones.
//! [`balancer`] is the task that rebalances a cluster automatically. [`query`] sends the requests
//! that Kafka's protocol lacks.

pub mod balancer;
pub mod inspect;
mod limits;
pub mod operate;
pub mod query;
pub mod records;
pub mod verify;
