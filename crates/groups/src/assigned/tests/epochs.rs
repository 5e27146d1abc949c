//! Tests of group epochs, the assignment interval, and the details stored with members.

use kafka_protocol::ResponseError;

use super::clients::{Client, REBALANCE_TIMEOUT_MS, World, partitions, topic};
use crate::assigned::{Heartbeat, LEAVE};
use crate::command::{PartitionCommit, TopicCommit};
use crate::limits::GROUP_BYTES_MAX;
use crate::live_group::LiveGroup;
use crate::stored_group::{GroupState, decode_part, encode_part};

fn epochs(world: &World) -> (i32, i32, &'static str) {
    (
        world.group.group_epoch(),
        world.group.state().epoch,
        world.group.phase(),
    )
}

/// Restores the group from a checkpoint, and returns the checkpoint's size.
fn restart(world: &mut World) -> usize {
    let group = GroupState {
        consumer: world.stored.clone(),
        ..GroupState::default()
    };
    let (key, value) = encode_part("group", Some(&group));
    let value = value.unwrap();
    world.stored = decode_part(&key, &value).unwrap().1.consumer;
    assert_eq!(world.stored.bytes(), group.consumer.bytes());
    world.change_leader();
    value.len()
}

#[test]
fn changes_within_the_assignment_interval_share_one_target_assignment() {
    let mut world = World::new(&[3]);
    world.configure("consumer.assignment.interval.ms", "100");
    let mut clients = ["one", "two", "three"].map(Client::new);
    clients.iter_mut().for_each(|it| it.beat(&mut world));
    world.pass(99);
    clients[0].beat(&mut world);
    assert_eq!(epochs(&world), (4, 2, "Assigning"));
    world.pass(1);
    clients[0].beat(&mut world);
    assert_eq!(epochs(&world), (4, 4, "Reconciling"));
    for client in &clients {
        world.send(client.leaving(LEAVE)).unwrap();
    }
    assert_eq!(epochs(&world), (7, 7, "Empty"));
}

#[test]
fn a_new_leader_computes_the_pending_target_assignment() {
    let mut world = World::new(&[2]);
    let (mut one, mut two) = (Client::new("one"), Client::new("two"));
    one.beat(&mut world);
    two.beat(&mut world);
    world.send(one.leaving(LEAVE)).unwrap();
    restart(&mut world);
    two.beat(&mut world);
    assert_eq!((two.epoch, two.owned), (4, partitions(0..2)));
}

#[test]
fn a_commit_requires_an_epoch_in_which_the_member_owned_the_partition() {
    let mut world = World::new(&[1]);
    let mut one = Client::new("one");
    for count in 1..=4 {
        world.resize(0, count);
        one.beat(&mut world);
    }
    restart(&mut world);
    assert_eq!(one.epoch, 5);
    for (partition, epoch) in (0..4).flat_map(|it| (0..7).map(move |epoch| (it, epoch))) {
        let commit = TopicCommit {
            id: topic(0),
            name: "topic-0".to_owned(),
            metadata_index: 0,
            partitions: vec![PartitionCommit {
                partition,
                offset: 1,
                leader_epoch: -1,
                metadata: String::new(),
            }],
        };
        let is_valid = (partition + 2..=5).contains(&epoch);
        assert_eq!(
            world.may_commit("one", epoch, &[commit]),
            is_valid,
            "{partition} in {epoch}"
        );
    }
}

#[test]
fn members_with_the_same_subscription_share_one_topic_list() {
    let mut world = World::new(&[4]);
    let settings = &mut world.group.settings;
    (settings.members_max, settings.bytes_max) = (10_000, GROUP_BYTES_MAX);
    world.configure("consumer.assignment.interval.ms", "100");
    let names: Vec<String> = (0..1_000)
        .map(|it| format!("cdc.production.inventory.table{it:04}"))
        .collect();
    let join = |id: usize, topics: &[String]| Heartbeat {
        topics: Some(topics.to_vec()),
        ..Client::new(&id.to_string()).heartbeat()
    };
    for id in 0..2_000 {
        world.send(join(id, &names)).unwrap();
    }
    world.pass(100);
    assert_eq!(world.send(join(0, &names)).unwrap().epoch, 2_001);
    assert!(world.written_bytes < 100, "the list was written again");
    assert!(restart(&mut world) < 200_000);
    assert!(world.stored.bytes() < 2 << 20);
    assert_eq!(*world.group.state().members["0"].subscription.topics, names);
    // Distinct lists still count against the limit.
    let refused = (1..200).find_map(|id| world.send(join(id, &names[id..])).err());
    assert_eq!(refused.unwrap().error, ResponseError::GroupMaxSizeReached);
}

#[test]
fn every_group_epoch_has_one_reason() {
    let mut world = World::new(&[2]);
    world.configure("consumer.session.timeout.ms", "45000");
    let [mut one, mut two] = ["one", "two"].map(Client::new);
    one.pattern = Some("topic-.*".to_owned());
    one.beat(&mut world);
    world.resize(1, 2);
    one.beat(&mut world);
    two.beat(&mut world);
    one.beat(&mut world);
    world.pass(REBALANCE_TIMEOUT_MS);
    let changes: [fn(&mut Heartbeat); 2] = [
        |it| it.assignor = Some("range".to_owned()),
        |it| it.topics = Some(Vec::new()),
    ];
    for change in changes {
        let mut heartbeat = two.heartbeat();
        change(&mut heartbeat);
        two.epoch = world.send(heartbeat).unwrap().epoch;
    }
    world.send(two.leaving(LEAVE)).unwrap();
    let events = world.group.take_events().into_iter().map(|it| {
        let member = it.cause.entry.member_id.unwrap_or_default();
        format!("{} {} {member}", it.epoch, it.cause.entry.reason)
    });
    let expected = [
        "2 member_joined one",
        "3 metadata_changed ",
        "4 member_joined two",
        "5 rebalance_timeout one",
        "6 member_changed two",
        "7 subscription_changed two",
        "8 member_left two",
    ];
    assert_eq!(Vec::from_iter(events), expected);
}
