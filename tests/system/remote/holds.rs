//! Holds on retention in both tiers, and the count of records that expire unread.

use drave_metadata::state::retention_holds::RESTORE_HOLD;
use kafka_protocol::messages::AlterConfigsRequest;
use kafka_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use serde_json::Value;

use super::fixture::{NO_BACKUP, Site};
use super::restore::{assert_contains, lose};
use super::topic::{EARLIEST, EARLIEST_LOCAL, Topic};
use super::{DAY_MS, TRANSACTION_TIMEOUT_MS};
use crate::cluster::batch::now_ms;
use crate::cluster::groups::commit;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::transactions::{Producer, Protocol};
use crate::console::ask;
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
fn on_a_nearly_full_disk_the_hold_of_a_restore_keeps_only_unread_records() {
    let (mut source, mut site) = (Site::start(&[]), Site::start(&[NO_BACKUP]));
    let restore = lose_old_records(&mut source);
    site.run(&restore);
    site.run(&format!("{restore} --topic local --as unknown"));
    site.run("group delete-offsets billing --topic unknown");
    site.run("topic alter local tiered unknown --config retention.ms=1000");
    site.set_flag("disk-reserve-bytes", &(1u64 << 50).to_string());
    site.restart();
    for offset in [2, 3] {
        for name in ["local", "tiered"] {
            site.topic(name).wait_offset(EARLIEST, offset);
            commit(&site.kafka, name, "billing", 3, "");
        }
    }
    assert_eq!(site.topic("unknown").offset(EARLIEST), 0);
    site.run("topic end-hold unknown");
    site.topic("unknown").wait_offset(EARLIEST, 4);
}
