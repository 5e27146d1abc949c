//! Follows docs/RESTORE-AFTER-RECOVERY.md.

use std::fs;

use drave_api::restore::Backup;
use serde_json::Value;

use super::fixture::{ACLS, NO_COLLECTOR, Site};
use super::restore::assert_contains;
use crate::cluster::corruption::{flip_payload, noise};
use crate::cluster::groups::{commit, committed};
use crate::cluster::kafka::{Kafka, code, eventually};
use crate::cluster::registry::avro_record;
use crate::recover::{
    create, destroy, follow_runbook, follow_runbook_with, recover, text, wait_healthy, wait_held,
    write,
};
use crate::topics::configs::alter_resource;

const BROKER_RESOURCE: i8 = 4;

fn start(brokers: u16, flags: &[&str]) -> Site {
    let mut site = Site::prepared(brokers, &[flags, &["--coordinator-groups=1"]].concat());
    site.cluster.node_mut(1).enable_registry();
    site.restart();
    site
}

fn register(site: &Site, name: &str) -> i64 {
    site.cluster
        .registry(1)
        .register(name, &avro_record(name, &["a"]))
}

/// Moves topics to broker 3 alone. The cordons keep the controller from adding replicas.
fn isolate(site: &Site, topics: &[&str]) {
    site.set("controller.quorum.auto.join.enable", "false");
    for id in [1, 2] {
        let kafka = Kafka::new(&site.cluster.address(id));
        let (error, message) = alter_resource(
            &kafka,
            (BROKER_RESOURCE, &id.to_string()),
            "cordoned.log.dirs",
            "*",
        );
        assert_eq!(error, code::NONE, "{message}");
    }
    for topic in topics {
        site.kafka.wait_leader(topic, 0);
        site.run(&format!("topic reassign {topic} --replicas 3"));
    }
    site.wait_backup();
}

/// Starts broker 3 on a new disk, which proves no loss until the operator has followed the runbook.
fn replace_disk(site: &mut Site) {
    site.cluster.node_mut(3).start();
    site.cluster.wait_ready();
    eventually("the refusal", || {
        site.fails("topic delete __schemas --yes")
            .find("an absent disk of broker 3")
    });
    site.kill();
    let plan = follow_runbook(&mut site.cluster, &[3]);
    assert_contains(&plan, &["broker 3 will be fenced"]);
    site.cluster.wait_ready();
    wait_lost(site);
}

/// After a first loss, the backup has several registries.
fn restore_command(site: &Site) -> String {
    let current = eventually("the registry in the backup", || {
        let mut topics = site.json::<Backup>("remote list").ok()?.topics.into_iter();
        topics.find(|it| it.name == "__schemas" && it.deleted_at_ms.is_none())
    });
    format!("remote restore --topic __schemas --topic-id={}", current.id)
}

fn wait_lost(site: &Site) {
    let restore = restore_command(site);
    eventually("a lost registry", || {
        let printed = site.fails(&restore);
        println!("{printed}");
        printed.find("has no usable copy")
    });
}

/// Registers a schema that [`flip_payload`] can find, and waits for its backup.
fn register_large(site: &Site) -> i64 {
    let doc = format!("to be corrupted {}", noise(1, 40_000));
    let schema = serde_json::json!({"type": "record", "name": "large", "doc": doc, "fields": []});
    let id = site
        .cluster
        .registry(1)
        .register("large", &schema.to_string());
    // A later write keeps the corruption from looking like a torn write.
    register(site, "last");
    site.wait_backup();
    id
}

fn deleted_id(site: &Site, topic: &str) -> String {
    eventually("the former log in the backup", || {
        let mut topics = site.json::<Backup>("remote list").ok()?.topics.into_iter();
        let found = topics.find(|it| it.name == topic && it.deleted_at_ms.is_some());
        found.map(|it| it.id)
    })
}

#[test]
fn recover_and_health_report_a_backup_that_is_ahead_of_the_survivor() {
    let mut site = start(3, &[]);
    create(&site.kafka, "orders", &[vec![2, 3, 1]]);
    write(&site.kafka, "orders", 0, "kept");
    wait_held(&site.cluster, 1, "orders", 0, 1);
    site.wait_backup();
    assert!(site.cluster.node_mut(1).terminate().success());
    write(&site.kafka, "orders", 0, "only in the bucket");
    let end = site.kafka.end("orders", 0);
    // The second round begins after the first has published its pointer.
    (0..2).for_each(|_| site.wait_backup());
    destroy(&mut site.cluster, &[2, 3]);

    let unconfirmed = || text(&recover(site.cluster.node(1), &["--lost=2,3"]));
    let expected = [
        "has newer records",
        "newer than the kept metadata",
        "nothing was changed",
    ];
    assert_contains(&unconfirmed(), &expected);
    let elsewhere = site.cluster.dir().join("elsewhere");
    fs::rename(&site.bucket.0, &elsewhere).unwrap();
    assert_contains(
        &unconfirmed(),
        &["cannot check whether the bucket", "pass --yes"],
    );
    fs::rename(&elsewhere, &site.bucket.0).unwrap();

    follow_runbook(&mut site.cluster, &[2, 3]);
    for command in ["cluster health", "doctor"] {
        eventually(command, || {
            let printed = site.json::<Value>(command).ok()?.to_string();
            printed.find("remote storage backup fails")
        });
    }
    let (other, url) = (start(1, &[]), site.bucket.url());
    other.run(&format!("remote restore --from {url} --topic orders"));
    assert_eq!(other.kafka.end("orders", 0), end);

    fs::remove_dir_all(site.bucket.0.join("catalog")).unwrap();
    fs::remove_file(site.bucket.0.join("latest.json")).unwrap();
    wait_healthy(&site.cluster);
}

