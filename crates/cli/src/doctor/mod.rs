//! `drave doctor`: diagnoses connection and health problems, and recommends a fix.
//!
//! The command follows the steps of a client: it connects to the bootstrap addresses,
//! authenticates, fetches the metadata, and connects to every advertised address. The final advice
//! addresses the first problem found.

mod advice;
mod anonymize;
pub(crate) mod bundle;
mod exposure;
mod hosts;
mod mirrors;
mod port;
mod queues;
mod registry;
mod remote;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use drave_admin::inspect::controller::REQUEST_TIMEOUT;
use drave_admin::inspect::groups::share;
use drave_admin::inspect::health::{health_of, two_replicas_warning};
use drave_admin::inspect::overview::{
    BrokerLine, Overview, State, load_free_disk_space, visible_overview,
};
use drave_admin::inspect::separate_clusters::{self, cluster_of};
use drave_admin::inspect::{groups, next_steps};
use drave_auth::sasl::ANY_MECHANISM;
use drave_client::{ClientError, Cluster, Connection, str_bytes};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{DescribeConfigsRequest, SaslHandshakeRequest};
use serde::Serialize;
use serde_json::json;

use self::advice::Address;
use self::anonymize::KnownNames;
use self::port::Port;
use super::Connect;
use super::output::{
    Output, OutputArgs, causes, commas, print_json, print_line, print_message, table,
};

/// Time limit for finding a hint after a command has failed.
const HINT_TIMEOUT: Duration = Duration::from_secs(8);
/// Kafka's resource type for brokers.
const BROKER: i8 = 4;
/// A disk with less free space than this is reported as a problem.
const DISK_FREE_BYTES_MIN: u64 = 1 << 30;

/// Arguments of `drave doctor`.
#[derive(Args)]
pub struct DoctorArgs {
    /// Write a diagnostic bundle with the cluster's state and each broker's settings (without
    /// secrets), metrics and recent log lines
    #[arg(long, value_name = "FILE.tar.gz")]
    bundle: Option<PathBuf>,
    /// Replace the names of topics, groups, users, clients and hosts in the bundle with pseudonyms
    #[arg(long, requires = "bundle")]
    anonymize: bool,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Serialize)]
struct Check {
    check: String,
    ok: bool,
    /// Whether the finding needs attention, although it does not affect the exit status.
    warning: bool,
    found: String,
}

#[derive(Default)]
struct Examination {
    checks: Vec<Check>,
    /// The fix for the first problem.
    advice: Option<String>,
    /// Whether a broker is reachable but cannot describe the cluster.
    is_without_cluster: bool,
    /// Names in the checks and the advice, which an anonymized bundle must not contain.
    names: KnownNames,
}

impl Examination {
    fn note(&mut self, check: impl Into<String>, found: impl Into<String>, advice: Option<String>) {
        self.checks.push(Check {
            check: check.into(),
            ok: advice.is_none(),
            warning: false,
            found: found.into(),
        });
        self.advice = self.advice.take().or(advice);
    }

    fn warn(&mut self, check: &str, found: String) {
        self.note(check, found, None);
        self.checks.last_mut().expect("a check was added").warning = true;
    }
}

