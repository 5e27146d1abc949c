//! Cursors and streams while topics and brokers change.

use serde_json::json;

use super::start;
use crate::cluster::Cluster;
use crate::cluster::corruption::copy;
use crate::cluster::kafka::eventually;
use crate::recover::{create, write};
use crate::rest::{Http, assert_error};
use crate::security::succeeds;

#[test]
fn any_broker_continues_a_cursor_and_no_partition_starves() {
    let mut cluster = start(3, &[]);
    let kafka = cluster.kafka();
    create(&kafka, "orders", &[vec![1], vec![1], vec![2], vec![3]]);
    (0..8).for_each(|it| write(&kafka, "orders", it % 4, &it.to_string()));
    for broker in 1..=3 {
        eventually("the broker to know all leaders", || {
            let (_, page) = Http::to(&cluster, broker).fetch("");
            (page["records"].as_array()?.len() == 8).then_some(())
        });
    }
    let mut next = String::new();
    for value in 0..8 {
        let page = Http::to(&cluster, 1 + value % 3).page(&format!("{next}&max_bytes=1"));
        assert_eq!(page.0, json!([value]));
        next = page.1;
    }
    let mut http = Http::to(&cluster, 1);
    assert_error(http.fetch(&format!("{next}&partition=1")), 400, "partition");

    // An offline partition does not block the others, and is not mistaken for an empty one.
    cluster.node_mut(3).kill();
    write(&kafka, "orders", 2, "8");
    let (values, next) = http.page(&next);
    assert_eq!(values, json!([8]));
    assert_error(
        http.get(&format!("/topics/orders/records?{next}")),
        503,
        "orders-3",
    );
    assert_eq!(http.page("partition=1").0, json!([1, 5]));
}

#[test]
fn a_cursor_fails_after_retention_or_the_recreation_of_its_topic() {
    let cluster = start(1, &[]);
    let (kafka, mut http) = (cluster.kafka(), Http::to(&cluster, 1));
    kafka.create("orders", 1, &[]);
    (0..3).for_each(|it| write(&kafka, "orders", 0, &it.to_string()));
    let (_, next) = http.page("max_bytes=1");
    assert_eq!(kafka.delete_before("orders", 1).0, 0);
    assert_eq!(http.page(&next).0, json!([1, 2]));
    assert_eq!(kafka.delete_before("orders", 2).0, 0);
    assert_error(http.fetch(&next), 41001, "starts at 2");
    let mut refused = Http::to(&cluster, 1).request_events(&next);
    assert_error(refused.response().unwrap(), 41001, "offset 1 of orders-0");

    let mut stream = Http::to(&cluster, 1).subscribe("");
    assert_eq!(stream.streamed(), json!([2]));
    kafka.delete("orders");
    stream.assert_ends_with(40401);
    kafka.create("orders", 1, &[]);
    (0..3).for_each(|_| write(&kafka, "orders", 0, "new"));
    assert_error(http.fetch(&next), 41002, "recreated");
}

/// Starts a broker whose 3 partitions each have 5 records, with values such as 24 for offset 4 of
/// partition 2.
fn filled() -> Cluster {
    let cluster = start(1, &[]);
    cluster.kafka().create("orders", 3, &[]);
    let record = |it: i32| json!({ "partition": it / 5, "value": it / 5 * 10 + it % 5 });
    let records = Vec::from_iter((0..15).map(record));
    Http::to(&cluster, 1).written("orders", "json", &json!({ "records": records }));
    cluster
}

fn delete_before(cluster: &Cluster, offsets: [i64; 3]) {
    for (partition, offset) in (0..).zip(offsets) {
        let range = format!("--partitions {partition} --before-offset {offset}");
        succeeds(&cluster.cli(1, &format!("topic trim orders {range} --yes")));
    }
}

#[test]
fn a_partition_stays_at_its_beginning_until_it_is_read() {
    let cluster = filled();
    let mut http = Http::to(&cluster, 1);
    let firsts = ["beginning", "-9", "1d"].map(|it| http.page(&format!("from={it}&max_bytes=1")));
    delete_before(&cluster, [1, 3, 4]);
    for (values, next) in firsts {
        assert_eq!(values, json!([0]));
        assert_eq!(http.fetch(&next).1["lost"], 3 + 4);
        let (values, next) = http.page(&next);
        assert_eq!(values, json!([13, 14, 24, 1, 2, 3, 4]));
        assert_eq!(http.fetch(&next).1.get("lost"), None);
    }
}

#[test]
fn a_stream_reports_the_offsets_that_unread_partitions_have_lost_once() {
    let cluster = filled();
    let (_, next) = Http::to(&cluster, 1).page("max_bytes=1");
    delete_before(&cluster, [0, 3, 5]);
    let text = Http::to(&cluster, 1).subscribe(&next).event_text();
    let rest = text.strip_prefix("event: lost\ndata: {\"lost\":8}\nid: ");
    let (id, rest) = rest.and_then(|it| it.split_once("\n\n")).expect(&text);
    assert_eq!(rest.matches("\"offset\"").count(), 6, "{rest}");
    let mut resumed = Http::to(&cluster, 1).subscribe(&format!("cursor={id}"));
    assert_eq!(resumed.event_text(), rest);
}

#[test]
fn the_lost_count_of_an_error_includes_unread_partitions() {
    let cluster = filled();
    let mut http = Http::to(&cluster, 1);
    let (_, next) = http.page("max_bytes=1");
    delete_before(&cluster, [2, 3, 4]);
    let (status, error) = http.fetch(&next);
    assert_eq!((status, &error["lost"]), (410, &json!(1 + 3 + 4)));
    let (status, page) = http.fetch(&format!("cursor={}", error["cursor"].as_str().unwrap()));
    assert_eq!((status, page.get("lost")), (200, None));
}

