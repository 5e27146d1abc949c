//! What applications and their definitions rely on after they switch from Kafka.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use bytes::BufMut;
use kafka_protocol::messages::{ApiKey, MetadataRequest, OffsetCommitRequest};

use crate::cluster::Cluster;
use crate::cluster::batch::{self, Batch};
use crate::cluster::kafka::{self, code, eventually};
use crate::cluster::wire::Wire;
use crate::security::succeeds;
use crate::steps::StartBrokers;

fn wait_healthy(cluster: &Cluster) {
    eventually("a healthy cluster", || {
        cluster
            .cli(1, "cluster health")
            .status
            .success()
            .then_some(())
    });
}

fn string(text: &[u8]) -> Vec<u8> {
    [&(text.len() as i16).to_be_bytes(), text].concat()
}

fn send(wire: &mut Wire, (api, version): (ApiKey, i16), client_id: &[u8], body: &[u8]) {
    let header = [api as i16, version, 0, 7].map(i16::to_be_bytes).concat();
    let frame = [&header, &string(client_id), body].concat();
    wire.send_bytes(&[&(frame.len() as i32).to_be_bytes(), &frame[..]].concat())
        .unwrap();
}

#[test]
fn every_partition_has_a_leader_throughout_a_rolling_restart() {
    let mut cluster = Cluster::start();
    cluster.kafka().create("orders", 48, &[]);
    wait_healthy(&cluster);
    let is_done = std::sync::Arc::new(AtomicBool::new(false));
    let watchers = Vec::from_iter(cluster.addresses().into_iter().map(|address| {
        let (is_done, request) = (
            is_done.clone(),
            MetadataRequest::default().with_topics(None),
        );
        thread::spawn(move || {
            let mut responses = Vec::new();
            while !is_done.load(Ordering::Relaxed) {
                responses.extend(Wire::connect(&address).and_then(|mut it| it.call(12, &request)));
                thread::sleep(std::time::Duration::from_millis(10));
            }
            responses
        })
    }));
    for id in 1..=3 {
        assert!(cluster.node_mut(id).terminate().success());
        cluster.start_and_wait([id]);
        wait_healthy(&cluster);
    }
    is_done.store(true, Ordering::Relaxed);
    let mut leaders = std::collections::HashMap::new();
    for response in watchers.into_iter().flat_map(|it| it.join().unwrap()) {
        let is_listed = |id| response.brokers.iter().any(|it| it.node_id == id);
        assert!(
            is_listed(response.controller_id),
            "{:?}",
            response.controller_id
        );
        for topic in &response.topics {
            for it in &topic.partitions {
                assert!(
                    it.error_code == code::NONE && is_listed(it.leader_id),
                    "{it:?}"
                );
                let first = leaders.entry((topic.topic_id, it.partition_index, it.leader_epoch));
                assert!(*first.or_insert(it.leader_id) == it.leader_id || it.leader_epoch < 0);
            }
        }
    }
    assert!(leaders.len() > 2 * 48, "the leaders have changed");

    // Without a majority, clients see the outage.
    cluster.node_mut(2).kill();
    cluster.node_mut(3).kill();
    eventually("no leader and no controller", || {
        let response = cluster
            .kafka()
            .any(12, &MetadataRequest::default().with_topics(None))
            .ok()?;
        let mut partitions = response.topics.iter().flat_map(|it| &it.partitions);
        (partitions.all(|it| it.leader_id.0 < 0) && response.controller_id.0 < 0).then_some(())
    });
}

#[test]
fn log_append_time_never_decreases_and_is_the_acknowledged_time() {
    let cluster = Cluster::start_with(1, &[]);
    let kafka = &cluster.kafka();
    let configs = [
        ("message.timestamp.type", "LogAppendTime"),
        ("compression.type", "gzip"),
    ];
    kafka.create("events", 1, &configs);
    let produce = move |bytes, count| {
        let mut wire = kafka.leader("events", 0).unwrap();
        let batch = Batch::of(&[("k", &crate::cluster::corruption::noise(1, bytes))]).encode();
        Vec::from_iter((0..count).map(|_| {
            let response = kafka::produce(&mut wire, "events", 0, batch.clone()).unwrap();
            (response.base_offset, response.log_append_time_ms)
        }))
    };
    // Small batches overtake the large ones while those are compressed.
    let mut acknowledged = thread::scope(|scope| {
        let loads = [(900_000, 10), (1, 300)].map(|it| scope.spawn(move || produce(it.0, it.1)));
        loads.map(|it| it.join().unwrap()).concat()
    });
    acknowledged.sort_unstable();
    assert!(acknowledged.is_sorted_by_key(|it| it.1), "{acknowledged:?}");
    let mut stored = Vec::new();
    while stored.len() < acknowledged.len() {
        let records = kafka
            .fetch("events", 0, stored.len() as i64)
            .records
            .unwrap();
        stored.extend(
            batch::batches(&records)
                .iter()
                .map(|it| (it.0.base_offset, it.0.max_timestamp)),
        );
    }
    assert_eq!(stored, acknowledged);
}