/// Prints each check and the advice. The exit code is 1 if there is a problem to fix.
pub async fn run(args: DoctorArgs) -> anyhow::Result<ExitCode> {
    let cluster = args.connect.cluster();
    let mut found = examine(&cluster).await;
    if found.advice.is_none() {
        let brokers = examine_health(&cluster, &mut found).await;
        examine_mirrors(&cluster, &mut found).await;
        if let Some((finding, advice)) = remote::check(&cluster).await {
            found.note("remote storage", finding, advice);
        }
        for (finding, advice) in registry::check(&cluster, &brokers).await {
            found.note("schema registry", finding, advice);
        }
        for (name, advice) in exposure::check(&cluster, &brokers).await {
            found.note(name, "readable by other users", Some(advice));
        }
        examine_groups(&cluster, &mut found).await;
    }
    let code = ExitCode::from(u8::from(found.advice.is_some()));
    let summary = json!({ "checks": found.checks, "advice": found.advice });
    if let Some(path) = &args.bundle {
        for missing in bundle::write(&cluster, path, &summary, &found.names, args.anonymize).await?
        {
            print_message("not in the bundle", &missing);
        }
        print_message("written", &path.display().to_string());
    }
    if args.output.output == Output::Json {
        print_json(&summary)?;
        return Ok(code);
    }
    let rows = found.checks.iter().map(|it| {
        let mark = match (it.ok, it.warning) {
            (false, _) => "FAILED",
            (true, true) => "WARNING",
            (true, false) => "ok",
        };
        vec![it.check.clone(), mark.to_owned(), it.found.clone()]
    });
    print_line(&table(&["CHECK", "", "FOUND"], rows).trim_fmt())?;
    let advice = found.advice;
    let has_warnings = found.checks.iter().any(|it| it.warning);
    let other = if has_warnings { "other " } else { "" };
    print_line(&advice.map_or_else(
        || format!("\nNo {other}problems found."),
        |advice| format!("\n{}.", capitalized(&advice)),
    ))?;
    Ok(code)
}

fn capitalized(sentence: &str) -> String {
    let mut letters = sentence.chars();
    let first = letters.next().into_iter().flat_map(char::to_uppercase);
    first.chain(letters).collect()
}

/// Returns advice for a command that could not connect.
pub(crate) async fn hint(cluster: &Cluster) -> Option<String> {
    let examined = tokio::time::timeout(HINT_TIMEOUT, examine(cluster)).await;
    // If a broker was reached but has no metadata, the command's error already explains that.
    let examined = examined.ok().filter(|it| !it.is_without_cluster)?;
    examined.advice
}

/// Runs the connection checks in the order of a client's steps.
async fn examine(cluster: &Cluster) -> Examination {
    // These checks must reach a broker of another cluster, to report it.
    let cluster = &cluster.with_pinned_id(None);
    let mut found = Examination::default();
    let mut is_reached = false;
    for address in cluster.bootstrap() {
        let mut tried = Examination::default();
        examine_address(cluster, Address::Bootstrap(address), &mut tried).await;
        is_reached |= tried.advice.is_none();
        found.checks.append(&mut tried.checks);
        found.names.hosts.append(&mut tried.names.hosts);
        found.names.user = found.names.user.or(tried.names.user);
        found.advice = found.advice.or(tried.advice);
    }
    if !is_reached {
        return found;
    }
    // One reachable bootstrap address is enough.
    found.advice = None;
    let overview = match visible_overview(cluster).await {
        Ok(overview) => overview,
        Err(error) => {
            let why = causes(&error);
            let advice = format!(
                "{why}: retry if the brokers have just started, otherwise check their logs"
            );
            found.note("cluster", why, Some(advice));
            found.is_without_cluster = true;
            return found;
        }
    };
    if let Some(advice) = separate_clusters::find(cluster, &overview).await {
        found.note("bootstrap addresses", "separate clusters", Some(advice));
    }
    examine_advertised(cluster, &overview, &mut found).await;
    found
}

/// Checks one address. Returns the connection if it succeeds.
async fn examine_address(
    cluster: &Cluster,
    place: Address<'_>,
    found: &mut Examination,
) -> Option<Connection> {
    let (check, address) = match place {
        Address::Bootstrap(address) => (format!("connect to {address}"), address),
        Address::Advertised(id, address) => (format!("broker {id} at {address}"), address),
    };
    let security = cluster.security();
    let port = port::probe(address).await;
    if let Port::Tls(names) = &port {
        found.names.hosts.extend_from_slice(names);
    }
    let advice = advice::on_port(place, &port, security.has_tls());
    if advice.is_some() {
        found.note(check, words(&port), advice);
        return None;
    }
    let connection = match cluster.connection(address).await {
        Ok(connection) => connection,
        Err(error) => {
            let names = match &port {
                Port::Tls(names) => &names[..],
                _ => &[],
            };
            let advice = advice::on_error(place, &error, names, security);
            found.note(check, error.to_string(), Some(advice));
            return None;
        }
    };
    if security.user().is_none()
        && let Some(mechanisms) = required_mechanisms(&connection).await
    {
        let advice = format!(
            "the broker at {address} requires authentication: use --profile, or --command-config \
             with credentials and sasl.mechanism={mechanisms}"
        );
        found.note(
            check,
            format!("requires authentication with {mechanisms}"),
            Some(advice),
        );
        return None;
    }
    found.names.user = security.user().map(str::to_owned);
    let by = security.user().map(|user| format!(", logged in as {user}"));
    found.note(
        check,
        format!("{}{}", words(&port), by.unwrap_or_default()),
        None,
    );
    Some(connection)
}

