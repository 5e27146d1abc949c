//! Scenarios of one group with simulated time.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use proptest::prelude::*;

use super::*;
use crate::live_group::LiveGroup;

const LIMITS: Limits = Limits {
    initial_rebalance_delay_ms: 0,
    members_max: 10,
    bytes_max: 1000,
    coordinator_bytes_max: 1_000_000,
};
const SESSION: Millis = 10_000;

/// A group, its clock, and all responses so far.
struct TestScenario {
    group: ClassicGroup,
    now: Millis,
    last_token: Token,
    responses: BTreeMap<Token, Response>,
    stores: Vec<(GroupRecord, OnStored)>,
    /// The newest stored record, from which a new leader starts.
    stored: GroupRecord,
}

fn request(id: &str) -> Join {
    Join {
        identity: Identity {
            member_id: id.into(),
            instance_id: None,
        },
        fresh_id: format!("fresh-{id}"),
        session_timeout_ms: SESSION as i32,
        rebalance_timeout_ms: 30_000,
        protocol_type: "consumer".into(),
        protocols: vec![("range".into(), Bytes::from_static(b"topics"))],
        ..Join::default()
    }
}

fn static_request(instance: &str, fresh: &str) -> Join {
    let identity = Identity {
        member_id: String::new(),
        instance_id: Some(instance.into()),
    };
    Join {
        identity,
        fresh_id: fresh.into(),
        supports_skip_assignment: true,
        ..request("")
    }
}

fn member(id: &str) -> Identity {
    Identity {
        member_id: id.into(),
        instance_id: None,
    }
}

impl TestScenario {
    fn new() -> TestScenario {
        TestScenario::from(LIMITS, GroupRecord::default())
    }

    fn from(limits: Limits, stored: GroupRecord) -> TestScenario {
        TestScenario {
            group: ClassicGroup::restore("g", limits, &stored, 0),
            now: 0,
            last_token: 0,
            responses: BTreeMap::new(),
            stores: Vec::new(),
            stored,
        }
    }

    fn try_leave(&mut self, identity: &Identity) -> Result<(), ResponseError> {
        let (identity, reason) = (identity.clone(), None);
        self.group.leave(&[Leave { identity, reason }], self.now)[0]
    }

    /// The new events: the reason, the member, and whether a rebalance started.
    fn events(&mut self) -> Vec<(Reason, Option<String>, bool)> {
        let events = self.group.take_events().into_iter();
        events
            .map(|it| {
                (
                    it.cause.reason,
                    it.cause.entry.member_id,
                    it.starts_rebalance,
                )
            })
            .collect()
    }

    fn collect(&mut self) {
        self.group.check_invariants();
        for effect in self.group.take_effects() {
            match effect {
                Effect::Response(token, response) => {
                    assert!(
                        self.responses.insert(token, response).is_none(),
                        "duplicate response"
                    );
                }
                Effect::Propose(GroupCommand::StoreGroup(store), then) => {
                    store.record.check_invariants("g");
                    self.stores.push((store.record, then));
                }
                Effect::Propose(command, _) => panic!("unexpected command: {command:?}"),
            }
        }
    }

    /// Commits all pending proposals.
    fn store_all(&mut self) {
        while !self.stores.is_empty() {
            let (record, then) = self.stores.remove(0);
            self.stored = record;
            self.group.stored(then, Ok(()), self.now);
            self.collect();
        }
    }

    fn join(&mut self, request: Join) -> Token {
        self.last_token += 1;
        self.group.join(request, self.last_token, self.now);
        self.collect();
        self.last_token
    }

