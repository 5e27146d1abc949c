//! `drave cluster`: status and health of the cluster, and its members.

use std::process::ExitCode;

use clap::Subcommand;
use drave_admin::inspect::health::{Health, health_of, two_replicas_warning};
use drave_admin::inspect::overview::{BrokerLine, load_free_disk_space, named, overview};
use drave_admin::inspect::separate_clusters;
use drave_client::Cluster;

use super::balance::{self, BalanceArgs};
use super::configs::{self, ConfigArgs};
use super::drain::{self, DrainArgs};
use super::erasure;
use super::features;
use super::members::{self, MemberArgs};
use super::output::{Output, OutputArgs, causes, commas, print_json, print_line, table};
use super::remove;
use super::upgrade::{self, UpgradeCommand};
use super::verify::{self, VerifyArgs};
use super::{ClientArgs, Connect};

/// Subcommands of `drave cluster`.
#[derive(Subcommand)]
pub enum ClusterCommand {
    /// Show the brokers, their state, leaders and under-replicated partitions
    Status(ClientArgs),
    /// Check the cluster's health; the exit code is 0 if healthy, 1 if degraded, 2 if not
    /// available
    Health(ClientArgs),
    /// Compare the committed records of all replicas; the exit code is 0 if they are identical, 3
    /// if they differ, 4 if a replica could not be compared
    Verify(VerifyArgs),
    /// Show the oldest deletion that each broker has not erased from its disk; the exit code is 3
    /// if a deadline is missed, 4 if a broker has not reported
    Erasure(ClientArgs),
    /// Show the supported and finalized levels of Kafka's feature flags
    Features(ClientArgs),
    /// Show and alter dynamic broker configs, including topic defaults
    Config(ConfigArgs),
    /// Add a live broker to the voters of the metadata group
    AddVoter(MemberArgs),
    /// Remove a broker from the voters of the metadata group; it keeps its partitions
    RemoveVoter(MemberArgs),
    /// Reassign all replicas of a broker to other brokers, and cordon it so that it gets no new
    /// ones
    Drain(DrainArgs),
    /// Rebalance replicas and leaders across the brokers
    Balance(BalanceArgs),
    /// Decommission a broker: drain it, wait until it is stopped, and unregister it
    Remove(MemberArgs),
    /// Unregister a broker that is down and has no replicas
    Unregister(MemberArgs),
    /// Show the cluster's feature level, and raise it after an upgrade
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
}

fn gib(bytes: u64) -> String {
    format!("{:.1} GiB", bytes as f64 / f64::from(1 << 30))
}

/// Runs a `drave cluster` subcommand, and returns the exit status of the process.
pub async fn run(command: ClusterCommand) -> anyhow::Result<ExitCode> {
    match command {
        ClusterCommand::Status(ClientArgs { connect, output }) => {
            let show = async |cluster: &Cluster| status(cluster, output).await;
            connect.run(show).await
        }
        ClusterCommand::Health(args) => return health(&args.connect, args.output).await,
        ClusterCommand::Verify(args) => return verify::run(args).await,
        ClusterCommand::Erasure(ClientArgs { connect, output }) => {
            let show = async |cluster: &Cluster| erasure::run(cluster, output).await;
            return connect.run(show).await;
        }
        ClusterCommand::Features(ClientArgs { connect, output }) => {
            let show = async |cluster: &Cluster| features::run(cluster, output).await;
            connect.run(show).await
        }
        ClusterCommand::Config(args) => configs::run(args).await,
        ClusterCommand::AddVoter(args) => members::add_voter(args).await,
        ClusterCommand::RemoveVoter(args) => members::remove_voter(args).await,
        ClusterCommand::Drain(args) => drain::drain(args).await,
        ClusterCommand::Balance(args) => balance::run(args).await,
        ClusterCommand::Remove(args) => remove::remove(args).await,
        ClusterCommand::Unregister(args) => members::forget_broker(args).await,
        ClusterCommand::Upgrade(command) => upgrade::run(command).await,
    }?;
    Ok(ExitCode::SUCCESS)
}

