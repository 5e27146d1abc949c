//! Holds on retention in both tiers, and the count of records that expire unread.

use drave_api::mirror::Description;
use drave_metadata::state::retention_holds::RESTORE_HOLD;
use kafka_protocol::messages::AlterConfigsRequest;
use kafka_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use serde_json::Value;

use super::fixture::{NO_BACKUP, Site};
use super::restore::{assert_contains, lose};
use super::topic::{EARLIEST, EARLIEST_LOCAL, LARGE_BYTES, LATEST, Topic};
use super::{DAY_MS, TRANSACTION_TIMEOUT_MS};
use crate::cluster::batch::now_ms;
use crate::cluster::groups::{commit, committed};
use crate::cluster::kafka::{code, eventually};
use crate::cluster::small_disk::{FileSystem, MIB, SmallDisk};
use crate::cluster::transactions::{Producer, Protocol};
use crate::console::ask;
use crate::mirror::operator::Mirror;
use crate::share_groups::alter as set_start_offset;

/// Asserts that the log starts at `offset`, also after further checks by time.
#[track_caller]
fn assert_start(site: &Site, topic: &Topic, offset: i64) {
    topic.wait_offset(EARLIEST, offset);
    let canary = site.create("expiring", &[("retention.ms", "1")]);
    for end in 1..=2 {
        canary.write(1);
        canary.wait_offset(EARLIEST, end);
    }
    site.kafka.delete(canary.name);
    assert_eq!(topic.offset(EARLIEST), offset);
}

#[test]
fn records_are_kept_until_the_named_groups_have_consumed_them() {
    let site = Site::start(&[NO_BACKUP]);
    let kafka = &site.kafka;
    let configs = [
        ("retention.ms", "1"),
        ("retention.groups", "billing, workers"),
    ];
    for topic in [
        site.create("local", &configs),
        site.tiered("tiered", &configs),
    ] {
        let name = topic.name;
        topic.write_with(10, 1_000, now_ms() - DAY_MS);
        if name == "tiered" {
            topic.wait_offset(EARLIEST_LOCAL, 10);
        }
        commit(kafka, name, "billing", 9, "");
        commit(kafka, name, "unnamed", 0, "");
        assert_start(&site, &topic, 0);
        let printed = site.run(&format!("topic holds {name}"));
        assert_contains(
            &printed,
            &["group workers", "no offset in 1 of 1 partition"],
        );
        let (shown, _) = ask(
            &site.cluster.node(1).http(),
            &format!("topics/{name}/holds"),
            &[],
        );
        let bytes = shown["holds"][1]["bytes"].as_u64().unwrap();
        assert!((10_000..12_000).contains(&bytes), "{shown}");
        let series = format!("{{topic=\"{name}\",holder=\"group\",group=\"workers\"}} {bytes}");
        assert_contains(&site.cluster.node(1).metrics(), &[&series]);

        assert_eq!(set_start_offset(kafka, "workers", name, 3), code::NONE);
        assert_start(&site, &topic, 3);

        // An open transaction rewinds the group.
        let mut producer = Producer::start(kafka, Protocol::Two, name, TRANSACTION_TIMEOUT_MS);
        assert_eq!(producer.commit_offset("billing", name, 5), code::NONE);
        assert_eq!(set_start_offset(kafka, "workers", name, 10), code::NONE);
        assert_start(&site, &topic, 5);
        assert_eq!(producer.end(false), code::NONE);
        topic.wait_offset(EARLIEST, 9);

        // An offset beyond the log does not show that anything was consumed.
        commit(kafka, name, "billing", 11, "");
        assert_start(&site, &topic, 9);
        commit(kafka, name, "billing", 10, "");
        topic.wait_offset(EARLIEST, 10);

        topic.write_batches(3, 1_000);
        topic.set("retention.bytes", "1");
        eventually("a deletion by size", || {
            topic.write_batches(1, 1_000);
            (topic.offset(EARLIEST) > 10).then_some(())
        });
    }
}

