//! Members of every group type resume soon after their coordinator's broker is killed. They keep
//! their epoch, their partitions and their committed offsets.
//!
//! `DRAVE_COORDINATOR_KILLS` sets how many coordinators are killed.

mod budgets;
mod empty_groups;
pub(crate) mod member;
mod settings;
mod slow_quorum;

use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use self::member::{Kind, Member};
use crate::cluster::Cluster;
use crate::cluster::batch::Batch;
use crate::cluster::groups::{committed, configure, coordinator, wait_for_feature};
use crate::cluster::kafka::{self, Kafka, code, eventually};
use crate::cluster::latency::assert_failover;
use crate::cluster::ledger::wait_in_sync;
use crate::share_groups::Caller as ShareReader;
use crate::steps::StartBrokers;

/// Number of kills, unless `DRAVE_COORDINATOR_KILLS` is set.
const KILLS: usize = 1;
/// Time limit from the kill until all requests succeed again. Far above the measured time, for busy
/// machines.
const RESUME_MAX: Duration = Duration::from_secs(10);
const ACCEPT: i8 = 1;

#[test]
fn members_of_every_group_type_resume_after_their_coordinator_is_killed() {
    let given = std::env::var("DRAVE_COORDINATOR_KILLS").ok();
    let kills = given.map_or(KILLS, |given| given.parse().expect("a number"));
    let mut cluster = Cluster::start();
    let kafka = cluster.kafka();
    for feature in ["group.version", "streams.version", "share.version"] {
        wait_for_feature(&kafka, feature);
    }
    for round in 0..kills {
        let broker = round as i32 % 3 + 1;
        let topic = topic_at(&kafka, broker, round);
        write_and_read(&kafka, &topic);
        let members = Kind::ALL.map(|kind| {
            let group = group_at(&kafka, kind, broker, round);
            if kind == Kind::Share {
                let reset = ("share.auto.offset.reset", Some("earliest"));
                assert_eq!(configure(&kafka, &group, reset.0, reset.1), code::NONE);
            }
            Member::join(&kafka, kind, &group, &topic)
        });
        for member in &members {
            match member.kind {
                Kind::Share => assert_eq!(share(&kafka, &member.group, &topic), 0),
                _ => member.commit(&kafka, &topic, 1),
            }
        }
        cluster.node_mut(broker).kill();
        let back = resume_all(&kafka, &topic, &members);
        for (what, took) in &back {
            let line = format!("kill {round}: {what} after {} ms\n", took.as_millis());
            (std::io::stderr().write_all(line.as_bytes())).expect("standard error");
            assert_failover(what, *took, RESUME_MAX);
        }
        cluster.start_and_wait([broker]);
        wait_in_sync(&cluster.addresses(), &[&topic]);
        members.iter().for_each(|member| member.beat(&kafka));
    }
}

/// Each resumed operation, with the time since the kill.
type Resumed = Vec<(String, Duration)>;

/// Resumes all members concurrently, right after the kill.
fn resume_all(kafka: &Kafka, topic: &str, members: &[Member]) -> Resumed {
    let killed = Instant::now();
    let timed = |what: String, act: &dyn Fn()| {
        act();
        (what, killed.elapsed())
    };
    thread::scope(|scope| {
        let mut acts = vec![
            scope.spawn(move || timed("a record is read".into(), &|| write_and_read(kafka, topic))),
        ];
        for member in members {
            let kind = member.kind;
            acts.push(
                scope.spawn(move || timed(format!("{kind:?} beats"), &|| member.beat(kafka))),
            );
            acts.push(scope.spawn(move || match kind {
                Kind::Share => timed(format!("{kind:?} acknowledges"), &|| {
                    assert_eq!(share(kafka, &member.group, topic), 1, "nothing comes twice");
                }),
                _ => timed(format!("{kind:?} commits"), &|| {
                    assert_eq!(committed(kafka, topic, &member.group).0, 1, "{kind:?}");
                    member.commit(kafka, topic, 2);
                }),
            }));
        }
        acts.into_iter()
            .map(|act| act.join().expect("the member resumes"))
            .collect()
    })
}

/// Returns a topic whose only partition is led by `broker`.
fn topic_at(kafka: &Kafka, broker: i32, round: usize) -> String {
    let names = (0..).map(|number| format!("read-{round}-{number}"));
    let is_there = |name: &String| {
        kafka.create(name, 1, &[]);
        kafka.leaders(name).expect("a leader")[&0] == broker
    };
    names.into_iter().find(is_there).expect("there are enough")
}

/// Returns the id of a group of this kind whose coordinator is `broker`.
fn group_at(kafka: &Kafka, kind: Kind, broker: i32, round: usize) -> String {
    let names = (0..).map(|number| format!("{kind:?}-{round}-{number}"));
    let is_there = |name: &String| {
        let (id, _) = eventually("a coordinator", || coordinator(kafka, name));
        id == broker
    };
    names.into_iter().find(is_there).expect("there are enough")
}

/// Writes a record, and reads it as consumers do.
fn write_and_read(kafka: &Kafka, topic: &str) {
    let batch = Batch::of(&[("k", "v")]).encode();
    let offset = eventually("a write", || {
        let response = kafka.try_produce(topic, 0, &batch).ok()?;
        (response.error_code == code::NONE).then_some(response.base_offset)
    });
    eventually("the record", || {
        let mut wire = kafka.leader(topic, 0).ok()?;
        let response = kafka::fetch(&mut wire, topic, 0, offset, 1 << 20).ok()?;
        (response.records.is_some_and(|records| !records.is_empty())).then_some(())
    });
}

/// Accepts the next records as the member of a share group. Returns the offset of the first one.
fn share(kafka: &Kafka, group: &str, topic: &str) -> i64 {
    eventually("records to share", || {
        let mut reader = ShareReader::new(kafka, group, "member", topic);
        let acquired = reader.fetch(500).ok()?.acquired_records;
        let (first, last) = (acquired.first()?.first_offset, acquired.last()?.last_offset);
        let error = reader.acknowledge(&[(first, last, &[ACCEPT])]);
        (error == code::NONE).then_some(first)
    })
}
