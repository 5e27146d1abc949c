//! The results of records while brokers are killed.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use serde_json::{Value, json};

use super::{Http, assert_error, one, start, v2_type, v3_string, values};
use crate::cluster::kafka::eventually;
use crate::cluster::signal;

const PARTITIONS: i32 = 3;

/// Stops the writers, even if the test panics.
pub(super) struct Stop<'a>(pub &'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Sends each value once, until it is stopped. Returns the values that have a result.
fn write(
    address: &str,
    writer: usize,
    written: &AtomicUsize,
    stop: &AtomicBool,
) -> Vec<(String, Value)> {
    let (mut results, mut connection) = (Vec::new(), None);
    for request in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let connect = || eventually("a connection", || Http::connect(address).ok());
        let http = connection.get_or_insert_with(connect);
        let values = [0, 1, 2].map(|it| format!("{writer}-{request}-{it}"));
        let records = values
            .each_ref()
            .map(|it| json!({ "key": it, "value": it }));
        let body = json!({ "records": records }).to_string();
        let Ok((status, body)) = http.post("/topics/orders", &v2_type("string"), &body) else {
            connection = None;
            continue;
        };
        for (index, value) in values.into_iter().enumerate() {
            let result = match status {
                200 | 500 => body["offsets"][index].clone(),
                _ => json!({ "error": "the record was not written" }),
            };
            written.fetch_add(usize::from(result["offset"].is_i64()), Ordering::Relaxed);
            results.push((value, result));
        }
    }
    results
}

#[test]
fn through_kill_9_of_brokers_every_record_with_a_success_is_at_its_offset() {
    let mut cluster = start(3, &[]);
    cluster.kafka().create("orders", PARTITIONS, &[]);
    let addresses = [1, 2, 3].map(|id| cluster.node(id).flag("rest-listen"));
    let (written, stop) = (AtomicUsize::new(0), AtomicBool::new(false));
    let progress = || {
        let goal = written.load(Ordering::Relaxed) + 300;
        eventually("more written records", || {
            (written.load(Ordering::Relaxed) >= goal).then_some(())
        });
    };
    let results: Vec<(String, Value)> = thread::scope(|scope| {
        let (written, stop) = (&written, Stop(&stop));
        let writers = addresses.iter().cycle().take(9).enumerate();
        let writers: Vec<_> = writers
            .map(|(writer, address)| scope.spawn(move || write(address, writer, written, stop.0)))
            .collect();
        for victims in [&[1][..], &[2], &[3], &[1, 2, 3]] {
            progress();
            victims.iter().for_each(|id| cluster.node_mut(*id).kill());
            if victims.len() == 1 {
                progress();
            }
            victims.iter().for_each(|id| cluster.node_mut(*id).start());
            cluster.wait_ready();
        }
        progress();
        drop(stop);
        writers
            .into_iter()
            .flat_map(|it| it.join().unwrap())
            .collect()
    });
    let mut places = HashMap::new();
    for partition in 0..PARTITIONS {
        for record in cluster.kafka().read_all("orders", partition) {
            let value = String::from_utf8(record.value).unwrap();
            let earlier = places.insert(value.clone(), json!([partition, record.offset]));
            assert_eq!(earlier, None, "{value} was duplicated");
        }
    }
    for (value, result) in results {
        match result["error"].as_str() {
            None => {
                let place = json!([result["partition"], result["offset"]]);
                assert_eq!(places.get(&value), Some(&place), "{value}");
            }
            Some(error) if error.starts_with("the record may or may not have been written") => {}
            Some(error) => assert_eq!(places.get(&value), None, "{value}: {error}"),
        }
    }
}

#[test]
fn after_a_long_outage_the_status_is_an_error_and_no_sequence_number_is_reused() {
    let cluster = start(3, &[]);
    cluster.kafka().create("orders", 1, &[]);
    let leader = cluster.kafka().wait_leader("orders", 0);
    let [mut stream, mut http] = [(); 2].map(|()| Http::to(&cluster, leader));
    stream.open_stream("orders", &v3_string("first"));
    assert_eq!(stream.report().unwrap()["offset"], 0);
    let others = [leader % 3 + 1, (leader + 1) % 3 + 1].map(|it| cluster.node(it).pid());
    others.iter().for_each(|it| signal("STOP", *it));
    stream.chunk(&v3_string("in doubt"));
    eventually("a queued record", || {
        (cluster.node(leader).metric("drave_rest_queued_bytes") > 0.0).then_some(())
    });
    let response = http.produce("orders", "string", &one("never"));
    others.iter().for_each(|it| signal("CONT", *it));
    assert_error(response, 503, "was not written");
    assert_eq!(stream.report().unwrap()["error_code"], 50003);
    stream.chunk(&v3_string("after a gap"));
    assert_eq!(stream.report().unwrap()["error_code"], 503);
    assert_eq!(stream.report(), None);
    http.written("orders", "string", &one("last"));
    let mut stored = values(&cluster, "orders");
    stored.retain(|it| it != b"in doubt");
    assert_eq!(stored, [&b"first"[..], b"last"]);
}
