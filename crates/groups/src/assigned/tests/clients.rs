//! The test harness: simulated members, their coordinator and its persisted state.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use drave_auth::authorizer::Permissions;
use drave_config::Config;
use drave_metadata::state::acls::Acl;
use drave_metadata::state::group_configs::Bounds;
use drave_metadata::state::image::{Image, Placement, Topic};
use drave_raft::Command;
use kafka_protocol::ResponseError;
use proptest::prelude::*;
use uuid::Uuid;

use crate::assigned::kind::Kind;
use crate::assigned::partitions::Partitions;
use crate::assigned::stored::{Changes, ClassicMember, StoredAssignedGroup};
use crate::assigned::{
    Accepted, AssignedGroup, Heartbeat, MemberKind, Refused, Responses, Settings,
};
use crate::classic::Identity;
use crate::command::{GroupCommand, TopicCommit};
use crate::live_group::{Effect, LiveGroup, Millis, Token};
use crate::membership::{Committer, Membership};
use crate::streams::requests::StreamsHeartbeat;
use crate::streams::topology::{InternalTopic, Subtopology, Topology};

pub(super) const SESSION_TIMEOUT_MS: Millis = 1_000;
pub(super) const REBALANCE_TIMEOUT_MS: Millis = 2_000;

fn settings() -> Settings {
    let any = Config {
        group_consumer_session_timeout_ms: SESSION_TIMEOUT_MS as u32,
        group_consumer_min_session_timeout_ms: 1,
        group_streams_session_timeout_ms: SESSION_TIMEOUT_MS as u32,
        group_streams_min_session_timeout_ms: 1,
        group_streams_num_standby_replicas: 1,
        group_streams_initial_rebalance_delay_ms: 0,
        group_consumer_assignment_interval_ms: 0,
        group_share_assignment_interval_ms: 0,
        group_streams_assignment_interval_ms: 0,
        ..Config::default()
    };
    Settings {
        migration_policy: any.group_consumer_migration_policy,
        bounds: Bounds::of(&any),
        assignors: any.group_consumer_assignors,
        members_max: 10,
        share_members_max: 200,
        streams_members_max: 10,
        bytes_max: 10_000,
    }
}

pub(super) fn topic(number: usize) -> Uuid {
    Uuid::from_u128(number as u128 + 1)
}

/// Partitions of the first topic.
pub(super) fn partitions(range: Range<i32>) -> Partitions {
    range.map(|partition| (topic(0), partition)).collect()
}

/// Stateful tasks read the first topic, with the third as changelog. Stateless tasks read the
/// second.
fn topology() -> Arc<Topology> {
    let topic = |number: usize| format!("topic-{number}");
    let stateful = Subtopology {
        id: "0".to_owned(),
        sources: vec![topic(0)],
        changelogs: vec![InternalTopic {
            name: topic(2),
            ..InternalTopic::default()
        }],
        ..Subtopology::default()
    };
    let stateless = Subtopology {
        id: "1".to_owned(),
        sources: vec![topic(1)],
        ..Subtopology::default()
    };
    Arc::new(Topology::new(0, vec![stateful, stateless]))
}

/// A group on its coordinator's leader.
pub(super) struct World {
    pub group: AssignedGroup,
    pub stored: StoredAssignedGroup,
    /// Size of the last command.
    pub written_bytes: usize,
    pub image: Arc<Image>,
    /// Changes that are being stored.
    proposed: Option<(GroupCommand, Responses)>,
    pub responses: BTreeMap<Token, Result<Accepted, Refused>>,
    token: Token,
    now: Millis,
}

impl World {
    /// Creates topics with these numbers of partitions.
    pub(super) fn new(topics: &[usize]) -> World {
        World::with(StoredAssignedGroup::default(), topics)
    }

    /// Like [`World::new`], but with a streams group.
    pub(super) fn of_application(topics: &[usize]) -> World {
        let stored = StoredAssignedGroup {
            kind: Kind::Streams(topology()),
            ..StoredAssignedGroup::default()
        };
        World::with(stored, topics)
    }