#[test]
fn an_overtaken_cursor_gets_the_lost_count_and_a_cursor_that_continues() {
    let cluster = filled();
    let mut http = Http::to(&cluster, 1);
    let (_, next) = http.page("from=1&max_bytes=1");
    delete_before(&cluster, [2, 3, 4]);
    let (status, error) = http.fetch(&next);
    assert_eq!((status, &error["lost"]), (410, &json!(2 + 3)), "{error}");
    // Retention continues meanwhile.
    delete_before(&cluster, [2, 4, 4]);
    let next = format!("cursor={}", error["cursor"].as_str().unwrap());
    assert_eq!(http.fetch(&next).1["lost"], 1);
    assert_eq!(http.page(&next).0, json!([14, 24, 2, 3, 4]));
    // A position beyond the end has lost nothing, and has no continuation.
    let (status, error) = http.fetch("from=6");
    assert_eq!((status, error.get("cursor")), (410, None));
}

#[test]
fn a_cursor_fails_if_other_records_have_taken_the_offsets_that_it_has_read() {
    let mut cluster = start(1, &[]);
    let kafka = cluster.kafka();
    kafka.create("orders", 1, &[]);
    write(&kafka, "orders", 0, "kept");
    let (_, before) = Http::to(&cluster, 1).page("");
    let (data, snapshot) = (cluster.node(1).data(), cluster.dir().join("snapshot"));
    cluster.node_mut(1).kill();
    copy(&data, &snapshot);
    // The lost record has a leader epoch that the snapshot does not know.
    cluster = cluster.start_all();
    write(&kafka, "orders", 0, "lost");
    let (flags, report) = (
        cluster.node(1).flags().to_vec(),
        cluster.dir().join("report.json"),
    );
    let recover = |arguments: &[&str]| {
        let mut command = std::process::Command::new(crate::cluster::drave());
        succeeds(
            &command
                .arg("recover")
                .args(arguments)
                .args(&flags)
                .output()
                .unwrap(),
        )
    };
    // The second restore also loses the epochs that the first one has started.
    let mut cursors = Vec::new();
    for _ in 0..2 {
        cursors.push(Http::to(&cluster, 1).page("from=end").1);
        cluster.node_mut(1).kill();
        std::fs::remove_dir_all(&data).unwrap();
        copy(&snapshot, &data);
        // A restore derives its epochs from the time of the report, in seconds.
        std::thread::sleep(std::time::Duration::from_secs(1));
        std::fs::write(&report, recover(&["report"])).unwrap();
        recover(&["restore", "--yes", report.to_str().unwrap()]);
        cluster = cluster.start_all();
        (0..2).for_each(|_| write(&kafka, "orders", 0, "new"));
        let mut http = Http::to(&cluster, 1);
        for cursor in &cursors {
            assert_error(http.fetch(cursor), 41003, "from offset 1");
        }
        assert_eq!(http.page(&before).0, json!(["new", "new"]));
    }
}

#[test]
fn a_stream_has_heartbeats_and_follows_new_partitions() {
    let cluster = start(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    let mut stream = Http::to(&cluster, 1).subscribe("from=end");
    assert_eq!(stream.event().unwrap().data, json!([]));
    assert_eq!(stream.event_text(), ":\n");
    succeeds(&cluster.cli(1, "topic alter orders --partitions 2"));
    write(&cluster.kafka(), "orders", 1, "new");
    assert_eq!(stream.streamed(), json!(["new"]));
    drop(stream);
    eventually("the broker to notice that the client has left", || {
        write(&cluster.kafka(), "orders", 0, "more");
        (cluster.node(1).metric("drave_rest_consumers") == 0.0).then_some(())
    });
}

#[test]
fn a_stream_from_the_end_resumes_on_another_broker_after_its_leader_is_killed() {
    let mut cluster = start(3, &[]);
    let kafka = cluster.kafka();
    kafka.create("orders", 1, &[]);
    write(&kafka, "orders", 0, "old");
    let leader = kafka.wait_leader("orders", 0);
    let first = Http::to(&cluster, leader)
        .subscribe("from=end")
        .event()
        .unwrap();
    write(&kafka, "orders", 0, "missed");
    cluster.node_mut(leader).kill();
    let mut http = Http::to(&cluster, leader % 3 + 1);
    http.page("");
    http.headers += &format!("Last-Event-ID: {}\r\n", first.id);
    assert_eq!(http.subscribe("from=end").streamed(), json!(["missed"]));
}

#[test]
fn a_stopping_broker_ends_its_streams_and_long_polls() {
    let mut cluster = start(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    let mut poll = Http::to(&cluster, 1);
    let (_, next) = poll.page("");
    let mut stream = Http::to(&cluster, 1).subscribe(&next);
    let request = format!(
        "GET /topics/orders/records?{next}&wait=50s HTTP/1.1\r\n{}\r\n",
        poll.headers
    );
    poll.write(&request).unwrap();
    eventually("both consumers", || {
        (cluster.node(1).metric("drave_rest_consumers") == 2.0).then_some(())
    });
    assert!(cluster.node_mut(1).terminate().success());
    assert_eq!(poll.response().unwrap().1["records"], json!([]));
    assert!(std::iter::from_fn(|| stream.event()).all(|it| !it.is_error));
}
