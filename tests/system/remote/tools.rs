//! The console's search, `consume`, the lag displays and both verifications on remote records.

use std::fs;

use super::DAY_MS;
use super::fixture::{NO_BACKUP, Site};
use super::operations::{get, metric};
use super::topic::Topic;
use crate::cluster::batch::now_ms;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::transactions::{Producer, Protocol};
use crate::mirror::operator::Mirror;

const FETCH_RATE: &str = "remote.log.manager.fetch.max.bytes.per.second";

/// Writes 30 remote records in three blocks, and one local record.
fn orders(site: &Site) -> Topic {
    let topic = site.tiered("orders", &[]);
    for _ in 0..3 {
        topic.write_with(10, 100, now_ms());
        topic.evict();
    }
    topic.write(1);
    topic
}

/// Continues a search in the console to its end, and returns the offsets.
fn search(site: &Site, mut query: String) -> Vec<i64> {
    let mut offsets = Vec::new();
    eventually("the end of the search", || {
        let (_, found) = get(site, &format!("api/v1/topics/orders/records?{query}"));
        let records = found["records"].as_array()?.iter();
        offsets.extend(records.map(|it| it["offset"].as_i64().unwrap()));
        query = format!("next={}", found["next"].as_str().unwrap());
        (found["done"] == true).then_some(())
    });
    offsets
}

#[test]
fn a_slow_store_is_not_mistaken_for_the_end_of_the_log() {
    let site = Site::start(&[]);
    let topic = orders(&site);
    // At this rate, every download after the first is delayed.
    site.set(FETCH_RATE, "1");
    topic.fetch(20, 1).unwrap();
    let printed = site.fails("consume orders --from beginning --timeout-ms 1200");
    assert!(printed.contains("before reaching the end of orders-0"));
    let (_, found) = get(&site, "api/v1/topics/orders/records?from=beginning");
    assert!(found["done"] == false && found["left"] == 31, "{found}");
    assert_eq!(get(&site, "api/v1/topics/orders/records/0/5").0, 503);
    assert_eq!(get(&site, "api/v1/topics/orders/records?from=1h").0, 503);
    site.run("cluster verify orders");

    site.set(FETCH_RATE, "1000000000");
    let next = format!("next={}", found["next"].as_str().unwrap());
    assert_eq!(search(&site, next), Vec::from_iter(0..31));
    assert_eq!(
        search(&site, "from=newest".to_owned()),
        Vec::from_iter((0..31).rev())
    );
    assert_eq!(
        get(&site, "api/v1/topics/orders/records/0/5").1["offset"],
        5
    );
}

#[test]
fn the_time_lag_of_a_group_uses_the_timestamp_of_a_remote_record() {
    let site = Site::start(&[NO_BACKUP, "--remote-fetch-max-wait-ms=8000"]);
    let topic = site.create("orders", &[]);
    // One block holds both batches, so the manifest has only the later time.
    for days in [3, 1] {
        topic.write_with(1, 20, now_ms() - days * DAY_MS);
    }
    topic.set("remote.storage.enable", "true");
    topic.evict();
    site.run("group reset-offsets billing --topic orders --to-earliest");
    let is_three_days = |seconds: &f64| *seconds as i64 * 1000 / DAY_MS == 3;
    let group: serde_json::Value =
        serde_json::from_str(&site.run("group describe billing --output json")).unwrap();
    assert!(is_three_days(
        &group["offsets"][0]["lag_seconds"].as_f64().unwrap()
    ));
    let series = "drave_group_lag_seconds{group=\"billing\",topic=\"orders\",partition=\"0\"}";
    eventually(series, || metric(&site, series).filter(is_three_days));
}

#[test]
fn the_time_lag_of_a_group_skips_a_remote_aborted_transaction() {
    let site = Site::start(&[NO_BACKUP, "--remote-fetch-max-wait-ms=8000"]);
    let topic = site.tiered("orders", &[]);
    let mut producer = Producer::start(&site.kafka, Protocol::Two, "writer", 600_000);
    for _ in 0..5 {
        assert_eq!(producer.produce("orders", 0, "aborted"), code::NONE);
    }
    assert_eq!(producer.end(false), code::NONE);
    eventually("the marker", || {
        (site.kafka.end("orders", 0) == 6).then_some(())
    });
    topic.evict();
    topic.write_with(1, 20, now_ms() - 3 * DAY_MS);
    site.run("group reset-offsets billing --topic orders --to-earliest");
    let is_three_days = |seconds: &f64| *seconds as i64 * 1000 / DAY_MS == 3;
    let group: serde_json::Value = site.json("group describe billing").unwrap();
    let seconds = group["offsets"][0]["lag_seconds"].as_f64();
    assert!(seconds.as_ref().is_some_and(is_three_days), "{group}");
    let series = "drave_group_lag_seconds{group=\"billing\",topic=\"orders\",partition=\"0\"}";
    eventually(series, || metric(&site, series).filter(is_three_days));
}

#[test]
fn mirror_verify_and_consume_do_not_skip_unreadable_remote_records() {
    let (source, site) = (Site::start(&[]), Site::start(&[]));
    orders(&source);
    let mirror = Mirror::create(&site.cluster, &source.cluster.bootstrap(), "");
    mirror.wait_copied("orders", 31);
    mirror.run("pause");
    let copy = site.topic("orders");
    copy.set("remote.storage.enable", "true");
    copy.evict();
    let object = site.bucket.object_with(&copy.key(0));
    fs::remove_file(&object.path).unwrap();
    assert!(site.fails("mirror verify old").contains(object.name()));
    eventually("the cause", || {
        site.fails("consume orders --from beginning --timeout-ms 2000")
            .find("KAFKA_STORAGE_ERROR")
    });
    object.repair();
    eventually("the repaired object", || copy.fetch(0, 1).ok());
    assert!(
        mirror
            .run("verify --output json")
            .contains("\"equal_records\": 31")
    );
}
