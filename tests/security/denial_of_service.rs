//! Clients write 2,000 records per second during attacks. No broker exits, memory stays bounded,
//! and the clients' latency is reported.
//!
//! Each attack runs several times, and is compared with the period just before it. On a shared
//! machine, only measurements from the same minute are comparable.

use std::fs;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kafka_protocol::messages::AlterClientQuotasRequest;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::attacks::{self, Attack, Stop, TENANT_QUOTA, Target};
use crate::cluster::Cluster;
use crate::cluster::kafka::{code, text};
use crate::cluster::latency::report_at_most;
use crate::cpu::Cores;
use crate::fixture::{ALLOW, Admin, PASSWORD, Site, WRITE};
use crate::load::{Load, p99};
use crate::sasl::authenticate;
use crate::{lock_machine, print_line};

const TOPIC: &str = "steady";
const TENANT: (&str, &str) = ("tenant", "tenants");
const ROUNDS: usize = 3;
const QUIET: Duration = Duration::from_secs(6);
const ATTACKED: Duration = Duration::from_secs(10);
/// Maximum ratio of other clients' latency to its baseline. `SLACK` allows for noise on a machine
/// with few cores.
const RATIO_MAX: f64 = 3.0;
const RATIO_OF_TENANT_MAX: f64 = 1.5;
const SLACK: Duration = Duration::from_millis(5);
const GROWTH_MAX: u64 = 128 << 20;
const RECOVERY_MAX: Duration = Duration::from_secs(30);
const RECOVERY_SAMPLE: Duration = Duration::from_secs(3);

const ATTACKS: [(&str, Attack, f64); 9] = [
    // A control run. If it misses its target, the machine is too noisy for the other figures.
    ("no attack", attacks::no_attack, RATIO_MAX),
    (
        "2,000 silent or slow connections",
        attacks::silence,
        RATIO_MAX,
    ),
    (
        "announced requests of 100 MiB",
        attacks::announced_frames,
        RATIO_MAX,
    ),
    ("arrays of 2^31 elements", attacks::huge_counts, RATIO_MAX),
    (
        "20 million tagged fields",
        attacks::tagged_fields,
        RATIO_MAX,
    ),
    ("TLS handshakes", attacks::handshakes, RATIO_MAX),
    ("wrong passwords", attacks::wrong_passwords, RATIO_MAX),
    ("tokens with unknown keys", attacks::unknown_keys, RATIO_MAX),
    (
        "a tenant at ten times its quota",
        attacks::greedy_tenant,
        RATIO_OF_TENANT_MAX,
    ),
];

/// The effect of one attack over all its rounds.
#[derive(Default)]
struct Outcome {
    quiet: Vec<Duration>,
    attacked: Vec<Duration>,
    attempts: usize,
    growth: u64,
    /// Recovery time of each round, or the full wait if latency did not recover.
    recovery_times: Vec<Duration>,
    logins: Vec<Duration>,
}

/// Calls `run` while sampling memory. Returns the peak and the result of `run`.
fn with_memory<T>(cluster: &Cluster, run: impl FnOnce() -> T) -> (u64, T) {
    let (most, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                most.fetch_max(cluster.node(1).resident_bytes(), Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(50));
            }
        });
        let outcome = run();
        is_over.store(true, Ordering::Relaxed);
        (most.load(Ordering::Relaxed), outcome)
    })
}

fn run_round(site: &Site, load: &Load, target: &Target, attack: Attack, outcome: &mut Outcome) {
    let quiet = load.observe(QUIET);
    let normal = p99(&quiet) * 3 / 2 + SLACK;
    outcome.quiet.extend(quiet);
    let before = site.cluster.node(1).resident_bytes();
    let stop = Stop::default();
    let (most, (attacked, attempts)) = with_memory(&site.cluster, || {
        std::thread::scope(|scope| {
            let attacker = scope.spawn(|| attack(target, &stop));
            let began = Instant::now();
            std::thread::sleep(ATTACKED / 2);
            // Other clients can still connect.
            let asked = Instant::now();
            authenticate(&target.login, "steady", PASSWORD).expect("a login during an attack");
            outcome.logins.push(asked.elapsed());
            std::thread::sleep(ATTACKED.saturating_sub(began.elapsed()));
            let attacked = load.between(began, Instant::now());
            stop.set();
            (attacked, attacker.join().unwrap())
        })
    });
    outcome.attacked.extend(attacked);
    outcome.attempts += attempts;
    outcome.growth = outcome.growth.max(most.saturating_sub(before));
    let over = Instant::now();
    while p99(&load.observe(RECOVERY_SAMPLE)) > normal && over.elapsed() <= RECOVERY_MAX {}
    outcome.recovery_times.push(over.elapsed());
    assert!(
        !load.observe(QUIET).is_empty(),
        "no response after the attack"
    );
}

