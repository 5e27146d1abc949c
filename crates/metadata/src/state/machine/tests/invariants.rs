//! The check of the invariants passes after any commands. It fails for a planted bug, and for a
//! violation of each rule.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use drave_corpus::config;
use drave_raft::{ReplicaId, StateMachine};
use proptest::prelude::*;
use uuid::Uuid;

use super::{Bench, bench, entry, registration, replicas};
use crate::state::acls::{Acl, Operation, PatternType, Permission, ResourceType};
use crate::state::checkpoint::encode;
use crate::state::command::{Command, TopicToCreate};
use crate::state::feature_level::{ARRIVALS, FeatureLevel, KNOWN};
use crate::state::image::{BrokerRegistration, Move, Place, Placement, PlacementChange};
use crate::state::machine::MetadataMachine;
use crate::state::mirror_changes::MirrorChange;
use crate::state::mirror_copies::CopyId;
use crate::state::mirrors::{Phase, Promotion, Verdict};

thread_local! {
    /// A planted bug: a deleted topic still blocks the names that collide with its name.
    pub(crate) static DELETION_KEEPS_COLLISION_KEY: Cell<bool> = const { Cell::new(false) };
}

/// Topic `a` has the groups 1025 and 1026. Topic `m` is reserved by a mirror.
fn cluster() -> Bench {
    let mut bench = bench();
    bench.apply(Command::RaiseFeatureLevel(ARRIVALS));
    bench.apply(Command::RegisterBroker(registration(1, 1)));
    bench.apply(Command::AllocateProducerIds { count: 10 });
    bench.create("deleted", 9, 1).unwrap();
    bench.create("a", 1, 2).unwrap();
    bench.apply(delete(9));
    for change in [
        MirrorChange::Create(Default::default(), Default::default()),
        MirrorChange::Reserve(vec![("m".into(), Uuid::from_u128(2), Uuid::nil())]),
    ] {
        bench.apply(Command::Mirror {
            name: "mirror".into(),
            id: Uuid::from_u128(7),
            change: Box::new(change),
        });
    }
    bench
}

fn delete(id: u128) -> Command {
    let id = Uuid::from_u128(id);
    Command::DeleteTopic { id }
}

fn placement(machine: &mut MetadataMachine) -> &mut Placement {
    &mut Arc::make_mut(&mut machine.image().topics["a"]).partitions[0]
}

#[track_caller]
fn assert_violates(rule: &str, action: impl FnOnce()) {
    let panic = catch_unwind(AssertUnwindSafe(action)).expect_err(rule);
    let message = (panic.downcast_ref::<String>().map(String::as_str))
        .or_else(|| panic.downcast_ref::<&str>().copied());
    assert!(message.unwrap().contains(rule), "{rule}: {message:?}");
}

#[test]
fn the_check_finds_a_planted_bug_in_the_deletion_of_topics() {
    let mut bench = cluster();
    DELETION_KEEPS_COLLISION_KEY.set(true);
    assert_violates("is still in an index", || drop(bench.apply(delete(1))));
    DELETION_KEEPS_COLLISION_KEY.set(false);
}

#[test]
fn each_rule_is_checked_after_an_entry() {
    type Corruption = fn(&mut MetadataMachine);
    let cases: [(&str, Corruption); 14] = [
        ("topic a is missing", |it| it.collisions.clear()),
        ("topic a is missing", |it| it.image().topic_names.clear()),
        ("shared Raft group", |it| placement(it).group = 1026),
        ("unallocated Raft group", |it| placement(it).group = 1027),
        ("reused Raft group id", |it| placement(it).group = 1024),
        ("not on distinct brokers", |it| {
            placement(it).moving = Some(Move {
                since: 1,
                leaving: placement(it).replicas.clone(),
                origin: None,
                is_rebalance: false,
            });
        }),
        ("replaced directory", |it| {
            placement(it).replicas[0].directory = 8
        }),
        ("topic m: deleted mirror", |it| {
            it.image().mirrors.by_name.clear()
        }),
        ("topic m: phase", |it| {
            it.image().mirrors.topics["m"].phase = Phase::Draining
        }),
        ("topic m: phase", |it| {
            it.image().mirrors.topics["m"].phase = Phase::Promoted
        }),
        ("the checkpoint differs", |it| {
            it.image().foreign_brokers = [1].into()
        }),
        ("next Raft group id has decreased", |it| {
            it.last_checked.as_mut().unwrap().next_group += 1;
        }),
        ("next producer id has decreased", |it| {
            it.state.next_producer_id -= 1
        }),
        ("feature level has decreased", |it| {
            it.image().feature_level = FeatureLevel(6)
        }),
    ];
    for (rule, corrupt) in cases {
        let mut machine = cluster().machine;
        corrupt(&mut machine);
        assert_violates(rule, || machine.pass(entry(99)));
    }
}

