//! `drave up` and `drave down`: a local cluster of broker processes.
//!
//! Unless `--detach` is given, `drave up` supervises the processes: it stops them on Ctrl-C and
//! restarts those that exit. They also stop when the supervisor dies.

mod temporary;

use std::io::{IsTerminal, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use drave_admin::inspect::controller::coordinators;
use drave_admin::inspect::overview::{BrokerLine, visible_overview};
use drave_client::Cluster;
use rustix::process::Signal;

use super::cancellation::Signals;
use super::local_bucket;
use super::local_cluster::{Directory, Lifetime, Partial, Plan, Process, Running, last_line, stop};
use super::output::{count, print_line, table};
use super::secrets::Secrets;

/// Time limit for the brokers to form the cluster.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// Time limit for the coordinators to elect their leaders and replicate their logs.
const COORDINATORS_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for the brokers to transfer leadership and stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// A broker that fails within this time after its start is not restarted.
const HEALTHY_AFTER: Duration = Duration::from_secs(10);
const RESTART_AFTER: Duration = Duration::from_secs(5);
const REFRESH: Duration = Duration::from_secs(1);

/// Arguments of `drave up`.
#[derive(Args)]
pub struct UpArgs {
    /// Number of brokers [default: the number in the data directory, or 1]
    #[arg(long, value_name = "N")]
    nodes: Option<u32>,
    /// Directory of the cluster's data and logs
    #[arg(long, default_value = "data", value_name = "DIR")]
    data: PathBuf,
    /// Client port of the first broker; each further broker adds 10
    #[arg(long, default_value_t = 9092, value_name = "PORT")]
    base_port: u16,
    /// Enable SASL over TLS for clients and mTLS between brokers, and write client configs to
    /// DATA/clients. The cluster stays secured on later starts
    #[arg(long)]
    secure: bool,
    /// Object store for tiered storage and backup: file:///PATH, s3://BUCKET/PREFIX, gs://… or
    /// az://…. The cluster keeps using it on later starts
    #[arg(long, value_name = "URL")]
    remote: Option<String>,
    /// Leave the brokers running in the background
    #[arg(long)]
    detach: bool,
    /// For tests: use free ports and a temporary directory, print the addresses as one line of JSON,
    /// and remove everything when this command or its parent exits
    #[arg(long, conflicts_with_all = ["data", "base_port", "secure", "remote"])]
    temporary: bool,
    /// Remove the temporary cluster when this process exits, instead of the parent. Required with
    /// --detach; a shell script passes $$
    #[arg(long, requires = "temporary", value_name = "PID")]
    owner: Option<u32>,
    /// Keep a temporary cluster until one of these processes exits
    #[arg(long, hide = true, requires = "temporary", value_name = "JSON")]
    owners: Option<String>,
}

/// Arguments of `drave down`.
#[derive(Args)]
pub struct DownArgs {
    /// Directory of the cluster's data and logs
    #[arg(long, default_value = "data", value_name = "DIR")]
    data: PathBuf,
}

struct Node {
    process: Process,
    child: Child,
    started: Instant,
    state: State,
}

enum State {
    Running,
    /// The process has exited. Holds the time of its automatic restart; `None` if it restarts only
    /// on request.
    Ended(Option<Instant>),
}

/// The state of a cluster whose brokers all respond.
#[derive(PartialEq, Eq)]
enum Readiness {
    Complete,
    /// Some coordinators have no leader or are under-replicated.
    Degraded,
}

impl Readiness {
    /// A degraded cluster is not an error, because an operator needs a running cluster to repair it.
    fn warn(self) {
        if self == Readiness::Degraded {
            eprintln!(
                "warning: some coordinators have no leader or are under-replicated after {} s: run \
                 `drave cluster health`",
                COORDINATORS_TIMEOUT.as_secs()
            );
        }
    }
}

/// Runs `drave up`: starts a local cluster.
pub async fn up(args: UpArgs) -> anyhow::Result<()> {
    if args.temporary {
        let nodes = args.nodes.unwrap_or(1);
        return match &args.owners {
            None => temporary::run(nodes, args.owner, args.detach).await,
            Some(owners) => temporary::keep(nodes, owners).await,
        };
    }
    let directory = Directory(args.data.clone());
    let nodes = args.nodes.unwrap_or_else(|| directory.nodes().max(1));
    let mut plan = Plan {
        directory,
        nodes,
        base_port: args.base_port,
        lifetime: if args.detach {
            Lifetime::Detached
        } else {
            Lifetime::Supervised
        },
        secrets: None,
    };
    let partial = plan.check()?;
    let shown = || format!("{}", args.data.display());
    std::fs::create_dir_all(&args.data).with_context(shown)?;
    plan.directory = Directory(args.data.canonicalize().with_context(shown)?);
    let secrets = Secrets::of(&plan.directory.0);
    if args.secure && !secrets.exist() {
        if partial.is_some() {
            bail!(
                "the cluster in {} is running without authentication: \
                 stop it before using --secure",
                args.data.display()
            );
        }
        secrets.create()?;
    }
    if secrets.exist() {
        if partial.is_none() {
            secrets.create_for_peers(nodes)?;
        }
        secrets.write_client_files(&plan.bootstrap())?;
        plan.secrets = Some(secrets);
    }
    if let Some(url) = &args.remote {
        let flags = plan.secrets.iter().flat_map(|it| it.flags(1)).collect();
        local_bucket::set(&plan.directory.0, url.trim(), flags, partial.is_some()).await?;
    }
    if let Some(partial) = partial {
        return complete(plan, partial, &args.data).await;
    }
    let mut signals = Signals::for_supervisor()?;
    let mut started = Vec::new();
    let outcome = run(&plan, &mut started, &mut signals, &args.data).await;
    if plan.is_detached() && outcome.is_ok() {
        return outcome;
    }
    if started.iter_mut().any(|node| node.process.is_alive()) {
        let brokers = if nodes == 1 { "broker" } else { "brokers" };
        eprintln!("stopping the {brokers} …");
    }
    let processes: Vec<Process> = started.iter().map(|node| node.process.clone()).collect();
    let killed = tokio::select! {
        killed = stop(&processes, STOP_TIMEOUT) => killed,
        _ = signals.any() => stop(&processes, Duration::ZERO).await,
    };
    for node in &mut started {
        drop(node.child.wait());
    }
    plan.directory.forget();
    outcome?;
    if killed.is_empty() {
        eprintln!(
            "stopped; the data in {} is kept for the next `drave up`",
            args.data.display()
        )
    } else {
        bail!("nodes {killed:?} did not stop in time and were killed")
    }
    Ok(())
}

/// Starts the missing brokers of a running cluster.
async fn complete(mut plan: Plan, partial: Partial, data: &Path) -> anyhow::Result<()> {
    let Partial {
        mut running,
        missing,
    } = partial;
    let named = missing.iter().map(|id| format!("node {id}"));
    let named = named.collect::<Vec<_>>().join(", ");
    let mut started = Vec::new();
    let was_supervised = running.is_supervised();
    if was_supervised {
        plan.directory.request_restart()?;
    } else {
        // Detach the new brokers, like the running ones.
        plan.lifetime = Lifetime::Detached;
        for node in missing {
            let node = start(&plan, node)?;
            running.processes.push(node.process.clone());
            started.push(node);
        }
        running.processes.sort_by_key(|process| process.node);
        plan.directory.save(&running)?;
    }
    eprintln!("the cluster is partly running: starting {named} …");
    let cluster = plan.client(&plan.bootstrap())?;
    let supervisor_ended = async {
        while !was_supervised || running.is_supervised() {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::select! {
        ready = wait_until_ready(&plan, &mut started, &cluster) => ready?.warn(),
        () = supervisor_ended => bail!("the supervising `drave up` exited and stopped the cluster"),
    }
    drop(print_detached(&plan, data, &cluster).await);
    Ok(())
}

async fn run(
    plan: &Plan,
    nodes: &mut Vec<Node>,
    signals: &mut Signals,
    data: &Path,
) -> anyhow::Result<()> {
    for node in 1..=plan.nodes {
        nodes.push(start(plan, node)?);
        save(plan, nodes)?;
    }
    let cluster = plan.client(&plan.bootstrap())?;
    tokio::select! {
        ready = wait_until_ready(plan, nodes, &cluster) => ready?.warn(),
        _ = signals.any() => return Ok(()),
    }
    if plan.is_detached() {
        // Ignore a closed pipe, because the cluster is up: `grep -q` stops at the first match.
        drop(print_detached(plan, data, &cluster).await);
        return Ok(());
    }
    print_welcome(plan, data)?;
    let live = std::io::stdout().is_terminal();
    let mut lines_shown = 0;
    let mut ticks = 0u64;
    loop {
        if (live || ticks == 0)
            && let Ok(overview) = visible_overview(&cluster).await
        {
            let shown = brokers_table(&overview.brokers);
            if lines_shown > 0 {
                print!("\x1b[{lines_shown}A\x1b[J");
            }
            lines_shown = shown.lines().count() + 1;
            print_line(&shown)?;
            print_line(&format!("{}  Press Ctrl-C to stop.", overview.sentence()))?;
            std::io::stdout().flush()?;
        }
        ticks += 1;
        tokio::select! {
            () = tokio::time::sleep(REFRESH) => {}
            _ = signals.any() => return Ok(()),
        }
        if supervise(plan, nodes)? {
            // Messages were printed after the table, so the next table must not overwrite them.
            lines_shown = 0;
        }
    }
}

async fn print_detached(plan: &Plan, data: &Path, cluster: &Cluster) -> anyhow::Result<()> {
    print_welcome(plan, data)?;
    print_line(&brokers_table(&visible_overview(cluster).await?.brokers))?;
    print_line(&format!(
        "\nstop it with: drave down --data {}",
        data.display()
    ))
}

fn start(plan: &Plan, node: u32) -> anyhow::Result<Node> {
    let (process, child) = plan.start(node)?;
    Ok(Node {
        process,
        child,
        started: Instant::now(),
        state: State::Running,
    })
}

fn save(plan: &Plan, nodes: &[Node]) -> anyhow::Result<()> {
    let processes = nodes.iter().map(|node| node.process.clone()).collect();
    let supervisor = if plan.is_detached() {
        None
    } else {
        Some(Process::this()?)
    };
    plan.directory.save(&Running {
        base_port: plan.base_port,
        supervisor,
        processes,
    })
}

/// Waits until every broker responds and knows all brokers, and then for the coordinators.
async fn wait_until_ready(
    plan: &Plan,
    nodes: &mut [Node],
    cluster: &Cluster,
) -> anyhow::Result<Readiness> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        for node in nodes.iter_mut() {
            if let Some(status) = node.child.try_wait()? {
                let id = node.process.node;
                let why = last_line(&plan.directory.log(id));
                bail!("node {id} exited with {status}: {why}");
            }
        }
        let mut ready = 0;
        for node in 1..=plan.nodes {
            let one = plan.client(&plan.address(node))?;
            let known =
                tokio::time::timeout(Duration::from_secs(2), one.metadata(Some(&[]), false));
            if let Ok(Ok(metadata)) = known.await
                && metadata.brokers.len() == plan.nodes as usize
            {
                ready += 1;
            }
        }
        if ready == plan.nodes {
            let readiness = wait_for_coordinators(plan, cluster).await;
            cluster.any().await?;
            return Ok(readiness);
        }
        if Instant::now() > deadline {
            let logs = if plan.lifetime == Lifetime::Temporary {
                format!("node 1 last logged: {}", last_line(&plan.directory.log(1)))
            } else {
                format!(
                    "see the logs in {}",
                    plan.directory.0.join("node-*/log").display()
                )
            };
            bail!(
                "timed out after {} s with {ready} of {} brokers ready; {logs}",
                READY_TIMEOUT.as_secs(),
                plan.nodes,
            );
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Waits until every broker knows a leader for each coordinator, and all their replicas are in
/// sync.
async fn wait_for_coordinators(plan: &Plan, cluster: &Cluster) -> Readiness {
    let is_ready = async |node| {
        let connection = cluster.connection(&plan.address(node)).await.ok()?;
        let state = coordinators(&connection).await?;
        Some(state.groups > 0 && state.without_leader == 0 && state.under_replicated == 0)
    };
    let all_ready = async {
        for node in 1..=plan.nodes {
            while is_ready(node).await != Some(true) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    };
    match tokio::time::timeout(COORDINATORS_TIMEOUT, all_ready).await {
        Ok(()) => Readiness::Complete,
        Err(_) => Readiness::Degraded,
    }
}

/// Restarts brokers that have exited. Returns whether a message was printed.
fn supervise(plan: &Plan, nodes: &mut [Node]) -> anyhow::Result<bool> {
    let mut has_printed = false;
    for node in nodes.iter_mut() {
        let State::Running = node.state else { continue };
        let Some(status) = node.child.try_wait()? else {
            continue;
        };
        has_printed = true;
        let id = node.process.node;
        let log = plan.directory.log(id);
        let was_stopped = status.success() || status.signal() == Some(Signal::KILL.as_raw());
        if node.started.elapsed() < HEALTHY_AFTER && !was_stopped {
            node.state = State::Ended(None);
            let why = last_line(&log);
            eprintln!("node {id} exited with {status} and will not be restarted: {why}");
        } else {
            node.state = State::Ended(Some(Instant::now() + RESTART_AFTER));
            let pause = RESTART_AFTER.as_secs();
            let log = log.display();
            eprintln!("node {id} exited with {status}, restarting it in {pause} s; log: {log}");
        }
    }
    let is_requested = plan.directory.take_restart_request();
    for position in 0..nodes.len() {
        let State::Ended(at) = nodes[position].state else {
            continue;
        };
        if is_requested || at.is_some_and(|at| at <= Instant::now()) {
            let id = nodes[position].process.node;
            nodes[position] = start(plan, id)?;
            save(plan, nodes)?;
            has_printed = true;
            eprintln!("node {id} was restarted");
        }
    }
    if nodes
        .iter()
        .all(|node| matches!(node.state, State::Ended(None)))
    {
        bail!("all brokers have exited");
    }
    Ok(has_printed)
}

fn print_welcome(plan: &Plan, data: &Path) -> anyhow::Result<()> {
    let first = plan.address(1);
    let mut option = match plan.base_port {
        9092 => String::new(),
        _ => format!(" --bootstrap {first}"),
    };
    let mut kcat = format!("-b {first}");
    if plan.secrets.is_some() {
        let clients = data.join("clients");
        // The profile includes the bootstrap address.
        option = format!(" --profile {}", clients.join("drave.toml").display());
        kcat = format!("-F {}", clients.join("librdkafka.conf").display());
    }
    let brokers = if plan.nodes == 1 { "broker" } else { "brokers" };
    let java = match &plan.secrets {
        Some(_) => format!(
            "\n  Kafka's tools       kafka-topics.sh --bootstrap-server {first} --command-config {}",
            data.join("clients/java.properties").display()
        ),
        None => String::new(),
    };
    let line = |label: &str, url: Option<String>| {
        url.map_or_else(String::new, |url| format!("\n  {label:<20}{url}"))
    };
    let remote = line("remote storage", local_bucket::saved(data)?);
    let registry = line("schema registry", plan.registry()?);
    let rest = line("HTTP produce", plan.rest()?);
    print_line(&format!(
        "drave is up: {} {brokers}, data in {}

  bootstrap address   {}
  create a topic      drave topic create orders --partitions 6{option}
  produce             echo 'hello' | drave produce orders{option}
  consume             drave consume orders --from-beginning{option}
  any Kafka client    echo 'hello' | kcat {kcat} -t orders -P{java}
  web console         {}{registry}{rest}
  logs                {}{remote}
",
        plan.nodes,
        data.display(),
        plan.bootstrap(),
        plan.console(),
        data.join("node-*/log").display(),
    ))
}

fn brokers_table(brokers: &[BrokerLine]) -> String {
    let rows = brokers.iter().map(BrokerLine::row);
    table(BrokerLine::HEADER, rows).trim_fmt()
}

/// Runs `drave down`: stops the local cluster, and fails if a broker had to be killed.
pub async fn down(args: DownArgs) -> anyhow::Result<()> {
    let data = args.data.display();
    let directory = Directory(args.data.clone());
    let Some(running) = directory.running()? else {
        bail!("no cluster is running in {data}")
    };
    let alive: Vec<Process> = running
        .processes
        .into_iter()
        .filter(Process::is_alive)
        .collect();
    // The supervisor stops its brokers itself. It must stop first, or it would restart them.
    if let Some(supervisor) = running.supervisor.filter(Process::is_alive) {
        stop(&[supervisor], STOP_TIMEOUT + Duration::from_secs(5)).await;
    } else if alive.is_empty() {
        directory.forget();
        bail!("no cluster is running in {data}");
    }
    let killed = stop(&alive, STOP_TIMEOUT).await;
    directory.forget();
    if killed.is_empty() {
        print_line(&format!(
            "stopped {} in {data}",
            count(alive.len(), "broker")
        ))
    } else {
        bail!("nodes {killed:?} did not stop in time and were killed")
    }
}
