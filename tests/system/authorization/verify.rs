//! The ACLs that `drave cluster verify` needs.

use bytes::Bytes;
use kafka_protocol::messages::DescribeLogDirsRequest;

use super::acls::*;
use super::start;
use crate::cluster::kafka::{code, eventually};

/// The tagged field of the command's requests.
const TAG: i32 = 7_289;
const INVALID_REQUEST: i16 = 42;
/// Requests the digest of offsets 0 to 9 of `orders-0`.
const SCAN: &[u8] = b"\x01\x06orders\x00\x01\x00\x14\x00";

#[test]
fn digests_need_describe_on_the_cluster_and_read_on_the_topic() {
    let (_own, address, mut admin) = start();
    eventually("a topic", || {
        (metadata(&mut admin, "orders") == 0).then_some(())
    });
    let mut operator = user(&mut admin, &address, "operator");
    let mut gets = |field: &'static [u8], expected: i16| {
        let mut request = DescribeLogDirsRequest::default();
        (request.unknown_tagged_fields).insert(TAG, Bytes::from_static(field));
        let response = eventually("the response", || {
            let response = operator.call(4, &request).unwrap();
            (response.error_code == expected).then_some(response)
        });
        let has_digest = response.unknown_tagged_fields.contains_key(&TAG);
        assert_eq!(has_digest, expected == code::NONE);
    };
    let describe = Acl("operator", DESCRIBE, (CLUSTER, "kafka-cluster"), "*", ALLOW);
    add(&mut admin, &describe);
    gets(SCAN, TOPIC_DENIED);
    add(
        &mut admin,
        &Acl("operator", READ, (TOPIC, "orders"), "*", ALLOW),
    );
    gets(SCAN, code::NONE);
    gets(&SCAN[..5], INVALID_REQUEST);
    remove(&mut admin, &describe);
    gets(SCAN, CLUSTER_DENIED);
}
