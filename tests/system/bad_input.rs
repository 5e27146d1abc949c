//! Malformed, oversized, truncated and unknown requests. The broker responds or disconnects as
//! Kafka does, stays up, uses bounded memory, and continues to serve its other connections.
//!
//! The expected reactions are those of Kafka 4.3, against which this test can run
//! (`DRAVE_TEST_BOOTSTRAP`).

use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, DescribeConfigsRequest, DescribeGroupsRequest,
    GroupId, MetadataRequest, OffsetFetchRequest,
};
use kafka_protocol::protocol::Decodable;

use crate::cluster::batch::{self, Batch};
use crate::cluster::kafka::{self, Kafka, code, eventually, text};
use crate::cluster::latency::report_at_most;
use crate::cluster::wire::{Wire, frame};
use crate::cluster::{Cluster, Shared, Target};

/// Reaction of a broker to some bytes.
#[derive(Debug, PartialEq, Clone, Copy)]
enum Reaction {
    /// The broker closes the connection without a response.
    Closes,
    /// The broker responds and keeps the connection.
    Responds,
    /// The broker waits for more bytes.
    Waits,
}
use Reaction::{Closes, Responds, Waits};

/// This cluster's memory is measured, so no other test may use it.
static VICTIM: Shared = Shared::new();

/// Limit on a broker's memory growth over all malformed requests.
const GROWTH_BYTES_MAX: u64 = 96 << 20;

/// Less than the 10 s after which the broker disconnects a client with an incomplete request.
const BEFORE_DISCONNECT: Duration = Duration::from_secs(8);

/// Sends bytes on a new connection. `expected` only selects how long to wait for a reaction.
fn observe(address: &str, bytes: &[u8], expected: Reaction) -> (Reaction, Option<Bytes>) {
    let mut wire = Wire::connect(address).expect("the broker accepts");
    let timeout = match expected {
        Waits => Duration::from_millis(700),
        Responds | Closes => BEFORE_DISCONNECT,
    };
    wire.set_timeout(timeout).expect("a time-out");
    wire.send_bytes(bytes).ok(); // the broker may disconnect first
    match wire.read_frame() {
        Ok(Some(frame)) => (Responds, Some(frame)),
        Ok(None) => (Closes, None),
        Err(_) => (Waits, None),
    }
}

/// Prefixes the payload with its length.
fn framed(payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as i32).to_be_bytes(), payload].concat()
}

/// A request whose body is `before`, followed by an array count of 2^31 - 1.
fn huge_count(api: ApiKey, version: i16, before: &[u8]) -> Vec<u8> {
    frame(
        api as i16,
        version,
        1,
        &[before, &[0x7f, 0xff, 0xff, 0xff]].concat(),
    )
}

/// Like `huge_count`, with the count as an unsigned varint for flexible versions.
fn huge_compact_count(api: ApiKey, version: i16, before: &[u8]) -> Vec<u8> {
    frame(
        api as i16,
        version,
        1,
        &[before, &[0xff, 0xff, 0xff, 0xff, 0x07]].concat(),
    )
}

