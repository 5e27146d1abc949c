//! Tests of client quotas with simulated time.

use drave_metadata::state::clients::{CLIENT_ID, IP, USER};

use super::*;

fn entity(parts: &[(&str, Option<&str>)]) -> Entity {
    let parts = parts.iter();
    let parts = parts.map(|(kind, name)| ((*kind).to_owned(), name.map(str::to_owned)));
    parts.collect()
}

/// An entity as pairs of type and name, a quota name, and the quota's value.
type Rule<'a> = (&'a [(&'a str, Option<&'a str>)], &'static str, f64);

fn set(quotas: &ClientQuotas, all: &[Rule]) {
    let all = all.iter();
    let all = all.map(|(parts, name, value)| (entity(parts), Quotas::from([(*name, *value)])));
    quotas.set(all.collect(), Roles::default());
}

fn client(quotas: &ClientQuotas, user: &str, client_id: &str) -> Option<Arc<Client>> {
    quotas.client(&Cached::default(), (user, &[]), client_id)
}

const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn only_clients_that_share_a_quota_are_throttled_together() {
    let quotas = ClientQuotas::default();
    set(&quotas, &[(&[(USER, None)], quota::PRODUCER, 100.0)]);
    let now = Instant::now();
    let produce = |user, client_id| {
        let client = client(&quotas, user, client_id).unwrap();
        client.produce(800, now).time
    };
    assert_eq!(produce("alice", "one"), seconds(0));
    assert_eq!(produce("alice", "two"), seconds(6));
    assert_eq!(produce("bob", "one"), seconds(0));
}

#[test]
fn a_quota_change_applies_to_the_next_request_of_an_open_connection() {
    let quotas = ClientQuotas::default();
    let (connection, now) = (Cached::default(), Instant::now());
    let produce = || {
        let are_set = quotas.are_set(&connection);
        let client = are_set.then(|| quotas.client(&connection, ("alice", &[]), "app"));
        client.flatten().map(|client| client.produce(500, now).time)
    };
    assert_eq!(produce(), None);
    set(
        &quotas,
        &[(&[(CLIENT_ID, Some("app"))], quota::PRODUCER, 50.0)],
    );
    assert_eq!(produce(), Some(seconds(0)));
    assert_eq!(produce(), Some(seconds(10)));
    // Earlier usage still counts against a lower quota.
    set(
        &quotas,
        &[(&[(CLIENT_ID, Some("app"))], quota::PRODUCER, 25.0)],
    );
    assert_eq!(produce(), Some(seconds(50)));
    set(
        &quotas,
        &[(&[(CLIENT_ID, Some("other"))], quota::PRODUCER, 1.0)],
    );
    assert_eq!(produce(), None);
    assert!(connection.client().is_none());
    set(
        &quotas,
        &[(&[(CLIENT_ID, Some("app"))], quota::PRODUCER, 1e9)],
    );
    assert!(produce().is_some() && connection.client().is_some());
    set(&quotas, &[]);
    assert_eq!(produce(), None);
    assert!(connection.client().is_none());
}

#[test]
fn a_fetch_over_quota_is_throttled_but_an_oversized_batch_is_eventually_sent() {
    let quotas = ClientQuotas::default();
    set(
        &quotas,
        &[(&[(USER, Some("alice"))], quota::CONSUMER, 100.0)],
    );
    let (alice, now) = (client(&quotas, "alice", "").unwrap(), Instant::now());
    assert_eq!(alice.fetch_bytes_max(), 1_000);
    assert!(alice.may_fetch(900, now));
    assert!(!alice.may_fetch(600, now));
    let expected = Delay {
        quota: quota::CONSUMER,
        time: seconds(5),
    };
    assert_eq!(alice.decided(), expected);
    assert_eq!(alice.decided(), Delay::default(), "the delay is reset");
    assert!(alice.may_fetch(100, now), "unsent bytes are not counted");
    assert!(alice.may_fetch(5_000, now + seconds(11)));
    assert!(!alice.may_fetch(1, now + seconds(12)));
}

