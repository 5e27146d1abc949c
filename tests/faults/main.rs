//! Clusters under load lose no acknowledged record while brokers are killed, stopped, paused and
//! isolated.

mod ageing;
mod chaos;
mod degraded;
mod durability;
mod librdkafka;
mod soak;

use drave_test_support as cluster;
