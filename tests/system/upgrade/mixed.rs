//! Transactions and groups keep their guarantees while brokers of two versions share a cluster.

use super::{beat, earlier, upgrade};
use crate::cli;
use crate::cluster::groups::committed;
use crate::cluster::kafka::code;
use crate::cluster::ledger::wait_in_sync;
use crate::cluster::transactions::{Producer, Protocol};
use crate::cluster::{Cluster, drave, skipped};
use crate::steps::StartBrokers;
use crate::transactions::assert_committed;

const TOPICS: [&str; 2] = [super::TOPIC, "other"];

#[test]
fn open_transactions_survive_each_step_of_an_upgrade_and_a_rollback() {
    let Some(earlier) = earlier() else {
        return skipped(
            "a mixed cluster",
            "TEST_EARLIER is not set: see scripts/earlier",
        );
    };
    let mut cluster = Cluster::start_binary(&earlier, 3);
    let kafka = cluster.kafka();
    for topic in TOPICS {
        kafka.create(topic, 1, &[]);
    }
    let mut producers = [("one", Protocol::One), ("two", Protocol::Two)]
        .map(|(id, protocol)| (id, Producer::start(&kafka, protocol, id, 600_000)));
    let epoch = beat(&kafka, 0);
    let restarts = |program| (1..=3).map(move |id| Some((id, program)));
    let rolls = [drave(), &earlier, drave()].into_iter().flat_map(restarts);
    // `None` finalizes the upgrade.
    let steps = rolls.chain([None]).chain(restarts(drave()));
    let (mut expected, mut offsets) = (Vec::new(), [-1; 2]);
    for (number, step) in (0..).zip(steps) {
        for (id, producer) in &mut producers {
            for topic in TOPICS {
                assert_eq!(
                    producer.produce(topic, 0, &format!("{id} {number}")),
                    code::NONE
                );
            }
            assert_eq!(producer.commit_offset(id, TOPICS[0], number), code::NONE);
        }
        if let Some((id, program)) = step {
            assert!(cluster.node_mut(id).terminate().success());
            cluster.node_mut(id).set_binary(program);
            cluster.start_and_wait([id]);
            wait_in_sync(&cluster.addresses(), &TOPICS);
        } else {
            upgrade(&cluster, "finalize");
        }
        for ((id, producer), offset) in producers.iter_mut().zip(&mut offsets) {
            let commits = (number % 2 == 0) == (*id == "one");
            assert_eq!(producer.end(commits), code::NONE);
            if commits {
                expected.push(format!("{id} {number}"));
                *offset = number;
            }
            assert_eq!(committed(&kafka, TOPICS[0], id).0, *offset, "step {number}");
        }
        assert_eq!(beat(&kafka, epoch), epoch, "step {number}");
        for topic in TOPICS {
            assert_committed(&cluster.bootstrap(), topic, &expected);
        }
    }
    let verified = cli::run_at(&cluster.bootstrap(), &["cluster", "verify"]);
    assert!(verified.status.success(), "{verified:?}");
}