    fn with(stored: StoredAssignedGroup, topics: &[usize]) -> World {
        let image = Arc::new(Image::default());
        let mut world = World {
            group: AssignedGroup::restore("group", settings(), &stored, image.clone(), 0),
            stored,
            image,
            written_bytes: 0,
            proposed: None,
            responses: BTreeMap::new(),
            token: 0,
            now: 0,
        };
        for (number, count) in topics.iter().enumerate() {
            world.resize(number, *count);
        }
        world
    }

    /// Creates a topic, changes its number of partitions, or deletes it.
    pub(super) fn resize(&mut self, number: usize, partitions: usize) {
        let mut image = Image::clone(&self.image);
        let name = format!("topic-{number}");
        let placement = Placement::new(1024, Vec::new());
        image.applied_index += 1;
        match partitions {
            0 => drop(image.topics.remove(&name)),
            _ => {
                let resized = Topic {
                    id: topic(number),
                    name: name.clone(),
                    partitions: vec![placement; partitions],
                    configs: BTreeMap::new(),
                };
                image.topic_names.insert(resized.id, name.clone());
                image.topics.insert(name, Arc::new(resized));
            }
        }
        self.image = Arc::new(image);
    }

    /// Applies a metadata entry that does not concern the group.
    pub(super) fn advance_image(&mut self) {
        Arc::make_mut(&mut self.image).applied_index += 1;
    }

    /// Sets a config of the group.
    pub(super) fn configure(&mut self, name: &str, value: &str) {
        let mut image = Image::clone(&self.image);
        image.applied_index += 1;
        let mut configs = image
            .group_configs
            .get("group")
            .cloned()
            .unwrap_or_default();
        configs.insert(name.to_owned(), value.to_owned());
        image.group_configs.insert("group".to_owned(), configs);
        self.image = Arc::new(image);
    }

    /// Adds an ACL, and returns the new metadata.
    pub(super) fn allow(&mut self, acl: Acl) -> Arc<Image> {
        let mut image = Image::clone(&self.image);
        image.applied_index += 1;
        image.acls = image.acls.iter().chain([acl]).collect();
        self.image = Arc::new(image);
        self.image.clone()
    }

    /// Executes the group's effects, up to the next proposal.
    fn work(&mut self) {
        while let Some(mut job) = self.group.take_match_job() {
            while !job.is_done() {
                job = job.step();
            }
            self.group.matched(job, self.now);
        }
        if self.is_check_due() {
            self.group.check_invariants();
        }
        for effect in self.group.take_effects() {
            match effect {
                Effect::Response(token, response) => drop(self.responses.insert(token, response)),
                Effect::Propose(command, responses) => {
                    assert!(self.proposed.is_none(), "two changes at the same time");
                    let (tag, payload) = command.encode();
                    self.written_bytes = payload.len();
                    let command = GroupCommand::decode(tag, &payload).expect("a command");
                    self.proposed = Some((command, responses));
                }
            }
        }
    }

    fn apply(&mut self, changes: Changes) {
        let follows = self.stored.apply(changes, 0);
        assert!(follows, "the changes do not follow the stored revision");
        if self.is_check_due() {
            self.stored.check_invariants("group");
        }
    }

    /// A check scans all members, so a large group is checked only at some requests.
    fn is_check_due(&self) -> bool {
        self.stored.members.len() < 100 || self.token.is_multiple_of(500)
    }

    /// Completes the pending proposal. If `is_acked` is false, the group sees a failure even
    /// if the proposal is stored.
    pub(super) fn store(&mut self, is_stored: bool, is_acked: bool) {
        let Some((GroupCommand::ChangeMembers(change), responses)) = self.proposed.take() else {
            return;
        };
        if is_stored {
            self.apply(change.changes);
        }
        let outcome = if is_stored && is_acked {
            Ok(())
        } else {
            Err(ResponseError::CoordinatorNotAvailable)
        };
        self.group.stored(responses, outcome, self.now);
        self.work();
    }