#[rustfmt::skip] // one case per line
fn cases() -> Vec<(&'static str, Reaction, Vec<u8>)> {
    let metadata = ApiKey::Metadata as i16;
    vec![
        ("a length of 2 GiB", Closes, i32::MAX.to_be_bytes().to_vec()),
        ("a length above socket.request.max.bytes", Closes, 104_857_601i32.to_be_bytes().to_vec()),
        ("a length within it and nothing more", Waits, 104_857_600i32.to_be_bytes().to_vec()),
        ("a length of -1", Closes, (-1i32).to_be_bytes().to_vec()),
        ("a length of -2 GiB", Closes, i32::MIN.to_be_bytes().to_vec()),
        ("a length of 0", Closes, vec![0; 4]),
        ("a frame of 3 bytes", Closes, framed(&[0, 3, 0])),
        ("a header that ends in the client id", Closes, framed(&[0, 3, 0, 1, 0, 0, 0, 1, 0, 50, b'x'])),
        ("half a frame", Waits, frame(metadata, 1, 1, &[0; 4])[..9].to_vec()),
        ("an HTTP request", Closes, b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec()),
        ("a TLS greeting", Closes, vec![0x16, 0x03, 0x01, 0x02, 0x00, 0x01, 0x00, 0x01, 0xfc, 0x03, 0x03, 0x10]),
        ("an unknown API key", Closes, frame(9_999, 0, 1, &[])),
        ("a negative API key", Closes, frame(-1, 0, 1, &[])),
        ("an unknown version", Closes, frame(metadata, 99, 1, &[0; 4])),
        ("a negative version", Closes, frame(metadata, -1, 1, &[0; 4])),
        ("a Produce version older than record batches", Closes, frame(0, 2, 1, &[0; 10])),
        ("an API between brokers", Closes, frame(ApiKey::Vote as i16, 0, 1, &[0; 16])),
        ("an empty body", Closes, frame(metadata, 1, 1, &[])),
        ("a body that ends early", Closes, frame(metadata, 1, 1, &[0, 0, 0, 1, 0, 9, b'x'])),
        ("bytes after the body", Responds, frame(metadata, 1, 1, &[0, 0, 0, 0, 1, 2, 3, 4])),
        ("a negative count", Closes, frame(ApiKey::DeleteTopics as i16, 1, 1, &[0xff, 0xff, 0xff, 0xfe, 0, 0, 0, 0])),
        ("a count that is null where it can't be", Closes, frame(ApiKey::DeleteTopics as i16, 1, 1, &[0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0])),
        ("a name that is null where it can't be", Closes, frame(ApiKey::Metadata as i16, 1, 1, &[0, 0, 0, 1, 0xff, 0xff])),
        ("2^31 topics in Metadata", Closes, huge_count(ApiKey::Metadata, 1, &[])),
        ("2^31 topics in Metadata 12", Closes, huge_compact_count(ApiKey::Metadata, 12, &[])),
        ("2^31 topics in Produce", Closes, huge_count(ApiKey::Produce, 3, &[0xff, 0xff, 0, 1, 0, 0, 1, 0])),
        ("2^31 topics in Produce 9", Closes, huge_compact_count(ApiKey::Produce, 9, &[0, 0, 1, 0, 0, 1, 0])),
        ("2^31 partitions in Produce", Closes, huge_count(ApiKey::Produce, 3, &[0xff, 0xff, 0, 1, 0, 0, 1, 0, 0, 0, 0, 1, 0, 1, b't'])),
        ("2 GiB of records in Produce", Closes, huge_count(ApiKey::Produce, 3, &[0xff, 0xff, 0, 1, 0, 0, 1, 0, 0, 0, 0, 1, 0, 1, b't', 0, 0, 0, 1, 0, 0, 0, 0])),
        ("2^31 topics in Fetch", Closes, huge_count(ApiKey::Fetch, 4, &[0xff, 0xff, 0xff, 0xff, 0, 0, 0, 9, 0, 0, 0, 1, 0, 0, 1, 0, 0])),
        ("2^31 topics in Fetch 12", Closes, huge_compact_count(ApiKey::Fetch, 12, &[0xff, 0xff, 0xff, 0xff, 0, 0, 0, 9, 0, 0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff])),
        ("2^31 topics in ListOffsets", Closes, huge_count(ApiKey::ListOffsets, 1, &[0xff, 0xff, 0xff, 0xff])),
        ("2^31 topics in CreateTopics", Closes, huge_count(ApiKey::CreateTopics, 2, &[])),
        ("2^31 topics in CreateTopics 7", Closes, huge_compact_count(ApiKey::CreateTopics, 7, &[])),
        ("2^31 assignments in CreateTopics", Closes, huge_count(ApiKey::CreateTopics, 2, &[0, 0, 0, 1, 0, 1, b't', 0, 0, 0, 1, 0, 1])),
        ("2^31 topics in DeleteTopics", Closes, huge_count(ApiKey::DeleteTopics, 1, &[])),
        ("2^31 topics in CreatePartitions", Closes, huge_count(ApiKey::CreatePartitions, 0, &[])),
        ("2^31 resources in DescribeConfigs", Closes, huge_count(ApiKey::DescribeConfigs, 1, &[])),
        ("2^31 resources in IncrementalAlterConfigs", Closes, huge_count(ApiKey::IncrementalAlterConfigs, 0, &[])),
        ("2^31 topics in OffsetForLeaderEpoch", Closes, huge_count(ApiKey::OffsetForLeaderEpoch, 2, &[])),
        ("2^31 topics in OffsetCommit", Closes, huge_count(ApiKey::OffsetCommit, 2, &[0, 1, b'g', 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0])),
        ("2^31 topics in OffsetFetch", Closes, huge_count(ApiKey::OffsetFetch, 1, &[0, 1, b'g'])),
        ("2^31 groups in OffsetFetch 8", Closes, huge_compact_count(ApiKey::OffsetFetch, 8, &[])),
        ("2^31 keys in FindCoordinator 4", Closes, huge_compact_count(ApiKey::FindCoordinator, 4, &[0])),
        ("2^31 protocols in JoinGroup", Closes, huge_count(ApiKey::JoinGroup, 0, &[0, 1, b'g', 0, 0, 1, 0, 0, 0, 0, 8, b'c', b'o', b'n', b's', b'u', b'm', b'e', b'r'])),
        ("2^31 assignments in SyncGroup", Closes, huge_count(ApiKey::SyncGroup, 0, &[0, 1, b'g', 0, 0, 0, 1, 0, 0])),
        ("2^31 topics in DescribeLogDirs", Closes, huge_count(ApiKey::DescribeLogDirs, 1, &[])),
        ("2^31 topics in DescribeTopicPartitions", Closes, huge_compact_count(ApiKey::DescribeTopicPartitions, 0, &[])),
        ("2^31 tagged fields", Closes, huge_compact_count(ApiKey::Metadata, 12, &[1, 0, 0])),
        ("a varint without an end", Closes, frame(metadata, 12, 1, &[0xff; 12])),
        ("a cut varint", Closes, frame(metadata, 12, 1, &[0x80])),
    ]
}

