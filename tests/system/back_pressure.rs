//! Producers that are faster than the disk lose no record, no order and no connection.

use std::thread;

use drave_bench::durability::memory::{peak_bytes, peak_bytes_max};
use kafka_protocol::messages::{ApiVersionsRequest, ProduceRequest};

use crate::cluster::Cluster;
use crate::cluster::batch::{self, Batch};
use crate::cluster::kafka::{self, code};
use crate::cluster::wire::Wire;
use crate::faulty_disk::restart_with_faults;

const TOPIC: &str = "flooded";
const BUDGET_BYTES: u64 = 64 << 20;
const RECORD_BYTES: usize = 1_000_000;
/// Far longer than a commit, and shorter than the wait of the last batches.
const TIMEOUT_MS: i32 = 5_000;

#[derive(Clone, Copy)]
struct Flood {
    producers: usize,
    /// The batches of each producer.
    batches: usize,
    acks: i16,
    is_compressed: bool,
}

fn with_zstd(plain: &[u8]) -> Vec<u8> {
    let (header, records) = plain.split_at(61);
    let mut batch = [header, &zstd::encode_all(records, 1).unwrap()].concat();
    let length = batch.len() as i32 - 12;
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[22] |= 4;
    batch::seal(&mut batch);
    batch
}

impl Flood {
    /// Sends all batches before it reads any response, as librdkafka does.
    fn produce(self, address: &str, producer: usize) {
        let mut wire = Wire::connect(address).unwrap();
        wire.set_timeout(std::time::Duration::from_secs(120))
            .unwrap();
        let value = "v".repeat(RECORD_BYTES);
        let sent = Vec::from_iter((0..self.batches).map(|number| {
            let mut batch = Batch::of(&[(&format!("{producer} {number}"), &value)]).encode();
            if self.is_compressed {
                batch = with_zstd(&batch);
            }
            let request = kafka::produce_request(TOPIC, 0, self.acks, batch);
            let sent = wire.send(9, &request.with_timeout_ms(TIMEOUT_MS));
            sent.expect("an open connection")
        }));
        for id in sent.into_iter().filter(|_| self.acks != 0) {
            let response = wire.receive::<ProduceRequest>(9, id).expect("a response");
            let partition = &response.responses[0].partition_responses[0];
            assert_eq!(partition.error_code, code::NONE, "{partition:?}");
        }
        let last = wire.call(0, &ApiVersionsRequest::default());
        last.expect("an open connection");
    }

    fn check(self) {
        let mut cluster = Cluster::start_with(1, &[&format!("--memory-max-bytes={BUDGET_BYTES}")]);
        let disk = restart_with_faults(&mut cluster, 1);
        let (kafka, address) = (cluster.kafka(), &cluster.address(1));
        kafka.create(TOPIC, 1, &[("compression.type", "uncompressed")]);
        std::fs::write(&disk.slow, "").unwrap();
        thread::scope(|scope| {
            for producer in 0..self.producers {
                scope.spawn(move || self.produce(address, producer));
            }
        });
        std::fs::remove_file(&disk.slow).unwrap();
        kafka::eventually("all records to be committed", || {
            (kafka.end(TOPIC, 0) >= (self.producers * self.batches) as i64).then_some(())
        });
        let peak = peak_bytes(cluster.node(1).pid()).unwrap();
        assert!(peak <= peak_bytes_max(BUDGET_BYTES, 1), "{peak} bytes");
        let mut stored = vec![Vec::new(); self.producers];
        for record in kafka.read_all(TOPIC, 0) {
            let key = String::from_utf8(record.key).unwrap();
            let (producer, number) = key.split_once(' ').unwrap();
            stored[producer.parse::<usize>().unwrap()].push(number.parse::<usize>().unwrap());
        }
        assert_eq!(
            stored,
            vec![Vec::from_iter(0..self.batches); self.producers]
        );
    }
}

const ONE: Flood = Flood {
    producers: 1,
    batches: 120,
    acks: 0,
    is_compressed: false,
};

#[test]
fn a_producer_without_acks_is_slowed_down() {
    ONE.check();
}

#[test]
fn pipelining_producers_get_no_error() {
    Flood {
        producers: 4,
        batches: 30,
        acks: -1,
        ..ONE
    }
    .check();
}

#[test]
fn more_producers_than_the_memory_holds_wait_beyond_their_timeout() {
    Flood {
        producers: 150,
        batches: 1,
        acks: 1,
        ..ONE
    }
    .check();
}

#[test]
fn batches_that_grow_by_recompression_wait_for_memory() {
    Flood {
        is_compressed: true,
        ..ONE
    }
    .check();
}
