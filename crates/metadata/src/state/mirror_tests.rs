//! Tests of mirror commands in the metadata state machine: stopped and restarted replication,
//! conditional deletions, ACL ownership and schema sources.

use std::collections::BTreeSet;
use std::sync::Arc;

use drave_raft::{Applied, ReplicaId, StateMachine};
use tokio::sync::watch;
use uuid::Uuid;

use super::acls::{Acl, Operation, PatternType, Permission, ResourceType};
use super::command::{Command, Reply, TopicToCreate};
use super::feature_level::FeatureLevel;
use super::image::Image;
use super::machine::MetadataMachine;
use super::mirror_changes::MirrorChange;
use super::mirror_copies::{CopyEvent, CopyId};
use super::mirrors::{Credentials, Phase, Promotion, Settings, Stop, TopicFilter};
use crate::schemas_state::{history, is_mirrored};

const TOPIC: &str = "orders";
const ID: Uuid = Uuid::from_u128(7);

/// A machine with mirrors 1 and 2. Mirror 1 has a topic with three partitions and no source topic
/// id.
struct Bench {
    machine: MetadataMachine,
    image: watch::Receiver<Arc<Image>>,
}

impl Bench {
    fn at_level(level: u16) -> Bench {
        let (sender, image) = watch::channel(Arc::default());
        let mut bench = Bench {
            machine: MetadataMachine::new(sender),
            image,
        };
        bench.apply(Command::RaiseFeatureLevel(FeatureLevel(level)));
        for (mirror, topics) in [(1, "orders.*"), (2, "none")] {
            let settings = Settings {
                topics: topics.to_owned(),
                ..Settings::default()
            };
            bench.change(
                mirror,
                MirrorChange::Create(settings, Credentials::default()),
            );
        }
        bench.create(TOPIC, ID);
        bench
    }

    fn create(&mut self, name: &str, id: Uuid) {
        self.change(
            1,
            MirrorChange::Reserve(vec![(name.to_owned(), id, Uuid::nil())]),
        );
        let placements = vec![
            vec![ReplicaId {
                broker: 1,
                directory: 1
            }];
            3
        ];
        self.apply(Command::CreateTopics(vec![TopicToCreate {
            name: name.to_owned(),
            id,
            placements,
            configs: Vec::new(),
        }]));
    }

    /// Applies a command, and round-trips the state through a checkpoint.
    fn apply(&mut self, command: Command) -> bool {
        let index = self.image().applied_index + 1;
        let reply = self.machine.apply(
            Applied {
                index,
                term: 1,
                stamp: 0,
            },
            command,
        );
        self.machine.applied_batch();
        self.machine
            .restore(index, &self.machine.checkpoint())
            .unwrap();
        !matches!(reply, Reply::Refused(_))
    }

    fn change(&mut self, mirror: u128, change: MirrorChange) -> bool {
        self.apply(Command::Mirror {
            name: mirror.to_string(),
            id: Uuid::from_u128(mirror),
            change: Box::new(change),
        })
    }

    fn observe(&mut self, copy: &CopyId, event: CopyEvent) {
        self.change(1, MirrorChange::Observe(vec![(copy.clone(), event)]));
    }

    fn promote(&mut self) {
        self.change(1, MirrorChange::Force(vec![TOPIC.to_owned()]));
        self.change(1, MirrorChange::Complete([ID].into(), 0));
    }

    fn copy_schemas(&mut self, mirror: u128, url: Option<&str>) -> bool {
        let (settings, url) = (Settings::default(), url.map(str::to_owned));
        self.change(mirror, MirrorChange::UpdateWithSchemas(settings, None, url))
    }

    fn image(&self) -> Arc<Image> {
        self.image.borrow().clone()
    }

    fn copies(&self) -> [CopyId; 3] {
        [0, 1, 2].map(|index| CopyId {
            topic: TOPIC.to_owned(),
            index,
            group: self.image().topics[TOPIC].partitions[index as usize].group,
            term: 5,
        })
    }

    fn stopped(&self) -> [bool; 3] {
        [0, 1, 2].map(|index| {
            self.image().mirrors.topics[TOPIC]
                .state
                .stop(index)
                .is_some()
        })
    }

    fn acls(&self) -> BTreeSet<Acl> {
        self.image().acls.iter().collect()
    }

    fn alter_acls(&mut self, add: &str, remove: &str) {
        self.apply(Command::AlterAcls {
            add: Vec::from_iter(grants(add)),
            remove: Vec::from_iter(grants(remove)),
        });
    }
}

fn grants(topics: &str) -> BTreeSet<Acl> {
    let grant = |name: &str| Acl {
        resource_type: ResourceType::Topic,
        pattern: PatternType::Literal,
        name: name.to_owned(),
        principal: "User:bob".to_owned(),
        host: "*".to_owned(),
        operation: Operation::Read,
        permission: Permission::Allow,
    };
    topics.split_whitespace().map(grant).collect()
}

fn overtaken() -> CopyEvent {
    CopyEvent::Stopped(Stop::RecordsDeleted(String::new()))
}

