//! Authorization: each API succeeds with exactly the ACLs that it needs, and returns Apache Kafka's
//! error if any is missing. Responses do not reveal whether an unauthorized resource exists.
//!
//! `tests/system/authorization/at-kafka` runs the same cases against Kafka. `DRAVE_RIGHTS_OUTCOMES`
//! names a file for the outcomes of all cases.

mod acls;
mod authentication;
mod cases;
mod producers;
mod queries;
mod rows;

use std::collections::BTreeSet;
use std::fmt::{self, Write};
use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, ApiVersionsRequest, CreateAclsRequest, CreateTopicsRequest,
    MetadataRequest, SaslAuthenticateRequest, SaslHandshakeRequest, TopicName,
};
use uuid::Uuid;

use crate::cluster::Cluster;
use crate::cluster::kafka::{code, eventually, text, topic_name};
use crate::cluster::wire::Wire;

/// The password of all users.
pub(crate) const PASSWORD: &str = "secretly";
/// PBKDF2 of the password, with the salt `salt` and 4,096 rounds of HMAC-SHA-256.
const SALTED_PASSWORD: [u8; 32] = [
    0x8d, 0x93, 0xb1, 0xeb, 0x20, 0xc5, 0x76, 0x33, 0xa8, 0xff, 0xf5, 0xd6, 0x35, 0x60, 0xa9, 0xb1,
    0x26, 0x8e, 0xe6, 0x99, 0x4b, 0xae, 0x25, 0xa1, 0x37, 0xd3, 0x61, 0xc4, 0x2f, 0x1e, 0x8a, 0x2d,
];
/// ACL operations in the order of their codes, starting at 3.
const OPERATIONS: [&str; 10] = [
    "read",
    "write",
    "create",
    "delete",
    "alter",
    "describe",
    "cluster-action",
    "describe-configs",
    "alter-configs",
    "idempotent-write",
];

/// The topic of the first row, which only that row's users may access.
const FOREIGN_TOPIC: &str = "topic-0-";

/// The resources that a row's requests refer to.
#[derive(Clone, PartialEq)]
struct Names {
    topic: String,
    topic_id: Uuid,
    group: String,
    transaction: String,
    /// A topic that does not exist.
    new: String,
}

/// Sends a request, and returns the whole response as text.
type Ask = Box<dyn Fn(&mut Wire, &Names) -> io::Result<String>>;

struct Row {
    api: i16,
    needs: &'static str,
    /// A request that an admin sends first.
    prepare: Option<Ask>,
    ask: Ask,
}

/// A permission that a row needs.
#[derive(Clone, Copy)]
struct Need {
    operation: &'static str,
    /// `topic`, `new`, `group`, `transaction` or `cluster`.
    on: &'static str,
    without: Without,
}

/// The expected response if a permission is missing.
#[derive(Clone, Copy)]
enum Without {
    Error(i16),
    /// The response contains this text, and no error.
    Text(&'static str),
    /// The response omits the unauthorized resources.
    Less,
}

impl Row {
    fn needs(&self) -> Vec<Need> {
        let needs = self.needs.split(", ").filter(|need| !need.is_empty());
        let needs = needs.map(|need| {
            let (operation, on) = need.split_once(' ').unwrap();
            let (on, message) = on.split_once('=').unwrap_or((on, ""));
            let (on, without) = match on.strip_suffix('?') {
                Some(on) => (on, Without::Less),
                None if message.is_empty() => (on, Without::Error(denied(on))),
                None => (
                    on,
                    message
                        .parse()
                        .map_or(Without::Text(message), Without::Error),
                ),
            };
            Need {
                operation,
                on,
                without,
            }
        });
        needs.collect()
    }
}

/// Kafka's authorization error for a resource type.
fn denied(on: &str) -> i16 {
    match on {
        "group" => 30,
        "cluster" => 31,
        "transaction" => 53,
        _ => 29,
    }
}

impl Names {
    fn of(row: usize) -> Names {
        Names {
            topic: format!("topic-{row}-"),
            topic_id: Uuid::nil(),
            group: format!("group-{row}-"),
            transaction: format!("transaction-{row}-"),
            new: format!("new-{row}-"),
        }
    }

