//! Follower fetch (KIP-392). Each broker's rack is its id.

use std::time::{Duration, Instant};

use drave_api::partitions::Readers;
use drave_bench::network::Network;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;

use crate::cluster::batch::{self, Batch};
use crate::cluster::kafka::{Kafka, code, eventually, text, topic_name};
use crate::cluster::reassignments::{partitions, start_reassignment, wait_reassigned};
use crate::cluster::transactions::{Producer, Protocol};
use crate::cluster::wire::Wire;
use crate::cluster::{Cluster, signal, skipped};
use crate::queries::ask;
use crate::topics::configs::alter;

const TOPIC: &str = "near";
pub(crate) const SELECTOR: &str =
    "--replica-selector-class=org.apache.kafka.common.replica.RackAwareReplicaSelector";
/// The preferred leader. Every check is retried, because another broker can lead for a while.
const LEADER: i32 = 1;
const FOLLOWER: i32 = 3;

fn start() -> Cluster {
    with_racks(Cluster::prepared(3, &[SELECTOR]))
}

/// Starts the brokers, and returns when the follower serves the topic's first record.
fn with_racks(mut cluster: Cluster) -> Cluster {
    for id in 1..=3 {
        cluster.node_mut(id).kill();
        cluster.node_mut(id).set_flag("rack", &id.to_string());
    }
    let cluster = cluster.start_all();
    cluster.kafka().create(TOPIC, 1, &[]);
    move_to(&cluster, &[LEADER, 2, FOLLOWER]);
    append(&cluster);
    read_from_follower(&cluster, &request(0), |data| count(data) == 1);
    cluster
}

fn move_to(cluster: &Cluster, brokers: &[i32]) {
    start_reassignment(&cluster.kafka(), TOPIC, 1, brokers);
    wait_reassigned(&cluster.kafka(), TOPIC);
}

fn append(cluster: &Cluster) -> i64 {
    let appended = cluster
        .kafka()
        .produce(TOPIC, 0, Batch::of(&[("k", "v")]).encode());
    assert_eq!(appended.error_code, code::NONE);
    appended.base_offset
}

/// Builds a non-waiting fetch from a consumer in the follower's rack.
fn request(offset: i64) -> FetchRequest {
    let partition = FetchPartition::default()
        .with_fetch_offset(offset)
        .with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default()
        .with_topic(topic_name(TOPIC))
        .with_partitions(vec![partition]);
    FetchRequest::default()
        .with_min_bytes(1)
        .with_rack_id(text(&FOLLOWER.to_string()))
        .with_topics(vec![topic])
}

/// A fetch whose maximum wait exceeds the connection's timeout, so the broker must respond early.
fn waiting(offset: i64) -> FetchRequest {
    request(offset).with_max_wait_ms(600_000)
}

fn connect(cluster: &Cluster, broker: i32) -> Wire {
    let wire = Wire::connect(&cluster.address(broker)).expect("a connection");
    wire.named(&format!("client-of-{broker}"))
}

fn fetch(cluster: &Cluster, broker: i32, request: &FetchRequest) -> PartitionData {
    let mut response = connect(cluster, broker).call(12, request).expect("Fetch");
    response.responses.remove(0).partitions.remove(0)
}

fn count(data: &PartitionData) -> usize {
    batch::batches(data.records.as_deref().unwrap_or_default()).len()
}

fn redirects(data: &PartitionData, to: i32) -> bool {
    (data.error_code, data.preferred_read_replica.0, count(data)) == (code::NONE, to, 0)
}

fn wait_redirect(cluster: &Cluster, (from, to): (i32, i32), request: &FetchRequest) {
    eventually(&format!("a redirect from broker {from} to {to}"), || {
        redirects(&fetch(cluster, from, request), to).then_some(())
    });
}

fn wait_served_by_leader(cluster: &Cluster, request: &FetchRequest) {
    eventually("records from the leader", || {
        (count(&fetch(cluster, LEADER, request)) > 0).then_some(())
    });
}

fn read_from_follower(
    cluster: &Cluster,
    request: &FetchRequest,
    is_complete: impl Fn(&PartitionData) -> bool,
) -> PartitionData {
    eventually("a response from the follower", || {
        wait_redirect(cluster, (LEADER, FOLLOWER), request);
        Some(fetch(cluster, FOLLOWER, request)).filter(&is_complete)
    })
}