#[test]
fn malformed_requests_are_handled_as_in_kafka_and_do_not_affect_the_broker() {
    let target = VICTIM.target();
    let address = target.address();
    let topic = format!("bystander-{}", batch::now_ms());
    let kafka = target.kafka();
    kafka.create(&topic, 1, &[]);
    let (producer, epoch) = kafka.producer_id().expect("a producer id");
    let mut bystander = kafka.leader(&topic, 0).expect("a leader");
    let before = resident(target);

    let mut wrong = Vec::new();
    for (sequence, (what, expected, bytes)) in (0..).zip(cases()) {
        let (does, _) = observe(&address, &bytes, expected);
        if does != expected {
            wrong.push(format!("{what}: {does:?} where Kafka {expected:?}"));
        }
        let batch = Batch::of(&[("k", what)]).by(producer, epoch, sequence);
        // The leader may change, but no broker may close the bystander's connection.
        let error = eventually("the leader to respond", || {
            let error = kafka::produce(&mut bystander, &topic, 0, batch.encode())
                .unwrap_or_else(|error| panic!("after {what}: {error}"))
                .error_code;
            if error == code::NOT_LEADER_OR_FOLLOWER {
                bystander = kafka.leader(&topic, 0).ok()?;
                return None;
            }
            Some(error)
        });
        assert_eq!(error, code::NONE, "after {what}");
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
    assert_eq!(
        kafka.read_all(&topic, 0).len(),
        cases().len(),
        "the bystander's records are all there"
    );
    assert_no_growth(target, &before);
}

#[test]
fn the_broker_survives_requests_of_random_bytes() {
    let target = VICTIM.target();
    let address = target.address();
    let before = resident(target);
    let seed = 0x5eed_u64;
    let mut random = Random(seed);
    let keys: Vec<i16> = (0..92)
        .filter(|key| ApiKey::try_from(*key).is_ok())
        .collect();
    // Use only client APIs: ControlledShutdown and similar APIs would change the state of a Kafka
    // broker.
    for round in 0..1_500 {
        let key = keys[random.below(keys.len())];
        let version = random.below(14) as i16;
        let mut body: Vec<u8> = (0..random.below(200)).map(|_| random.byte()).collect();
        // Plausible values get further in the decoders than random bytes.
        for byte in &mut body {
            if random.below(3) > 0 {
                *byte = [0, 0, 0, 1, 2, 3, 0x7f, 0xff][random.below(8)];
            }
        }
        let Ok(mut wire) = Wire::connect(&address) else {
            panic!("round {round} of seed {seed:#x}: the broker accepts no connection");
        };
        wire.send_bytes(&frame(key, version, 1, &body)).ok();
        if round % 10 == 0 {
            wire.set_timeout(Duration::from_millis(100))
                .expect("a time-out");
            wire.read_frame().ok();
        }
    }
    let metadata = target
        .kafka()
        .metadata(&[])
        .expect("the broker still responds");
    assert!(!metadata.brokers.is_empty());
    assert_no_growth(target, &before);
}

#[test]
fn an_unsupported_api_versions_request_gets_unsupported_version_in_a_v0_response() {
    let target = VICTIM.target();
    let kafka = target.kafka();
    let address = target.address();
    let (does, reply) = observe(
        &address,
        &frame(ApiKey::ApiVersions as i16, 99, 77, &[1, 2, 3]),
        Responds,
    );
    assert_eq!(does, Responds);
    let mut reply = reply.expect("a reply");
    assert_eq!(
        reply.split_to(4).as_ref(),
        77i32.to_be_bytes(),
        "correlation id, and a header of version 0"
    );
    let response = ApiVersionsResponse::decode(&mut reply, 0).expect("a body of version 0");
    assert_eq!(response.error_code, code::UNSUPPORTED_VERSION);
    let keys: Vec<_> = response.api_keys.iter().map(|api| api.api_key).collect();
    assert_eq!(keys, [ApiKey::ApiVersions as i16]);

    let nameless = kafka
        .any(3, &ApiVersionsRequest::default())
        .expect("a reply");
    assert_eq!(
        nameless.error_code,
        code::INVALID_REQUEST,
        "a client without a name"
    );
    let named = ApiVersionsRequest::default()
        .with_client_software_name(kafka::text("drave-tests"))
        .with_client_software_version(kafka::text("1"));
    let versions = kafka.any(3, &named).expect("a reply");
    assert_eq!(versions.error_code, code::NONE);
    let produce = versions
        .api_keys
        .iter()
        .find(|api| api.api_key == 0)
        .expect("Produce");
    assert_eq!(
        produce.min_version, 0,
        "with more, librdkafka sends gzip, snappy and lz4 uncompressed"
    );
}

#[test]
fn connections_with_incomplete_frames_do_not_exhaust_memory() {
    let target = VICTIM.target();
    if target.is_external() {
        return; // Kafka allocates the full size and crashes
    }
    let address = target.address();
    let before = resident(target);
    // Each connection announces 100 MB. Allocating these frames up front would take 10 GB.
    let idle: Vec<_> = (0..100)
        .map(|_| {
            let mut wire = Wire::connect(&address).expect("the broker accepts");
            wire.send_bytes(&104_000_000i32.to_be_bytes())
                .expect("sent");
            wire.send_bytes(&[0; 16]).expect("sent");
            wire
        })
        .collect();
    let kafka = Kafka::new(&address);
    kafka
        .any(1, &MetadataRequest::default().with_topics(None))
        .expect("the broker still responds");
    assert_no_growth(target, &before);
    drop(idle);
}

#[test]
fn incomplete_frames_do_not_block_other_requests_and_time_out() {
    if std::env::var_os("DRAVE_TEST_BOOTSTRAP").is_some() {
        return; // needs drave's settings
    }
    let flags = [
        "--socket-request-max-bytes=8388608",
        "--request-bytes-in-flight-max=16777216",
    ];
    let cluster = Cluster::start_with(1, &flags);
    let kafka = cluster.kafka();
    kafka.create("bystander", 1, &[]);
    let mut bystander = kafka.leader("bystander", 0).expect("a leader");
    let records = Batch::of(&[("k", &"v".repeat(500_000))]).encode();
    // The connections together announce 100 times `request_bytes_in_flight_max`.
    let mut slow: Vec<_> = (0..200)
        .map(|_| {
            let mut wire = Wire::connect(&cluster.address(1)).expect("the broker accepts");
            let begin = [&8_000_000i32.to_be_bytes()[..], &[0; 20_000]].concat();
            wire.send_bytes(&begin).expect("sent");
            wire
        })
        .collect();
    let begun = Instant::now();
    for _ in 0..5 {
        let response = kafka::produce(&mut bystander, "bystander", 0, records.clone());
        assert_eq!(response.expect("a response").error_code, code::NONE);
    }
    let took = begun.elapsed();
    assert!(took < BEFORE_DISCONNECT, "{took:?}");
    report_at_most(
        "producing beside slow clients",
        took,
        Duration::from_secs(5),
    );
    for wire in &mut slow {
        wire.set_timeout(Duration::from_secs(20))
            .expect("a time-out");
        assert!(
            matches!(wire.read_frame(), Ok(None)),
            "a client that sends no more is closed"
        );
    }
}

/// Kafka repeats some of these results for each occurrence of the name in the request.
#[test]
fn a_name_that_is_repeated_in_a_request_is_returned_once() {
    const TIMES: usize = 2_000;
    let kafka = crate::cluster::shared().kafka();
    let topic = format!("repeated-{}", batch::now_ms());
    kafka.create(&topic, 3, &[]);
    let metadata = kafka.metadata(&[&topic[..]; TIMES]).expect("a response");
    assert_eq!(metadata.topics.len(), 1);

    let resource = DescribeConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(text(&topic))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource; TIMES]);
    assert_eq!(kafka.any(4, &request).expect("a response").results.len(), 1);

    let groups = vec![GroupId(text("nobody")); TIMES];
    let request = DescribeGroupsRequest::default().with_groups(groups);
    assert_eq!(kafka.any(5, &request).expect("a response").groups.len(), 1);

    let group = OffsetFetchRequestGroup::default()
        .with_group_id(GroupId(text("nobody")))
        .with_topics(None);
    let request = OffsetFetchRequest::default().with_groups(vec![group; TIMES]);
    assert_eq!(kafka.any(8, &request).expect("a response").groups.len(), 1);
}