    fn get(&self, of: &str) -> &str {
        match of {
            "topic" => &self.topic,
            "group" => &self.group,
            "transaction" => &self.transaction,
            "new" => &self.new,
            _ => "kafka-cluster",
        }
    }

    /// Swaps existing and nonexistent names, which must look the same to a client without the
    /// permission. Topic ids are unchanged, because a client that knows an id has seen its topic.
    fn disguised(&self, missing: Need, needs: &[Need]) -> Names {
        let absent = |of: &str| {
            let is_free = needs.iter().all(|need| need.on != of);
            if missing.on == of || missing.on == "cluster" && is_free {
                format!("no-{}", self.get(of))
            } else {
                self.get(of).to_owned()
            }
        };
        Names {
            topic: absent("topic"),
            group: absent("group"),
            transaction: absent("transaction"),
            new: match (missing.operation, missing.on) {
                ("describe" | "create", "new") => FOREIGN_TOPIC.to_owned(),
                _ => self.new.clone(),
            },
            ..self.clone()
        }
    }
}

/// Returns the operations on a resource type. `on` is the type's name in the table of rows.
fn operations(on: &str) -> &'static [&'static str] {
    match on {
        "group" => &["read", "describe", "delete"],
        "transaction" => &["describe", "write"],
        "cluster" => &[
            "create",
            "cluster-action",
            "describe-configs",
            "alter-configs",
            "alter",
            "describe",
        ],
        _ => &[
            "read",
            "write",
            "create",
            "delete",
            "alter",
            "describe",
            "describe-configs",
            "alter-configs",
        ],
    }
}

impl Need {
    /// The other operations on the same resource that do not imply this one. None of them may
    /// authorize the request.
    fn weaker(self, row: &Row) -> Vec<Need> {
        const WRITE_TXN_MARKERS: i16 = 27;
        let as_good: &[&str] = match self.operation {
            "describe" => &["read", "write", "delete", "alter"],
            "describe-configs" => &["alter-configs"],
            // Either operation is sufficient.
            "alter" | "cluster-action" if row.api == WRITE_TXN_MARKERS => {
                &["alter", "cluster-action"]
            }
            _ => &[],
        };
        let needs = row.needs();
        let is_own = |it: &str| {
            needs
                .iter()
                .any(|need| (need.operation, need.on) == (it, self.on))
        };
        let others = operations(self.on).iter().copied();
        let others = others.filter(|it| !as_good.contains(it) && !is_own(it));
        others.map(|operation| Need { operation, ..self }).collect()
    }

    fn acl(self, user: &str, names: &Names) -> AclCreation {
        let resource_type = match self.on {
            "group" => 3,
            "cluster" => 4,
            "transaction" => 5,
            _ => 2,
        };
        let operation = OPERATIONS
            .iter()
            .position(|it| *it == self.operation)
            .unwrap();
        AclCreation::default()
            .with_resource_type(resource_type)
            .with_resource_name(text(names.get(self.on)))
            .with_resource_pattern_type(3)
            .with_principal(text(&format!("User:{user}")))
            .with_host(text("*"))
            .with_operation(3 + operation as i8)
            .with_permission_type(3)
    }

    /// Whether a response contains the names that the permission reveals.
    fn shows(self, names: &Names, response: &str) -> bool {
        match self.on {
            "topic" => {
                response.contains(&names.topic) || response.contains(&names.topic_id.to_string())
            }
            "cluster" => response.contains(&names.group),
            other => response.contains(names.get(other)),
        }
    }
}

/// All error codes in a response.
fn errors(response: &str) -> BTreeSet<i16> {
    let codes = response.split("error_code: ").skip(1).map(|rest| {
        let end = rest.find(|it: char| it != '-' && !it.is_ascii_digit());
        rest[..end.unwrap_or(rest.len())].parse().unwrap()
    });
    codes.filter(|error| *error != code::NONE).collect()
}

