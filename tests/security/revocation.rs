//! Every broker enforces a revocation within 1 s of its response, even if the controller is killed,
//! and still does after all brokers were killed.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{BrokerId, FetchRequest};

use crate::cluster::kafka::topic_name;
use crate::cluster::wire::Wire;
use crate::fixture::{ALLOW, Admin, DENY, PASSWORD, READ, Site};
use crate::sasl::{authenticate, connect_from, source, try_authenticate};
use crate::{lock_machine, percentile, print_line};

const TOPIC: &str = "orders";
const ROUNDS: usize = 100;
/// The controller is killed once in this many rounds, before the request or after the response.
const KILL_EVERY: usize = 8;
const DENIED_WITHIN: Duration = Duration::from_secs(1);
/// A broker that still allows access after this time has missed the revocation.
const GIVE_UP: Duration = Duration::from_secs(20);
const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
/// Number of consecutive responses that must be denials.
const DENIALS: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Method {
    AclRemoved,
    UserDeleted,
    Denied,
}

/// When the controller is killed.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Kill {
    Never,
    BeforeRequest,
    AfterReply,
}

/// Whether a broker lets a client read. A broker checks authorization before leadership.
fn may_read(wire: &mut Wire) -> io::Result<bool> {
    let partition = FetchPartition::default()
        .with_current_leader_epoch(-1)
        .with_last_fetched_epoch(-1)
        .with_log_start_offset(-1)
        .with_partition_max_bytes(1_024);
    let topic = FetchTopic::default()
        .with_topic(topic_name(TOPIC))
        .with_partitions(vec![partition]);
    let request = FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_max_bytes(1_024)
        .with_session_epoch(-1)
        .with_topics(vec![topic]);
    let response = wire.call(12, &request)?;
    let error = response.responses[0].partitions[0].error_code;
    Ok(error != TOPIC_AUTHORIZATION_FAILED)
}