#[test]
fn a_restored_checkpoint_is_checked() {
    let mut machine = cluster().machine;
    placement(&mut machine).group = 1026;
    let checkpoint = encode(&machine.state);
    assert_violates("shared Raft group", || {
        bench().machine.restore(99, &checkpoint).unwrap();
    });
}

#[test]
fn removing_the_last_acl_of_a_resource_type_leaves_no_index_entry() {
    let acl = Acl {
        resource_type: ResourceType::Topic,
        pattern: PatternType::Literal,
        name: "a".into(),
        principal: "User:a".into(),
        host: "*".into(),
        operation: Operation::Read,
        permission: Permission::Allow,
    };
    let mut bench = bench();
    for (add, remove) in [(vec![acl.clone()], vec![]), (vec![], vec![acl])] {
        bench.apply(Command::AlterAcls { add, remove });
    }
    assert_eq!(bench.image().acls, Default::default());
}

/// One of the commands that change topics, placements or mirrors. `number` selects its object.
fn generated(bench: &Bench, kind: u8, number: u32, brokers: &[u32]) -> Command {
    let image = bench.image();
    let (index, new_id) = (
        number % 2,
        Uuid::from_u128(100 + u128::from(bench.next_index)),
    );
    let name = ["a", "m", "x.y", "x_y"][number as usize % 4].to_owned();
    let reserved = image.mirrors.topics.get(&name).map(|it| it.id);
    let id = image
        .topics
        .get(&name)
        .map(|it| it.id)
        .or(reserved)
        .unwrap_or(new_id);
    let place = Place::Partition { topic: id, index };
    let (placed, placements) = (image.placement(place), vec![replicas(brokers); 2]);
    let promotion_id = Uuid::from_u128(number.into());
    let mirror = |change| Command::Mirror {
        name: "mirror".into(),
        id: Uuid::from_u128(7),
        change: Box::new(change),
    };
    match kind {
        0..=2 => Command::CreateTopics(vec![TopicToCreate {
            name,
            id,
            placements,
            configs: Vec::new(),
        }]),
        3 => Command::DeleteTopic { id },
        4 => Command::CreatePartitions {
            topic: id,
            first: 2,
            placements,
        },
        5 => Command::RegisterBroker(BrokerRegistration {
            replica: ReplicaId {
                broker: brokers[0],
                directory: number.into(),
            },
            ..registration(brokers[0], 1)
        }),
        6..=8 => {
            let replicas = (kind < 8).then(|| replicas(brokers));
            Command::MoveReplicas(vec![PlacementChange { place, replicas }])
        }
        9 => {
            let since = placed
                .and_then(|it| it.moving.as_ref())
                .map_or(0, |it| it.since);
            Command::EndMove { place, since }
        }
        10 => {
            let below_newest = number + brokers[0] - 1;
            Command::RaiseFeatureLevel(FeatureLevel(KNOWN.max - below_newest as u16))
        }
        11 => mirror(MirrorChange::Reserve(vec![(name, id, Uuid::nil())])),
        12 => {
            let promotion = Promotion {
                id: promotion_id,
                quiet_ms: 0,
                deadline_ms: 0,
                verdict: None,
            };
            mirror(MirrorChange::Drain(vec![name], promotion))
        }
        13 => mirror(MirrorChange::Decide(
            promotion_id,
            Verdict::Accepted {
                warnings: Vec::new(),
            },
        )),
        14 => mirror(MirrorChange::Pause(number == 0)),
        15 => mirror(MirrorChange::Force(vec![name])),
        16 => mirror(MirrorChange::Complete([id].into(), 1)),
        17 => mirror(MirrorChange::Resync {
            copies: vec![CopyId {
                topic: name,
                index: index as i32,
                group: placed.map_or(0, |it| it.group),
                term: 1,
            }],
            source_id: Uuid::nil(),
            configs: Vec::new(),
        }),
        18 => mirror(MirrorChange::DeleteWithTopics(vec![name])),
        _ => mirror(MirrorChange::Create(Default::default(), Default::default())),
    }
}

proptest! {
    #![proptest_config(config(100))]

    /// The machine checks itself after each entry and each restore.
    #[test]
    fn generated_commands_keep_the_invariants(
        steps in prop::collection::vec(
            (0..20_u8, 0..4_u32, prop::collection::vec(1..5_u32, 1..4)),
            1..60,
        ),
    ) {
        let mut live = cluster();
        for (kind, number, brokers) in steps {
            let command = generated(&live, kind, number, &brokers);
            live.apply(command);
        }
        let mut restored = bench().machine;
        restored.restore(live.next_index - 1, &live.machine.checkpoint()).unwrap();
        prop_assert_eq!(restored.collisions, live.machine.collisions);
    }
}
