//! Tests of ACL decisions, compared with a linear search through all ACLs.

use std::time::{Duration, Instant};

use drave_corpus::growth::assert_constant;
use proptest::prelude::*;

use super::*;

fn subject(user: &str) -> Subject {
    Subject {
        principal: format!("User:{user}").into(),
        host: [10, 0, 0, 1].into(),
        roles: Arc::default(),
    }
}

/// Parses a topic ACL for any host, such as `deny literal orders alice read`.
fn topic(text: &str) -> Acl {
    let words: Vec<&str> = text.split(' ').collect();
    let [permission, pattern, name, user, operation] = words[..] else {
        panic!("{text}")
    };
    let mut operations = Operation::ALL.iter().copied();
    let operation = operations.find(|it| it.name().eq_ignore_ascii_case(operation));
    Acl {
        resource_type: ResourceType::Topic,
        pattern: match pattern {
            "literal" => PatternType::Literal,
            _ => PatternType::Prefixed,
        },
        name: name.to_owned(),
        principal: format!("User:{user}"),
        host: ANY.to_owned(),
        operation: operation.expect("an operation"),
        permission: match permission {
            "deny" => Permission::Deny,
            _ => Permission::Allow,
        },
    }
}

fn acls(lines: &[&str]) -> Acls {
    lines.iter().map(|line| topic(line)).collect()
}

fn allows(acls: &Acls, user: &str, operation: Operation, name: &str) -> bool {
    let resource = (ResourceType::Topic, name);
    matches!(
        acls.decide(&subject(user), &[], operation, resource),
        AclDecision::Allowed(_)
    )
}

#[test]
fn a_deny_acl_overrides_all_allow_acls() {
    let acls = acls(&[
        "allow literal orders alice read",
        "allow prefixed or * all",
        "deny literal * bob write",
    ]);
    assert!(allows(&acls, "alice", Operation::Read, "orders"));
    assert!(allows(&acls, "bob", Operation::Read, "orders"));
    assert!(!allows(&acls, "bob", Operation::Write, "orders"));
    assert!(!allows(&acls, "alice", Operation::Read, "bills"));
}

#[test]
fn allow_acls_imply_describe_but_deny_acls_do_not() {
    let allowed = acls(&["allow literal t alice write"]);
    assert!(allows(&allowed, "alice", Operation::Describe, "t"));
    assert!(!allows(&allowed, "alice", Operation::Read, "t"));
    let alter_configs = Acl {
        operation: Operation::AlterConfigs,
        ..topic("allow literal t bob all")
    };
    let allowed: Acls = [alter_configs].into_iter().collect();
    assert!(allows(&allowed, "bob", Operation::DescribeConfigs, "t"));
    assert!(!allows(&allowed, "bob", Operation::Describe, "t"));
    let denied = acls(&["allow literal t alice all", "deny literal t alice read"]);
    assert!(
        allows(&denied, "alice", Operation::Describe, "t"),
        "denials imply nothing"
    );
}

#[test]
fn hosts_are_compared_as_ip_addresses() {
    let at = |host: &str| Acl {
        host: host.to_owned(),
        ..topic("allow literal t alice read")
    };
    let resource = (ResourceType::Topic, "t");
    let allows = |host: &str, client: IpAddr| {
        let acls: Acls = [at(host)].into_iter().collect();
        let subject = Subject {
            host: client,
            ..subject("alice")
        };
        acls.decide(&subject, &[], Operation::Read, resource) != AclDecision::NoMatchingAcl
    };
    assert!(allows("10.0.0.1", [10, 0, 0, 1].into()));
    assert!(!allows("10.0.0.1", [10, 0, 0, 2].into()));
    // Java's notation for the loopback address.
    assert!(allows(
        "0:0:0:0:0:0:0:1",
        IpAddr::V6(std::net::Ipv6Addr::LOCALHOST)
    ));
}

#[test]
fn the_acls_of_a_role_apply_to_its_members() {
    let of_role = |line: &str| Acl {
        principal: "Role:team".to_owned(),
        ..topic(line)
    };
    let acls: Acls = [
        of_role("allow prefixed team. x write"),
        of_role("deny literal team.b x write"),
        topic("allow literal team.b alice write"),
    ]
    .into_iter()
    .collect();
    let (non_member, team) = (subject("alice"), ["Role:team".to_owned()]);
    let by_provider = Subject {
        roles: team.clone().into(),
        ..subject("alice")
    };
    let may = |subject: &Subject, roles: &[String], name| {
        let resource = (ResourceType::Topic, name);
        let answer = acls.decide(subject, roles, Operation::Write, resource);
        matches!(answer, AclDecision::Allowed(_))
    };
    assert!(!may(&non_member, &[], "team.a") && may(&non_member, &[], "team.b"));
    assert!(may(&non_member, &team, "team.a") && !may(&non_member, &team, "team.b"));
    assert!(may(&by_provider, &[], "team.a") && !may(&by_provider, &[], "team.b"));
    let any = |roles| acls.allow_any(&non_member, roles, Operation::Write, ResourceType::Topic);
    assert!(any(&team) && any(&[]));
}

