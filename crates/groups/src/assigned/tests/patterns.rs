//! Tests of pattern subscriptions: match jobs, and a new leader that lacks members' permissions.

use std::collections::BTreeSet;
use std::sync::Arc;

use drave_auth::authorizer::Authorizer;
use drave_config::{AuthorizerMode, Config};
use drave_metadata::state::acls::{ANY, Acl, Operation, PatternType, Permission, ResourceType};
use tokio::sync::watch;

use super::clients::{Client, World};
use crate::assigned::LEAVE;
use crate::assigned::epochs::PERMISSIONS_WAIT_MS;
use crate::live_group::LiveGroup;

fn clients(count: usize) -> Vec<Client> {
    let clients = (0..count).map(|id| Client {
        pattern: Some("topic-.*".to_owned()),
        ..Client::new(&id.to_string())
    });
    clients.collect()
}

fn settle(world: &mut World, clients: &mut [Client]) {
    for _ in 0..4 {
        clients.iter_mut().for_each(|it| it.beat(world));
    }
}

fn targets(world: &World) -> Vec<usize> {
    let members = world.group.state().members.values();
    members.map(|it| it.target.iter().count()).collect()
}

#[test]
fn a_new_leader_computes_one_target_for_all_first_heartbeats() {
    // Late heartbeats are limited by the assignment interval.
    for (delay_ms, interval_ms) in [(0, 0), (PERMISSIONS_WAIT_MS, 100)] {
        let (mut world, mut clients) = (World::new(&[1; 20]), clients(10));
        world.configure("consumer.session.timeout.ms", "45000");
        settle(&mut world, &mut clients);
        world.configure("consumer.assignment.interval.ms", &interval_ms.to_string());
        world.change_leader();
        world.pass(delay_ms);
        // Each computation records the index of its image, which `advance_image` increases.
        let mut indexes = BTreeSet::from([world.stored.metadata_index]);
        for client in &mut clients {
            let before = (client.epoch, client.owned.clone());
            world.advance_image();
            client.beat(&mut world);
            indexes.insert(world.group.state().metadata_index);
            assert_eq!((client.epoch, client.owned.clone()), before);
        }
        assert_eq!(indexes.len() - 1, 1);
    }
}

#[test]
fn a_silent_member_delays_a_pending_target_only_for_a_limited_time() {
    let (mut world, mut clients) = (World::new(&[6]), clients(3));
    world.configure("consumer.session.timeout.ms", "45000");
    settle(&mut world, &mut clients);
    world.send(clients[2].leaving(LEAVE)).unwrap();
    world.change_leader();
    world.pass(PERMISSIONS_WAIT_MS);
    clients[0].beat(&mut world);
    assert_eq!(targets(&world), [3, 3]);
}

#[test]
fn members_with_unknown_permissions_get_their_share_when_the_group_changes() {
    let (mut world, mut clients) = (World::new(&[1, 1]), clients(2));
    settle(&mut world, &mut clients);
    world.change_leader();
    world.resize(0, 5);
    clients[0].beat(&mut world);
    assert_eq!(targets(&world), [3, 3]);
}

#[test]
fn a_new_leader_gives_no_member_a_topic_that_its_host_may_not_describe() {
    let (mut world, mut clients) = (World::new(&[6]), clients(3));
    let (_images, known) = watch::channel(world.allow(Acl {
        resource_type: ResourceType::Topic,
        pattern: PatternType::Literal,
        name: ANY.to_owned(),
        principal: "User:alice".to_owned(),
        host: "10.0.0.1".to_owned(),
        operation: Operation::Read,
        permission: Permission::Allow,
    }));
    let config = Config {
        authorizer: Some(AuthorizerMode::On),
        ..Config::default()
    };
    let authorizer = Arc::new(Authorizer::new(&config, known));
    for (client, host) in clients.iter_mut().zip([1, 2, 1]) {
        client.permissions =
            authorizer.permissions_of("User:alice".into(), [10, 0, 0, host].into());
    }
    settle(&mut world, &mut clients);
    let epoch = clients[0].epoch;
    world.change_leader();
    settle(&mut world, &mut clients);
    assert_eq!((clients[0].epoch, targets(&world)), (epoch, vec![3, 0, 3]));

    world.change_leader();
    world.resize(0, 12);
    clients[0].beat(&mut world);
    clients[1].beat(&mut world);
    assert!(clients[1].owned.is_empty());
    settle(&mut world, &mut clients);
    assert_eq!(targets(&world), [6, 0, 6]);
}

#[test]
fn a_long_match_job_evicts_no_waiting_member_and_misses_no_topic() {
    let (mut world, mut clients) = (World::new(&[1]), clients(1));
    settle(&mut world, &mut clients);
    world.resize(1, 2);
    world.group.observe(&world.image);
    let job = world.group.take_match_job().unwrap();
    world.resize(2, 4);
    world.group.observe(&world.image);
    world.group.heartbeat(clients[0].heartbeat(), 0, 0);
    assert!(world.group.take_match_job().is_none());
    world.pass(60_000);
    world.group.matched(job.step(), 60_000);
    assert_eq!(targets(&world), [3]);
    clients[0].has_failed = true;
    settle(&mut world, &mut clients);
    assert_eq!(targets(&world), [7]);
    world.resize(1, 0);
    world.resize(3, 8);
    settle(&mut world, &mut clients);
    assert_eq!(targets(&world), [13]);
    assert!(world.group.next_deadline() > Some(60_000));
}

#[test]
fn a_match_job_holds_only_changing_members_and_postpones_only_their_deadlines() {
    let (mut world, mut clients) = (World::new(&[4]), clients(3));
    settle(&mut world, &mut clients[..1]);
    // Member 0 must revoke partitions, member 1 goes silent, and member 2 reads nothing.
    clients[2].pattern = Some("none".to_owned());
    for at in [1, 2, 0] {
        clients[at].beat(&mut world);
    }
    world.resize(1, 1);
    world.group.observe(&world.image);
    let job = world.group.take_match_job().unwrap();
    let mut revoking = clients[0].heartbeat();
    revoking.owned = None;
    let before = world.group.bytes();
    for token in 0..1_000 {
        world.group.heartbeat(revoking.clone(), token, 0);
    }
    let bytes_max = world.group.settings.bytes_max;
    assert!((bytes_max..2 * bytes_max).contains(&(world.group.bytes() - before)));
    assert!(
        world
            .group
            .keep_alive(&clients[2].heartbeat(), 60_000)
            .is_some()
    );
    world.group.matched(job.step().step(), 60_000);
    let members = &world.group.state().members;
    assert_eq!(Vec::from_iter(members.keys()), ["0", "2"]);
    assert!(!members["0"].revoking.is_empty());
}

#[test]
fn a_topic_counts_as_subscribed_until_the_patterns_are_matched_against_it() {
    let (mut world, mut clients) = (World::new(&[1, 1]), clients(1));
    clients[0].pattern = Some("topic-0".to_owned());
    settle(&mut world, &mut clients);
    world.change_leader();
    assert!(world.group.is_subscribed("topic-1"));
    settle(&mut world, &mut clients);
    let subscribed = ["topic-0", "topic-1", "newer"].map(|it| world.group.is_subscribed(it));
    assert_eq!(subscribed, [true, false, true]);
}