/// Waits until the command, the console and the metrics report this count for a group.
fn expect_expired(site: &Site, group: &str, count: i64) {
    let node = site.cluster.node(1);
    let labels = format!("group=\"{group}\",topic=\"orders\",partition=\"0\"");
    let series = format!("drave_group_expired_records{{{labels}}} {count}\n");
    eventually(&series, || {
        let described: Value = site.json(&format!("group describe {group}")).ok()?;
        let (shown, _) = ask(&node.http(), &format!("groups/{group}"), &[]);
        let is_shown = described["offsets"][0]["expired"] == count && shown["expired"] == count;
        (is_shown && node.metrics().contains(&series)).then_some(())
    });
}

#[test]
fn records_that_expire_unread_are_counted_across_a_restart() {
    let mut site = Site::start(&[NO_BACKUP]);
    let orders = site.create("orders", &[]);
    orders.write(10);
    commit(&site.kafka, "orders", "billing", 1, "");
    assert_eq!(
        set_start_offset(&site.kafka, "workers", "orders", 3),
        code::NONE
    );
    assert_eq!(site.kafka.delete_before("orders", 5), (code::NONE, 5));
    orders.set("retention.ms", "1");
    orders.wait_offset(EARLIEST, 10);
    site.restart();
    expect_expired(&site, "billing", 9);
    expect_expired(&site, "workers", 7);
    assert_contains(
        &site.run("group describe workers"),
        &["7 records of orders-0 expired unread"],
    );

    for group in ["billing", "workers"] {
        site.run(&format!(
            "group reset-offsets {group} --topic orders --to-earliest"
        ));
        expect_expired(&site, group, 0);
    }
}

/// Backs up a local and a tiered topic with 4 old records, of which a group has read 2. Returns the
/// command that restores them.
fn lose_old_records(source: &mut Site) -> String {
    let configs = [("retention.ms", "-1")];
    for topic in [
        source.create("local", &configs),
        source.tiered("tiered", &configs),
    ] {
        topic.write_with(4, 200_000, now_ms() - DAY_MS);
        commit(&source.kafka, topic.name, "billing", 2, "");
    }
    lose(source)
}

#[test]
fn retention_is_on_hold_after_a_restore_until_the_operator_ends_the_hold() {
    let (mut source, site) = (Site::start(&[]), Site::start(&[NO_BACKUP]));
    let restore = lose_old_records(&mut source);
    let before_ms = now_ms();
    site.run(&restore);
    site.run(&format!("{restore} --topic local --as single"));

    // Tools that reconcile topics replace all configs.
    let config = AlterableConfig::default()
        .with_name("retention.bytes".into())
        .with_value(Some("0".into()));
    let resource = AlterConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name("local".into())
        .with_configs(vec![config]);
    let request = AlterConfigsRequest::default().with_resources(vec![resource]);
    let response = site.kafka.any(1, &request).unwrap();
    assert_eq!(response.responses[0].error_code, code::NONE);
    site.fails(&format!("topic alter local --config {RESTORE_HOLD}=1"));

    for name in ["local", "tiered", "single"] {
        let topic = site.topic(name);
        topic.set("retention.ms", "1000");
        assert_start(&site, &topic, 0);
        let holds: Value = site.json(&format!("topic holds {name}")).unwrap();
        let began_ms = holds[0]["until_ms"].as_i64().unwrap() - DAY_MS;
        assert!((before_ms..=now_ms()).contains(&began_ms), "{holds}");
        site.run(&format!("topic end-hold {name}"));
        topic.wait_offset(EARLIEST, 4);
    }
    assert!(!site.run("topic holds").contains("restore"));
}

