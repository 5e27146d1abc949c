//! Large records, quotas, and the limits on memory and on the number of consumers.

use std::io::Read;

use kafka_protocol::records::Compression;
use serde_json::json;

use super::start;
use crate::cluster::Cluster;
use crate::cluster::kafka::eventually;
use crate::cluster::ports::free_ports;
use crate::cluster::raw_batch::{RawBatch, RawRecord};
use crate::recover::write;
use crate::rest::{Http, assert_error, one};
use crate::security::succeeds;

#[test]
fn stalled_consumers_stay_within_the_budget_and_block_no_small_record() {
    let cluster = start(1, &["--memory-max-bytes=268435456"]);
    let (kafka, mut http) = (cluster.kafka(), Http::to(&cluster, 1));
    kafka.create("orders", 1, &[]);
    // The record exceeds a page and the buffers of a socket.
    let large = "x".repeat(12 << 20);
    let batch = RawBatch::of(&[RawRecord::of(&*large), RawRecord::of("small")]);
    assert_eq!(
        kafka
            .produce("orders", 0, batch.compressed(Compression::Zstd).encode())
            .error_code,
        0
    );
    let stalled = [(); 2].map(|()| Http::to(&cluster, 1).subscribe(""));
    let unsent = || cluster.node(1).metric("drave_rest_unsent_bytes") as usize;
    assert!((23 << 20..=32 << 20).contains(&unsent()), "{}", unsent());
    let mut waiting = Http::to(&cluster, 1).subscribe("");
    assert_eq!(waiting.event().unwrap().data, json!([]));
    drop(waiting);
    assert_eq!(http.page("from=1").0, json!(["small"]));
    http.written("orders", "string", &one("x".repeat(500_000)));
    drop(stalled);
    assert!(http.page("").0 == json!([large]));
    eventually("a free budget", || (unsent() == 0).then_some(()));
}

#[test]
fn streams_leave_half_of_the_connections_to_producers() {
    let flag = format!("--rest-listen=127.0.0.1:{}", free_ports(1)[0]);
    let cluster = Cluster::start_with_open_files(1, &[&flag, "--rest-consume-enable=true"], 512);
    cluster.kafka().create("orders", 1, &[]);
    let streams = [(); 16].map(|()| Http::to(&cluster, 1).subscribe(""));
    let mut http = Http::to(&cluster, 1);
    assert_error(
        http.get("/topics/orders/records"),
        503,
        "too many HTTP consumers",
    );
    // An EventSource would not reconnect after an error status.
    let mut refused = Http::to(&cluster, 1).request_events("");
    let ((status, length), mut text) = (refused.head().unwrap(), String::new());
    refused
        .socket
        .take(length as u64)
        .read_to_string(&mut text)
        .unwrap();
    assert!(
        status == 200 && text.contains("event: error\ndata: {\"error_code\":503"),
        "{text}"
    );
    assert_eq!(
        cluster.node(1).metric("drave_rest_refused_consumers_total"),
        2.0
    );
    http.written("orders", "json", &one(1));
    for mut stream in streams {
        assert_eq!(stream.streamed(), json!([1]));
    }
}

#[test]
fn a_consumer_past_its_quota_gets_no_records_until_the_quota_is_removed() {
    let cluster = start(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    write(&cluster.kafka(), "orders", 0, &"x".repeat(100_000));
    write(&cluster.kafka(), "orders", 0, "next");
    succeeds(&cluster.cli(1, "quota set client:drave-rest consumer_byte_rate=1000"));
    let mut http = Http::to(&cluster, 1);
    let mut stream = eventually("a throttled stream", || {
        http.fetch("");
        let mut stream = Http::to(&cluster, 1).subscribe("from=1");
        (stream.event().unwrap().data == json!([])).then_some(stream)
    });
    let refusal = eventually("a refusal", || {
        Some(http.fetch("")).filter(|it| it.0 != 200)
    });
    assert_error(refusal, 429, "consumer_byte_rate");
    succeeds(&cluster.cli(1, "quota delete client:drave-rest"));
    assert_eq!(stream.streamed(), json!(["next"]));
}

#[test]
fn parallel_streams_share_one_quota() {
    const QUOTA: usize = 50_000;
    let cluster = start(1, &[]);
    succeeds(&cluster.cli(
        1,
        &format!("quota set client:drave-rest consumer_byte_rate={QUOTA}"),
    ));
    cluster.kafka().create("orders", 1, &[]);
    let records = vec![json!({ "value": "x".repeat(200) }); 5_000];
    Http::to(&cluster, 1).written("orders", "string", &json!({ "records": records }));
    let begun = std::time::Instant::now();
    let streams = [(); 30]
        .map(|()| Http::to(&cluster, 1))
        .map(|it| it.request_events(""));
    let first_page = |mut stream: Http| {
        assert_eq!(stream.head().unwrap().0, 200);
        stream.event_text().len()
    };
    let bytes: usize = streams.into_iter().map(first_page).sum();
    // A window of 11 s has a burst of 10 to 11 s, and one more page.
    let windows = 1 + begun.elapsed().as_secs() as usize / 11;
    assert!(
        (QUOTA / 2..windows * 13 * QUOTA).contains(&bytes),
        "{bytes}"
    );
}