#[test]
fn connections_per_ip_address_are_limited() {
    if std::env::var_os("DRAVE_TEST_BOOTSTRAP").is_some() {
        return; // needs drave's settings
    }
    let cluster = Cluster::start_with(1, &["--max-connections-per-ip=20"]);
    let metadata = MetadataRequest::default().with_topics(None);
    let connect = || {
        let mut wire = Wire::connect(&cluster.address(1)).expect("the system accepts");
        wire.call(1, &metadata).map(|_| wire)
    };
    // The connections that waited for the broker to start may still count towards the limit.
    let held: Vec<_> = (0..40).map_while(|_| connect().ok()).collect();
    assert!(
        (10..=20).contains(&held.len()),
        "{} connections",
        held.len()
    );
    drop(held);
    eventually("a connection to be accepted", || connect().ok());
}

/// Resident memory of each broker in bytes; empty for an external cluster.
fn resident(target: &Target) -> Vec<u64> {
    match target {
        Target::Own(cluster) => ids(cluster)
            .map(|id| cluster.node(id).resident_bytes())
            .collect(),
        Target::External(_) => Vec::new(),
    }
}

fn ids(cluster: &Cluster) -> impl Iterator<Item = i32> {
    1..=cluster.bootstrap().split(',').count() as i32
}