fn resync(copy: &CopyId) -> MirrorChange {
    MirrorChange::Resync {
        copies: vec![copy.clone()],
        source_id: Uuid::nil(),
        configs: Vec::new(),
    }
}

#[test]
fn only_an_initial_copy_restarts_and_a_repeated_event_is_ignored() {
    let mut bench = Bench::at_level(11);
    let before = bench.copies();
    bench.observe(&before[0], CopyEvent::CaughtUp);
    for index in [0, 1, 1] {
        bench.observe(&before[index], overtaken());
    }
    assert_eq!(bench.stopped(), [true, false, false]);
    assert_eq!(
        bench.copies().map(|it| it.group - before[0].group),
        [0, 3, 2]
    );
    assert!(bench.image().mirrors.first_term(TOPIC, 1) > before[1].term);
}

#[test]
fn a_copy_from_before_the_upgrade_stops_instead_of_restarting() {
    let mut bench = Bench::at_level(10);
    bench.change(1, MirrorChange::SetAcls(grants("a b")));
    bench.alter_acls("a", "b");
    assert_eq!(bench.image().mirrors.states(), Default::default());
    bench.apply(Command::RaiseFeatureLevel(FeatureLevel(11)));
    let before = bench.copies();
    bench.observe(&before[2], overtaken());
    assert_eq!(
        (bench.stopped(), bench.copies()),
        ([false, false, true], before)
    );
}

#[test]
fn without_topic_ids_a_divergence_stops_every_partition() {
    let mut bench = Bench::at_level(11);
    let before = bench.copies();
    bench.observe(
        &before[0],
        CopyEvent::Stopped(Stop::Diverged(String::new())),
    );
    bench.observe(&before[2], overtaken());
    assert!(!bench.change(1, resync(&before[1])));
    assert_eq!(bench.stopped(), [true; 3]);
}

#[test]
fn no_late_command_discards_a_promoted_topic() {
    let mut bench = Bench::at_level(11);
    bench.create("orders-2", Uuid::max());
    let before = bench.copies();
    bench.promote();
    bench.observe(&before[0], overtaken());
    assert!(!bench.change(1, resync(&before[0])));
    assert!(!bench.change(
        1,
        MirrorChange::DeleteWithTopics(vec!["orders-2".into(), TOPIC.into()])
    ));
    assert_eq!(bench.image().topics.len(), 2);
    assert!(bench.change(1, MirrorChange::DeleteWithTopics(vec!["orders-2".into()])));
    assert_eq!((bench.image().topics.len(), bench.copies()), (1, before));
}

#[test]
fn an_armed_promotion_applies_only_to_the_copies_that_were_checked() {
    let mut bench = Bench::at_level(11);
    let decide = |bench: &mut Bench, quiet_ms, copies: [CopyId; 3]| {
        bench.change(1, MirrorChange::Arm(vec![TOPIC.into()], quiet_ms));
        bench.change(
            1,
            MirrorChange::PromoteArmed(vec![(TOPIC.into(), copies.map(|it| it.group).into())]),
        );
        bench.image().mirrors.topics[TOPIC].phase
    };
    let before = bench.copies();
    bench.change(1, resync(&before[0]));
    let now = bench.copies();
    assert_eq!(decide(&mut bench, Some(1), before), Phase::Mirroring);
    assert_eq!(decide(&mut bench, None, now.clone()), Phase::Mirroring);
    assert_eq!(decide(&mut bench, Some(1), now), Phase::Promoting);
}

#[test]
fn a_mirrored_acl_is_kept_while_any_mirror_or_the_operator_owns_it() {
    let mut bench = Bench::at_level(11);
    let all = MirrorChange::SetAcls(grants("earlier later revoked shared own"));
    bench.alter_acls("earlier", "");
    bench.change(1, all.clone());
    bench.change(2, MirrorChange::SetAcls(grants("earlier shared")));
    bench.alter_acls("later", "revoked");
    bench.change(1, all);
    assert_eq!(bench.acls(), grants("earlier later shared own"));
    bench.change(1, MirrorChange::DeleteWithTopics(vec![TOPIC.into()]));
    assert_eq!(bench.acls(), grants("earlier later shared"));
    bench.change(2, MirrorChange::SetAcls(grants("")));
    assert_eq!(bench.acls(), grants("earlier later"));
}

#[test]
fn the_grants_for_promoted_topics_outlive_the_mirror() {
    let mut bench = Bench::at_level(11);
    bench.change(1, MirrorChange::SetAcls(grants("orders other *")));
    bench.promote();
    assert!(bench.change(1, MirrorChange::Delete));
    assert_eq!(bench.acls(), grants("orders *"));
}

#[test]
fn the_name_of_a_deleted_mirror_topic_stays_reserved_for_the_mirror() {
    let mut bench = Bench::at_level(11);
    let names = ["orders-2", "orders-3", "other"].map(String::from);
    let followed = |bench: &Bench| Vec::from_iter(bench.image().mirrors.followed(names.iter()));
    assert_eq!(followed(&bench), names[..2]);
    bench.create("orders-2", Uuid::max());
    bench.promote();
    bench.apply(Command::DeleteTopic { id: Uuid::max() });
    assert_eq!(followed(&bench), names[..1]);
}