fn limit_tenant(admin: &mut Admin) {
    let entity = EntityData::default()
        .with_entity_type(text("user"))
        .with_entity_name(Some(text(TENANT.0)));
    let quota = OpData::default()
        .with_key(text("producer_byte_rate"))
        .with_value(TENANT_QUOTA);
    let entry = EntryData::default()
        .with_entity(vec![entity])
        .with_ops(vec![quota]);
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    let (_, error) = admin.retry(1, &request, |response| response.entries[0].error_code);
    assert_eq!(error, code::NONE);
}

/// Publishes token keys, none of which is used.
pub(crate) fn publish_keys() -> io::Result<tempfile::NamedTempFile> {
    let file = tempfile::NamedTempFile::new()?;
    // The example of RFC 7517.
    let key = r#"{"kty":"EC","crv":"P-256","kid":"1","alg":"ES256",
        "x":"MKBCTNIcKUSDii11ySs3526iDZ8AiTo7Tu6KPAqv7D4","y":"4Etl6SRW2YiLUrN5vfvVHuhp7x8PxltmWWlbbM4IFyM"}"#;
    fs::write(&file, format!(r#"{{"keys":[{key}]}}"#))?;
    Ok(file)
}

/// Uses one broker, so that the whole cluster is attacked and measured.
#[test]
fn other_clients_are_served_beside_hostile_clients() {
    let _alone = lock_machine();
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).unwrap();
    let keys = publish_keys().unwrap();
    let url = format!(
        "--sasl-oauthbearer-jwks-endpoint-url=file://{}",
        keys.path().display()
    );
    let mut site = Site::start(
        1,
        &[
            &url,
            "--sasl-oauthbearer-expected-issuer=https://id.example",
            "--sasl-oauthbearer-expected-audience=kafka",
        ],
    );
    let mut admin = site.admin();
    admin.create(TOPIC, Load::partitions());
    admin.create(TENANT.1, 1);
    for (user, topic) in [("steady", TOPIC), TENANT] {
        admin.add_user(user);
        admin.add_acl(user, topic, WRITE, ALLOW);
    }
    limit_tenant(&mut admin);
    std::thread::sleep(Duration::from_secs(1));
    let target = Target {
        login: site.cluster.address(1),
        tls: site.tls[0].clone(),
        open: site.open[0].clone(),
        authority: site.file("ca.pem"),
        tenant: TENANT,
    };
    let load = Load::start(&target.login, "steady", TOPIC);
    load.observe(QUIET);

    let only = std::env::var("DRAVE_TRIAL_ATTACK").unwrap_or_default();
    let mut faults = Vec::new();
    for (name, attack, ratio_max) in ATTACKS {
        if !name.contains(&only) {
            continue;
        }
        let (mut outcome, cores) = (Outcome::default(), Cores::now());
        for _ in 0..ROUNDS {
            run_round(&site, &load, &target, attack, &mut outcome);
        }
        let (quiet, attacked) = (p99(&outcome.quiet), p99(&outcome.attacked));
        let ratio = attacked.as_secs_f64() / quiet.as_secs_f64();
        let back = *outcome.recovery_times.iter().max().unwrap();
        print_line(&format!(
            "{name}, {} times: p99 of others {attacked:.1?}, {quiet:.1?} before ({ratio:.1}×); memory +{} MiB; a login {:.0?}; \
             recovered after {back:.0?}; cores {}% busy",
            outcome.attempts,
            outcome.growth >> 20,
            outcome.logins.iter().max().unwrap(),
            cores.busy_since(),
        ));
        if let Some(status) = site.cluster.node_mut(1).exit_status() {
            panic!("the broker exited during {name}: {status}");
        }
        let target = quiet.mul_f64(ratio_max) + SLACK;
        report_at_most(&format!("p99 latency beside {name}"), attacked, target);
        if outcome.attacked.is_empty() {
            faults.push(format!("{name}: others got no response"));
        }
        if outcome.growth > GROWTH_MAX {
            faults.push(format!(
                "{name}: memory grows by {} MiB",
                outcome.growth >> 20
            ));
        }
        report_at_most(
            &format!("recovery of latency after {name}"),
            back,
            RECOVERY_MAX,
        );
    }
    load.stop();
    let log = fs::read_to_string(site.cluster.node(1).log()).unwrap();
    assert!(!log.contains("panicked"), "a task of the broker panicked");
    assert!(faults.is_empty(), "{faults:#?}");
}