#[test]
fn a_lost_registry_and_a_lost_audit_log_are_restored() {
    let mut site = start(3, ACLS);
    let id = register(&site, "original");
    site.create("recorded", &[]);
    site.kafka.delete("recorded");
    isolate(&site, &["__schemas", "__audit"]);
    let assert_protected = |site: &Site| {
        assert_contains(
            &site.fails("topic delete __audit --yes"),
            &["cannot delete"],
        );
        site.fails("remote restore --topic __schemas");
    };
    assert_protected(&site);
    destroy(&mut site.cluster, &[3]);
    eventually("a partition without a leader", || {
        text(&site.cluster.cli(1, "cluster health")).find("__audit-0")
    });
    // The broker might still return with its disk.
    assert_protected(&site);
    assert_contains(&site.fails("topic delete __audit --yes"), &["on broker 3"]);
    replace_disk(&mut site);

    site.run("topic delete __schemas --yes");
    site.run("remote restore --topic __schemas");
    assert_eq!(
        site.cluster
            .registry(1)
            .get(&format!("/schemas/ids/{id}"))
            .0,
        200
    );
    assert!(register(&site, "later") > id + 100_000);
    site.run("remote restore --topic __audit --as audit-before");
    let records = site.kafka.read_all("audit-before", 0);
    assert!(
        records
            .iter()
            .any(|it| String::from_utf8_lossy(&it.value).contains("recorded"))
    );
    site.run("topic delete __audit --yes");
    site.kafka.wait_leader("__audit", 0);
    assert_protected(&site);
}

#[test]
fn records_schemas_and_offsets_are_restored_after_their_groups_have_restarted_empty() {
    let mut site = start(3, &[NO_COLLECTOR]);
    let id = register(&site, "original");
    site.create("orders", &[]).write(5);
    create(&site.kafka, "kept", &[vec![1]]);
    site.topic("kept").write(5);
    commit(&site.kafka, "kept", "readers", 3, "");
    isolate(&site, &["orders", "__schemas", "__consumer_offsets"]);
    site.wait_backup();
    destroy(&mut site.cluster, &[3]);
    site.kill();
    let plan = follow_runbook_with(&mut site.cluster, &[3], &["--lost=3"]);
    assert_contains(
        &plan,
        &[
            "has newer records",
            "--topic-id",
            "never with --as",
            "offsets of 1 consumer group",
        ],
    );
    site.cluster.wait_ready();

    let former = deleted_id(&site, "orders");
    site.run(&format!(
        "remote restore --topic orders --topic-id={former} --as before"
    ));
    assert_eq!(site.kafka.end("before", 0), 5);

    let (other, former) = (start(1, &[]), deleted_id(&site, "__schemas"));
    let from = format!("--from {}", site.bucket.url());
    other.run(&format!(
        "remote restore {from} --topic __schemas --topic-id={former}"
    ));
    site.run(&format!(
        "schema import --from {}",
        other.cluster.registry(1).url()
    ));
    assert_eq!(
        site.cluster
            .registry(1)
            .get(&format!("/schemas/ids/{id}"))
            .0,
        200
    );

    site.wait_backup();
    assert_eq!(committed(&site.kafka, "kept", "readers").0, -1);
    let mut words = plan.split_whitespace();
    let folder = words.find(|it| it.starts_with("group-offsets-")).unwrap();
    let file = site
        .cluster
        .node(1)
        .data()
        .join(folder)
        .join("1-readers.csv");
    site.run(&format!(
        "group reset-offsets readers --from-file {}",
        file.display()
    ));
    assert_eq!(committed(&site.kafka, "kept", "readers").0, 3);
}

#[test]
fn a_registry_is_restored_after_each_loss_but_must_be_deleted_first() {
    let mut site = start(3, &["--pack-interval-ms=0"]);
    let path = format!("/schemas/ids/{}", register(&site, "original"));
    isolate(&site, &["__schemas"]);
    for _ in 0..2 {
        let restore = &restore_command(&site);
        destroy(&mut site.cluster, &[3]);
        replace_disk(&mut site);
        site.run("topic delete __schemas --yes");
        site.run(restore);
        site.kafka.wait_leader("__schemas", 0);
        (0..2).for_each(|_| site.wait_backup());
    }

    register_large(&site);
    let restore = &restore_command(&site);
    site.cluster.node_mut(3).kill();
    flip_payload(&site.cluster.node(3).data(), "to be corrupted");
    site.cluster.node_mut(3).start();
    site.cluster.wait_ready();
    wait_lost(&site);
    site.run("topic delete __schemas --yes");
    site.run(restore);
    assert_eq!(site.cluster.registry(1).get(&path).0, 200);
}

#[test]
fn a_registry_with_a_leader_is_restored_if_an_entry_is_corrupt_on_all_replicas() {
    let mut site = start(3, &["--pack-interval-ms=0"]);
    let path = format!("/schemas/ids/{}", register_large(&site));
    assert_contains(
        &site.fails("topic delete __schemas --yes"),
        &["a usable copy on brokers"],
    );
    let end = site.kafka.end("__schemas", 0) as usize;
    (1..=3).for_each(|id| wait_held(&site.cluster, id, "__schemas", 0, end));
    // A clean stop writes a checkpoint, so the replicas can lead without the entry.
    for node in site.cluster.nodes_mut() {
        assert!(node.terminate().success());
        flip_payload(&node.data(), "to be corrupted");
    }
    site.restart();
    site.kafka.wait_leader("__schemas", 0);
    wait_lost(&site);
    site.run("topic delete __schemas --yes");
    site.run("remote restore --topic __schemas");
    assert_eq!(site.cluster.registry(1).get(&path).0, 200);
}