#[test]
fn a_topic_with_two_leading_underscores_must_be_named_literally() {
    for (topics, expected) in [
        ("", false),
        ("__.*", false),
        ("__a.b", true),
        (r"(.*|__a\.b)", true),
    ] {
        let filter = TopicFilter::of(&Settings {
            topics: topics.into(),
            ..Settings::default()
        });
        assert_eq!(filter.unwrap().selects("__a.b"), expected, "{topics}");
    }
}

#[test]
fn at_most_one_mirror_copies_schemas() {
    let mut bench = Bench::at_level(12);
    let create = MirrorChange::CreateWithSchemas(
        Settings::default(),
        Credentials::default(),
        "http://c".to_owned(),
    );
    assert!(!is_mirrored(&bench.image()));
    assert!(bench.copy_schemas(1, Some("http://a")) && bench.copy_schemas(1, Some("http://b")));
    assert!(!bench.copy_schemas(2, Some("http://c")) && !bench.change(3, create.clone()));
    assert_eq!(bench.image().mirrors.by_name.len(), 2);
    assert!(bench.copy_schemas(2, None) && is_mirrored(&bench.image()));
    assert!(bench.copy_schemas(1, None) && !is_mirrored(&bench.image()));
    assert!(bench.change(3, create.clone()) && bench.change(3, create));
    assert!(is_mirrored(&bench.image()));
    assert!(bench.change(3, MirrorChange::Delete) && !is_mirrored(&bench.image()));
}

#[test]
fn the_registry_becomes_writable_when_the_last_topic_is_promoted() {
    let mut bench = Bench::at_level(12);
    bench.copy_schemas(1, Some("http://a"));
    bench.create("orders-2", Uuid::max());
    bench.promote();
    bench.change(
        1,
        MirrorChange::Force(vec!["orders-2".into(), TOPIC.into()]),
    );
    let image = bench.image();
    let source = image.mirrors.by_name["1"].copied_registry().unwrap();
    assert_eq!(source.forced, BTreeSet::from([Uuid::max()]));
    assert!(!bench.copy_schemas(1, None), "no ids are skipped yet");

    let complete = MirrorChange::Complete([Uuid::max()].into(), 0);
    bench.change(1, complete.clone());
    assert!(!is_mirrored(&bench.image()));
    bench.copy_schemas(1, Some("http://a"));
    bench.change(1, complete);
    assert!(is_mirrored(&bench.image()), "the repetition has no effect");
}

#[test]
fn stopping_schema_mirroring_before_promotion_bumps_the_schema_history() {
    let mut bench = Bench::at_level(12);
    for (url, expected) in [(None, 0), (Some("http://a"), 0), (None, 1), (None, 1)] {
        assert!(bench.copy_schemas(1, url));
        assert_eq!(history(&bench.image()), expected);
    }
}

#[test]
fn every_end_of_a_schema_copy_changes_the_schema_history_once_from_level_13_on() {
    let delete = |bench: &mut Bench| {
        assert!(bench.change(1, MirrorChange::DeleteWithTopics(vec![TOPIC.into()])));
    };
    let ends: [fn(&mut Bench); 2] = [|bench| bench.promote(), delete];
    for (level, copies, changes) in [(13, true, true), (13, false, false), (12, true, false)] {
        for end in ends {
            let mut bench = Bench::at_level(level);
            bench.copy_schemas(1, copies.then_some("http://a"));
            assert!(!bench.change(1, MirrorChange::Delete));
            assert_eq!(history(&bench.image()), 0);
            end(&mut bench);
            let after = history(&bench.image());
            assert_eq!(after != 0, changes, "level {level}");
            assert!(bench.change(1, MirrorChange::Delete));
            assert_eq!(history(&bench.image()), after);
        }
    }
}

#[test]
fn a_new_topic_does_not_resume_the_copying_of_schemas() {
    let mut bench = Bench::at_level(12);
    bench.copy_schemas(1, Some("http://a"));
    bench.promote();
    bench.create("orders-2", Uuid::max());
    bench.change(1, MirrorChange::Update(Settings::default(), None));
    assert!(!is_mirrored(&bench.image()));
}

#[test]
fn disarming_or_a_refusal_ends_the_acceptance_of_unknown_counts() {
    let (mut bench, topics) = (Bench::at_level(14), || vec![TOPIC.to_owned()]);
    let accepts =
        |image: &Image| (image.mirrors.by_name.values()).any(|it| it.accepts_unknown.contains(&ID));
    let promotion = Promotion {
        id: ID,
        quiet_ms: 0,
        deadline_ms: 0,
        verdict: None,
    };
    for (begin, end) in [
        (
            MirrorChange::Arm(topics(), Some(1)),
            MirrorChange::Arm(topics(), None),
        ),
        (
            MirrorChange::Drain(topics(), promotion),
            MirrorChange::Pause(true),
        ),
    ] {
        bench.change(1, MirrorChange::AcceptUnknown(topics()));
        assert!(bench.change(1, begin) && accepts(&bench.image()));
        assert!(bench.change(1, end) && !accepts(&bench.image()));
    }
}