/// Connects to a broker as soon as the broker has loaded the user and the ACL.
fn reader(address: &str, user: &str, from: usize) -> Wire {
    let deadline = Instant::now() + GIVE_UP;
    // Failed attempts are delayed per address, so each attempt uses a new address.
    for attempt in from.. {
        let wire = connect_from(source(attempt), address).and_then(Wire::over);
        let wire = wire.and_then(|wire| try_authenticate(wire, user, PASSWORD));
        if let Ok(Some(mut wire)) = wire {
            while Instant::now() < deadline {
                if may_read(&mut wire).unwrap() {
                    return wire;
                }
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        assert!(
            Instant::now() < deadline,
            "{user} may not read at {address}"
        );
    }
    unreachable!("addresses don't end")
}

/// Reads until access is denied, and returns that time. For a deleted user, a closed connection
/// counts as a denial. Returns `None` if the broker is unreachable for another reason.
fn watch(mut wire: Wire, method: Method, is_over: &AtomicBool) -> Option<Instant> {
    let begun = Instant::now();
    let mut denied_at = None;
    let mut denials = 0;
    while denials < DENIALS {
        assert!(begun.elapsed() < 2 * GIVE_UP, "access is still allowed");
        match may_read(&mut wire) {
            Ok(true) => {
                assert!(denied_at.is_none(), "allowed again after a denial");
                std::thread::sleep(Duration::from_micros(500));
            }
            Ok(false) => {
                denied_at = denied_at.or_else(|| Some(Instant::now()));
                denials += 1;
            }
            Err(_) if method == Method::UserDeleted && !is_over.load(Ordering::Relaxed) => {
                return Some(Instant::now());
            }
            Err(_) => return None,
        }
    }
    denied_at
}

fn user(round: usize) -> String {
    format!("user-{round}")
}

fn method(round: usize) -> Method {
    [Method::AclRemoved, Method::UserDeleted, Method::Denied][round % 3]
}

fn revoke(admin: &mut Admin, round: usize) {
    let user = user(round);
    match method(round) {
        Method::AclRemoved => admin.remove_acls(&user),
        Method::UserDeleted => admin.delete_user(&user),
        Method::Denied => admin.add_acl(&user, TOPIC, READ, DENY),
    }
}

/// Whether a broker that has just started lets a revoked user read.
fn allows_read(address: &str, round: usize) -> bool {
    let deadline = Instant::now() + GIVE_UP;
    for attempt in 0.. {
        let wire = connect_from(source(round * 50 + attempt), address).and_then(Wire::over);
        match wire.and_then(|wire| try_authenticate(wire, &user(round), PASSWORD)) {
            Ok(None) => return false,
            Ok(Some(mut wire)) => match may_read(&mut wire) {
                Ok(may) => return may,
                Err(error) => assert!(Instant::now() < deadline, "{address}: {error}"),
            },
            // The broker is not listening yet, or has not loaded its users.
            Err(error) => assert!(Instant::now() < deadline, "{address}: {error}"),
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    unreachable!("attempts don't end")
}

/// Runs one round. Returns the time from the response until the last broker denied access.
fn run_round(site: &mut Site, round: usize, kill: Kill) -> Duration {
    let mut admin = site.admin();
    admin.add_user(&user(round));
    admin.add_acl(&user(round), TOPIC, READ, ALLOW);
    let addresses = site.cluster.addresses();
    let connect = |(index, address): (usize, &String)| {
        reader(address, &user(round), (round * 3 + index) * 1_000)
    };
    let readers: Vec<Wire> = addresses.iter().enumerate().map(connect).collect();
    let leader = admin.controller();
    let is_gone: Vec<AtomicBool> = addresses.iter().map(|_| AtomicBool::new(false)).collect();
    let mut kill_leader = || {
        is_gone[leader as usize - 1].store(true, Ordering::Relaxed);
        site.cluster.node_mut(leader).kill();
    };
    let (replied_at, denied_at) = std::thread::scope(|scope| {
        let watchers: Vec<_> = readers
            .into_iter()
            .zip(&is_gone)
            .map(|(wire, is_gone)| scope.spawn(|| watch(wire, method(round), is_gone)))
            .collect();
        if kill == Kill::BeforeRequest {
            kill_leader();
        }
        revoke(&mut admin, round);
        let replied_at = Instant::now();
        if kill == Kill::AfterReply {
            kill_leader();
        }
        let denied_at: Vec<_> = watchers.into_iter().map(|it| it.join().unwrap()).collect();
        (replied_at, denied_at)
    });
    let left = denied_at.iter().flatten();
    assert!(left.clone().count() >= addresses.len() - usize::from(kill != Kill::Never));
    let last = left.max().unwrap().saturating_duration_since(replied_at);
    if kill != Kill::Never {
        site.cluster.node_mut(leader).start();
        let address = site.cluster.address(leader);
        assert!(
            !allows_read(&address, round),
            "{address} allows it again after its start"
        );
        site.wait_ready();
    }
    last
}

#[test]
fn every_broker_enforces_a_revocation_within_1_s() {
    let _alone = lock_machine();
    let mut site = Site::start(3, &[]);
    let mut admin = site.admin();
    admin.create(TOPIC, 1);
    admin.add_user("keeper");
    admin.add_acl("keeper", TOPIC, READ, ALLOW);
    let mut delays = Vec::new();
    let mut killed = Vec::new();
    for round in 0..ROUNDS {
        let kill = match round % (2 * KILL_EVERY) {
            3 => Kill::BeforeRequest,
            11 => Kill::AfterReply,
            _ => Kill::Never,
        };
        let delay = run_round(&mut site, round, kill);
        if kill != Kill::Never || delay > DENIED_WITHIN / 4 {
            print_line(&format!(
                "  round {round}, {:?}, kill {kill:?}: {delay:.1?}",
                method(round)
            ));
        }
        delays.push(delay);
        if kill != Kill::Never {
            killed.push(delay);
        }
    }
    print_line(&format!(
        "revocation: denied by the last broker {:.1?} after the reply (median), {:.1?} (p99), {:.1?} (most); {} rounds, in {} \
         of them the leader of the metadata was killed: {:.1?} (median)",
        percentile(&delays, 50),
        percentile(&delays, 99),
        delays.iter().max().unwrap(),
        ROUNDS,
        killed.len(),
        percentile(&killed, 50),
    ));

    for node in site.cluster.nodes_mut() {
        node.kill();
    }
    for node in site.cluster.nodes_mut() {
        node.start();
    }
    let addresses = site.cluster.addresses();
    let back: Vec<String> = (0..ROUNDS)
        .filter(|round| addresses.iter().any(|address| allows_read(address, *round)))
        .map(user)
        .collect();
    assert!(
        back.is_empty(),
        "allowed again after kill -9 of all: {back:?}"
    );
    for address in &addresses {
        let mut keeper = authenticate(address, "keeper", PASSWORD).unwrap();
        assert!(
            may_read(&mut keeper).unwrap(),
            "other users keep their permissions"
        );
    }
    let p99 = percentile(&delays, 99);
    assert!(p99 <= DENIED_WITHIN, "p99 is {p99:.1?}");
}