fn words(port: &Port) -> String {
    match port {
        Port::NoName(why) | Port::Unreachable(why) => why.clone(),
        Port::Refused => "connection refused".to_owned(),
        Port::Kafka => "a broker".to_owned(),
        Port::Tls(names) => format!("a broker behind TLS, for {}", names.join(", ")),
        Port::Http => "an HTTP server".to_owned(),
        Port::Silent => "no response".to_owned(),
        Port::Other => "not a Kafka listener".to_owned(),
    }
}

/// Returns the enabled SASL mechanisms if the broker requires authentication.
async fn required_mechanisms(connection: &Connection) -> Option<String> {
    // A broker without SASL rejects the handshake with a different error.
    const UNSUPPORTED_MECHANISM: i16 = 33;
    let request = SaslHandshakeRequest::default().with_mechanism(str_bytes(ANY_MECHANISM));
    let response = connection.call(&request, REQUEST_TIMEOUT).await.ok()?;
    let offered: Vec<String> = response
        .mechanisms
        .iter()
        .map(ToString::to_string)
        .collect();
    let is_wanted = response.error_code == UNSUPPORTED_MECHANISM && !offered.is_empty();
    is_wanted.then(|| offered.join(" or "))
}

/// Checks that each broker is reachable at its advertised address.
async fn examine_advertised(cluster: &Cluster, overview: &Overview, found: &mut Examination) {
    let brokers = overview.brokers.iter();
    let ids: Vec<u32> = brokers
        .clone()
        .filter_map(|it| it.id.try_into().ok())
        .collect();
    found.note(
        "cluster",
        format!("{}, brokers {}", overview.cluster_id, commas(&ids)),
        None,
    );
    // Skip brokers that are down, because their address is not the problem. Without a controller,
    // it is unknown which brokers are down.
    let alive = brokers.filter(|it| it.state != State::Down && overview.controller_id.is_some());
    for broker in alive.filter(|it| !it.address.is_empty()) {
        let Ok(id) = u32::try_from(broker.id) else {
            continue;
        };
        let (address, before) = (&*broker.address, found.checks.len());
        let place = Address::Advertised(id, address);
        let Some(connection) = examine_address(cluster, place, found).await else {
            continue;
        };
        let other = match cluster_of(&connection).await {
            Some(cluster) if cluster != overview.cluster_id => {
                format!("a broker of another cluster, {cluster}")
            }
            _ => match connected_broker_id(&connection, &ids).await {
                Some(other) if other != id => format!("broker {other}"),
                _ => continue,
            },
        };
        found.checks.truncate(before);
        let advice = format!(
            "broker {id} advertises {address}, which from this machine leads to {other}: correct \
             advertised.listeners (or advertise) of broker {id}"
        );
        found.note(format!("broker {id} at {address}"), other, Some(advice));
    }
}

/// Identifies the connected broker, which returns broker configs only for its own id.
async fn connected_broker_id(connection: &Connection, ids: &[u32]) -> Option<u32> {
    for id in ids {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(BROKER)
            .with_resource_name(str_bytes(&id.to_string()))
            .with_configuration_keys(Some(vec![str_bytes("node.id")]));
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let response = connection.call(&request, REQUEST_TIMEOUT).await;
        let response: Result<_, ClientError> = response;
        if response.ok()?.results.first()?.error_code == 0 {
            return Some(*id);
        }
    }
    None
}