#[test]
fn partition_mutations_are_allowed_until_the_quota_is_exhausted() {
    let quotas = ClientQuotas::default();
    set(&quotas, &[(&[(USER, None)], quota::MUTATION, 1.0)]);
    let (alice, now) = (client(&quotas, "alice", "").unwrap(), Instant::now());
    assert!(alice.may_change(13, true, now));
    assert_eq!(alice.decided().time, seconds(0));
    assert!(!alice.may_change(1, true, now));
    assert_eq!(alice.decided().time, seconds(2));
    assert!(alice.may_change(1, false, now), "old clients are throttled");
    assert_eq!(alice.decided().time, seconds(3));
    assert!(alice.may_change(1, true, now + seconds(3)));
}

#[test]
fn the_request_quota_is_a_percentage_and_throttles_for_at_most_1_second() {
    let quotas = ClientQuotas::default();
    set(&quotas, &[(&[(USER, None)], quota::REQUEST, 10.0)]);
    let (alice, now) = (client(&quotas, "alice", "").unwrap(), Instant::now());
    assert_eq!(alice.work(seconds(1), now).time, seconds(0));
    let more = alice.work(Duration::from_millis(50), now);
    assert_eq!(more.time, Duration::from_millis(500));
    assert_eq!(alice.work(seconds(9), now).time, seconds(1));
}

#[test]
fn connections_are_throttled_per_address() {
    let quotas = ClientQuotas::default();
    let (address, now) = (IpAddr::from([192, 0, 2, 1]), Instant::now());
    assert_eq!(quotas.connect(address, now), seconds(0));
    set(&quotas, &[(&[(IP, None)], quota::CONNECTION, 2.0)]);
    for _ in 0..20 {
        assert_eq!(quotas.connect(address, now), seconds(0));
    }
    for _ in 0..3 {
        let wait = quotas.connect(address, now);
        assert_eq!(wait, Duration::from_millis(500), "refusals are not counted");
    }
    assert_eq!(quotas.connect([192, 0, 2, 2].into(), now), seconds(0));
    let throttled = quotas.throttled.by_user();
    assert_eq!((throttled.len(), throttled[0].times), (1, 3));
}

#[test]
fn tracked_entities_are_bounded_and_expire() {
    let quotas = ClientQuotas::default();
    let rules = [
        (&[(CLIENT_ID, None)][..], quota::PRODUCER, 1.0),
        (&[(CLIENT_ID, Some("known"))][..], quota::PRODUCER, 1.0),
    ];
    set(&quotas, &rules);
    let now = Instant::now();
    for number in 0..USAGES_MAX {
        let client = client(&quotas, "", &number.to_string()).unwrap();
        client.produce(1, now);
    }
    let produce = |client_id| client(&quotas, "", client_id).unwrap().produce(10, now);
    assert_eq!(produce("late").time, seconds(0));
    assert_eq!(produce("later").time, seconds(10), "shared default quota");
    assert_eq!(produce("known").time, seconds(0));
    let long = "x".repeat(2 * CLIENT_ID_BYTES_TRACKED);
    assert_eq!(produce(&long).time, seconds(20));

    let held = client(&quotas, "", "7").unwrap();
    quotas.forget(now + seconds(10));
    assert_eq!(quotas.produced.0.lock().unpoisoned().len(), USAGES_MAX + 2);
    quotas.forget(now + seconds(11));
    assert_eq!(quotas.produced.0.lock().unpoisoned().len(), 1);
    drop(held);
}

#[test]
fn raising_or_removing_a_quota_resets_its_usage() {
    let (quotas, now) = (ClientQuotas::default(), Instant::now());
    let produce = |user, bytes| {
        client(&quotas, user, "app")
            .unwrap()
            .produce(bytes, now)
            .time
    };
    let default = |rate| -> Rule { (&[(USER, None)], quota::PRODUCER, rate) };
    let alice: Rule = (&[(USER, Some("alice"))], quota::PRODUCER, 30.0);
    let bob: Rule = (&[(USER, Some("bob"))], quota::PRODUCER, 10.0);
    set(&quotas, &[bob, default(10.0)]);
    let debt = produce("bob", 1 << 20);
    for changes in [
        vec![vec![bob], vec![bob, default(10.0)]],
        vec![vec![bob, default(20.0)]],
        vec![vec![bob, default(20.0), alice]],
    ] {
        assert!(produce("alice", 1 << 20) > seconds(1_000));
        changes.iter().for_each(|rules| set(&quotas, rules));
        assert_eq!(produce("alice", 1), seconds(0), "{changes:?}");
        assert_eq!(produce("bob", 0), debt);
    }
}