#[test]
fn only_consumers_in_a_followers_rack_are_redirected_and_the_leader_tracks_them() {
    let cluster = start();
    for rack in ["", "1", "elsewhere"] {
        wait_served_by_leader(&cluster, &request(0).with_rack_id(text(rack)));
    }
    eventually("an error for a consumer without a rack", || {
        let data = fetch(&cluster, FOLLOWER, &request(0).with_rack_id(text("")));
        (data.error_code == code::NOT_LEADER_OR_FOLLOWER).then_some(())
    });
    eventually("a redirect in an incremental response", || {
        let mut leader = connect(&cluster, LEADER);
        let full = leader
            .call(12, &request(1).with_session_epoch(0))
            .expect("Fetch");
        let next = waiting(1)
            .with_topics(Vec::new())
            .with_session_id(full.session_id)
            .with_session_epoch(1);
        let next = leader.call(12, &next).ok()?;
        redirects(&next.responses.first()?.partitions[0], FOLLOWER).then_some(())
    });
    eventually("the follower's reader on the leader", || {
        read_from_follower(&cluster, &request(0), |data| count(data) == 1);
        let topic = TOPIC.to_owned();
        let answered = ask(&mut connect(&cluster, LEADER), Readers { topic }).ok()?;
        let mut readers = answered.ok()?.remove(&0)?.into_iter();
        readers.find(|it| it.client_id == format!("client-of-{FOLLOWER}"))
    });
}

#[test]
fn a_follower_delays_a_fetch_that_is_ahead_and_redirects_out_of_range_offsets() {
    let cluster = start();
    eventually("records for a parked fetch", || {
        wait_redirect(&cluster, (LEADER, FOLLOWER), &request(0));
        let ahead = cluster.kafka().end(TOPIC, 0) + 1;
        let first = fetch(&cluster, FOLLOWER, &request(ahead));
        let mut follower = connect(&cluster, FOLLOWER);
        let sent = follower.send(12, &waiting(ahead)).expect("Fetch");
        append(&cluster);
        assert_eq!(append(&cluster), ahead);
        let parked = follower.receive::<FetchRequest>(12, sent).expect("Fetch");
        let is_parked = (first.error_code, first.preferred_read_replica.0) == (code::NONE, -1);
        (is_parked && count(&parked.responses[0].partitions[0]) == 1).then_some(())
    });
    assert_eq!(cluster.kafka().delete_before(TOPIC, 1), (code::NONE, 1));
    for offset in [0, 1_000_000] {
        eventually("OFFSET_OUT_OF_RANGE from the leader only", || {
            wait_redirect(&cluster, (LEADER, FOLLOWER), &request(1));
            let is_redirected = redirects(&fetch(&cluster, FOLLOWER, &waiting(offset)), LEADER);
            let error = fetch(&cluster, LEADER, &request(offset)).error_code;
            (is_redirected && error == code::OFFSET_OUT_OF_RANGE).then_some(())
        });
    }
}

#[test]
fn a_follower_hides_open_transactions_and_lists_aborted_ones() {
    let cluster = start();
    let kafka = cluster.kafka();
    let mut producer = Producer::start(&kafka, Protocol::One, "near", 600_000);
    assert_eq!(producer.produce(TOPIC, 0, "aborted"), code::NONE);
    let committed = request(0).with_isolation_level(1);
    let open = read_from_follower(&cluster, &committed, |data| data.high_watermark == 2);
    assert_eq!((open.last_stable_offset, count(&open)), (1, 1));
    assert_eq!(producer.end(false), code::NONE);
    let ended = read_from_follower(&cluster, &committed, |data| count(data) >= 3);
    assert_eq!(
        ended.aborted_transactions.expect("a list")[0].first_offset,
        1
    );
}

