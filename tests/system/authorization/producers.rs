//! Kafka's test cases for idempotent and transactional producers that `rows.rs` does not cover.

use std::collections::BTreeSet;

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, DescribeTransactionsRequest, EndTxnRequest, InitProducerIdRequest,
    InitProducerIdResponse, TransactionalId,
};

use super::acls::*;
use super::rows::find_coordinator;
use super::start;
use crate::cluster::batch::Batch;
use crate::cluster::kafka::{code, eventually, produce, produce_request, text, topic_name};
use crate::cluster::wire::Wire;

/// Attribute of a batch in a transaction.
const TRANSACTIONAL: i16 = 0x10;

fn begin(wire: &mut Wire, id: Option<&TransactionalId>) -> InitProducerIdResponse {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(id.cloned())
        .with_transaction_timeout_ms(60_000)
        .with_producer_id((-1).into())
        .with_producer_epoch(-1);
    eventually("a producer's id", || {
        let begun = wire.call(4, &request).unwrap();
        (begun.error_code == code::NONE).then_some(begun)
    })
}

#[test]
fn an_idempotent_producer_writes_only_while_it_is_authorized() {
    let (_own, address, mut admin) = start();
    eventually("a topic", || {
        (metadata(&mut admin, "orders") == 0).then_some(())
    });
    let mut producer = user(&mut admin, &address, "producer");
    let right = |operation| Acl("producer", operation, (TOPIC, "orders"), "*", ALLOW);
    add(&mut admin, &right(WRITE));
    let begun = begin(&mut producer, None);
    let mut sequence = 0;
    let mut writes = |expected: i16| {
        eventually("a response to a producer", || {
            let batch = Batch::of(&[("key", "value")]);
            let batch = batch.by(begun.producer_id.0, begun.producer_epoch, sequence);
            let written = produce(&mut producer, "orders", 0, batch.encode()).unwrap();
            sequence += i32::from(written.error_code == code::NONE);
            (written.error_code == expected).then_some(())
        });
    };
    writes(code::NONE);
    add(&mut admin, &right(DESCRIBE));
    remove(&mut admin, &right(WRITE));
    writes(TOPIC_DENIED);
    add(&mut admin, &right(WRITE));
    writes(code::NONE);
}

#[test]
fn a_transaction_with_a_denied_topic_can_abort_and_its_description_is_filtered() {
    let (_own, address, mut admin) = start();
    let admin = &mut admin;
    for topic in ["orders", "invoices", "salaries"] {
        eventually("a topic", || (metadata(admin, topic) == 0).then_some(()));
    }
    let mut producer = user(admin, &address, "producer");
    let mut watcher = user(admin, &address, "watcher");
    for (who, operation, on) in [
        ("producer", WRITE, (TRANSACTION, "copier")),
        ("producer", WRITE, (TOPIC, "orders")),
        ("producer", WRITE, (TOPIC, "invoices")),
        ("producer", DESCRIBE, (TOPIC, "salaries")),
        ("watcher", DESCRIBE, (TRANSACTION, "copier")),
        ("watcher", DESCRIBE, (TOPIC, "orders")),
    ] {
        add(admin, &Acl(who, operation, on, "*", ALLOW));
    }
    // Kafka creates the coordinators' topic on first use.
    eventually("a coordinator", || {
        let found = admin.call(4, &find_coordinator(1, "copier")).unwrap();
        (found.coordinators[0].error_code == code::NONE).then_some(())
    });
    let id = TransactionalId(text("copier"));
    let begun = begin(&mut producer, Some(&id));
    let mut joins = |topics: &[&str]| {
        let topics = topics.iter().map(|name| {
            AddPartitionsToTxnTopic::default()
                .with_name(topic_name(name))
                .with_partitions(vec![0])
        });
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(id.clone())
            .with_v3_and_below_producer_id(begun.producer_id)
            .with_v3_and_below_producer_epoch(begun.producer_epoch)
            .with_v3_and_below_topics(topics.collect());
        let added = producer.call(3, &request).unwrap();
        let added = added.results_by_topic_v3_and_below.into_iter();
        let added = added.map(|it| {
            let error = it.results_by_partition[0].partition_error_code;
            (it.name.to_string(), error)
        });
        added.collect::<BTreeSet<_>>()
    };
    let result_of = |name: &str, error: i16| (name.to_owned(), error);
    let none = [
        result_of("orders", NOT_ATTEMPTED),
        result_of("salaries", TOPIC_DENIED),
    ];
    assert_eq!(joins(&["orders", "salaries"]), none.into());
    let both = [
        result_of("orders", code::NONE),
        result_of("invoices", code::NONE),
    ];
    assert_eq!(joins(&["orders", "invoices"]), both.into());

    let mut writes = |topic: &str| {
        let batch = Batch::of(&[("key", "value")]);
        let mut batch = batch.by(begun.producer_id.0, begun.producer_epoch, 0);
        batch.attributes = TRANSACTIONAL;
        let request = produce_request(topic, 0, -1, batch.encode());
        let request = request.with_transactional_id(Some(id.clone()));
        let written = producer.call(9, &request).unwrap();
        written.responses[0].partition_responses[0].error_code
    };
    assert_eq!(writes("orders"), code::NONE);
    assert_eq!(writes("salaries"), TOPIC_DENIED);

    let described = DescribeTransactionsRequest::default().with_transactional_ids(vec![id.clone()]);
    let sees = |wire: &mut Wire| {
        let described = wire.call(0, &described).unwrap();
        let topics = described.transaction_states[0].topics.iter();
        topics
            .map(|it| it.topic.to_string())
            .collect::<BTreeSet<_>>()
    };
    assert_eq!(sees(&mut watcher), ["orders".to_owned()].into());
    let all = ["invoices", "orders"].map(str::to_owned);
    assert_eq!(sees(admin), all.into());

    let abort = EndTxnRequest::default()
        .with_transactional_id(id)
        .with_producer_id(begun.producer_id)
        .with_producer_epoch(begun.producer_epoch)
        .with_committed(false);
    assert_eq!(producer.call(3, &abort).unwrap().error_code, code::NONE);
}
