//! Clusters under load lose no acknowledged record while brokers are killed, stopped, paused and
//! isolated. These tests run one at a time.

mod ageing;
mod chaos;
mod degraded;
mod durability;
mod librdkafka;
mod soak;

use drave_test_support::{self as cluster, lock_machine};
