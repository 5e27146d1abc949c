//! One test case for each call of rskafka's controller and partition clients.

use std::fmt::Display;

use rskafka::client::Client;
use rskafka::client::error::Error;
use rskafka::client::partition::{Compression, OffsetAt, UnknownTopicHandling};

use crate::roundtrip::record;

const TIMEOUT_MS: i32 = 10_000;

/// Prints "CASE: OUTCOME" if the case is selected.
fn report<T: Display>(case: &str, wanted: &[String], seen: Result<T, Error>) {
    if !wanted.is_empty() && !wanted.iter().any(|each| each == case) {
        return;
    }
    let outcome = match seen {
        Ok(seen) => format!("ok {seen}"),
        Err(Error::ServerError { protocol_error, .. }) => format!("error {protocol_error:?}"),
        Err(error) => format!("error {error}"),
    };
    println!("{}", format!("{case}: {outcome}").trim_end());
}

pub(crate) async fn run(client: &Client, name: &str, wanted: &[String]) {
    let topic = format!("{name}-topic");
    let controller = client.controller_client().expect("a controller");
    let create = || controller.create_topic(&topic, 2, 3, TIMEOUT_MS);
    let done = |()| "";
    report("create-topics", wanted, create().await.map(done));
    report("create-topics-twice", wanted, create().await.map(done));

    let partition = client.partition_client(&topic, 0, UnknownTopicHandling::Retry);
    let partition = partition.await.expect("a partition");
    let listed = client.list_topics().await.map(|found| {
        let found = found.into_iter().find(|found| found.name == topic);
        found.map_or(0, |found| found.partitions.len())
    });
    report("list-topics", wanted, listed);

    let records = (0..10).map(|seq| record("k", &seq.to_string())).collect();
    let offsets = partition.produce(records, Compression::NoCompression).await;
    offsets.expect("offsets");
    let offsets = async {
        let first = partition.get_offset(OffsetAt::Earliest).await?;
        let last = partition.get_offset(OffsetAt::Latest).await?;
        Ok(format!("{first} {last}"))
    };
    report("list-offsets", wanted, offsets.await);
    let deleted = async {
        partition.delete_records(4, TIMEOUT_MS).await?;
        partition.get_offset(OffsetAt::Earliest).await
    };
    report("delete-records", wanted, deleted.await);

    let deleted = controller.delete_topic(&topic, TIMEOUT_MS).await;
    report("delete-topics", wanted, deleted.map(done));
}