/// Checks share groups, and reports paused groups: an interrupted reset leaves its group paused.
async fn examine_groups(cluster: &Cluster, found: &mut Examination) {
    let Ok(Ok(listed)) = tokio::time::timeout(HINT_TIMEOUT, groups::list(cluster)).await else {
        return;
    };
    let deadline = tokio::time::Instant::now() + HINT_TIMEOUT;
    for line in (listed.lines.iter()).filter(|it| it.protocol == share::PROTOCOL) {
        let progress = share::fetch_progress(cluster, &line.group);
        match tokio::time::timeout_at(deadline, progress).await {
            Ok(Ok(progress)) => queues::check(&line.group, &progress, found),
            Ok(Err(_)) => continue,
            Err(_) => {
                found.warn("share groups", "not all were checked in time".to_owned());
                break;
            }
        }
        found.names.groups.push(line.group.clone());
    }
    for line in listed.lines.into_iter().filter(|it| it.paused) {
        let name = line.group;
        let advice = format!("group {name} is paused: `drave group resume {name}` ends the pause");
        found.note(format!("group {name}"), "paused", Some(advice));
        found.names.groups.push(name);
    }
}

async fn examine_mirrors(cluster: &Cluster, found: &mut Examination) {
    let Ok(described) = mirrors::describe(cluster).await else {
        let finding = "not checked, because the broker runs an older version than this command";
        found.warn("mirrors and remote storage", finding.to_owned());
        return;
    };
    for mirror in described {
        let (finding, advice) = mirrors::check(&mirror);
        found.note(format!("mirror {}", mirror.name), finding, advice);
        found.names.mirrors.push(mirror.name);
    }
}

/// Checks the hosts, the disks and the cluster's health. Returns the brokers.
async fn examine_health(cluster: &Cluster, found: &mut Examination) -> Vec<BrokerLine> {
    let Ok(mut overview) = visible_overview(cluster).await else {
        return Vec::new();
    };
    load_free_disk_space(cluster, &mut overview.brokers).await;
    for (check, summary, advice) in hosts::check(&overview.brokers) {
        found.note(check, summary, advice);
    }
    for broker in &overview.brokers {
        let Some(free) = broker.disk_free_bytes else {
            continue;
        };
        let advice = (free < DISK_FREE_BYTES_MIN).then(|| {
            format!(
                "the disk of broker {} is nearly full: reduce topic retention, check `drave topic \
                 holds`, or expand the disk",
                broker.id
            )
        });
        let free = format!("{:.1} GiB free", free as f64 / f64::from(1 << 30));
        found.note(format!("disk of broker {}", broker.id), free, advice);
    }
    let (_, reasons) = health_of(&overview);
    // Append a next step only if a broker is down. The other reasons already include a fix.
    let is_missing = overview
        .brokers
        .iter()
        .any(|it| it.state == State::Down || it.has_stale_directory);
    let step = next_steps::of(&overview)
        .into_iter()
        .next()
        .filter(|_| is_missing);
    let worst = reasons.first().map(|reason| match step {
        Some(step) => format!("{reason}. {}", step.trim_end_matches('.')),
        None => reason.clone(),
    });
    let summary = match (&reasons[..], overview.hidden) {
        ([], None) => "healthy".to_owned(),
        ([], Some(hidden)) => format!("unknown: {hidden}"),
        _ => reasons.join("; "),
    };
    found.note("health", summary, worst);
    if let Some(warning) = two_replicas_warning(&overview) {
        found.warn("replication factor", warning);
    }
    for warning in &overview.warnings {
        found.warn("brokers", warning.clone());
    }
    for broker in &overview.brokers {
        examine_versions(broker, found);
    }
    overview.brokers
}

/// Reports a broker that has not returned its status, and clients that are too old for it.
fn examine_versions(broker: &BrokerLine, found: &mut Examination) {
    let id = broker.id;
    if let Some(error) = &broker.status_error {
        let finding = format!("some checks omit this broker: {error}");
        found.warn(&format!("broker {id}"), finding);
    }
    for client in &broker.refused_clients {
        let finding = format!(
            "sent the {} from {}, {} min ago, to broker {id}: upgrade the client",
            client.request,
            client.host,
            client.seconds_ago / 60
        );
        found.warn(&format!("client {}", client.client_id), finding);
        found.names.clients.push(client.client_id.clone());
    }
}
