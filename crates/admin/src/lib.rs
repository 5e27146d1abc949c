//! Inspects and operates a cluster over Kafka's protocol, for the command line and the console.

pub mod inspect;
pub mod operate;
pub mod verify;
