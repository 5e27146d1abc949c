//! Every broker enforces a revoked permission, even if it has not received the change yet.

use std::io::Write;
use std::time::Duration;

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{CreateAclsRequest, CreateTopicsRequest, DeleteAclsRequest};

use crate::authorization::{PASSWORD, authenticate, upsertion};
use crate::cluster::kafka::{code, eventually, text, topic_name};
use crate::cluster::{Cluster, signal};
use crate::steps::StartBrokers;

/// Kafka's codes for an ACL that allows creating any topic.
const TOPIC: i8 = 2;
const LITERAL: i8 = 3;
const CREATE: i8 = 5;
const ALLOW: i8 = 3;

fn creation(topic: &str) -> CreateTopicsRequest {
    let topic = CreatableTopic::default()
        .with_name(topic_name(topic))
        .with_num_partitions(1)
        .with_replication_factor(1);
    CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(20_000)
}

#[test]
fn a_paused_broker_does_not_honor_a_revoked_permission() {
    let mut password = tempfile::NamedTempFile::new().unwrap();
    password.write_all(PASSWORD.as_bytes()).unwrap();
    let file = format!("--sasl-admin-password-file={}", password.path().display());
    let flags = ["--listener-security-protocol=SASL_PLAINTEXT", &file];
    let mut cluster = Cluster::prepared(3, &flags);
    cluster.start_brokers(1..=3);
    let admin = |id| {
        let address = cluster.address(id);
        eventually("an admin to authenticate", || {
            authenticate(&address, "admin").ok()
        })
    };
    eventually("alice to have a password", || {
        let made = admin(1).call(0, &upsertion("alice")).ok()?;
        (made.results[0].error_code == code::NONE).then_some(())
    });
    let right = AclCreation::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text("*"))
        .with_resource_pattern_type(LITERAL)
        .with_principal(text("User:alice"))
        .with_host(text("*"))
        .with_operation(CREATE)
        .with_permission_type(ALLOW);
    let given = CreateAclsRequest::default().with_creations(vec![right]);
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(TOPIC)
        .with_resource_name_filter(None)
        .with_host_filter(None)
        .with_pattern_type_filter(LITERAL)
        .with_principal_filter(Some(text("User:alice")))
        .with_operation(CREATE)
        .with_permission_type(ALLOW);
    let taken = DeleteAclsRequest::default().with_filters(vec![filter]);
    // Pause each broker in turn, so that the controller is included.
    for round in 0..6 {
        let asleep = round % 3 + 1;
        let mut other = admin(asleep % 3 + 1);
        eventually("the right to be given", || {
            let made = other.call(3, &given).ok()?;
            (made.results[0].error_code == code::NONE).then_some(())
        });
        let mut alice = eventually("alice to authenticate", || {
            authenticate(&cluster.address(asleep), "alice").ok()
        });
        eventually("alice to create a topic", || {
            let made = alice.call(5, &creation(&format!("before-{round}"))).ok()?;
            matches!(
                made.topics[0].error_code,
                code::NONE | code::TOPIC_ALREADY_EXISTS
            )
            .then_some(())
        });

        let pid = cluster.node(asleep).pid();
        signal("STOP", pid);
        eventually("the right to be taken away", || {
            let gone = other.call(3, &taken).ok()?;
            (gone.filter_results[0].matching_acls.len() == 1).then_some(())
        });
        let request = creation(&format!("after-{round}"));
        let sent = alice.send(5, &request).unwrap();
        std::thread::sleep(Duration::from_millis(50));
        signal("CONT", pid);
        let response = alice.receive::<CreateTopicsRequest>(5, sent).unwrap();
        let error = response.topics[0].error_code;
        assert_ne!(error, code::NONE, "round {round}");
    }
}