    pub(super) fn request(&mut self, heartbeat: Heartbeat) -> Token {
        self.token += 1;
        self.group.observe(&self.image);
        match self.group.keep_alive(&heartbeat, self.now) {
            Some(accepted) => drop(self.responses.insert(self.token, Ok(accepted))),
            None => self.group.heartbeat(heartbeat, self.token, self.now),
        }
        self.work();
        self.token
    }

    /// Sends a heartbeat, and stores its changes.
    pub(super) fn send(&mut self, heartbeat: Heartbeat) -> Result<Accepted, Refused> {
        let token = self.request(heartbeat);
        while self.proposed.is_some() {
            self.store(true, true);
        }
        self.responses.remove(&token).expect("a response")
    }

    /// Advances the clock, and handles the group's deadlines.
    pub(super) fn pass(&mut self, ms: Millis) {
        self.now += ms;
        while self.group.next_deadline().is_some_and(|at| at <= self.now) {
            self.group.tick(self.now);
            self.work();
            self.store(true, true);
        }
    }

    pub(super) fn may_commit(&self, id: &str, epoch: i32, topics: &[TopicCommit]) -> bool {
        let identity = Identity {
            member_id: id.to_owned(),
            instance_id: None,
        };
        self.group
            .check_commit(Committer::new(&identity, epoch), topics)
            .is_ok()
    }

    pub(super) fn change_leader(&mut self) {
        let image = self.image.clone();
        self.group =
            AssignedGroup::restore("group", self.group.settings, &self.stored, image, self.now);
        self.proposed = None;
        self.responses.clear();
    }
}

/// A member that behaves like a Kafka client.
#[derive(Clone, Debug)]
pub(super) struct Client {
    pub id: String,
    pub instance_id: Option<String>,
    /// The client uses the classic protocol with a cooperative assignor.
    pub is_classic: bool,
    pub pattern: Option<String>,
    pub permissions: Permissions,
    /// The process id, for a member of a streams group.
    pub process: Option<String>,
    pub epoch: i32,
    /// The partitions that the client reads.
    pub owned: Partitions,
    /// The client never revokes partitions.
    pub is_stuck: bool,
    /// The client has not reported its owned partitions yet.
    pub has_changed: bool,
    /// The client's last request has failed.
    pub has_failed: bool,
    pub waits_for: Option<Token>,
}

impl Client {
    pub(super) fn new(id: &str) -> Client {
        Client {
            id: id.to_owned(),
            instance_id: None,
            is_classic: false,
            pattern: None,
            permissions: Permissions::unrestricted(),
            process: None,
            epoch: 0,
            owned: Partitions::default(),
            is_stuck: false,
            has_changed: false,
            has_failed: true,
            waits_for: None,
        }
    }

    pub(super) fn heartbeat(&self) -> Heartbeat {
        if self.is_classic {
            return self.join();
        }
        let is_full = self.has_failed || self.epoch == 0;
        let streams = self.process.as_ref().map(|process| StreamsHeartbeat {
            topology: (self.epoch == 0).then(topology),
            process_id: is_full.then(|| process.clone()),
            ..StreamsHeartbeat::default()
        });
        let topics = || (0..3).map(|number| format!("topic-{number}")).collect();
        Heartbeat {
            member_id: self.id.clone(),
            epoch: self.epoch,
            instance_id: self.instance_id.clone(),
            rebalance_timeout_ms: is_full.then_some(REBALANCE_TIMEOUT_MS as i32),
            topics: (is_full && self.pattern.is_none() && streams.is_none()).then(topics),
            pattern: self.pattern.clone().filter(|_| is_full),
            permissions: self.permissions.clone(),
            owned: (is_full || self.has_changed).then(|| self.owned.clone()),
            kind: streams.map_or(MemberKind::Consumer, MemberKind::Streams),
            ..Heartbeat::default()
        }
    }