/// Connects and authenticates a user with PLAIN.
pub(crate) fn authenticate(address: &str, user: &str) -> io::Result<Wire> {
    let mut wire = Wire::connect(address)?;
    let handshake = SaslHandshakeRequest::default().with_mechanism(text("PLAIN"));
    let offered = wire.call(1, &handshake)?;
    let proof = Bytes::from(format!("\0{user}\0{PASSWORD}"));
    let proven = wire.call(
        2,
        &SaslAuthenticateRequest::default().with_auth_bytes(proof),
    )?;
    match (offered.error_code, proven.error_code) {
        (0, 0) => Ok(wire),
        errors => Err(io::Error::other(format!("login of {user}: {errors:?}"))),
    }
}

/// A user with all permissions that a row needs, or all but one.
struct Case<'a> {
    user: String,
    row: &'a Row,
    names: Names,
    missing: Option<Need>,
}

impl fmt::Display for Case<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "API {} with `{}`", self.row.api, self.row.needs)?;
        match self.missing {
            Some(Need { operation, on, .. }) => write!(f, " but `{operation} {on}`"),
            None => Ok(()),
        }
    }
}

impl Case<'_> {
    /// Describes how a response differs from the expected one.
    fn fault(&self, response: &str) -> Option<String> {
        let found = errors(response);
        let are_denied = ["topic", "group", "cluster", "transaction"].map(denied);
        let are_denied: BTreeSet<i16> = found.intersection(&are_denied.into()).copied().collect();
        let expected = match self.missing.map(|need| need.without) {
            Some(Without::Error(error)) => [error].into(),
            _ => BTreeSet::new(),
        };
        if are_denied != expected {
            return Some(format!("errors {are_denied:?}, not {expected:?}"));
        }
        let needs = self.row.needs();
        for need in needs {
            let is_missing = (self.missing).is_some_and(|missing| {
                (missing.on, missing.operation) == (need.on, need.operation)
            });
            let is_asked = is_missing || self.missing.is_none();
            match need.without {
                Without::Less if is_asked && need.shows(&self.names, response) == is_missing => {
                    return Some(format!("{} of {}", need.operation, need.on));
                }
                Without::Text(message) if response.contains(message) != is_missing => {
                    return Some(format!("`{message}` is not for this case"));
                }
                _ => {}
            }
        }
        None
    }

    /// Returns the comparable part of the response, or a description of the mismatch.
    fn check(&self, wire: &mut Wire, hides_existence: bool) -> Result<String, String> {
        let ask = |wire: &mut Wire, names: &Names| {
            (self.row.ask)(wire, names).map_err(|error| format!("{self}: {error}"))
        };
        let response = ask(wire, &self.names)?;
        if let Some(fault) = self.fault(&response) {
            return Err(format!("{self}: {fault}: {response}"));
        }
        let missing = (self.missing).filter(|it| matches!(it.without, Without::Error(_)));
        let names = missing.map(|it| self.names.disguised(it, &self.row.needs()));
        if let Some(names) = names.filter(|names| hides_existence && *names != self.names) {
            let mut other = ask(wire, &names)?;
            for of in ["topic", "group", "transaction", "new"] {
                other = other.replace(names.get(of), self.names.get(of));
            }
            if other != response {
                return Err(format!("{self}: reveals what exists: {response}\n{other}"));
            }
        }
        let bits = response.split("authorized_operations: ").skip(1);
        let bits: Vec<&str> = bits
            .filter_map(|rest| rest.split([',', ' ']).next())
            .collect();
        Ok(format!(
            "errors {:?}, operations {bits:?}",
            errors(&response)
        ))
    }
}

