//! Groups and transactional ids have separate memory budgets.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{InitProducerIdRequest, TransactionalId};

use crate::cluster::Cluster;
use crate::cluster::groups::{commit, committed};
use crate::cluster::kafka::{code, text};
use crate::cluster::transactions::{Producer, Protocol};

#[test]
fn idle_transactional_ids_do_not_use_the_budget_of_groups() {
    let flags = [
        ["--coordinator-groups", "1"],
        ["--group-coordinator-state-max-bytes", "65536"],
        ["--transaction-coordinator-state-max-bytes", "100000"],
    ];
    let cluster = Cluster::start_with(1, flags.as_flattened());
    let kafka = cluster.kafka();
    kafka.create("t", 1, &[]);
    let mut existing = Producer::start(&kafka, Protocol::Two, "existing", 60_000);
    let codes = ["a", "b", "c", "d", "e"].map(|letter| {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(TransactionalId(text(&letter.repeat(30_000)))))
            .with_transaction_timeout_ms(60_000);
        kafka.any(4, &request).expect("a response").error_code
    });
    assert_eq!(codes, [0, 0, 0, 0, ResponseError::PolicyViolation.code()]);
    commit(&kafka, "t", "plain", 1, "");
    assert_eq!(existing.commit_offset("transactional", "t", 2), code::NONE);
    assert_eq!(existing.end(true), code::NONE);
    assert_eq!(committed(&kafka, "t", "plain").0, 1);
    assert_eq!(committed(&kafka, "t", "transactional").0, 2);
}
