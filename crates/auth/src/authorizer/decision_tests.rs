//! Compares authorization decisions on random ACLs with those of Kafka's StandardAuthorizer
//! (`tests/compat/java/Decisions.java`).
//!
//! `DRAVE_ACL_SETS` sets the number of ACL sets, each of which gets [`QUERIES`] queries.
//! `DRAVE_ACL_SEED` sets the seed. Names that contain `*` are excluded, because Kafka deviates from
//! its own rule for them.

use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use drave_metadata::state::acls::{ANY, Acl, PatternType, Permission};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;

const QUERIES: usize = 110;
const USERS: &[&str] = &["a", "b", "c:d"];
const HOSTS: &[&str] = &[
    "10.0.0.1",
    "10.0.0.2",
    "10.0.1.1",
    "::1",
    "2001:db8::1",
    "::ffff:10.0.0.1",
];
/// Host patterns for ACLs, with IPv6 in Java's format.
const PATTERNS_OF_HOSTS: &[&str] = &[
    ANY,
    ANY,
    ANY,
    "10.0.0.0/24",
    "10.0.0.2/31",
    "10.0.1.1/32",
    "0.0.0.0/0",
    "::/0",
    "2001:db8::1/32",
    "::1/128",
    "10.0.0.1",
    "10.0.0.2",
    "0:0:0:0:0:0:0:1",
    "2001:db8:0:0:0:0:0:1",
];

/// Generates a name that often shares a prefix with other names. Kafka checks the name `hardcode`
/// to get the decision for resources without ACLs.
fn name(random: &mut SmallRng) -> String {
    if random.random_ratio(1, 12) {
        return ["h", "hard", "hardcode"]
            .choose(random)
            .unwrap()
            .to_string();
    }
    let letters = ["a", "a", "b", "-", "é", "😀"];
    let length = random.random_range(1..=5);
    (0..length)
        .map(|_| *letters.choose(random).unwrap())
        .collect()
}

fn acl(random: &mut SmallRng) -> Acl {
    let pattern = *PatternType::ALL.choose(random).unwrap();
    let is_for_all = pattern == PatternType::Literal && random.random_ratio(1, 8);
    let resource_type = match random.random_range(0..9) {
        0 => *ResourceType::ALL.choose(random).unwrap(),
        1 => ResourceType::Cluster,
        2 => ResourceType::Group,
        3 => ResourceType::TransactionalId,
        _ => ResourceType::Topic,
    };
    let user = [ANY, "a", "a", "b", "c:d"].choose(random).unwrap();
    let kind = if random.random_ratio(1, 20) {
        "Role"
    } else {
        "User"
    };
    Acl {
        resource_type,
        pattern,
        name: match resource_type {
            _ if is_for_all => ANY.to_owned(),
            ResourceType::Cluster => CLUSTER.to_owned(),
            _ => name(random),
        },
        principal: format!("{kind}:{user}"),
        host: PATTERNS_OF_HOSTS.choose(random).unwrap().to_string(),
        operation: *Operation::ALL.choose(random).unwrap(),
        permission: if random.random_ratio(1, 4) {
            Permission::Deny
        } else {
            Permission::Allow
        },
    }
}

/// An authorization query for one resource, or for any topic.
struct Query {
    user: &'static str,
    host: &'static str,
    operation: Operation,
    resource: Option<(ResourceType, String)>,
}

impl Query {
    fn random(random: &mut SmallRng) -> Query {
        let types = [
            ResourceType::Topic,
            ResourceType::Topic,
            ResourceType::Group,
            ResourceType::TransactionalId,
            ResourceType::Cluster,
        ];
        let resource =
            (!random.random_ratio(1, 11)).then(|| match *types.choose(random).unwrap() {
                ResourceType::Cluster => (ResourceType::Cluster, CLUSTER.to_owned()),
                of => (of, name(random)),
            });
        Query {
            user: USERS.choose(random).unwrap(),
            host: HOSTS.choose(random).unwrap(),
            operation: *Operation::ALL.choose(random).unwrap(),
            resource,
        }
    }

    fn line(&self) -> String {
        let (user, host, operation) = (self.user, self.host, self.operation.number());
        match &self.resource {
            Some((of, name)) => format!(
                "may\t{user}\t{host}\t{operation}\t{}\t{name}\n",
                of.number()
            ),
            None => format!(
                "any\t{user}\t{host}\t{operation}\t{}\n",
                ResourceType::Topic.number()
            ),
        }
    }