    fn join(&self) -> Heartbeat {
        Heartbeat {
            member_id: self.id.clone(),
            rebalance_timeout_ms: Some(REBALANCE_TIMEOUT_MS as i32),
            topics: Some((0..3).map(|number| format!("topic-{number}")).collect()),
            owned: Some(self.owned.clone()),
            classic: Some(ClassicMember {
                session_timeout_ms: SESSION_TIMEOUT_MS as i32,
                protocols: vec!["cooperative-sticky".to_owned()],
                embedded_version: 3,
            }),
            ..Heartbeat::default()
        }
    }

    /// Whether a classic member must rejoin, which it learns from a heartbeat response.
    fn has_to_join(&mut self, world: &mut World) -> bool {
        let identity = Identity {
            member_id: self.id.clone(),
            instance_id: None,
        };
        world.group.observe(&world.image);
        let response = world
            .group
            .classic_heartbeat(&identity, self.epoch, world.now);
        world.work();
        let must_give_up = matches!(
            response,
            Err(ResponseError::UnknownMemberId | ResponseError::IllegalGeneration)
        );
        if must_give_up {
            self.owned = Partitions::default();
        }
        // The client has revoked partitions since it joined.
        response.is_err() || self.has_changed
    }

    pub(super) fn leaving(&self, epoch: i32) -> Heartbeat {
        Heartbeat {
            member_id: self.id.clone(),
            epoch,
            instance_id: self.instance_id.clone(),
            ..Heartbeat::default()
        }
    }

    pub(super) fn beat(&mut self, world: &mut World) {
        let response = world.send(self.heartbeat());
        self.receive(response);
    }

    fn receive(&mut self, response: Result<Accepted, Refused>) {
        self.waits_for = None;
        let Ok(accepted) = response else {
            let error = response.expect_err("no success").error;
            self.has_failed = true;
            if error != ResponseError::CoordinatorNotAvailable {
                self.epoch = 0;
                self.owned = Partitions::default();
            }
            return;
        };
        self.has_failed = false;
        self.has_changed = false;
        self.epoch = accepted.epoch;
        if let Some(assignment) = accepted.assignment.filter(|_| !self.is_stuck) {
            self.has_changed = assignment != self.owned;
            self.owned = assignment;
        }
    }
}

/// An event in a group with three clients and three topics.
#[derive(Clone, Debug)]
pub(super) enum Event {
    Send(usize),
    Receive(usize),
    /// The response is lost.
    Fail(usize),
    /// The client is killed, and another one joins.
    Crash(usize),
    Store {
        is_stored: bool,
        is_acked: bool,
    },
    ChangeLeader,
    AdvanceImage,
    Resize(usize, usize),
    Pass(Millis),
}

pub(super) fn events() -> impl Strategy<Value = Vec<Event>> {
    let event = prop_oneof![
        8 => (0..3usize).prop_map(Event::Send),
        8 => (0..3usize).prop_map(Event::Receive),
        1 => (0..3usize).prop_map(Event::Fail),
        1 => (0..3usize).prop_map(Event::Crash),
        8 => Just(Event::Store { is_stored: true, is_acked: true }),
        1 => any::<bool>().prop_map(|is_stored| Event::Store { is_stored, is_acked: false }),
        1 => Just(Event::ChangeLeader),
        1 => (0..3u8).prop_map(|it| if it == 0 { Event::AdvanceImage } else { Event::Pass(1) }),
        1 => (0..3usize, 0..5usize).prop_map(|(topic, count)| Event::Resize(topic, count)),
        1 => (0..120u64).prop_map(Event::Pass),
    ];
    proptest::collection::vec(event, 0..200)
}

pub(super) struct Run {
    pub world: World,
    pub clients: Vec<Client>,
    pub crashes: usize,
}

