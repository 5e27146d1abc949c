//! Partitions whose mirroring stays stopped, the restart of an initial copy, and `mirror resync`.

use drave_api::mirror::ProblemKind;
use kafka_protocol::messages::MetadataRequest;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;

use super::mock::{Log, Mock};
use super::operator::{Mirror, drave};
use super::{assert_mentions, assert_same, exists, produce_error, start, wait_log_start, write};
use crate::cluster::batch::Batch;
use crate::cluster::corruption::noise;
use crate::cluster::kafka::{Kafka, code, eventually, topic_name};
use crate::cluster::small_disk::{self, FileSystem, MIB};

fn leader_epoch(kafka: &Kafka, topic: &str) -> i32 {
    eventually("a leader", || {
        Some(
            kafka.metadata(&[topic]).ok()?.topics[0]
                .partitions
                .first()?
                .leader_epoch,
        )
        .filter(|it| *it > 0)
    })
}

#[test]
fn a_recreated_source_topic_without_an_id_stops_mirroring_until_a_resync() {
    let (source, (mut destination, ours)) = (Mock::start(), start(1));
    let configs = [
        ("cleanup.policy", "compact,delete"),
        ("min.compaction.lag.ms", "3600000"),
    ];
    source
        .log("table")
        .append(20, "old")
        .configs
        .extend(configs);
    let mirror = Mirror::create(&destination, &source.address(), "");
    mirror.wait_copied("table", 20);
    let mut recreated = Log::default();
    recreated.append(1, "new").configs.extend(configs);
    recreated.configs.insert("retention.ms", "987654321");
    *source.log("table") = recreated;
    mirror.wait(|it| it.topics[0].state.stop(0).cloned());

    // After compaction, the new topic looks like a continuation of the copy.
    destination.node_mut(1).kill();
    source.log("table").put(25, &Batch::of(&[("other", "new")]));
    let destination = destination.start_all();
    mirror.wait_problem("table", ProblemKind::Diverged);
    for command in ["describe --wait", "promote --dry-run", "verify", "promote"] {
        assert_mentions(&mirror.fails(command), &["table", "resync"]);
    }
    assert_eq!(ours.read_all("table", 0).len(), 20);
    assert!(!drave(&destination, "topic describe table").contains("987654321"));

    let epoch = leader_epoch(&ours, "table");
    mirror.run("resync");
    mirror.wait_copied("table", 26);
    assert!(leader_epoch(&ours, "table") > epoch);
    assert!(drave(&destination, "topic describe table").contains("987654321"));
    assert_mentions(&mirror.run("verify"), &["2"]);
}

#[test]
fn a_resync_replaces_only_the_stopped_partitions_and_never_the_only_copy() {
    let ((source, theirs), (destination, ours)) = (start(1), start(3));
    theirs.create("orders", 2, &[]);
    write(&theirs, "orders", 5);
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    mirror.wait_copied("orders", 5);
    mirror.run("pause");
    theirs.delete_before("orders", write(&theirs, "orders", 1) + 1);
    assert_mentions(&mirror.fails("verify"), &["5"]);
    write(&theirs, "orders", 3);
    mirror.run("resume");
    mirror.wait_problem("orders", ProblemKind::RecordsDeleted);
    assert!(mirror.run("resync").contains("1 partition of"));
    mirror.wait_copied("orders", 9);
    assert_same(&theirs, &ours, "orders", 0);

    theirs.delete("orders");
    assert_mentions(
        &mirror.fails("resync --topics orders --partitions 0"),
        &["only"],
    );
    theirs.create("orders", 2, &[]);
    write(&theirs, "orders", 2);
    assert_mentions(
        &mirror.fails("resync --topics orders --partitions 0"),
        &["recreated"],
    );
    mirror.fails("resync --topics orders --partitions 0,1,2");
    assert_eq!(ours.end("orders", 0), 9);
    mirror.run("resync --topics orders --partitions 0,1");
    mirror.wait_copied("orders", 2);
    mirror.run("promote --quiet-period 0");
    mirror.fails("resync --topics orders --partitions 0,1");
    assert_eq!(write(&ours, "orders", 1), 2);
}

