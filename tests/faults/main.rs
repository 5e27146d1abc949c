//! Clusters under load lose no acknowledged record while brokers are killed, stopped, paused and
//! isolated.

mod degraded;
mod durability;
mod librdkafka;

use drave_test_support as cluster;
