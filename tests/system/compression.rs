//! Topics whose batches the broker recompresses, read by librdkafka.

use std::io::Write;
use std::process::{Command, Stdio};

use crate::cluster::{self, batch};

/// `compression.type`, in the order of the numbers in a batch's attributes.
const TYPES: [&str; 5] = ["uncompressed", "gzip", "snappy", "lz4", "zstd"];

/// Runs kcat on partition 0 with this input, and returns what it prints.
fn kcat(topic: &str, arguments: &[&str], input: &str) -> String {
    let bootstrap = cluster::shared().bootstrap();
    let mut kcat = Command::new("timeout")
        .args(["60", "kcat", "-b", &bootstrap, "-t", topic, "-p", "0"])
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("kcat");
    let mut lines = kcat.stdin.take().expect("piped");
    lines.write_all(input.as_bytes()).expect("written");
    drop(lines);
    let output = kcat.wait_with_output().expect("kcat's end");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {errors}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn kcat_reads_batches_that_the_broker_recompressed() {
    let kafka = cluster::shared().kafka();
    // Some batches span several blocks with every codec.
    let line = |at: usize| format!("k{at}\t{at}:{}\n", "drave ".repeat(at * 31 % 40));
    let lines: String = (0..3_000).map(line).collect();
    for (number, stored) in (0..).zip(TYPES) {
        let topic = format!("stored-{stored}-{}", batch::now_ms());
        kafka.create(&topic, 1, &[("compression.type", stored)]);
        for sent in ["none", "gzip", "lz4"] {
            // Without idempotence, a retry after a leader change can duplicate a batch.
            let writing = ["-P", "-K", "\t", "-z", sent, "-Xenable.idempotence=true"];
            kcat(&topic, &writing, &lines);
        }
        let reading = ["-C", "-q", "-e", "-o", "beginning", "-f", "%k\t%s\n"];
        let read = kcat(&topic, &reading, "");
        assert!(read == lines.repeat(3), "{stored}: {} bytes", read.len());

        let mut next = 0;
        while next < 9_000 {
            let fetched = kafka.fetch(&topic, 0, next).records.unwrap_or_default();
            for (header, _) in batch::batches(&fetched) {
                assert_eq!(header.attributes & 7, number, "{stored} at {next}");
                next = header.base_offset + i64::from(header.last_offset_delta) + 1;
            }
        }
    }
}
