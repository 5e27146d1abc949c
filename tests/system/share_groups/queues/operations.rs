//! Resets of a queue, and the reports of a queue that has stopped or discarded records.

use bytes::Bytes;
use drave_api::upgrade_fields::FORWARD_RESET;
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::{AlterShareGroupOffsetsRequest, GroupId};

use super::fixture::{JOBS, NEVER_MS, NO_RETRY, ORDERED, Queue, SCHEDULED, Worker};
use crate::cli;
use crate::cluster::kafka::{code, eventually, text, topic_name};
use crate::share_groups::{ACCEPT, REJECT, RELEASE, alter, start_offset};
use crate::steps::StartBrokers;

const PAUSED: &str = "consumer.paused";

/// Runs a command, and returns whether it succeeded, and all of its output.
fn attempt(queue: &Queue, line: &str) -> (bool, String) {
    let output = cli::run_at(&queue.cluster.bootstrap(), &Vec::from_iter(line.split(' ')));
    let printed = [output.stdout, output.stderr].concat();
    (
        output.status.success(),
        String::from_utf8_lossy(&printed).into_owned(),
    )
}

/// Offset 1 waits for its retry and blocks offset 4. Offsets 0, 2, 3, 5 and 6 are settled.
fn stuck(brokers: u16) -> (Queue, Worker) {
    let queue = Queue::start_with(brokers, &[ORDERED, NO_RETRY], &[]);
    queue.write("abcdbef");
    let mut worker = queue.worker("one");
    worker.gets(&[0, 1, 2, 3, 5, 6]);
    worker.acknowledges(&[1], RELEASE);
    worker.acknowledges(&[0, 2, 3, 5, 6], ACCEPT);
    (queue, worker)
}

#[test]
fn skipping_one_job_repeats_no_settled_job_even_after_a_failover() {
    let (mut queue, _worker) = stuck(3);
    let (is_done, printed) = attempt(&queue, "group reset-offsets jobs --shift-by 1 --live");
    assert!(is_done && !printed.contains("repeats"), "{printed}");
    let warning = "skips up to 1 unsettled record. Later settled records are not repeated";
    assert!(printed.contains(warning), "{printed}");
    let leader = queue.kafka.wait_leader(JOBS, 0);
    queue.cluster.node_mut(leader).kill();
    let mut worker = queue.worker("two");
    worker.completes(&[4]);
    worker.gets_nothing();
}

#[test]
fn a_forward_reset_of_any_client_keeps_settled_jobs_and_so_does_a_marked_retry() {
    let (queue, mut worker) = stuck(1);
    queue.run("group pause jobs");
    assert_eq!(alter(&queue.kafka, JOBS, JOBS, 2), code::NONE);
    assert_eq!(start_offset(&queue.kafka, JOBS, JOBS), 4);
    let partition = AlterShareGroupOffsetsRequestPartition::default()
        .with_start_offset(2)
        .with_unknown_tagged_field(FORWARD_RESET, Bytes::new());
    let topic = AlterShareGroupOffsetsRequestTopic::default()
        .with_topic_name(topic_name(JOBS))
        .with_partitions(vec![partition]);
    let retry = AlterShareGroupOffsetsRequest::default()
        .with_group_id(GroupId(text(JOBS)))
        .with_topics(vec![topic]);
    let response = queue.kafka.any(0, &retry).expect("a response");
    assert_eq!(response.responses[0].partitions[0].error_code, code::NONE);
    queue.set((PAUSED, "false"));
    worker.completes(&[4]);
    worker.gets_nothing();
}

#[test]
fn an_unmarked_reset_of_a_group_without_a_queue_config_repeats_settled_records_as_in_kafka() {
    let queue = Queue::start(&[]);
    queue.write("abcd");
    let mut worker = queue.worker("one");
    worker.gets(&[0, 1, 2, 3]);
    worker.acknowledges(&[1, 2, 3], ACCEPT);
    worker.acknowledges(&[0], RELEASE);
    queue.run("group pause jobs");
    assert_eq!(alter(&queue.kafka, JOBS, JOBS, 2), code::NONE);
    queue.set((PAUSED, "false"));
    worker.gets(&[2, 3]);
}