#[test]
fn consumers_return_to_the_leader_when_min_insync_replicas_rises_or_the_replica_moves() {
    let cluster = start();
    let set_min_insync = |value| alter(&cluster.kafka(), TOPIC, "min.insync.replicas", value).0;
    assert_eq!(set_min_insync("3"), code::NONE);
    wait_redirect(&cluster, (FOLLOWER, LEADER), &request(0));
    wait_served_by_leader(&cluster, &request(0));
    assert_eq!(set_min_insync("2"), code::NONE);
    read_from_follower(&cluster, &request(0), |data| count(data) == 1);

    move_to(&cluster, &[LEADER, 2]);
    wait_redirect(&cluster, (FOLLOWER, LEADER), &waiting(1));
    wait_served_by_leader(&cluster, &request(0));
}

#[test]
fn a_follower_restarted_without_the_replica_selector_redirects_to_the_leader() {
    let mut cluster = start();
    let follower = cluster.node_mut(FOLLOWER);
    follower.kill();
    follower.remove_flag("replica-selector-class");
    follower.start();
    cluster.wait_ready();
    wait_served_by_leader(&cluster, &request(0));
    eventually("a redirect in the current epoch only", || {
        let epoch = partitions(&cluster.kafka(), TOPIC)[&0].leader_epoch;
        let [stale, current] = [epoch - 1, epoch].map(|epoch| {
            let mut request = request(0);
            request.topics[0].partitions[0].current_leader_epoch = epoch;
            fetch(&cluster, FOLLOWER, &request)
        });
        (stale.error_code == code::NOT_LEADER_OR_FOLLOWER && redirects(&current, LEADER))
            .then_some(())
    });
}

#[test]
fn an_isolated_follower_redirects_to_the_leader_until_it_has_caught_up() {
    let network = match Network::new(3, 0) {
        Ok(network) => network,
        Err(why) => return skipped("an isolated follower", &why.to_string()),
    };
    let cluster = with_racks(Cluster::start_in(&network, 3, &[SELECTOR]));
    eventually("a redirect from the isolated follower", || {
        network.heal(FOLLOWER as u32);
        read_from_follower(&cluster, &request(0), |data| count(data) == 1);
        network.cut(FOLLOWER as u32);
        let response = connect(&cluster, FOLLOWER).call(12, &waiting(1)).ok()?;
        redirects(&response.responses[0].partitions[0], LEADER).then_some(())
    });
    append(&cluster);
    wait_served_by_leader(&cluster, &request(1));
    network.heal(FOLLOWER as u32);
    read_from_follower(&cluster, &request(1), |data| count(data) == 1);
}

#[test]
fn a_follower_redirects_consumers_to_the_leader_before_it_shuts_down() {
    let mut cluster = start();
    read_from_follower(&cluster, &request(0), |data| count(data) == 1);
    let mut follower = connect(&cluster, FOLLOWER);
    follower.call(12, &request(0)).expect("Fetch");
    let sent = follower.send(12, &waiting(1)).expect("Fetch");
    cluster.node_mut(FOLLOWER).terminate();
    let response = follower.receive::<FetchRequest>(12, sent).expect("Fetch");
    let data = &response.responses[0].partitions[0];
    assert!(redirects(data, LEADER) || redirects(data, 2), "{data:?}");
}

/// Fetches as kafkajs does: version 11, without a rack or a leader epoch.
fn fetch_without_epoch(cluster: &Cluster, broker: i32, offset: i64) -> PartitionData {
    let request = waiting(offset).with_rack_id(text(""));
    let mut response = connect(cluster, broker).call(11, &request).expect("Fetch");
    let data = response.responses.remove(0).partitions.remove(0);
    assert_eq!(data.preferred_read_replica.0, -1);
    data
}

/// Returns when broker 2 has taken over from `LEADER`, and `LEADER` has served a new record.
fn start_with_a_former_leader() -> Cluster {
    let cluster = Cluster::start();
    cluster.kafka().create(TOPIC, 1, &[]);
    move_to(&cluster, &[LEADER, 2, FOLLOWER]);
    append(&cluster);
    move_to(&cluster, &[2, LEADER, FOLLOWER]);
    eventually("a new record from the former leader", || {
        let epoch = || {
            let partition = &partitions(&cluster.kafka(), TOPIC)[&0];
            (partition.leader_id.0 == 2).then_some(partition.leader_epoch)
        };
        let before = epoch()?;
        let data = fetch_without_epoch(&cluster, LEADER, append(&cluster));
        (count(&data) == 1 && epoch()? == before).then_some(())
    });
    cluster
}

