//! Produces to and fetches from each broker directly, and checks that an offset never changes its
//! record.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use crate::cluster::batch::{self, Batch};
use crate::cluster::kafka::{Kafka, code, fetch_with_max_wait, produce_request};
use crate::cluster::wire::Wire;

pub(super) const TOPIC: &str = "orders";

#[derive(Default)]
pub(super) struct Oracle {
    /// Every record that a broker has acknowledged or served, by partition and offset.
    records: BTreeMap<(i32, i64), String>,
    sent: usize,
    pub(super) acknowledged: usize,
}

impl Oracle {
    pub(super) fn observe(&mut self, partition: i32, offset: i64, value: &[u8]) {
        let value = String::from_utf8_lossy(value).into_owned();
        let known = (self.records.entry((partition, offset))).or_insert_with(|| value.clone());
        assert_eq!(
            *known, value,
            "two records at offset {offset} of partition {partition}"
        );
    }

    /// Returns whether the broker at `address` has acknowledged a new record.
    pub(super) fn probe(&mut self, address: &str, partition: i32) -> io::Result<bool> {
        let mut wire = Wire::connect(address)?;
        wire.set_timeout(Duration::from_secs(1))?;
        let fetched = fetch_with_max_wait(&mut wire, TOPIC, partition, 0, 1 << 20, 0)?;
        for record in batch::records(fetched.records.as_deref().unwrap_or_default()) {
            self.observe(partition, record.offset, &record.value);
        }
        self.sent += 1;
        let value = format!("record {} to {address}", self.sent);
        let request = produce_request(TOPIC, partition, -1, Batch::of(&[("k", &value)]).encode());
        let response = wire.call(9, &request.with_timeout_ms(500))?;
        let response = &response.responses[0].partition_responses[0];
        if response.error_code == code::NONE {
            self.acknowledged += 1;
            self.observe(partition, response.base_offset, value.as_bytes());
        }
        Ok(response.error_code == code::NONE)
    }

    /// Checks that the cluster has every observed record of a partition.
    pub(super) fn check(&mut self, kafka: &Kafka, partition: i32) {
        let records = kafka.read_all(TOPIC, partition);
        for record in &records {
            self.observe(partition, record.offset, &record.value);
        }
        let beyond = (partition, records.len() as i64)..(partition + 1, 0);
        let lost: Vec<_> = self.records.range(beyond).collect();
        assert!(lost.is_empty(), "records are lost: {lost:?}");
    }
}
