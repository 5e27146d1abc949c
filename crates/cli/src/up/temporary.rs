//! `drave up --temporary`: a cluster for tests, which leaves nothing behind.
//!
//! The command starts a second process, the *keeper*, which owns the brokers and the directory. The
//! keeper removes them when one of its *owners* exits: the command's parent or `--owner` and,
//! without `--detach`, the command. The cleanup therefore also runs after an owner is killed with SIGKILL.

use std::net::TcpListener;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rustix::process::Signal;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use super::{Node, Readiness, save, start, wait_until_ready};
use crate::cancellation::Signals;
use crate::local_cluster::{Directory, Lifetime, PORTS_PER_NODE, Plan, Process, last_line};
use crate::output::print_line;

/// Linux takes the ports of outgoing connections from a lower range. The ports of 64 brokers fit
/// above the highest base port.
const BASE_PORTS: std::ops::Range<u16> = 61_000..64_800;
const PORT_ATTEMPTS: usize = 100;
/// Interval at which the keeper checks its owners and the brokers.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Starts the keeper, and prints the addresses that it reports.
pub(super) async fn run(nodes: u32, owner: Option<u32>, detach: bool) -> anyhow::Result<()> {
    let mut signals = Signals::for_supervisor()?;
    let owner = match owner {
        Some(pid) => Some(Process::of(pid).with_context(|| format!("--owner {pid} does not run"))?),
        // In `$(…)`, the parent can be a subshell that exits with the command.
        None if detach => bail!("--temporary --detach requires --owner: in a script, pass $$"),
        // The parent of a container's first process is not visible.
        None if std::os::unix::process::parent_id() == 0 => None,
        None => Some(Process::parent().context("the parent process has exited: pass --owner")?),
    };
    let this = (!detach).then(Process::this).transpose()?;
    let owners: Vec<Process> = owner.into_iter().chain(this).collect();
    let executable = std::env::current_exe().context("cannot locate the drave binary")?;
    let mut keeper = Command::new(executable)
        .args(["up", "--temporary", "--nodes", &nodes.to_string()])
        .args(["--owners", &serde_json::to_string(&owners)?])
        // A caller that reads this command's output to its end must not wait for the keeper.
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        // The keeper survives a signal to the caller's process group.
        .process_group(0)
        .spawn()
        .context("failed to start the cluster")?;
    let process = keeper.id().and_then(Process::of);
    let mut lines = BufReader::new(keeper.stdout.take().expect("stdout is piped")).lines();
    let is_detached = async {
        // The output ends when the keeper exits.
        while let Some(addresses) = lines.next_line().await? {
            print_line(&addresses)?;
            if detach {
                return Ok(true);
            }
        }
        anyhow::Ok(false)
    };
    let (outcome, is_signalled) = tokio::select! {
        outcome = is_detached => (outcome, false),
        _ = signals.any() => (Ok(false), true),
    };
    if let Ok(true) = outcome {
        return Ok(());
    }
    if let Some(process) = process.filter(|_| is_signalled || outcome.is_err()) {
        process.signal(Signal::TERM);
    }
    let output = keeper.wait_with_output().await?;
    outcome?;
    ensure!(
        !(detach && is_signalled),
        "interrupted before the cluster was ready"
    );
    // A keeper that is signalled before it has installed its handlers has created nothing.
    if output.status.success() || is_signalled && output.status.code().is_none() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    match errors.lines().last() {
        Some(error) => bail!("{}", error.trim_start_matches("error: ")),
        None => bail!("the cluster stopped with {}", output.status),
    }
}

/// Runs the keeper. `owners` is a JSON list of processes.
pub(super) async fn keep(nodes: u32, owners: &str) -> anyhow::Result<()> {
    let owners: Vec<Process> = serde_json::from_str(owners).context("--owners")?;
    let mut signals = Signals::for_supervisor()?;
    let directory = tempfile::Builder::new().prefix("drave-").tempdir();
    let directory = directory.context("cannot create a temporary directory")?;
    let mut plan = Plan {
        directory: Directory(directory.path().to_owned()),
        nodes,
        base_port: BASE_PORTS.start,
        secrets: None,
        lifetime: Lifetime::Temporary,
    };
    let _claims = claim_ports(&mut plan)?;
    let owner_exits = async {
        while owners.iter().all(Process::is_alive) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    let mut started = Vec::new();
    let outcome = tokio::select! {
        outcome = serve(&plan, &mut started) => outcome,
        () = owner_exits => Ok(()),
        _ = signals.any() => Ok(()),
    };
    // No data is kept, so the brokers need no clean shutdown.
    started
        .iter()
        .for_each(|it| it.process.signal(Signal::KILL));
    started.iter_mut().for_each(|it| drop(it.child.wait()));
    let removed = directory.close();
    outcome.and(removed.context("cannot remove the temporary directory"))
}

/// Sets a base port at which all ports are free. The last port of each broker's range stays bound,
/// so that a cluster that starts at the same time chooses another range.
fn claim_ports(plan: &mut Plan) -> anyhow::Result<Vec<TcpListener>> {
    plan.check_nodes()?;
    for _ in 0..PORT_ATTEMPTS {
        plan.base_port = rand::random_range(BASE_PORTS) / PORTS_PER_NODE * PORTS_PER_NODE;
        let bind = |which| {
            let ports = (1..=plan.nodes).map(|node| plan.port(node, which));
            let bound = ports.map(|port| TcpListener::bind(("127.0.0.1", port)).ok());
            bound.collect::<Option<Vec<_>>>()
        };
        let last = PORTS_PER_NODE - 1;
        if let Some(claims) = bind(last)
            && (0..last).all(|which| bind(which).is_some())
        {
            return Ok(claims);
        }
    }
    bail!("found no free ports on 127.0.0.1 in the range {BASE_PORTS:?}")
}

/// Starts the brokers and reports their addresses. Fails when all brokers have exited.
async fn serve(plan: &Plan, nodes: &mut Vec<Node>) -> anyhow::Result<()> {
    for node in 1..=plan.nodes {
        nodes.push(start(plan, node)?);
    }
    save(plan, nodes)?;
    let cluster = plan.client(&plan.bootstrap())?;
    if wait_until_ready(plan, nodes, &cluster).await? != Readiness::Complete {
        bail!("timed out while waiting for the coordinators to elect their leaders");
    }
    drop(cluster);
    let addresses = json!({
        "bootstrap_servers": plan.bootstrap(),
        "schema_registry": plan.registry()?,
        "rest_proxy": plan.rest()?,
        "console": plan.console(),
        "data": plan.directory.0.to_string_lossy(),
        "pid": std::process::id(),
    });
    print_line(&addresses.to_string())?;
    // A test may kill a broker on purpose, so it restarts only with `drave up --data`.
    while nodes.iter().any(|node| node.process.is_alive()) {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if plan.directory.take_restart_request() {
            for node in nodes.iter_mut().filter(|node| !node.process.is_alive()) {
                node.child.wait()?;
                *node = start(plan, node.process.node)?;
            }
            save(plan, nodes)?;
        }
    }
    let why = last_line(&plan.directory.log(1));
    bail!("all brokers have exited; the last log line of node 1 is: {why}")
}