#[test]
fn allow_every_needs_a_wildcard_grant_and_no_denial() {
    let every = |lines: &[&str]| {
        let (describe, topic) = (Operation::Describe, ResourceType::Topic);
        acls(lines).allow_every(&subject("alice"), &[], describe, topic)
    };
    assert!(every(&["allow literal * alice read"]));
    assert!(every(&["allow literal * * all", "deny literal t bob all"]));
    assert!(every(&["allow literal * * all", "deny literal t * write"]));
    assert!(!every(&[
        "allow prefixed * alice all",
        "allow literal * bob all"
    ]));
    for denied in [
        "literal t alice describe",
        "prefixed t * all",
        "literal * * all",
    ] {
        assert!(!every(&[
            "allow literal * alice all",
            &format!("deny {denied}")
        ]));
    }
}

#[test]
fn allow_any_needs_a_grant_that_no_denial_covers() {
    let any = |lines: &[&str]| {
        acls(lines).allow_any(
            &subject("alice"),
            &[],
            Operation::Write,
            ResourceType::Topic,
        )
    };
    assert!(any(&["allow literal t alice write"]));
    assert!(any(&["allow prefixed t * all"]));
    assert!(!any(&["allow literal t alice read"]));
    assert!(!any(&[
        "allow literal t alice write",
        "deny literal t * write"
    ]));
    assert!(!any(&[
        "allow prefixed team alice write",
        "deny prefixed t alice all"
    ]));
    assert!(any(&[
        "allow prefixed t alice write",
        "deny prefixed team alice all"
    ]));
    assert!(!any(&[
        "allow literal * alice write",
        "deny literal * alice write"
    ]));
}

/// A decision takes about 1 µs in a release build on an idle machine.
#[test]
fn authorization_stays_fast_with_10000_acls() {
    let of_teams = (0..10_000).map(|team| {
        let words = match team % 4 {
            0 => format!("allow prefixed team-{team}. user-{team} all"),
            1 => format!("deny literal team-{team}.secret * read"),
            2 => format!("allow literal team-{team}.orders user-{team} write"),
            _ => format!("allow prefixed team user-{team} describe"),
        };
        topic(&words)
    });
    let acls: Acls = of_teams.collect();
    assert_eq!(acls.len(), 10_000);
    let questions: Vec<(Subject, String)> = (0..10_000)
        .map(|team| {
            (
                subject(&format!("user-{team}")),
                format!("team-{team}.orders"),
            )
        })
        .collect();
    let measure = |batch: &[(Subject, String)]| {
        let started = Instant::now();
        let allowed = batch.iter().filter(|(subject, name)| {
            let answer = acls.decide(subject, &[], Operation::Write, (ResourceType::Topic, name));
            matches!(answer, AclDecision::Allowed(_))
        });
        assert_eq!(allowed.count(), batch.len() / 2);
        started.elapsed()
    };
    // Only the fastest round of each short batch is used, which excludes time spent descheduled.
    let mut fastest = [Duration::MAX; 500];
    for _ in 0..10 {
        for (fastest, batch) in fastest.iter_mut().zip(questions.chunks(20)) {
            *fastest = measure(batch).min(*fastest);
        }
    }
    let each = fastest.iter().sum::<Duration>() / 10_000;
    println!("{each:?} for a decision among 10,000 ACLs");
    let is_unoptimized = cfg!(debug_assertions) || option_env!("DRAVE_TEST_UNOPTIMIZED").is_some();
    let micros_max = if is_unoptimized { 100 } else { 10 };
    assert!(each <= Duration::from_micros(micros_max), "{each:?}");
}

/// The reference implementation: a linear search without an index.
fn slow(all: &BTreeSet<Acl>, subject: &Subject, operation: Operation, name: &str) -> (bool, bool) {
    let about: Vec<&Acl> = (all.iter())
        .filter(|acl| match acl.pattern {
            PatternType::Literal => acl.name == name || acl.name == ANY,
            PatternType::Prefixed => name.starts_with(&acl.name),
        })
        .collect();
    let matching = about.iter().filter(|acl| {
        let is_theirs = [&*subject.principal, EVERYONE].contains(&&*acl.principal);
        let entry = Entry {
            host: acl.host.clone(),
            operation: acl.operation,
            permission: acl.permission,
        };
        is_theirs && entry.applies_to(subject.host, operation)
    });
    let permissions: Vec<Permission> = matching.map(|acl| acl.permission).collect();
    let is_allowed = !permissions.is_empty() && !permissions.contains(&Permission::Deny);
    (is_allowed, about.is_empty())
}