#[test]
fn every_api_requires_the_same_acls_as_in_kafka() {
    let (own, address, mut admin) = start();
    let rows = rows::rows();
    let mut cases = Vec::new();
    for (number, row) in rows.iter().enumerate() {
        let needs = row.needs();
        // The user with all permissions comes last, because its request may change state.
        for missing in 0..=needs.len() {
            cases.push(Case {
                user: format!("u{}", cases.len()),
                row,
                names: Names::of(number),
                missing: needs.get(missing).copied(),
            });
        }
    }
    prepare(&mut admin, &mut cases);

    let mut outcomes = String::new();
    let mut faults = Vec::new();
    for case in &cases {
        let outcome = authenticate(&address, &case.user).map_err(|error| error.to_string());
        match outcome.and_then(|mut wire| case.check(&mut wire, own.is_some())) {
            Ok(outcome) => writeln!(outcomes, "{case}: {outcome}").unwrap(),
            Err(fault) => {
                writeln!(outcomes, "{fault}").unwrap();
                faults.push(fault);
            }
        }
    }
    if let Ok(file) = std::env::var("DRAVE_RIGHTS_OUTCOMES") {
        std::fs::write(file, outcomes).unwrap();
    }
    faults.extend(accepted_malformed_acls(&mut admin));
    if own.is_some() {
        // Kafka allows replica fetches, which its own brokers need.
        let follows = admin.call(12, &rows::fetch(2, &cases[0].names)).unwrap();
        assert_eq!(errors(&format!("{follows:?}")), [29].into());
        let versions = ApiVersionsRequest::default()
            .with_client_software_name(text("tests"))
            .with_client_software_version(text("1"));
        let advertised = admin.call(4, &versions).unwrap().api_keys;
        let lacking = advertised
            .iter()
            .filter(|api| rows.iter().all(|row| row.api != api.api_key));
        faults.extend(
            lacking.map(|api| format!("API {} has no row in authorization/rows.rs", api.api_key)),
        );
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Returns the malformed ACLs that don't get INVALID_REQUEST.
fn accepted_malformed_acls(admin: &mut Wire) -> Vec<String> {
    let acl = AclCreation::default()
        .with_resource_type(2)
        .with_resource_name(text("orders"))
        .with_resource_pattern_type(3)
        .with_principal(text("User:nobody"))
        .with_host(text("*"))
        .with_operation(3)
        .with_permission_type(3);
    let malformed = [
        acl.clone().with_resource_name(text("")),
        acl.clone().with_resource_type(4),
        acl.clone().with_principal(text("nobody")),
        acl.clone().with_host(text("")),
        acl.with_host(text("10.0.0.0/33")),
    ];
    let outcomes = malformed.into_iter().map(|acl| {
        let creation = CreateAclsRequest::default().with_creations(vec![acl]);
        let made = admin.call(3, &creation);
        (format!("{creation:?}: {made:?}"), made)
    });
    let accepted = outcomes.filter(|(_, made)| {
        let made = made.as_ref().ok();
        made.is_none_or(|made| made.results[0].error_code != code::INVALID_REQUEST)
    });
    accepted.map(|(what, _)| what).collect()
}

/// Starts a broker unless an external one is given. Returns it with its address and an admin
/// connection.
fn start() -> (Option<Cluster>, String, Wire) {
    let password = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&password, PASSWORD).unwrap();
    let given = std::env::var("DRAVE_TEST_BOOTSTRAP").ok();
    let own = given.is_none().then(|| {
        let file = format!("--sasl-admin-password-file={}", password.path().display());
        let flags = ["--listener-security-protocol=SASL_PLAINTEXT", &file];
        let mut cluster = Cluster::prepared(1, &flags);
        cluster.node_mut(1).start();
        cluster
    });
    let address = given.or_else(|| Some(own.as_ref()?.address(1))).unwrap();
    let admin = eventually("an admin to authenticate", || {
        authenticate(&address, "admin").ok()
    });
    (own, address, admin)
}

fn credential(user: &str) -> ScramCredentialUpsertion {
    ScramCredentialUpsertion::default()
        .with_name(text(user))
        .with_mechanism(1)
        .with_iterations(4_096)
        .with_salt(Bytes::from_static(b"salt"))
        .with_salted_password(Bytes::from_static(&SALTED_PASSWORD))
}

/// Creates a request that gives a user the common password.
pub(crate) fn upsertion(user: &str) -> AlterUserScramCredentialsRequest {
    AlterUserScramCredentialsRequest::default().with_upsertions(vec![credential(user)])
}

/// Creates users, topics and ACLs.
fn prepare(admin: &mut Wire, cases: &mut [Case<'_>]) {
    let users = cases.iter().map(|case| credential(&case.user));
    let users = AlterUserScramCredentialsRequest::default().with_upsertions(users.collect());
    let made = format!("{:?}", admin.call(0, &users).unwrap());
    assert_eq!(errors(&made), BTreeSet::new(), "{made}");

    let topics: BTreeSet<String> = cases.iter().map(|case| case.names.topic.clone()).collect();
    let wanted = topics.iter().map(|name| {
        CreatableTopic::default()
            .with_name(topic_name(name))
            .with_num_partitions(1)
            .with_replication_factor(1)
    });
    let wanted = CreateTopicsRequest::default()
        .with_topics(wanted.collect())
        .with_timeout_ms(30_000);
    let made = format!("{:?}", admin.call(7, &wanted).unwrap());
    assert_eq!(errors(&made), BTreeSet::new(), "{made}");

    let mut acls = Vec::new();
    for case in &*cases {
        let missing = case.missing.map(|need| (need.operation, need.on));
        let needs = case.row.needs().into_iter();
        let held = needs.filter(|need| missing != Some((need.operation, need.on)));
        let weaker = case.missing.map(|need| need.weaker(case.row));
        let held = held.chain(weaker.into_iter().flatten());
        acls.extend(held.map(|need| need.acl(&case.user, &case.names)));
    }
    let count = acls.len();
    let made = admin.call(3, &CreateAclsRequest::default().with_creations(acls));
    assert_eq!(errors(&format!("{:?}", made.unwrap())), BTreeSet::new());
    eventually("the broker to know all ACLs", || {
        let known = admin.call(3, &rows::all_acls()).unwrap().resources;
        (known.iter().map(|it| it.acls.len()).sum::<usize>() == count).then_some(())
    });

    let asked = topics
        .iter()
        .map(|name| MetadataRequestTopic::default().with_name(Some(topic_name(name))));
    let asked = MetadataRequest::default().with_topics(Some(asked.collect()));
    let known = eventually("all topics to have leaders", || {
        let known = admin.call(12, &asked).unwrap();
        errors(&format!("{known:?}")).is_empty().then_some(known)
    });
    for case in &mut *cases {
        let is_expected_broker = |name: &TopicName| **name == *case.names.topic;
        let topic = known
            .topics
            .iter()
            .find(|it| it.name.as_ref().is_some_and(is_expected_broker));
        case.names.topic_id = topic.unwrap().topic_id;
    }
    // Kafka creates a coordinator's topic on first use.
    let names = &cases[0].names;
    let coordinators = [
        (0, names.group.clone()),
        (1, names.transaction.clone()),
        (2, rows::share_key(names)),
    ];
    let prepared = cases.iter().filter(|case| case.missing.is_none());
    let prepared = prepared.filter_map(|case| Some((case, case.row.prepare.as_ref()?)));
    for (kind, key) in coordinators {
        eventually("a coordinator", || {
            let response = admin.call(6, &rows::find_coordinator(kind, &key)).unwrap();
            errors(&format!("{response:?}")).is_empty().then_some(())
        });
    }
    for (case, prepare) in prepared {
        // A share group member gets its partitions only in a later response.
        let is_done =
            |response: &str| errors(response).is_empty() && !response.contains("partitions: []");
        let mut last = prepare(admin, &case.names).unwrap();
        let deadline = Instant::now() + Duration::from_secs(30);
        while !is_done(&last) {
            assert!(Instant::now() < deadline, "before {case}: {last}");
            std::thread::sleep(Duration::from_millis(50));
            last = prepare(admin, &case.names).unwrap();
        }
    }
}