#[test]
fn restored_records_that_a_group_has_not_read_get_a_whole_retention_period() {
    let mut source = Site::start(&[]);
    for topic in [
        source.create("local", &[("retention.ms", "-1")]),
        source.tiered("tiered", &[("retention.ms", "-1")]),
        source.create("queue", &[("retention.ms", "-1")]),
        source.create("unused", &[("retention.ms", "-1")]),
    ] {
        for _ in 0..4 {
            topic.write_with(1, LARGE_BYTES, now_ms() - 10 * DAY_MS);
        }
    }
    for name in ["local", "tiered"] {
        commit(&source.kafka, name, "billing", 3, "");
        commit(&source.kafka, name, "slow", 1, "");
    }
    let started = set_start_offset(&source.kafka, "workers", "queue", 2);
    assert_eq!(started, code::NONE);
    let mut site = Site::start(&[NO_BACKUP]);
    site.run(&lose(&mut source));
    site.topic("tiered").evict();
    let retention_ms = 3 * DAY_MS;
    site.run(&format!(
        "topic alter local tiered queue unused --config retention.ms={retention_ms}"
    ));

    site.cluster.node_mut(1).set_clock_ahead("+2d");
    site.restart();
    site.topic("unused").wait_offset(EARLIEST, 4);
    for (name, offset) in [("local", 1), ("tiered", 1), ("queue", 2)] {
        assert_start(&site, &site.topic(name), offset);
        assert_contains(&site.run(&format!("topic holds {name}")), &["restore"]);
    }
    commit(&site.kafka, "local", "slow", 4, "");
    assert_start(&site, &site.topic("local"), 3);

    site.cluster.node_mut(1).set_clock_ahead("+4d");
    site.restart();
    for name in ["local", "tiered", "queue"] {
        site.topic(name).wait_offset(EARLIEST, 4);
    }
}

#[test]
fn restored_records_are_kept_until_later_records_reach_the_size_limit() {
    let (mut source, site) = (Site::start(&[]), Site::start(&[NO_BACKUP]));
    for topic in [
        source.create("orders", &[]),
        source.tiered("tiered", &[]),
        source.create("control", &[]),
    ] {
        topic.write_batches(3, LARGE_BYTES);
    }
    commit(&source.kafka, "orders", "abandoned", 1, "");
    site.run(&lose(&mut source));
    site.run("topic end-hold control");

    // The limit is between the sizes of one batch and of two.
    let [orders, tiered, control] = ["orders", "tiered", "control"].map(|it| site.topic(it));
    for topic in [&orders, &tiered, &control] {
        topic.set("retention.bytes", "1000000");
        topic.write_batches(1, LARGE_BYTES);
    }
    control.wait_offset(EARLIEST, 2);
    for topic in [&orders, &tiered] {
        assert_start(&site, topic, 0);
        topic.write_batches(1, LARGE_BYTES);
        topic.wait_offset(EARLIEST, 3);
    }
    expect_expired(&site, "abandoned", 2);

    // Without restored records, nothing is on hold.
    assert!(!site.run("topic holds").contains("restore"));
    orders.set("retention.ms", "1");
    orders.wait_offset(EARLIEST, 5);
}

#[test]
fn on_a_nearly_full_disk_the_hold_of_a_restore_keeps_only_what_can_move_to_the_bucket() {
    let (mut source, mut site) = (Site::start(&[]), Site::start(&[NO_BACKUP]));
    let restore = lose_old_records(&mut source);
    site.run(&restore);
    for name in ["named", "unread"] {
        site.run(&format!("{restore} --topic local --as {name}"));
    }
    site.run("group delete-offsets billing --topic unread");
    site.topic("named").set("retention.groups", "billing");
    site.run("topic alter local tiered named unread --config retention.ms=1000");
    site.wait_round();
    assert_start(&site, &site.topic("local"), 0);
    // The hold of a topic without local records takes no space.
    site.topic("tiered").evict();

    site.set_flag("disk-reserve-bytes", &(1u64 << 50).to_string());
    site.restart();
    for (name, offset) in [("local", 4), ("unread", 4), ("named", 2)] {
        site.topic(name).wait_offset(EARLIEST, offset);
    }
    assert_contains(
        &site.run("group describe billing"),
        &["2 records of local-0 expired unread"],
    );
    let tiered = site.topic("tiered");
    assert_eq!(tiered.offset(EARLIEST), 0);
    site.run("topic end-hold tiered");
    tiered.wait_offset(EARLIEST, 4);
}

