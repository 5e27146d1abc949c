//! Disk use when busy topics with short retention share journal files with quiet topics with
//! unlimited retention.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::cluster::{self, Cluster};
use crate::print_line;
use crate::retention_load::disk_bytes;

const BUSY_PARTITIONS: u64 = 6;
const BUSY_RETAINED: u64 = 100_000_000;
const BUSY_RECORDS: u64 = 3_000_000;
const QUIET_PARTITIONS: i32 = 60;
const QUIET_RECORDS: u64 = 200_000;
const RECORD_BYTES: u64 = 1_000;
/// Maximum ratio of a broker's disk use to the retained bytes.
const DISK_MAX: f64 = 1.3;
/// Fixed overhead: two journal files and the index tables.
const OVERHEAD_BYTES: u64 = 150_000_000;
const TIMEOUT: Duration = Duration::from_secs(180);

fn produce(cluster: &Cluster, topic: &str, records: u64, rate: Option<u64>) -> Child {
    let mut command = Command::new(cluster::drave());
    command
        .args([
            "bench",
            "produce",
            topic,
            "--bootstrap",
            &cluster.bootstrap(),
        ])
        .args(["--records", &records.to_string()])
        .args(["--record-bytes", &RECORD_BYTES.to_string()])
        .stdout(Stdio::null());
    if let Some(rate) = rate {
        command.args(["--rate", &rate.to_string()]);
    }
    command.spawn().expect("drave bench")
}

#[test]
fn quiet_topics_do_not_pin_the_disk_space_of_busy_topics() {
    let _alone = crate::lock_machine();
    let cluster = Cluster::start();
    let kafka = cluster.kafka();
    let retained = BUSY_RETAINED.to_string();
    kafka.create(
        "busy",
        BUSY_PARTITIONS as i32,
        &[("retention.bytes", &retained), ("segment.bytes", "4194304")],
    );
    kafka.create("quiet", QUIET_PARTITIONS, &[("retention.ms", "-1")]);
    // Both writers finish at about the same time, so that every journal file has records of both.
    let began = Instant::now();
    let mut busy = produce(&cluster, "busy", BUSY_RECORDS, None);
    let mut quiet = produce(&cluster, "quiet", QUIET_RECORDS, Some(6_000));
    assert!(busy.wait().expect("drave bench").success());
    assert!(quiet.wait().expect("drave bench").success());
    let took = began.elapsed();

    let retained = BUSY_PARTITIONS * BUSY_RETAINED + QUIET_RECORDS * RECORD_BYTES;
    let used = || {
        let brokers = (1..=3).map(|id| {
            let data = cluster.node(id).data();
            // The ballast file reserves a fixed amount of space, regardless of the topics' data.
            let ballast = data.join("store/ballast").metadata();
            disk_bytes(&data) - ballast.map_or(0, |file| file.len())
        });
        brokers.max().expect("three brokers")
    };
    let highest = used();
    let deadline = Instant::now() + TIMEOUT;
    let limit = (retained as f64 * DISK_MAX) as u64 + OVERHEAD_BYTES;
    let mut now = highest;
    while now > limit && Instant::now() < deadline {
        std::thread::sleep(Duration::from_secs(1));
        now = used();
    }
    let mb = |bytes: u64| bytes / 1_000_000;
    print_line(&format!(
        "{} MB written in {:.0} s, {} retained, {} of disk at the end of the load, {} after {:.0} s",
        mb((BUSY_RECORDS + QUIET_RECORDS) * RECORD_BYTES),
        took.as_secs_f64(),
        mb(retained),
        mb(highest),
        mb(now),
        (TIMEOUT - deadline.saturating_duration_since(Instant::now())).as_secs_f64(),
    ));
    assert!(now <= limit, "{} MB of disk", mb(now));
}