async fn status(cluster: &Cluster, output: OutputArgs) -> anyhow::Result<()> {
    let mut overview = overview(cluster).await?;
    load_free_disk_space(cluster, &mut overview.brokers).await;
    if output.output == Output::Json {
        return print_json(&overview);
    }
    let controller = overview
        .controller_id
        .map_or("none".to_owned(), |id| id.to_string());
    let voters = match overview.voters.as_slice() {
        [] => String::new(),
        voters => format!(", voters {}", commas(voters)),
    };
    print_line(&format!(
        "cluster {}, controller {controller}{voters}",
        overview.cluster_id
    ))?;
    if let Some(reason) = overview.no_controller() {
        print_line(&format!(
            "{reason}.\nThe following information may be stale."
        ))?;
    }
    print_line(&overview.sentence())?;
    let header = [BrokerLine::HEADER, &["DISK FREE"]].concat();
    let rows = overview.brokers.iter().map(|broker| {
        let mut row = broker.row();
        row.push(broker.disk_free_bytes.map_or("-".to_owned(), gib));
        row
    });
    print_line(&format!("\n{}", table(&header, rows).trim_fmt()))?;
    let unreachable = overview.brokers.iter().filter_map(|broker| {
        let (id, why) = (broker.id, broker.no_answer_because.as_ref()?);
        Some(format!("broker {id} is unreachable from this host: {why}"))
    });
    for line in unreachable.chain(overview.refusals()) {
        print_line(&line)?;
    }
    if overview.coordinators_under_replicated > 0 {
        print_line(&format!(
            "{} of {} coordinator groups under-replicated",
            overview.coordinators_under_replicated, overview.coordinator_groups
        ))?;
    }
    (overview.stalled_replicas.iter()).try_for_each(|it| print_line(it))?;
    overview.faults.iter().try_for_each(|it| print_line(it))?;
    let weak_points = overview.weak_points.iter().flatten();
    weak_points.into_iter().try_for_each(|it| print_line(it))?;
    let mut shortages = overview.not_enough_capacity.iter();
    shortages.try_for_each(|it| print_line(it))?;
    for broker in overview.brokers.iter().filter(|it| it.emptied) {
        print_line(&format!(
            "broker {} was emptied by a reassignment and stays empty (see `drave cluster balance`)",
            broker.id
        ))?;
    }
    for broker in &overview.cordoned {
        print_line(&format!(
            "broker {broker} is cordoned and gets no new replicas \
             (see `drave cluster drain {broker} --cancel`)"
        ))?;
    }
    if let (Some(count), [_, ..]) = (overview.default_replicas, &overview.fewer_replicas[..]) {
        let named = named(&overview.fewer_replicas, overview.fewer_replicas.len());
        print_line(&format!(
            "fewer than {count} replicas: {named} (see `drave topic reassign`)"
        ))?;
    }
    Ok(())
}

/// Runs `drave cluster health`. A failed request counts as not available.
async fn health(connect: &Connect, output: OutputArgs) -> anyhow::Result<ExitCode> {
    let result = connect.run(async |cluster| overview(cluster).await).await;
    let mut warnings = Vec::from_iter(result.as_ref().ok().and_then(two_replicas_warning));
    warnings.extend(result.iter().flat_map(|it| it.warnings.clone()));
    let (health, reasons) = match result {
        Ok(overview) => {
            let unpinned = connect.cluster().with_pinned_id(None);
            match separate_clusters::find(&unpinned, &overview).await {
                Some(reason) => (Health::NotAvailable, vec![reason]),
                None => health_of(&overview),
            }
        }
        Err(error) => (Health::NotAvailable, vec![causes(&error)]),
    };
    match output.output {
        Output::Json => print_json(
            &serde_json::json!({ "health": health, "reasons": reasons, "warnings": warnings }),
        )?,
        Output::Table => {
            print_line(match health {
                Health::Healthy => "healthy",
                Health::Degraded => "degraded",
                Health::NotAvailable => "not available",
            })?;
            for reason in reasons {
                print_line(&format!("  {reason}"))?;
            }
            for warning in warnings {
                print_line(&format!("  warning: {warning}"))?;
            }
        }
    }
    Ok(ExitCode::from(health as u8))
}