#[test]
fn an_initial_copy_restarts_when_source_retention_overtakes_it() {
    let (source, (destination, ours)) = (Mock::start(), start(1));
    let topics = [("kept", 1), ("overtaken", 2)];
    for (topic, _) in topics {
        source.log(topic).append(5, "value").withheld_from = Some(1);
    }
    let mirror = Mirror::create(&destination, &source.address(), "");
    for (topic, log_start) in topics {
        mirror.wait_status(topic, |it| it.end_offset == 1);
        mirror.fails(&format!("verify --topics {topic} --timeout 2"));
        source.log(topic).start = log_start;
        source.log(topic).withheld_from = None;
        mirror.wait_copied(topic, 5);
        wait_log_start(&ours, topic, log_start);
    }
    let described = mirror.run("describe --wait");
    assert!(described.contains("overtaken-0 has restarted") && !described.contains("kept-0"));
    mirror.run("verify");
}

#[test]
fn a_resync_frees_a_full_disk() {
    let Some((destination, disk)) = small_disk::start(FileSystem::Tmpfs(300 * MIB), &[]) else {
        return;
    };
    let source = Mock::start();
    source.log("orders").append(80, &noise(1, 900_000));
    let mirror = Mirror::create(&destination, &source.address(), "");
    mirror.wait_copied("orders", 80);
    disk.leave_free(40 * MIB);
    source.log("orders").append(80, &noise(2, 900_000));
    mirror.wait_problem("orders", ProblemKind::Local);
    source.log("orders").truncate(10);
    mirror.wait_problem("orders", ProblemKind::Diverged);
    mirror.run("resync");
    mirror.wait_copied("orders", 10);
    mirror.run("verify");
}

#[test]
fn a_topic_name_that_a_mirror_selects_is_never_auto_created() {
    let (source, (destination, ours)) = (Mock::start(), start(1));
    source.log("orders").append(3, "value");
    let mirror = Mirror::create(&destination, &source.address(), "--topics orders");
    mirror.wait_copied("orders", 3);
    mirror.run("pause");
    ours.delete("orders");
    let topics = ["orders", "other"]
        .map(|it| MetadataRequestTopic::default().with_name(Some(topic_name(it))));
    let request = MetadataRequest::default()
        .with_topics(Some(topics.into()))
        .with_allow_auto_topic_creation(true);
    eventually("an auto-created topic", || {
        ours.any(9, &request)
            .ok()
            .filter(|_| exists(&ours, "other"))
    });
    assert!(!exists(&ours, "orders"));
    mirror.run("resume");
    mirror.wait_copied("orders", 3);
    assert_eq!(produce_error(&ours, "orders"), code::POLICY_VIOLATION);
}

#[test]
fn a_compacted_topic_without_an_id_resumes_only_if_a_record_matches_the_source() {
    let (source, (destination, ours)) = (Mock::start(), start(1));
    let topics = ["same", "recreated", "unknown"];
    let configs = [
        ("cleanup.policy", "compact"),
        ("min.compaction.lag.ms", "3600000"),
    ];
    for topic in topics {
        source.log(topic).append(5, "old").configs.extend(configs);
    }
    let mirror = Mirror::create(&destination, &source.address(), "");
    for topic in topics {
        mirror.wait_copied(topic, 5);
    }
    mirror.run("pause");
    source
        .log("recreated")
        .put(1, &Batch::of(&[("key", "new")]));
    source.log("unknown").batches.remove(&1);
    for topic in topics {
        source
            .log(topic)
            .append(2, "new")
            .batches
            .retain(|offset, _| [1, 6].contains(offset));
    }
    mirror.run("resume");
    mirror.wait_copied("same", 7);
    for topic in &topics[1..] {
        mirror.wait_problem(topic, ProblemKind::Diverged);
        assert_eq!(ours.end(topic, 0), 5);
    }
}