impl Run {
    pub(super) fn happen(&mut self, event: Event) {
        let world = &mut self.world;
        match event {
            Event::Send(client) => {
                let client = &mut self.clients[client];
                let is_done = client.waits_for.is_some()
                    || (client.is_classic && !client.has_failed && !client.has_to_join(world));
                if !is_done {
                    client.waits_for = Some(world.request(client.heartbeat()));
                }
            }
            Event::Receive(client) => {
                let client = &mut self.clients[client];
                if let Some(response) = client
                    .waits_for
                    .and_then(|token| world.responses.remove(&token))
                {
                    client.receive(response);
                }
            }
            Event::Fail(client) => {
                let client = &mut self.clients[client];
                client.has_failed |= client.waits_for.take().is_some();
            }
            Event::Crash(client) => {
                self.crashes += 1;
                let process = self.clients[client].process.clone();
                self.clients[client] = Client {
                    is_classic: process.is_none() && self.crashes.is_multiple_of(3),
                    process,
                    ..Client::new(&format!("after-crash-{}", self.crashes))
                };
            }
            Event::Store {
                is_stored,
                is_acked,
            } => world.store(is_stored, is_acked),
            Event::ChangeLeader => {
                // The pending proposal may still be committed.
                if let Some((GroupCommand::ChangeMembers(change), _)) = world.proposed.take()
                    && self.crashes.is_multiple_of(2)
                {
                    world.apply(change.changes);
                }
                world.change_leader();
                for client in &mut self.clients {
                    client.has_failed |= client.waits_for.take().is_some();
                }
            }
            Event::AdvanceImage => world.advance_image(),
            Event::Resize(topic, count) => world.resize(topic, count),
            Event::Pass(ms) => {
                world.now += ms;
                if world
                    .group
                    .next_deadline()
                    .is_some_and(|at| at <= world.now)
                {
                    world.group.tick(world.now);
                    world.work();
                }
            }
        }
    }

    /// Completes one heartbeat for each client.
    pub(super) fn settle(
        &mut self,
        check: impl Fn(&Run) -> Result<(), TestCaseError>,
    ) -> Result<(), TestCaseError> {
        self.happen(Event::Pass(SESSION_TIMEOUT_MS / 9));
        for client in 0..self.clients.len() {
            self.happen(Event::Send(client));
            for _ in 0..2 {
                self.happen(Event::Store {
                    is_stored: true,
                    is_acked: true,
                });
            }
            self.happen(Event::Receive(client));
            check(self)?;
        }
        Ok(())
    }

    /// The partitions that the clients read. Fails if two clients read the same partition.
    fn read(&self) -> Result<Partitions, TestCaseError> {
        let mut all = Partitions::default();
        for client in &self.clients {
            prop_assert!(!all.overlaps(&client.owned), "{:?}", self.clients);
            all.extend(client.owned.iter());
        }
        Ok(all)
    }
}

proptest! {
    #[test]
    fn a_partition_never_has_two_owners_and_is_eventually_assigned(
        events in events(), interval_ms in prop_oneof![Just(0), 1..300u64],
    ) {
        let mut clients = ["one", "two", "three"].map(Client::new).to_vec();
        clients[2].is_classic = true;
        let mut run = Run { world: World::new(&[3, 1]), clients, crashes: 0 };
        run.world.configure("consumer.assignment.interval.ms", &interval_ms.to_string());
        for event in events {
            run.happen(event);
            run.read()?;
        }
        for _ in 0..30 {
            run.settle(|run| run.read().map(drop))?;
        }
        prop_assert!(run.world.proposed.is_none());
        for (id, live) in &run.world.group.state().members {
            let stored = &run.world.stored.members[id];
            prop_assert_eq!(&stored.subscription, &live.subscription);
            prop_assert_eq!((stored.epoch, &stored.assigned), (live.epoch, &live.assigned));
        }
        let topics = run.world.image.topics.values();
        let partitions: usize = topics.map(|topic| topic.partitions.len()).sum();
        prop_assert_eq!(run.read()?.iter().count(), partitions);
        let loads = run.clients.iter().map(|client| client.owned.iter().count());
        prop_assert!(loads.clone().max() <= loads.min().map(|fewest| fewest + 1));
        prop_assert_eq!(run.world.group.phase(), "Stable");
    }
}