fn filter(pattern: PatternFilter, name: Option<&str>, user: Option<&str>) -> Filter {
    Filter {
        resource_type: None,
        pattern,
        name: name.map(str::to_owned),
        principal: user.map(|user| format!("User:{user}")),
        host: None,
        operation: None,
        permission: None,
    }
}

/// Each user may write to a topic of its own.
fn of_users(count: usize) -> Acls {
    let lines = (0..count).map(|it| format!("allow literal topic-{it} user-{it} write"));
    lines.map(|line| topic(&line)).collect()
}

#[test]
fn the_cost_of_a_filter_with_a_name_or_a_principal_is_constant() {
    let filters = &[
        filter(PatternFilter::Any, Some("topic-7"), Some("user-7")),
        filter(PatternFilter::Match, Some("topic-7"), None),
        filter(PatternFilter::Any, None, Some("user-7")),
    ];
    assert_constant(500, |count| {
        let acls = of_users(count);
        move || assert!(filters.iter().all(|it| acls.matching(it).len() == 1))
    });
}

#[test]
fn the_cost_of_checking_any_or_every_topic_is_independent_of_other_principals() {
    assert_constant(500, |count| {
        let (mut acls, user) = (of_users(count), subject("user-7"));
        acls.insert(topic("allow literal * user-7 write"));
        move || {
            assert!(acls.allow_any(&user, &[], Operation::Write, ResourceType::Topic));
            assert!(acls.allow_every(&user, &[], Operation::Write, ResourceType::Topic));
        }
    });
}

fn any_acl() -> impl Strategy<Value = Acl> {
    let operations = prop::sample::select(Operation::ALL);
    let user = prop::sample::select(vec!["a", "b", "*"]);
    let name = prop_oneof![3 => "[ab]{1,4}", 1 => Just("*".to_owned()), 1 => "[aé]{1,3}"];
    (name, user, operations, any::<bool>(), any::<bool>()).prop_map(
        |(name, user, operation, is_literal, is_denial)| Acl {
            operation,
            pattern: if is_literal {
                PatternType::Literal
            } else {
                PatternType::Prefixed
            },
            permission: if is_denial {
                Permission::Deny
            } else {
                Permission::Allow
            },
            name,
            ..topic(&format!("allow literal t {user} all"))
        },
    )
}

proptest! {
    #[test]
    fn filters_match_a_linear_search(
        all in prop::collection::btree_set(any_acl(), 0..30),
        gone in prop::collection::btree_set(any_acl(), 0..30),
        name in prop::option::of("[ab*]{1,2}"),
        user in prop::option::of("[ab*]"),
    ) {
        let mut acls: Acls = all.union(&gone).cloned().collect();
        gone.difference(&all).for_each(|acl| acls.remove(acl));
        let rebuilt: Acls = all.iter().cloned().collect();
        prop_assert_eq!(&acls.by_principal, &rebuilt.by_principal);
        let exact = PatternType::ALL.iter().copied().map(PatternFilter::Of);
        for pattern in exact.chain([PatternFilter::Any, PatternFilter::Match]) {
            let filter = filter(pattern, name.as_deref(), user.as_deref());
            let expected = Vec::from_iter(all.iter().filter(|it| filter.matches(it)).cloned());
            prop_assert_eq!(acls.matching(&filter), expected, "{:?}", filter);
        }
    }

    #[test]
    fn decisions_match_a_linear_search(
        all in prop::collection::btree_set(any_acl(), 0..30),
        gone in prop::collection::btree_set(any_acl(), 0..30),
        names in prop::collection::vec("[abé]{1,5}", 20),
        operation in prop::sample::select(&Operation::ALL[1..]),
    ) {
        let mut acls: Acls = all.union(&gone).cloned().collect();
        prop_assert_eq!(acls.len(), all.union(&gone).count());
        for acl in gone.difference(&all) {
            acls.remove(acl);
        }
        prop_assert_eq!(acls.len(), all.len());
        prop_assert!(acls.iter().eq(all.iter().cloned()));
        for name in names {
            let answer = acls.decide(&subject("a"), &[], operation, (ResourceType::Topic, &name));
            let found = (
                matches!(answer, AclDecision::Allowed(_)),
                answer == AclDecision::WithoutAcls,
            );
            prop_assert_eq!(found, slow(&all, &subject("a"), operation, &name), "{}", name);
        }
    }
}
