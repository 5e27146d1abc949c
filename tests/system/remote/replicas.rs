//! New replicas, followers and mirrors of tiered topics.

use kafka_protocol::messages::FetchRequest;

use super::fixture::Site;
use super::topic::{EARLIEST, EARLIEST_LOCAL, log_of};
use crate::cluster::kafka::{Kafka, code, eventually, text};
use crate::cluster::reassignments::{partition_sizes, start_reassignment, wait_reassigned};
use crate::mirror::operator::Mirror;
use crate::mirror::produce_error;

#[test]
fn a_new_replica_copies_only_the_local_tail_and_serves_both_tiers() {
    let mut site = Site::prepared(3, &[crate::follower_fetch::SELECTOR]);
    for node in site.cluster.nodes_mut() {
        node.set_flag("rack", &node.id.to_string());
    }
    site.restart();
    let topic = site.tiered("orders", &[]);
    let move_to = |brokers: &[i32]| {
        start_reassignment(&site.kafka, topic.name, 1, brokers);
        wait_reassigned(&site.kafka, topic.name);
    };
    move_to(&[1]);
    // A log is purged up to a checkpoint, and there is one every 16 MiB.
    let mut written = topic.write_batches(22, 900_000);
    topic.evict();
    // Add a local record, because an empty local log reports size 0 even before its purge.
    written.extend(topic.write(1));
    let is_small =
        |broker| partition_sizes(&site.cluster.address(broker), topic.name)[&0] < 8 << 20;
    eventually("the evicted records to leave the disk", || {
        is_small(1).then_some(())
    });
    move_to(&[1, 3]);
    assert!(is_small(3));

    // A consumer in the follower's rack seeks back. The leader does not redirect remote reads.
    for (offset, server) in [(22, 3), (0, 1), (21, 1)] {
        let request = FetchRequest::default()
            .with_rack_id(text("3"))
            .with_topics(vec![topic.wanted(offset)]);
        let fetch = |broker| {
            let mut response = Kafka::new(&site.cluster.address(broker))
                .any(12, &request)
                .unwrap();
            let data = response.responses.remove(0).partitions.remove(0);
            assert_ne!(data.error_code, code::OFFSET_OUT_OF_RANGE);
            data
        };
        let first = eventually(&format!("offset {offset} from broker {server}"), || {
            let [leader, follower] = [1, 3].map(fetch);
            let data = if server == 1 { leader } else { follower };
            log_of(&data.records?).into_iter().next()
        });
        assert_eq!(first, written[offset as usize]);
    }

    move_to(&[3]);
    assert_eq!(topic.offset(EARLIEST_LOCAL), 22);
    written.extend(topic.write(1));
    topic.evict();
    assert_eq!(topic.log(), written);
}

#[test]
fn a_mirror_reads_a_tiered_source_and_its_copy_can_be_tiered() {
    let (source, mut destination) = (Site::start(&[]), Site::start(&[]));
    let original = source.tiered("orders", &[]);
    let mut written = original.write_batches(4, 20);
    source.kafka.delete_before(original.name, 1);
    original.evict();
    let mirror = Mirror::create(&destination.cluster, &source.cluster.bootstrap(), "");
    mirror.wait_copied(original.name, 4);
    let copy = destination.topic(original.name);
    copy.set("remote.storage.enable", "true");
    copy.evict();

    // The mirror resumes although it has no local record to compare with the source.
    destination.restart();
    written.extend(original.write(1));
    mirror.wait_copied(original.name, 5);
    mirror.wait_synced();
    copy.evict();
    assert_eq!(copy.log(), written[1..]);
    mirror.run("verify");
    source.kafka.delete_before(original.name, 2);
    copy.wait_offset(EARLIEST, 2);
    assert_eq!(
        produce_error(&destination.kafka, copy.name),
        code::POLICY_VIOLATION
    );
    mirror.run("promote --now");
    eventually("a writable topic", || {
        (produce_error(&destination.kafka, copy.name) == code::NONE).then_some(())
    });
    assert_eq!(copy.log()[..3], written[2..]);
}
