//! Groups of every type stay stable during a rolling upgrade and a rollback.

mod assigned;

use std::collections::BTreeSet;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use self::assigned::{Group, PARTITIONS};
use super::{TOPIC, earlier, upgrade};
use crate::cluster::batch::Batch;
use crate::cluster::groups::{committed, wait_for_feature};
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::ledger::wait_in_sync;
use crate::cluster::{Cluster, drave, skipped};
use crate::coordinators::member::{Kind, Member};
use crate::share_groups::{ACCEPT, Caller};
use crate::steps::StartBrokers;

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);

/// Accepts the share group's next records of partition 0, and adds their offsets to `delivered`.
/// Returns `None` if the leader has changed.
fn consume(kafka: &Kafka, delivered: &mut BTreeSet<i64>) -> Option<()> {
    let mut member = Caller::new(kafka, "share", "0", TOPIC);
    let fetched = member.fetch(100).ok()?;
    for it in &fetched.acquired_records {
        delivered.extend(it.first_offset..=it.last_offset);
        let error = member.acknowledge(&[(it.first_offset, it.last_offset, &[ACCEPT])]);
        (error == code::NONE).then_some(())?;
    }
    (fetched.error_code == code::NONE).then_some(())
}

fn produce(kafka: &Kafka) -> i64 {
    eventually("a write", || {
        let response = kafka.produce(TOPIC, 0, Batch::of(&[("k", "v")]).encode());
        (response.error_code == code::NONE).then_some(response.base_offset)
    })
}

#[test]
fn groups_keep_their_members_assignments_and_offsets_in_an_upgrade_and_a_rollback() {
    let Some(earlier) = earlier() else {
        return skipped(
            "groups in an upgrade",
            "TEST_EARLIER is not set: see scripts/earlier",
        );
    };
    let mut cluster = Cluster::start_binary(&earlier, 3);
    let kafka = cluster.kafka();
    wait_for_feature(&kafka, "streams.version");
    wait_for_feature(&kafka, "share.version");
    kafka.create(TOPIC, PARTITIONS, &[]);
    let groups = [
        Group::streams(&kafka),
        Group::consumer(&kafka),
        Group::share(&kafka),
    ];
    let kinds = Kind::ALL.into_iter().filter(|it| *it != Kind::Share);
    kafka.create("single", 1, &[]);
    let committers = kinds.map(|it| Member::join(&kafka, it, &format!("{it:?}"), "single"));
    let committers: Vec<Member> = committers.collect();
    let assert_stable = |kafka: &Kafka| {
        groups.iter().for_each(|it| it.assert_stable(kafka));
        committers.iter().for_each(|it| it.beat(kafka));
    };
    let restarts = |program| (1..=3).map(move |id| Some((id, program)));
    let rolls = [drave(), &earlier, drave()].into_iter().flat_map(restarts);
    thread::scope(|scope| {
        let ((_running, stopped), own) = (mpsc::channel::<()>(), cluster.kafka());
        scope.spawn(move || {
            while stopped.recv_timeout(HEARTBEAT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                assert_stable(&own);
            }
        });
        // The share group starts at the latest offset, so a loss of its state would skip records.
        let mut delivered = BTreeSet::new();
        eventually("the share group to start", || {
            consume(&kafka, &mut delivered)?;
            produce(&kafka);
            delivered.first().copied()
        });
        // `None` finalizes the upgrade.
        for step in rolls.chain([None]) {
            let offset = produce(&kafka);
            for member in &committers {
                member.commit(&kafka, "single", offset);
            }
            if let Some((id, program)) = step {
                assert!(cluster.node_mut(id).terminate().success());
                cluster.node_mut(id).set_binary(program);
                cluster.start_and_wait([id]);
                wait_in_sync(&cluster.addresses(), &[TOPIC]);
            } else {
                upgrade(&cluster, "finalize");
            }
            assert_stable(&kafka);
            for member in &committers {
                assert_eq!(committed(&kafka, "single", &member.group).0, offset);
            }
            eventually("the record from before the step", || {
                consume(&kafka, &mut delivered)?;
                delivered.contains(&offset).then_some(())
            });
        }
    });
}
