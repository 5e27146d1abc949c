//! Produces 10,000 records and reads them back, partition by partition.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use rskafka::chrono::DateTime;
use rskafka::client::Client;
use rskafka::client::partition::{Compression, PartitionClient, UnknownTopicHandling};
use rskafka::record::Record;

const RECORDS: usize = 10_000;

pub(crate) fn record(key: &str, value: &str) -> Record {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .expect("a time");
    Record {
        key: Some(key.into()),
        value: Some(value.into()),
        headers: BTreeMap::new(),
        timestamp: DateTime::from_timestamp_millis(now.as_millis() as i64).expect("a time"),
    }
}

fn sent(seq: usize) -> (String, String) {
    let padding = "drave ".repeat(seq * 31 % 40);
    (format!("k{}", seq % 97), format!("{seq}:{padding}"))
}

fn compression(name: &str) -> Compression {
    match name {
        "none" => Compression::NoCompression,
        "gzip" => Compression::Gzip,
        "snappy" => Compression::Snappy,
        "lz4" => Compression::Lz4,
        "zstd" => Compression::Zstd,
        _ => panic!("unknown compression {name}"),
    }
}

/// Distributes the records round-robin over the partitions.
pub(crate) async fn run(client: &Client, topic: &str, codec: &str, partitions: i32) {
    let controller = client.controller_client().expect("a controller");
    let created = controller.create_topic(topic, partitions, 3, 10_000).await;
    created.expect("a new topic");
    for partition in 0..partitions {
        let client = client.partition_client(topic, partition, UnknownTopicHandling::Retry);
        let client = client.await.expect("a partition");
        let seqs: Vec<_> = (partition as usize..RECORDS)
            .step_by(partitions as usize)
            .collect();
        for part in seqs.chunks(500) {
            let records = part.iter().map(|seq| {
                let (key, value) = sent(*seq);
                record(&key, &value)
            });
            let offsets = client.produce(records.collect(), compression(codec)).await;
            assert_eq!(offsets.expect("offsets").len(), part.len());
        }
        read_back(&client, &seqs).await;
    }
}

async fn read_back(client: &PartitionClient, seqs: &[usize]) {
    let mut next = 0;
    while next < seqs.len() {
        let fetched = client.fetch_records(next as i64, 1..1_000_000, 1_000).await;
        let (records, _) = fetched.expect("records");
        for found in records {
            let (key, value) = sent(seqs[next]);
            assert_eq!(
                found.offset, next as i64,
                "a record is missing or comes twice"
            );
            assert_eq!(found.record.key, Some(key.into_bytes()));
            assert_eq!(found.record.value, Some(value.into_bytes()));
            next += 1;
        }
    }
}