#[test]
fn the_hold_of_a_tiered_topic_gives_way_before_failed_uploads_fill_the_disk() {
    let mut site = Site::prepared(1, &[NO_BACKUP, "--disk-reserve-bytes=200000000"]);
    let Some(disk) = SmallDisk::under(site.cluster.node(1), FileSystem::Tmpfs(768 * MIB)) else {
        return;
    };
    site.restart();
    let mut source = Site::start(&[]);
    site.run(&lose_old_records(&mut source));
    site.topic("tiered").evict();
    // Each level of free space must cause a check of its own.
    site.set_flag("log-retention-check-interval-ms", "3600000");
    site.restart();
    let tiered = site.topic("tiered");
    tiered.set("retention.ms", "1000");
    let canary = site.create("expiring", &[("retention.ms", "1")]);
    canary.write_with(1, 20, now_ms() - DAY_MS);

    disk.leave_free(335 * MIB);
    tiered.write_with(1, 20, now_ms() - DAY_MS);
    tiered.wait_offset(EARLIEST_LOCAL, 5);
    site.bucket.disconnect();
    tiered.write_with(1, 20, now_ms() - DAY_MS);
    canary.wait_offset(EARLIEST, 1);
    assert_eq!(tiered.offset(EARLIEST), 0);

    disk.leave_free(240 * MIB);
    tiered.wait_offset(EARLIEST, 6);
    canary.write(1);
}

#[test]
fn records_that_an_abandoned_group_has_missed_are_not_lost_by_a_restore() {
    let (mut source, site) = (Site::start(&[]), Site::start(&[NO_BACKUP]));
    source.create("orders", &[]).write(10);
    assert_eq!(source.kafka.delete_before("orders", 5), (code::NONE, 5));
    source.wait_backup();
    commit(&source.kafka, "orders", "abandoned", 3, "");
    commit(&source.kafka, "orders", "current", 5, "");
    let printed = site.run(&lose(&mut source));
    assert_contains(&printed, &[": 0 records lost", "groups skip 2 records"]);
}

#[test]
fn readiness_applies_retention_and_its_holds_to_the_remote_records_of_a_standby() {
    let (source, site) = (Site::start(&[NO_BACKUP]), Site::start(&[NO_BACKUP]));
    let day = DAY_MS.to_string();
    let configs = [("retention.ms", &*day), ("retention.groups", "billing")];
    let orders = source.create("orders", &configs);
    // The source keeps the expired record, because no step of retention is due.
    orders.write_with(1, LARGE_BYTES, now_ms() - DAY_MS - 60_000);
    orders.write_batches(1, LARGE_BYTES);
    let mirror = Mirror::create(&site.cluster, &source.cluster.bootstrap(), "");
    mirror.wait_copied("orders", 2);
    let copy = site.topic("orders");
    copy.set("remote.storage.enable", "true");
    copy.evict();
    let advance = |group: &str, offset: i64| {
        commit(&source.kafka, "orders", group, offset, "");
        eventually("the copy of the offset", || {
            (committed(&site.kafka, "orders", group).0 == offset).then_some(())
        });
    };

    advance("billing", 0);
    advance("audit", 0);
    mirror.run("promote --dry-run");
    advance("billing", 2);
    assert_contains(
        &site.fails("mirror promote --dry-run old"),
        &["(audit) at offsets 0 to 0"],
    );
    advance("audit", 1);
    mirror.run("promote --dry-run");
}

#[test]
fn readiness_does_not_pass_while_the_index_of_remote_records_is_unreadable() {
    let (source, mut site) = (Site::start(&[NO_BACKUP]), Site::start(&[NO_BACKUP]));
    let orders = source.create("orders", &[]);
    commit(&source.kafka, "orders", "billing", 0, "");
    let mirror = Mirror::create(&site.cluster, &source.cluster.bootstrap(), "");
    mirror.wait_copied("orders", 0);
    let copy = site.topic("orders");
    copy.set("remote.storage.enable", "true");
    // Blocks of this size are not merged, so the oldest ones are listed in an index page.
    for offset in 0..50 {
        orders.write_batches(1, 120_000);
        copy.wait_offset(LATEST, offset + 1);
        copy.wait_uploaded();
    }
    copy.evict();
    site.kill();
    site.bucket.disconnect();
    site.restart();
    mirror.wait_copied("orders", 50);
    mirror.wait_synced();
    mirror.wait_synced();
    let described: Description = site.json("mirror describe old").unwrap();
    let findings = format!("{:?}", described.readiness);
    assert_contains(&findings, &["was not checked for unread records"]);

    site.bucket.reconnect();
    mirror.run("describe --wait");
}