/// Checks that the brokers run, grew by at most [`GROWTH_BYTES_MAX`], and logged no panic.
fn assert_no_growth(target: &Target, before: &[u64]) {
    let Target::Own(cluster) = target else { return };
    for (id, (before, after)) in ids(cluster).zip(before.iter().zip(resident(target))) {
        let growth = after.saturating_sub(*before);
        assert!(
            growth <= GROWTH_BYTES_MAX,
            "broker {id} grew by {} MiB",
            growth >> 20
        );
        let log = std::fs::read_to_string(cluster.node(id).log()).expect("the broker's log");
        assert!(!log.contains("panicked at"), "broker {id} panicked");
    }
}

/// A deterministic xorshift generator.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn below(&mut self, bound: usize) -> usize {
        (self.next() % bound as u64) as usize
    }

    fn byte(&mut self) -> u8 {
        self.next() as u8
    }
}

#[test]
fn the_log_names_a_kerberos_token_without_a_handshake() {
    let cluster = Cluster::prepared(1, &[]).start_all();
    let mut socket = std::net::TcpStream::connect(cluster.address(1)).unwrap();
    let token = b"\0\0\0\x0f\x60\x82\x02\x5e\x06\x09\x2a\x86\x48\x86\xf7\x12\x01\x02\x02";
    std::io::Write::write_all(&mut socket, token).unwrap();
    eventually("a warning", || {
        let log = std::fs::read_to_string(cluster.node(1).log()).unwrap();
        log.find("Kerberos (GSSAPI) token without SaslHandshake")
    });
}