#[test]
fn a_former_leader_serves_a_consumer_without_a_leader_epoch_until_it_loses_its_lease() {
    let mut cluster = start_with_a_former_leader();
    // Only the leader may make a consumer reset its offset.
    eventually("an error for an offset beyond the log end", || {
        let data = fetch_without_epoch(&cluster, LEADER, 1_000_000);
        (data.error_code == code::NOT_LEADER_OR_FOLLOWER).then_some(())
    });
    let end = append(&cluster) + 1;
    cluster.node_mut(FOLLOWER).kill();
    cluster.node_mut(2).kill();
    let data = fetch_without_epoch(&cluster, LEADER, end);
    assert_eq!(data.error_code, code::NOT_LEADER_OR_FOLLOWER);
}

#[test]
fn a_former_leader_serves_no_consumer_while_the_leader_can_withhold_records() {
    let cluster = start_with_a_former_leader();
    let altered = alter(&cluster.kafka(), TOPIC, "min.insync.replicas", "3");
    assert_eq!(altered.0, code::NONE);
    eventually("an error from the former leader", || {
        let data = fetch_without_epoch(&cluster, LEADER, 0);
        (data.error_code == code::NOT_LEADER_OR_FOLLOWER).then_some(())
    });
    // The leader ends the lease with its next renewal, which no client can observe.
    std::thread::sleep(Duration::from_secs(1));
    let altered = alter(&cluster.kafka(), TOPIC, "min.insync.replicas", "2");
    assert_eq!(altered.0, code::NONE);
    eventually("a new lease in the same leader epoch", || {
        (count(&fetch_without_epoch(&cluster, LEADER, 0)) > 0).then_some(())
    });
}

/// Returns the leader of a topic with one record, and a connection to that broker.
fn connect_to_leader(cluster: &Cluster) -> (i32, Wire) {
    eventually("a record from the leader", || {
        let broker = partitions(&cluster.kafka(), TOPIC)[&0].leader_id.0;
        let mut wire = (broker > 0).then(|| connect(cluster, broker))?;
        let response = wire.call(11, &request(0).with_rack_id(text(""))).ok()?;
        (count(&response.responses[0].partitions[0]) > 0).then_some((broker, wire))
    })
}

#[test]
fn a_stopping_leader_serves_a_consumer_without_a_leader_epoch_until_it_exits() {
    let mut cluster = Cluster::start();
    cluster.kafka().create(TOPIC, 1, &[]);
    let end = append(&cluster) + 1;
    let (broker, mut wire) = connect_to_leader(&cluster);
    let others = Kafka::new(&cluster.bootstrap_without(broker));
    let from = |offset| waiting(offset).with_rack_id(text(""));
    let sent = wire.send(11, &from(end)).expect("Fetch");
    let began = Instant::now();
    signal("TERM", cluster.node_mut(broker).pid());
    eventually("a new leader", || {
        let leader = *others.leaders(TOPIC).ok()?.get(&0)?;
        (leader > 0 && leader != broker).then_some(())
    });
    let appended = others.produce(TOPIC, 0, Batch::of(&[("k", "v")]).encode());
    assert_eq!(appended.error_code, code::NONE);
    let response = wire.receive::<FetchRequest>(11, sent).expect("Fetch");
    assert!(count(&response.responses[0].partitions[0]) > 0);

    let response = wire.call(11, &from(appended.base_offset + 1));
    assert!(response.is_err(), "{response:?}");
    // kafkajs finds its new coordinator with its next heartbeat, by default within 3 s.
    assert!(began.elapsed() >= Duration::from_secs(3));
    assert!(cluster.node_mut(broker).wait().success());
}

#[test]
fn with_follower_fetch_a_stopping_leader_closes_the_connection_of_such_a_consumer() {
    let mut cluster = start();
    let end = append(&cluster) + 1;
    let (broker, mut wire) = connect_to_leader(&cluster);
    let request = waiting(end).with_rack_id(text(""));
    let sent = wire.send(11, &request).expect("Fetch");
    cluster.node_mut(broker).terminate();
    let response = wire.receive::<FetchRequest>(11, sent);
    assert!(response.is_err(), "{response:?}");
}