    fn is_allowed(&self, authorizer: &Arc<Authorizer>) -> bool {
        let host = self.host.parse().unwrap();
        let permissions = authorizer.permissions_of(format!("User:{}", self.user).into(), host);
        let Some((of, name)) = &self.resource else {
            return permissions.allows_any_topic(self.operation);
        };
        let resource = match of {
            ResourceType::Topic => Resource::Topic(name),
            ResourceType::Group => Resource::Group(name),
            ResourceType::TransactionalId => Resource::TransactionalId(name),
            _ => Resource::Cluster,
        };
        permissions.allows(self.operation, resource)
    }
}

/// The Java process that runs Kafka's authorizer.
struct Kafka {
    process: Child,
    queries: ChildStdin,
    answers: BufReader<ChildStdout>,
}

impl Kafka {
    /// Returns `None` if Java is not installed yet, unless `is_required` is set.
    fn start(is_required: bool) -> Option<Kafka> {
        let compat = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/compat");
        let cache = || {
            let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
            let cache =
                cache.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache")));
            cache.unwrap_or_default().join("drave/compat")
        };
        let installed = std::env::var_os("DRAVE_COMPAT_DIR").map_or_else(cache, PathBuf::from);
        if !is_required && !installed.join("java/stamp").exists() {
            return None;
        }
        let install = Command::new(compat.join("install"))
            .arg("java")
            .output()
            .unwrap();
        let printed = String::from_utf8_lossy(&install.stdout);
        assert_eq!(printed.trim(), "ready java");
        let mut process = Command::new(compat.join("run"))
            .arg("decisions")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        Some(Kafka {
            queries: process.stdin.take().unwrap(),
            answers: BufReader::new(process.stdout.take().unwrap()),
            process,
        })
    }

    fn decide(&mut self, acls: &BTreeSet<Acl>, queries: &[Query], without_acls: bool) -> Vec<bool> {
        let mut text = String::new();
        for acl in acls {
            let (of, pattern) = (acl.resource_type.number(), acl.pattern.number());
            let (operation, permission) = (acl.operation.number(), acl.permission.number());
            let Acl {
                name,
                principal,
                host,
                ..
            } = acl;
            writeln!(
                text,
                "acl\t{of}\t{pattern}\t{name}\t{principal}\t{host}\t{operation}\t{permission}"
            )
            .unwrap();
        }
        text.extend(queries.iter().map(Query::line));
        writeln!(text, "end\t{without_acls}").unwrap();
        self.queries.write_all(text.as_bytes()).unwrap();
        let mut answers = String::new();
        self.answers.read_line(&mut answers).unwrap();
        answers
            .trim_end()
            .bytes()
            .map(|answer| answer == b'1')
            .collect()
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().unwrap())
}

#[test]
fn every_decision_matches_kafkas_authorizer() {
    let sets = variable("DRAVE_ACL_SETS");
    let Some(mut kafka) = Kafka::start(sets.is_some()) else {
        let line = "\nskipped test: decisions of Kafka's authorizer: tests/compat/install java\n";
        std::io::stderr().write_all(line.as_bytes()).unwrap();
        return;
    };
    let seed = variable("DRAVE_ACL_SEED").unwrap_or(1);
    let mut random = SmallRng::seed_from_u64(seed);
    let (mut total, mut allowed) = (0, 0);
    for set in 0..sets.unwrap_or(300) {
        let count = if random.random_ratio(1, 10) {
            80
        } else {
            random.random_range(0..=16)
        };
        let acls: BTreeSet<Acl> = (0..count).map(|_| acl(&mut random)).collect();
        let queries: Vec<Query> = (0..QUERIES).map(|_| Query::random(&mut random)).collect();
        let without_acls = random.random_bool(0.5);
        let config = Config {
            authorizer: Some(AuthorizerMode::On),
            allow_everyone_if_no_acl_found: without_acls,
            ..Config::default()
        };
        let image = Image {
            acls: acls.iter().cloned().collect(),
            ..Image::default()
        };
        let (_, image) = watch::channel(Arc::new(image));
        let authorizer = Arc::new(Authorizer::new(&config, image));
        let answers = kafka.decide(&acls, &queries, without_acls);
        assert_eq!(answers.len(), queries.len());
        for (query, answer) in queries.iter().zip(answers) {
            let ours = query.is_allowed(&authorizer);
            assert_eq!(
                ours,
                answer,
                "seed {seed}, set {set}, without ACLs {without_acls}: Kafka returns {answer} to {:?} with {acls:#?}",
                query.line()
            );
            total += 1;
            allowed += u64::from(answer);
        }
    }
    println!("{total} queries, {allowed} of them allowed");
    assert!(
        (total / 10..total * 9 / 10).contains(&allowed),
        "{allowed} of {total} are allowed"
    );
}
