//! The memory that remains for deleted topics.

use crate::cluster::Cluster;
use crate::cluster::batch::Batch;
use crate::steps::ProduceOk;

#[test]
fn a_broker_that_is_never_scraped_forgets_the_counters_of_deleted_topics() {
    let cluster = Cluster::start_with(1, &[]);
    let kafka = cluster.kafka();
    for number in 1..20 {
        let topic = format!("t{number}");
        kafka.create(&topic, 1, &[]);
        kafka.produce_ok(&topic, 0, Batch::of(&[("k", "v")]).encode());
        kafka.delete(&topic);
    }
    kafka.create("t1", 1, &[]);
    kafka.produce_ok("t1", 0, Batch::of(&[("k", "v")]).encode());
    let metrics = cluster.node(1).get("/metrics?by=topic");
    let name = "drave_partition_received_records_total{topic=\"t1\",partition=\"all\"} ";
    let records = metrics.lines().find_map(|line| line.strip_prefix(name));
    assert_eq!(records, Some("1"));
}