#[test]
fn topics_with_two_replicas_are_named_without_changing_the_exit_status() {
    let cluster = Cluster::start_with(3, &["--default-replication-factor=2"]);
    cluster.kafka().create("payments", 1, &[]);
    succeeds(&cluster.cli(1, "topic create safe -r 3"));
    wait_healthy(&cluster);
    for command in ["cluster health", "cluster health --output json", "doctor"] {
        let printed = succeeds(&cluster.cli(1, command));
        assert!(
            printed.contains("either broker restarts: payments;"),
            "{printed}"
        );
    }
}

#[test]
fn old_commits_and_binary_text_are_accepted_and_refused_clients_are_named() {
    let cluster = Cluster::start_with(1, &[]);
    cluster.kafka().create("orders", 2, &[]);
    let mut wire = Wire::connect(&cluster.address(1)).unwrap();
    for version in [1, 2] {
        let mut body = [string(b"billing"), vec![0xff; 4], string(b"")].concat();
        // Version 2 has a retention time, and version 1 has a commit time for each partition.
        body.put_bytes(0xff, if version == 2 { 8 } else { 0 });
        body.put_i32(1);
        body.extend(string(b"orders"));
        body.put_i32(2);
        for partition in 0..2 {
            body.put_i32(partition);
            body.put_i64(i64::from(version) * 10 + i64::from(partition));
            body.put_bytes(0xff, if version == 1 { 8 } else { 0 });
            body.extend(string(b"\x08\x96\x01\xf0\x9f\x98"));
        }
        eventually("the commit", || {
            send(
                &mut wire,
                (ApiKey::OffsetCommit, version),
                b"caf\xe9",
                &body,
            );
            let response = wire
                .receive::<OffsetCommitRequest>(2, 7)
                .expect("a response");
            (response.topics[0]
                .partitions
                .iter()
                .all(|it| it.error_code == code::NONE))
            .then_some(())
        });
        let stored = succeeds(&cluster.cli(1, "group reset-offsets billing --export"));
        assert_eq!(
            stored,
            format!("orders,0,{version}0\norders,1,{version}1\n")
        );
    }
    send(&mut wire, (ApiKey::Produce, 2), b"legacy\n\"app", b"");
    assert_eq!(wire.read_frame().unwrap(), None);
    let series =
        r#"drave_unsupported_requests_total{api="Produce",version="2",client_id="legacy\"app"} 1"#;
    assert!(cluster.node(1).metrics().contains(series));
    let printed = succeeds(&cluster.cli(1, "doctor"));
    let is_finding =
        |it: &str| it.contains("client legacy\"app") && it.contains("version 2 of Produce");
    assert!(printed.lines().any(is_finding), "{printed}");
    eventually("the log line", || {
        std::fs::read_to_string(cluster.node(1).log())
            .unwrap()
            .find(r#"client_id="legacy"#)
    });
}

#[test]
fn limited_and_ignored_values_are_accepted_with_a_warning() {
    let cluster = Cluster::start_with(1, &[]);
    let configs = "-c max.message.bytes=104857600 -c unclean.leader.election.enable=true";
    for command in ["create", "alter"] {
        let output = cluster.cli(1, &format!("topic {command} orders {configs}"));
        succeeds(&output);
        let warnings = String::from_utf8(output.stderr).unwrap();
        assert!(
            warnings.contains("acts as 57671680") && warnings.contains("is ignored"),
            "{warnings}"
        );
    }
    assert!(succeeds(&cluster.cli(1, "topic config orders")).contains("104857600"));
    for (mib, expected) in [(2, code::NONE), (55, code::MESSAGE_TOO_LARGE)] {
        let batch = Batch::of(&[("k", &"v".repeat(mib << 20))]).encode();
        assert_eq!(
            cluster.kafka().produce("orders", 0, batch).error_code,
            expected
        );
    }
}
