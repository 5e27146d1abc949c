//! Tests of the invariants with heartbeats in any order, and of the faults that they have found.

use kafka_protocol::ResponseError;
use proptest::prelude::*;

use super::clients::{Client, World};
use crate::assigned::kind::Kind;
use crate::assigned::{AWAY, Heartbeat, LEAVE, MemberKind};

fn fixed(id: &str) -> Client {
    Client {
        instance_id: Some("fixed".to_owned()),
        ..Client::new(id)
    }
}

fn reporting_offsets(mut heartbeat: Heartbeat) -> Heartbeat {
    if let MemberKind::Streams(request) = &mut heartbeat.kind {
        request.offsets = Some(vec![("0".to_owned(), 0, 5)]);
    }
    heartbeat
}

#[test]
fn a_static_member_can_restart_after_a_heartbeat_and_its_leave_request_in_one_batch() {
    let mut world = World::new(&[1]);
    let mut one = fixed("one");
    one.beat(&mut world);
    // Both requests wait for the write of another member's join.
    world.request(Client::new("two").heartbeat());
    let earlier = world.request(one.heartbeat());
    world.request(one.leaving(AWAY));
    world.store(true, true);
    world.store(true, true);
    let restarted = world.send(fixed("again").heartbeat());
    assert_eq!(restarted.map(drop), Ok(()));
    let error = world.responses.remove(&earlier).unwrap().unwrap_err().error;
    assert_eq!(error, ResponseError::FencedMemberEpoch);
}

#[test]
fn the_task_offsets_of_a_refused_streams_member_are_not_kept() {
    let mut world = World::of_application(&[2, 1, 2]);
    let thread = |id: &str, process: String| Client {
        process: Some(process),
        ..Client::new(id)
    };
    thread("one", "small".to_owned()).beat(&mut world);
    let large = thread("two", "p".repeat(world.group.settings.bytes_max));
    let refused = world.send(reporting_offsets(large.heartbeat()));
    let error = refused.unwrap_err().error;
    assert_eq!(error, ResponseError::GroupMaxSizeReached);
    assert!(world.group.streams.offsets.is_empty());
}

proptest! {
    /// The clients follow no protocol: they share instance ids, and do not wait for responses.
    #[test]
    fn no_order_of_heartbeats_violates_the_invariants(
        kind in 0..3_u8,
        steps in prop::collection::vec((0..16_u8, 0..4_usize, 0..3_usize), 0..120),
    ) {
        let topics = [3, 2, 3];
        let create = if kind == 2 { World::of_application } else { World::new };
        let mut world = create(&topics);
        if kind == 1 {
            world.stored.kind = Kind::Share;
            world.change_leader();
        }
        for (action, number, variant) in steps {
            let id = number.to_string();
            let member = world.group.state().members.get(&id).cloned().unwrap_or_default();
            let client = Client {
                instance_id: (kind != 1 && number > 0).then(|| (number % 2).to_string()),
                process: (kind == 2).then(|| (number / 2).to_string()),
                is_classic: kind == 0 && action == 0,
                pattern: (kind == 0 && action == 1).then(|| "topic-[01]".to_owned()),
                epoch: if action < 3 { 0 } else { member.epoch.max(0) },
                owned: if variant == 0 { member.revoking } else { member.assigned },
                ..Client::new(&id)
            };
            match action {
                0..=6 => drop(world.request(reporting_offsets(client.heartbeat()))),
                7 if client.instance_id.is_some() => drop(world.request(client.leaving(AWAY))),
                7 | 8 => drop(world.request(client.leaving(LEAVE))),
                9 => world.resize(variant, number),
                10 if variant == 0 && world.stored.exists() => world.change_leader(),
                10 => world.advance_image(),
                11 => world.store(variant > 0, false),
                12 => world.pass(200 * variant as u64),
                _ => world.store(true, true),
            }
        }
    }
}