    fn sync(&mut self, id: &str, generation: i32, assignments: &[(&str, &'static str)]) -> Token {
        self.last_token += 1;
        let assignments = assignments
            .iter()
            .map(|(id, bytes)| (id.to_string(), (*bytes).into()));
        let sync = Sync {
            identity: member(id),
            generation,
            assignments: assignments.collect(),
            ..Sync::default()
        };
        self.group.sync(sync, self.last_token, self.now);
        self.collect();
        self.last_token
    }

    fn wait(&mut self, ms: Millis) {
        self.now += ms;
        self.group.tick(self.now);
        self.collect();
    }

    fn heartbeat(&mut self, id: &str, generation: i32) -> Result<(), ResponseError> {
        self.group.heartbeat(&member(id), generation, self.now)
    }

    fn leave(&mut self, id: &str) {
        self.try_leave(&member(id)).unwrap();
        self.collect();
    }

    fn joined(&self, token: Token) -> Joined {
        match self.responses.get(&token) {
            Some(Response::Join(Ok(joined))) => joined.clone(),
            other => panic!("not joined: {other:?}"),
        }
    }

    fn refused(&self, token: Token) -> JoinRefused {
        match self.responses.get(&token) {
            Some(Response::Join(Err(refused))) => refused.clone(),
            other => panic!("not refused: {other:?}"),
        }
    }

    fn synced(&self, token: Token) -> Result<Bytes, ResponseError> {
        match self.responses.get(&token) {
            Some(Response::Sync(response)) => response.clone().map(|synced| synced.assignment),
            other => panic!("no SyncGroup response: {other:?}"),
        }
    }

    /// A stable group of two members in generation 2, with `fresh-a` as leader.
    fn of_two() -> TestScenario {
        let mut sim = TestScenario::new();
        let join = |name: &str| Join {
            fresh_id: format!("fresh-{name}"),
            ..request("")
        };
        let first = sim.join(join("a"));
        assert_eq!(sim.joined(first).generation, 1);
        sim.sync("fresh-a", 1, &[("fresh-a", "all")]);
        sim.store_all();
        sim.join(join("b"));
        assert_eq!(
            sim.heartbeat("fresh-a", 1),
            Err(ResponseError::RebalanceInProgress)
        );
        sim.join(request("fresh-a"));
        sim.settle(2);
        sim
    }

    /// Sends SyncGroup for both members of [`TestScenario::of_two`].
    fn settle(&mut self, generation: i32) {
        let b = self.sync("fresh-b", generation, &[]);
        assert!(!self.responses.contains_key(&b), "waits for the leader");
        let a = self.sync(
            "fresh-a",
            generation,
            &[("fresh-a", "one"), ("fresh-b", "two")],
        );
        assert!(!self.responses.contains_key(&a), "waits for the log");
        self.store_all();
        assert_eq!(self.synced(a), Ok("one".into()));
        assert_eq!(self.synced(b), Ok("two".into()));
        assert_eq!(self.group.phase(), Phase::Stable);
    }
}

#[test]
fn a_rebalance_is_reported_once_and_so_is_a_member_that_misses_it() {
    let mut sim = TestScenario::of_two();
    let [a, b] = ["fresh-a", "fresh-b"].map(|id| Some(id.to_owned()));
    assert_eq!(sim.events().len(), 2);
    sim.join(request("fresh-a"));
    sim.join(request("fresh-b"));
    sim.settle(3);
    assert_eq!(sim.events(), [(Reason::MemberRejoined, a.clone(), true)]);
    assert!(sim.group.is_subscribed("any"), "unparsable subscriptions");
    let orders = Bytes::from_static(b"\0\0\0\0\0\x01\0\x06orders");
    sim.join(Join {
        protocols: vec![("range".into(), orders)],
        ..request("fresh-b")
    });
    sim.now = 30_000;
    sim.heartbeat("fresh-a", 3).unwrap_err();
    sim.group.tick(sim.now);
    assert_eq!(
        sim.events(),
        [
            (Reason::SubscriptionChanged, b, true),
            (Reason::RebalanceTimeout, a, false)
        ]
    );
    assert!(sim.group.is_subscribed("orders") && !sim.group.is_subscribed("any"));
}

#[test]
fn a_group_above_a_lowered_maximum_size_evicts_the_members_that_rejoin_last() {
    let limits = Limits {
        members_max: 1,
        ..LIMITS
    };
    let mut sim = TestScenario::from(limits, TestScenario::of_two().stored);
    assert_eq!(
        sim.heartbeat("fresh-b", 2),
        Err(ResponseError::RebalanceInProgress)
    );
    let [first, last] = ["fresh-b", "fresh-a"].map(|id| sim.join(request(id)));
    assert_eq!(sim.refused(last), ResponseError::GroupMaxSizeReached.into());
    assert_eq!(sim.joined(first).members.len(), 1);
    assert_eq!(
        sim.events()[1],
        (Reason::GroupTooLarge, Some("fresh-a".into()), false)
    );
}

#[test]
fn the_remaining_member_rebalances_when_the_other_member_leaves() {
    let mut sim = TestScenario::of_two();
    sim.leave("fresh-b");
    assert_eq!(
        sim.heartbeat("fresh-a", 2),
        Err(ResponseError::RebalanceInProgress)
    );
    let again = sim.join(request("fresh-a"));
    let joined = sim.joined(again);
    assert_eq!((joined.generation, joined.members.len()), (3, 1));
    assert_eq!(joined.leader, "fresh-a");
}

#[test]
fn only_the_leader_receives_the_member_list() {
    let sim = TestScenario::of_two();
    let joins: Vec<Joined> = sim
        .responses
        .values()
        .filter_map(|response| match response {
            Response::Join(Ok(joined)) if joined.generation == 2 => Some(joined.clone()),
            _ => None,
        })
        .collect();
    assert_eq!(joins.len(), 2);
    for joined in joins {
        let expected = if joined.member_id == joined.leader {
            2
        } else {
            0
        };
        assert_eq!(joined.members.len(), expected);
    }
}

#[test]
fn a_new_member_gets_member_id_required_if_its_client_supports_it() {
    let mut sim = TestScenario::new();
    let token = sim.join(Join {
        supports_member_id_required: true,
        ..request("")
    });
    let refused = sim.refused(token);
    assert_eq!(refused.error, ResponseError::MemberIdRequired);
    assert_eq!(refused.member_id, "fresh-");
    let token = sim.join(request("fresh-"));
    assert_eq!(sim.joined(token).member_id, "fresh-");
    let unknown = sim.join(request("somebody"));
    assert_eq!(sim.refused(unknown).error, ResponseError::UnknownMemberId);
}

#[test]
fn a_rebalance_completes_when_the_last_member_has_rejoined() {
    let mut sim = TestScenario::of_two();
    let leader = sim.join(request("fresh-a"));
    sim.wait(100);
    assert!(!sim.responses.contains_key(&leader));
    let other = sim.join(request("fresh-b"));
    assert_eq!(sim.joined(leader).generation, 3);
    assert_eq!(sim.joined(other).generation, 3);
}

#[test]
fn a_rebalance_completes_without_members_that_miss_its_timeout() {
    let mut sim = TestScenario::of_two();
    let token = sim.join(request("fresh-a"));
    // The other member keeps sending heartbeats, but does not rejoin.
    for _ in 0..4 {
        sim.wait(9_000);
        let _alive = sim.heartbeat("fresh-b", 2);
    }
    assert_eq!(sim.joined(token).members.len(), 1);
    assert_eq!(
        sim.heartbeat("fresh-b", 3),
        Err(ResponseError::UnknownMemberId)
    );
}

#[test]
fn a_leaving_member_unblocks_the_rebalance() {
    let mut sim = TestScenario::of_two();
    let token = sim.join(request("fresh-a"));
    assert!(!sim.responses.contains_key(&token));
    sim.leave("fresh-b");
    assert_eq!(sim.joined(token).members.len(), 1);
}

#[test]
fn a_session_timeout_removes_the_member_and_the_empty_group_is_stored() {
    let mut sim = TestScenario::of_two();
    sim.wait(SESSION - 1);
    assert_eq!(sim.heartbeat("fresh-a", 2), Ok(()));
    sim.wait(1);
    assert_eq!(
        sim.heartbeat("fresh-b", 2),
        Err(ResponseError::UnknownMemberId)
    );
    assert_eq!(
        sim.heartbeat("fresh-a", 2),
        Err(ResponseError::RebalanceInProgress)
    );
    assert_eq!(sim.group.next_deadline(), Some(sim.now + SESSION));
    sim.wait(SESSION);
    assert_eq!(sim.group.phase(), Phase::Empty);
    assert_eq!(
        sim.group.next_deadline(),
        None,
        "an empty group has no deadline"
    );
    sim.store_all();
    assert_eq!((sim.stored.generation, sim.stored.members.len()), (3, 0));
    assert!(sim.group.is_idle());
}

#[test]
fn members_that_join_but_never_sync_are_removed() {
    let mut sim = TestScenario::of_two();
    sim.join(request("fresh-a"));
    sim.join(request("fresh-b"));
    for _ in 0..4 {
        sim.wait(9_000);
        let _alive = (sim.heartbeat("fresh-a", 3), sim.heartbeat("fresh-b", 3));
    }
    assert_eq!(sim.group.phase(), Phase::Empty);
}

#[test]
fn a_static_member_that_restarts_keeps_its_assignment_without_a_rebalance() {
    let mut sim = TestScenario::new();
    sim.join(static_request("i", "first"));
    sim.sync("first", 1, &[("first", "all")]);
    sim.store_all();
    let token = sim.join(static_request("i", "second"));
    assert!(
        !sim.responses.contains_key(&token),
        "its new id must be stored first"
    );
    sim.store_all();
    let joined = sim.joined(token);
    assert_eq!((joined.generation, joined.skip_assignment), (1, true));
    assert_eq!(
        (joined.leader.as_str(), joined.members.len()),
        ("second", 1)
    );
    let sync = sim.sync("second", 1, &[]);
    assert_eq!(sim.synced(sync), Ok("all".into()));
    assert_eq!(sim.stored.members[0].id, "second");
}

#[test]
fn a_rejoining_static_leader_with_an_old_client_is_not_reported_as_leader() {
    let mut sim = TestScenario::new();
    sim.join(static_request("i", "first"));
    sim.sync("first", 1, &[("first", "all")]);
    sim.store_all();
    let older = Join {
        supports_skip_assignment: false,
        ..static_request("i", "second")
    };
    let token = sim.join(older);
    sim.store_all();
    let joined = sim.joined(token);
    assert_eq!((joined.leader.as_str(), joined.members.len()), ("first", 0));
}

#[test]
fn the_replaced_static_member_is_fenced() {
    let mut sim = TestScenario::new();
    sim.join(static_request("i", "first"));
    sim.sync("first", 1, &[("first", "all")]);
    sim.store_all();
    sim.join(static_request("i", "second"));
    let old = Identity {
        member_id: "first".into(),
        instance_id: Some("i".into()),
    };
    let fenced = Err(ResponseError::FencedInstanceId);
    assert_eq!(sim.group.heartbeat(&old, 1, sim.now), fenced);
    assert_eq!(sim.group.check_commit(Committer::new(&old, 1), &[]), fenced);
    assert_eq!(sim.try_leave(&old), Err(ResponseError::FencedInstanceId));
    let rejoin = Join {
        identity: old,
        ..static_request("i", "x")
    };
    let token = sim.join(rejoin);
    assert_eq!(sim.refused(token).error, ResponseError::FencedInstanceId);
    let by_admin = Identity {
        member_id: String::new(),
        instance_id: Some("i".into()),
    };
    assert_eq!(sim.try_leave(&by_admin), Ok(()));
}

#[test]
fn members_keep_their_generation_after_a_coordinator_failover() {
    let before = TestScenario::of_two();
    let mut after = TestScenario::from(LIMITS, before.stored.clone());
    assert_eq!(after.heartbeat("fresh-a", 2), Ok(()));
    assert_eq!(after.heartbeat("fresh-b", 2), Ok(()));
    let identity = member("fresh-b");
    assert_eq!(
        after.group.check_commit(Committer::new(&identity, 2), &[]),
        Ok(())
    );
    let sync = after.sync("fresh-b", 2, &[]);
    assert_eq!(after.synced(sync), Ok("two".into()));
    after.wait(SESSION);
    assert_eq!(
        after.group.phase(),
        Phase::Empty,
        "a whole session time-out, and no more"
    );
}

#[test]
fn a_rebalance_lost_in_a_failover_is_repeated() {
    let mut before = TestScenario::of_two();
    before.join(request("fresh-a"));
    before.join(request("fresh-b"));
    let mut after = TestScenario::from(LIMITS, before.stored.clone());
    let sync = after.sync("fresh-b", 3, &[]);
    assert_eq!(after.synced(sync), Err(ResponseError::IllegalGeneration));
    after.join(request("fresh-b"));
    after.join(request("fresh-a"));
    after.join(request("fresh-b"));
    after.settle(3);
}

#[test]
fn commits_need_the_current_generation_and_fail_while_assignments_are_pending() {
    let mut sim = TestScenario::of_two();
    let (a, non_member) = (member("fresh-a"), Identity::default());
    assert_eq!(sim.group.check_commit(Committer::new(&a, 2), &[]), Ok(()));
    assert_eq!(
        sim.group.check_commit(Committer::new(&a, 1), &[]),
        Err(ResponseError::IllegalGeneration)
    );
    assert_eq!(
        sim.group.check_commit(Committer::new(&non_member, -1), &[]),
        Err(ResponseError::UnknownMemberId)
    );
    assert_eq!(
        sim.group.check_commit(Committer::new(&member("x"), 2), &[]),
        Err(ResponseError::UnknownMemberId)
    );
    sim.join(request("fresh-a"));
    assert_eq!(
        sim.group.check_commit(Committer::new(&a, 2), &[]),
        Ok(()),
        "a last commit while others join"
    );
    sim.join(request("fresh-b"));
    assert_eq!(
        sim.group.check_commit(Committer::new(&a, 3), &[]),
        Err(ResponseError::RebalanceInProgress)
    );
    let empty = TestScenario::new();
    assert_eq!(
        empty
            .group
            .check_commit(Committer::new(&non_member, -1), &[]),
        Ok(())
    );
}

#[test]
fn an_assignment_that_cannot_be_stored_restarts_the_rebalance() {
    let mut sim = TestScenario::of_two();
    sim.join(request("fresh-a"));
    sim.join(request("fresh-b"));
    let b = sim.sync("fresh-b", 3, &[]);
    sim.sync("fresh-a", 3, &[("fresh-a", "one")]);
    let (_, then) = sim.stores.remove(0);
    sim.group
        .stored(then, Err(ResponseError::CoordinatorNotAvailable), sim.now);
    sim.collect();
    assert_eq!(sim.synced(b), Err(ResponseError::CoordinatorNotAvailable));
    assert_eq!(
        sim.heartbeat("fresh-b", 3),
        Err(ResponseError::RebalanceInProgress)
    );
}

#[test]
fn members_without_a_common_protocol_are_refused() {
    let mut sim = TestScenario::of_two();
    let other = Join {
        protocols: vec![("sticky".into(), Bytes::new())],
        ..request("")
    };
    let token = sim.join(other);
    assert_eq!(
        sim.refused(token).error,
        ResponseError::InconsistentGroupProtocol
    );
    let connect = Join {
        protocol_type: "connect".into(),
        ..request("")
    };
    let token = sim.join(connect);
    assert_eq!(
        sim.refused(token).error,
        ResponseError::InconsistentGroupProtocol
    );
    assert_eq!(sim.heartbeat("fresh-a", 2), Ok(()), "no rebalance starts");
}

#[test]
fn the_group_selects_the_protocol_that_most_members_prefer() {
    let protocols = |names: &[&str]| -> Vec<(String, Bytes)> {
        names
            .iter()
            .map(|name| (name.to_string(), Bytes::new()))
            .collect()
    };
    let limits = Limits {
        initial_rebalance_delay_ms: 100,
        ..LIMITS
    };
    let mut sim = TestScenario::from(limits, GroupRecord::default());
    let wishes: [&[&str]; 3] = [
        &["range", "sticky"],
        &["sticky", "range"],
        &["x", "sticky", "range"],
    ];
    let mut tokens = Vec::new();
    for (position, names) in wishes.iter().enumerate() {
        let fresh_id = format!("m{position}");
        tokens.push(sim.join(Join {
            fresh_id,
            protocols: protocols(names),
            ..request("")
        }));
    }
    sim.wait(100);
    sim.wait(100);
    assert_eq!(sim.joined(tokens[0]).protocol, "sticky");
    assert_eq!(
        sim.joined(tokens[0]).members.len(),
        3,
        "all three join during the initial delay"
    );
}

#[test]
fn a_group_never_exceeds_its_size_limits() {
    let mut sim = TestScenario::new();
    for position in 0..LIMITS.members_max {
        sim.join(Join {
            fresh_id: format!("m{position}"),
            ..request("")
        });
    }
    let token = sim.join(Join {
        fresh_id: "more".into(),
        ..request("")
    });
    assert_eq!(sim.refused(token).error, ResponseError::GroupMaxSizeReached);
    let mut sim = TestScenario::new();
    let huge = vec![("range".into(), Bytes::from(vec![0; 1000]))];
    let token = sim.join(Join {
        protocols: huge,
        ..request("")
    });
    assert_eq!(sim.refused(token).error, ResponseError::GroupMaxSizeReached);
}

#[derive(Clone, Debug)]
enum Act {
    Join(usize),
    JoinStatic(usize),
    JoinAgain(usize),
    Sync(usize),
    Heartbeat(usize),
    Leave(usize),
    Wait(Millis),
    Stored(bool),
}

fn acts() -> impl Strategy<Value = Vec<Act>> {
    let who = 0..6_usize;
    let act = prop_oneof![
        3 => who.clone().prop_map(Act::Join),
        2 => (0..2_usize).prop_map(Act::JoinStatic),
        4 => who.clone().prop_map(Act::JoinAgain),
        6 => who.clone().prop_map(Act::Sync),
        2 => who.clone().prop_map(Act::Heartbeat),
        1 => who.prop_map(Act::Leave),
        2 => (0..12_000_u64).prop_map(Act::Wait),
        4 => prop::bool::weighted(0.9).prop_map(Act::Stored),
    ];
    prop::collection::vec(act, 1..120)
}

/// Checks what holds after every generated step, besides the invariants that `collect` checks.
fn check_step(sim: &TestScenario, generation_before: i32) {
    let group = &sim.group;
    assert!(
        group.generation >= generation_before,
        "the generation decreased"
    );
    check_sums(&group.members);
    if group.phase == Phase::Stable {
        for member in group.members.values() {
            assert_eq!(
                member.record().assignment,
                "work",
                "a member has no assignment"
            );
        }
    }
    assert_eq!(
        group.members.is_empty() && group.pending.is_empty(),
        group.next_deadline().is_none()
    );
}

/// The protocols of a join. Every list includes `range`.
fn offered(number: usize) -> Vec<(String, Bytes)> {
    let names: &[&str] = match number % 3 {
        0 => &["range"],
        1 => &["sticky", "range"],
        _ => &["range", "other", "other"],
    };
    let named = names
        .iter()
        .map(|name| (name.to_string(), Bytes::from_static(b"topics")));
    named.collect()
}

/// Checks the running totals against a scan of all members.
fn check_sums(members: &Members) {
    let records: Vec<&MemberRecord> = members.values().map(Member::record).collect();
    let bytes: usize = records.iter().map(|record| record.bytes()).sum();
    assert_eq!(members.bytes(), bytes);
    for one in &records {
        let others = records.iter().filter(|other| other.id != one.id);
        let others: Vec<&&MemberRecord> = others.collect();
        let sizes = others.iter().map(|it| it.bytes() - it.assignment.len());
        assert_eq!(members.bytes_excluding(&one.id), sizes.sum::<usize>());
        let supports = |record: &MemberRecord, name: &str| {
            let mut protocols = record.protocols.iter();
            protocols.any(|(own, _)| own == name)
        };
        for protocol in &one.protocols {
            let (name, protocol) = (&protocol.0, std::slice::from_ref(protocol));
            let by_others = others.iter().all(|other| supports(other, name));
            assert!(supports(one, name));
            assert_eq!(members.all_support(name), by_others);
            assert_eq!(
                members.others_support_any(protocol, Some(&one.id)),
                by_others
            );
        }
    }
}

proptest! {
    #[test]
    fn no_sequence_of_requests_violates_the_group_invariants(acts in acts(), delay in prop_oneof![Just(0), Just(3_000)]) {
        let limits = Limits { initial_rebalance_delay_ms: delay, ..LIMITS };
        let mut sim = TestScenario::from(limits, GroupRecord::default());
        let mut fresh = 0;
        for act in acts {
            let generation = sim.group.generation;
            let pick = |who: usize| -> Identity {
                let members: Vec<&Member> = sim.group.members.values().collect();
                match members.get(who) {
                    Some(member) => Identity {
                        member_id: member.record().id.clone(),
                        instance_id: member.record().instance_id.clone(),
                    },
                    None => Identity { member_id: format!("unknown-{who}"), instance_id: None },
                }
            };
            fresh += 1;
            match act {
                Act::Join(who) => {
                    let supports_member_id_required = who % 2 == 0;
                    let fresh_id = format!("m{fresh}");
                    let protocols = offered(fresh);
                    sim.join(Join {
                        fresh_id,
                        supports_member_id_required,
                        protocols,
                        ..request("")
                    });
                }
                Act::JoinStatic(who) => {
                    sim.join(static_request(&format!("i{who}"), &format!("s{fresh}")));
                }
                Act::JoinAgain(who) => {
                    let identity = match sim.group.pending.keys().nth(who) {
                        Some(id) => member(id),
                        None => pick(who),
                    };
                    let protocols = offered(fresh);
                    sim.join(Join { identity, protocols, ..request("") });
                }
                Act::Sync(who) => {
                    let identity = pick(who);
                    let everybody = sim.group.members.keys();
                    let assignments = everybody.map(|id| (id.clone(), "work".into())).collect();
                    let sync = Sync { identity, generation, assignments, ..Sync::default() };
                    sim.last_token += 1;
                    sim.group.sync(sync, sim.last_token, sim.now);
                }
                Act::Heartbeat(who) => {
                    let identity = pick(who);
                    let _any = sim.group.heartbeat(&identity, generation, sim.now);
                }
                Act::Leave(who) => {
                    let identity = pick(who);
                    let _any = sim.try_leave(&identity);
                }
                Act::Wait(ms) => sim.wait(ms),
                Act::Stored(ok) if !sim.stores.is_empty() => {
                    let (record, then) = sim.stores.remove(0);
                    let outcome = if ok { Ok(()) } else { Err(ResponseError::CoordinatorNotAvailable) };
                    if ok {
                        prop_assert!(record.revision > sim.stored.revision);
                        sim.stored = record;
                    }
                    sim.group.stored(then, outcome, sim.now);
                }
                Act::Stored(_) => {}
            }
            sim.collect();
            check_step(&sim, generation);
        }
        // Every pending request eventually gets a response.
        for _ in 0..200 {
            sim.store_all();
            sim.wait(5_000);
        }
        prop_assert_eq!(sim.responses.len() as u64, sim.last_token);
        prop_assert_eq!(sim.group.phase(), Phase::Empty);
    }
}
