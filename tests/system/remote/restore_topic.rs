//! Restores single topics from a cluster's own bucket.

use drave_admin::inspect::times;
use drave_api::restore::Backup;

use super::TRANSACTION_TIMEOUT_MS;
use super::fixture::{NO_BACKUP, Site};
use super::restore::{assert_contains, assert_rows, lose};
use super::topic::LATEST;
use crate::cluster::batch::now_ms;
use crate::cluster::isolation::read_committed;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::reassignments::{start_reassignment, wait_reassigned};
use crate::cluster::transactions::{Producer, Protocol};
use crate::erasure::{SHORT_LAG, has, produce, wait_erased};
use crate::mirror::assert_mentions;
use crate::recover::recover;

/// 2020-01-01T00:00:00Z
const NEW_YEAR_MS: i64 = 1_577_836_800_000;
const HOUR_MS: i64 = 3_600_000;

#[test]
fn a_topic_is_restored_to_a_point_in_time_under_another_name() {
    let site = Site::start(&[]);
    let topic = site.tiered("orders", &[("retention.ms", "-1")]);
    let mut written = Vec::new();
    for hours in [[1, 3], [5, 7]] {
        for hour in hours {
            written.extend(topic.write_with(2, 20, NEW_YEAR_MS + hour * HOUR_MS));
        }
        topic.wait_uploaded();
    }
    site.wait_backup();
    assert_mentions(
        &site.fails("remote restore --topic orders"),
        &["orders", "exists"],
    );
    assert_mentions(&site.fails("remote restore --topic absent"), &["absent"]);
    let copies = [("none", 0), ("most", 3), ("all", 4)].map(|(name, batches)| {
        let hour = 2 * batches;
        site.run(&format!(
            "remote restore --topic orders --as {name} --until 2020-01-01T0{hour}:00:00Z"
        ));
        let copy = site.topic(name);
        ([&written[..batches], &copy.write(1)].concat(), copy)
    });
    assert_eq!(topic.log(), written);

    // The restored topics keep their records when the original's records are deleted.
    site.kafka.delete_before(topic.name, -1);
    site.bucket.wait_collection();
    for (expected, copy) in copies {
        assert_eq!(copy.log(), expected);
    }
}

#[test]
fn a_transaction_that_was_open_at_the_chosen_time_is_aborted() {
    let site = Site::start(&[]);
    let topic = site.tiered("orders", &[]);
    let [mut early, mut late] = ["early", "late"]
        .map(|id| Producer::start(&site.kafka, Protocol::Two, id, TRANSACTION_TIMEOUT_MS));
    let errors = [
        early.produce(topic.name, 0, "early"),
        late.produce(topic.name, 0, "first half"),
        early.end(true),
    ];
    assert_eq!(errors, [code::NONE; 3]);
    topic.wait_offset(LATEST, 3);
    let until = (now_ms() / 1000 + 1) * 1000;
    eventually("a later time", || (now_ms() > until).then_some(()));
    assert_eq!(
        [late.produce(topic.name, 0, "second half"), late.end(true)],
        [code::NONE; 2]
    );
    topic.evict_to(5);
    site.wait_backup();
    let until = times::utc(until).trim_end_matches(" UTC").replace(' ', "T");
    let report = site.run(&format!(
        "remote restore --topic orders --as before --until {until}"
    ));
    assert_rows(&report, &["before - 2 0 no open_transaction"]);
    assert_eq!(read_committed(&site.kafka, "before"), ["early"]);
    assert_eq!(site.topic("before").offset(LATEST), 4);
}

#[test]
fn a_deleted_topic_is_restored_even_after_its_name_was_reused() {
    let mut site = Site::start(&[]);
    let topic = site.tiered("orders", &[]);
    let first = topic.write_large();
    site.wait_backup();
    let first_id = site
        .json::<Backup>("remote list")
        .unwrap()
        .topics
        .remove(0)
        .id;
    site.kafka.delete(topic.name);
    let second = site.create(topic.name, &[]).write(3);
    site.wait_backup();
    site.kafka.delete(topic.name);
    site.restart();
    site.bucket.wait_collection();
    let listed = site.json::<Backup>("remote list").unwrap().topics;
    assert_eq!(
        listed
            .iter()
            .filter(|it| it.deleted_at_ms.is_some())
            .count(),
        2
    );

    let second_id = &listed.iter().find(|it| it.id != first_id).unwrap().id;
    let refusal = site.fails("remote restore --topic orders --as any");
    assert_contains(&refusal, &["--topic-id", &first_id, second_id]);
    site.run(&format!(
        "remote restore --topic orders --topic-id={second_id}"
    ));
    let restore = format!("remote restore --topic orders --topic-id={first_id} --as first");
    site.run(&restore);
    site.wait_backup();
    assert_contains(&site.run(&restore), &["An earlier command"]);
    site.set("remote.deleted.topic.retention.ms", "0");
    site.bucket.wait_collection();
    assert_eq!(
        (site.topic("first").log(), topic.log()),
        (first, second.clone())
    );

    // A repeated command is not mistaken for the finished restore.
    site.set("remote.deleted.topic.retention.ms", "3600000");
    site.wait_backup();
    for _ in 0..2 {
        site.run("remote restore --topic orders --as again");
        assert_eq!(site.topic("again").log(), second);
        site.kafka.delete("again");
    }
}

#[test]
fn the_remote_tier_survives_the_loss_of_all_replicas_even_without_a_backup() {
    let mut site = Site::prepared(3, &[NO_BACKUP]);
    site.restart();
    let topic = site.tiered("orders", &[("min.insync.replicas", "1")]);
    start_reassignment(&site.kafka, topic.name, 1, &[3]);
    wait_reassigned(&site.kafka, topic.name);
    let written = topic.write_large();
    site.bucket.wait_collection();

    site.cluster.node_mut(3).kill();
    std::fs::remove_dir_all(site.cluster.node(3).data()).unwrap();
    site.cluster.node_mut(3).start();
    site.cluster.wait_ready();
    assert!(site.cluster.node_mut(3).terminate().success());
    assert!(
        recover(site.cluster.node(3), &["--lost=3", "--yes"])
            .status
            .success()
    );
    site.cluster.node_mut(3).start();
    assert_eq!(topic.offset(LATEST), 0);
    site.bucket.wait_collection();
    let lost = eventually("the lost records to be listed", || {
        let topics = site.json::<Backup>("remote list").ok()?.topics;
        topics.into_iter().find(|it| it.deleted_at_ms.is_some())
    });
    site.run(&format!(
        "remote restore --topic orders --topic-id={} --as rescued --accept-unknown",
        lost.id
    ));
    assert_eq!(site.topic("rescued").log(), written);
}

#[test]
fn a_restored_topic_erases_exactly_the_deleted_batches() {
    let (mut source, site) = (Site::start(&[]), Site::start(&[NO_BACKUP]));
    source.create("patients", &[SHORT_LAG]);
    for word in ["deleted", "kept"] {
        produce(&source.cluster, "patients", word);
    }
    site.run(&format!("{} --topic patients", lose(&mut source)));
    eventually("the records on the disk", || {
        has(&site.cluster, 1, "deleted").then_some(())
    });
    assert_eq!(site.kafka.delete_before("patients", 2), (code::NONE, 2));
    wait_erased(&site.cluster, 1, &["deleted"]);
    assert!(has(&site.cluster, 1, "kept"));
}
