//! Producers that fill the disk of a single broker, and check their records afterwards.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use kafka_protocol::messages::produce_request::PartitionProduceData;

use super::Cluster;
use super::batch::{self, Batch};
use super::corruption::noise;
use super::kafka::{self, code};
use super::wire::Wire;

/// Time limit for writes to resume after space was released.
pub const RESUME_LIMIT: Duration = Duration::from_secs(30);
/// Consecutive refusals after which a disk counts as full. The broker may first reclaim some space.
const REFUSALS_MIN: u32 = 25;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Upper bound on the bytes that any test writes to fill its disk.
const FILL_BYTES_MAX: u64 = 16 << 30;
const NOISE_BYTES: usize = 1 << 20;

/// The batches of a [`Filler`].
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Each request has one batch for each partition.
    pub partitions: i32,
    pub records: i64,
    pub value_bytes: usize,
    /// The key of a record is its offset modulo this.
    pub keys: i64,
}

impl Shape {
    /// Batches of 900 kB with distinct keys.
    pub const LARGE: Shape = Shape {
        partitions: 1,
        records: 9,
        value_bytes: 100_000,
        keys: i64::MAX,
    };
    /// Batches below 512 bytes, which the store keeps in its index.
    pub const SMALL: Shape = Shape {
        partitions: 50,
        records: 1,
        value_bytes: 380,
        keys: i64::MAX,
    };
}

/// The only producer of a topic.
pub struct Filler {
    pub topic: String,
    shape: Shape,
    /// End offset of each partition.
    ends: Vec<i64>,
    wire: Wire,
}

impl Filler {
    /// Creates the topic.
    pub fn create(
        cluster: &Cluster,
        topic: &str,
        shape: Shape,
        configs: &[(&str, &str)],
    ) -> Filler {
        cluster.kafka().create(topic, shape.partitions, configs);
        Filler {
            topic: topic.to_owned(),
            shape,
            ends: vec![0; shape.partitions as usize],
            wire: Wire::connect(&cluster.address(1)).expect("a connection"),
        }
    }

    /// Continues after a restart of the broker.
    pub fn reconnect(&mut self, cluster: &Cluster) {
        cluster.kafka().wait_leaders(&self.topic, self.ends.len());
        self.wire = Wire::connect(&cluster.address(1)).expect("a connection");
    }

    /// Bytes of the acknowledged values.
    pub fn bytes(&self) -> u64 {
        self.ends.iter().sum::<i64>() as u64 * self.shape.value_bytes as u64
    }

    fn record(&self, partition: i32, offset: i64) -> (Vec<u8>, Vec<u8>) {
        static NOISE: LazyLock<String> = LazyLock::new(|| noise(1, 2 * NOISE_BYTES));
        let start = (offset as usize * 7_919 + partition as usize * 104_729) % NOISE_BYTES;
        let value = &NOISE.as_bytes()[start..start + self.shape.value_bytes];
        (
            (offset % self.shape.keys).to_string().into_bytes(),
            value.to_vec(),
        )
    }

    /// Sends one request. Returns `false` if the broker refuses a batch for lack of space.
    pub fn try_write(&mut self) -> bool {
        let batches = (0..).zip(&self.ends).map(|(partition, end)| {
            let offsets = *end..end + self.shape.records;
            let records = offsets
                .map(|offset| self.record(partition, offset))
                .collect();
            PartitionProduceData::default()
                .with_index(partition)
                .with_records(Some(
                    Batch {
                        records,
                        ..Batch::of(&[])
                    }
                    .encode()
                    .into(),
                ))
        });
        let mut request = kafka::produce_request(&self.topic, 0, -1, Vec::new());
        request.timeout_ms = 30_000;
        request.topic_data[0].partition_data = batches.collect();
        let response = self.wire.call(9, &request).expect("the broker still runs");
        let mut is_accepted = true;
        for result in &response.responses[0].partition_responses {
            let end = &mut self.ends[result.index as usize];
            match result.error_code {
                code::NONE => {
                    assert_eq!(result.base_offset, *end, "{}", self.topic);
                    *end += self.shape.records;
                }
                code::KAFKA_STORAGE_ERROR => is_accepted = false,
                error => panic!("{}: error {error}, {:?}", self.topic, result.error_message),
            }
        }
        is_accepted
    }

    /// Writes at least `bytes` more. No refusal may last longer than [`RESUME_LIMIT`].
    pub fn write(&mut self, bytes: u64) {
        let (before, mut accepted_at) = (self.bytes(), Instant::now());
        while self.bytes() < before + bytes {
            if self.try_write() {
                accepted_at = Instant::now();
                continue;
            }
            assert!(
                accepted_at.elapsed() < RESUME_LIMIT,
                "{} has been refused for {RESUME_LIMIT:?}, after {} of {bytes} bytes",
                self.topic,
                self.bytes() - before
            );
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// Checks that the broker serves the newest record of every key, and that every served record
    /// matches what was written.
    pub fn check(&mut self) {
        for (partition, end) in (0..).zip(self.ends.clone()) {
            let (mut next, deadline) = (0, Instant::now() + Duration::from_secs(120));
            while next < end {
                let name = format!("{}-{partition} at offset {next} of {end}", self.topic);
                assert!(Instant::now() < deadline, "{name}: no records");
                let data = kafka::fetch(&mut self.wire, &self.topic, partition, next, 4 << 20);
                let data = data.expect("Fetch");
                assert_eq!(data.error_code, code::NONE, "{name}");
                for record in batch::records(data.records.as_deref().unwrap_or_default()) {
                    if record.offset < next {
                        continue;
                    }
                    let are_replaced = record.offset <= end.saturating_sub(self.shape.keys);
                    assert!(record.offset == next || are_replaced, "{name}: a gap");
                    next = record.offset + 1;
                    let expected = self.record(partition, record.offset);
                    assert!(
                        (record.key, record.value) == expected,
                        "{name}: other bytes"
                    );
                }
            }
        }
    }
}

/// Runs the fillers round-robin, each for its number of requests, until the disk is full.
pub fn fill(fillers: &mut [(&mut Filler, u32)]) {
    loop {
        for (filler, requests) in fillers.iter_mut() {
            for _ in 0..*requests {
                let is_accepted = (0..REFUSALS_MIN).any(|refusals| {
                    if refusals > 0 {
                        std::thread::sleep(RETRY_PAUSE);
                    }
                    filler.try_write()
                });
                if !is_accepted {
                    return;
                }
            }
            assert!(filler.bytes() < FILL_BYTES_MAX, "the disk does not fill up");
        }
    }
}

/// Fills the disk with two topics in the ratio `kept` to `deleted`, and deletes the second topic.
/// Half of that topic's space must become available to the first topic.
pub fn check_deletion_frees_space(cluster: &Cluster, kept: u32, deleted: u32) {
    let mut keeper = Filler::create(cluster, "kept", Shape::LARGE, &[]);
    let mut other = Filler::create(cluster, "deleted", Shape::LARGE, &[]);
    fill(&mut [(&mut keeper, kept), (&mut other, deleted)]);
    assert!(other.bytes() > 0, "the disk was full at once");
    cluster.kafka().delete(&other.topic);
    keeper.write(other.bytes() / 2);
    keeper.check();
}