#[test]
fn a_job_that_finishes_during_the_drain_does_not_make_the_reset_skip_the_next_job() {
    let queue = Queue::start(&[ORDERED]);
    queue.write("aa");
    let mut worker = queue.worker("one");
    worker.gets(&[0]);
    let bootstrap = queue.cluster.bootstrap();
    let skip = ["group", "reset-offsets", "jobs", "--shift-by=1", "--live"];
    let reset = std::thread::spawn(move || cli::run_at(&bootstrap, &skip));
    eventually("the pause", || {
        queue.run("group list").contains("(paused)").then_some(())
    });
    worker.acknowledges(&[0], ACCEPT);
    let output = reset.join().unwrap();
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(printed.contains("were settled meanwhile"), "{printed}");
    assert!(!output.status.success());
    worker.completes(&[1]);
}

#[test]
fn any_other_reset_prints_how_many_settled_jobs_it_repeats() {
    let (queue, mut worker) = stuck(1);
    for (target, repeated) in [("--to-earliest --dry-run", 5), ("--shift-by 0", 4)] {
        let (is_done, printed) =
            attempt(&queue, &format!("group reset-offsets jobs --live {target}"));
        let warning = format!("jobs: the reset repeats up to {repeated} settled records");
        assert!(is_done && printed.contains(&warning), "{printed}");
    }
    worker.gets(&[1, 2, 3, 5, 6]);
}

#[test]
fn a_second_run_of_a_forward_reset_repeats_no_settled_job() {
    // The start offset stops at the first target, and runs past the second one.
    for offset in [4, 2] {
        let (queue, mut worker) = stuck(1);
        let reset = format!("group reset-offsets jobs --to-offset {offset} --live");
        queue.run(&reset);
        let (is_done, printed) = attempt(&queue, &reset);
        assert!(
            !is_done && printed.contains("--repeat-settled"),
            "{printed}"
        );
        worker.completes(&[4]);
        worker.gets_nothing();
        queue.run("group reset-offsets jobs --to-offset 5 --live --repeat-settled");
        worker.gets(&[5, 6]);
    }
}

#[test]
fn a_share_group_without_a_queue_config_is_rewound_without_a_flag() {
    let queue = Queue::start(&[]);
    queue.write("abc");
    let mut worker = queue.worker("one");
    worker.completes(&[0, 1, 2]);
    queue.run("group reset-offsets jobs --to-offset 1 --live");
    worker.gets(&[1, 2]);
}

#[test]
fn a_live_reset_is_refused_before_the_pause_while_dead_letters_wait() {
    let queue = Queue::start(&[("errors.deadletterqueue.topic.name", "dlq.missing")]);
    queue.write("ab");
    let mut worker = queue.worker("one");
    worker.gets(&[0, 1]);
    worker.acknowledges(&[0, 1], REJECT);
    let (is_done, printed) = attempt(&queue, "group reset-offsets jobs --to-latest --live");
    assert!(
        !is_done && printed.contains("topic does not exist"),
        "{printed}"
    );
    queue.run("group reset-offsets jobs --export");
    queue.write("c");
    worker.gets(&[2]);
}

#[test]
fn jobs_that_use_up_their_attempts_are_reported_even_after_a_restart() {
    let mut queue = Queue::start(&[("share.delivery.count.limit", "2")]);
    queue.write("abc");
    let mut worker = queue.worker("one");
    worker.gets(&[0, 1, 2]);
    worker.acknowledges(&[0, 2], RELEASE);
    worker.acknowledges(&[1], REJECT);
    assert!(!attempt(&queue, "doctor").1.contains("discarded"));
    for offset in [0, 2] {
        worker.gets(&[offset]);
        worker.acknowledges(&[offset], RELEASE);
    }
    queue.cluster.restart_and_wait(1);
    let metric = "drave_share_discarded_records{group=\"jobs\",topic=\"jobs\",partition=\"0\"} 2\n";
    eventually(metric, || {
        queue
            .cluster
            .node(1)
            .metrics()
            .contains(metric)
            .then_some(())
    });
    for command in ["group describe jobs", "doctor"] {
        let (_, printed) = attempt(&queue, command);
        assert!(printed.contains("has discarded 2 records"), "{printed}");
    }
}

#[test]
fn the_doctor_reports_a_queue_at_its_limit() {
    let queue = Queue::start(&[SCHEDULED]);
    queue.schedule(&"a".repeat(12_000), &[NEVER_MS]);
    queue.write("b");
    let mut worker = queue.worker("one");
    eventually("the limit", || {
        worker.gets_nothing();
        (queue.waiting()["limit_reached"] == true).then_some(())
    });
    let (is_well, printed) = attempt(&queue, "doctor");
    assert!(
        !is_well && printed.contains("at the limit of waiting records"),
        "{printed}"
    );
}
