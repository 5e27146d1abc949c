//! The command line. `drave server` and `drave up` run brokers; the other commands are clients.
//!
//! Results go to standard output, everything else to standard error. A command that fails
//! prints one line, `error: …`, and exits with 1; invalid arguments exit with 2. While a
//! command waits for the cluster, it reports the reason, and it fails after `--timeout`: see
//! `drave_cli::waiting`.

mod aliases;
mod examples;
pub(crate) mod recover;
mod server;

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};

use drave_base::{planted_bugs, version};
use drave_cli::profile::Profile;
use drave_cli::{
    acl, bench, cert, client, cluster, config, consume, doctor, group, mirror, output, produce,
    producers, profile, quota, remote, schema, tenant, topic, transactions, unsafe_change, up,
    user,
};
use drave_storage::with_configured_paths;

/// An event streaming broker that speaks Kafka's protocol.
#[derive(Parser)]
#[command(
    name = "drave",
    version = version::text(),
    propagate_version = true,
    arg_required_else_help = true
)]
struct Cli {
    /// Connection profile: a TOML file like the one that `drave up --secure` writes, or NAME for
    /// ~/.config/drave/NAME.toml
    #[arg(
        long,
        global = true,
        env = "DRAVE_PROFILE",
        value_name = "FILE",
        hide_env_values = true,
        value_parser = profile::read
    )]
    profile: Option<Profile>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run one broker
    Server(server::ServerArgs),
    /// Check a configuration file, or convert one from Kafka
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Start a local cluster for development
    Up(up::UpArgs),
    /// Stop a local cluster
    Down(up::DownArgs),
    /// Recover stopped brokers after disks were lost or restored from a backup
    Recover(recover::RecoverArgs),
    /// Create, list, describe, alter, reassign, trim and delete topics
    #[command(subcommand)]
    Topic(topic::TopicCommand),
    /// Produce records to a topic from standard input or a file
    Produce(produce::ProduceArgs),
    /// Consume and print records, optionally as a member of a consumer group
    Consume(consume::ConsumeArgs),
    /// List, register, check, delete and migrate the schemas of the schema registry
    #[command(subcommand)]
    Schema(schema::SchemaCommand),
    /// Show cluster status, and configure, rebalance, decommission and upgrade brokers
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Mirror topics from another cluster with the same offsets, for migration or disaster recovery
    #[command(subcommand)]
    Mirror(mirror::MirrorCommand),
    /// Inspect tiered storage and the backup, and restore from it
    #[command(subcommand)]
    Remote(remote::RemoteCommand),
    /// Diagnose connection and cluster problems, and suggest fixes
    Doctor(doctor::DoctorArgs),
    /// List, describe and delete consumer groups, and reset their offsets
    #[command(subcommand)]
    Group(group::GroupCommand),
    /// List, describe and abort transactions
    #[command(subcommand)]
    Txn(transactions::TxnCommand),
    /// Manage SASL users and their SCRAM credentials
    #[command(subcommand)]
    User(user::UserCommand),
    /// Manage ACLs
    #[command(subcommand)]
    Acl(acl::AclCommand),
    /// Manage client quotas
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    /// Manage tenants: teams that share the cluster, each with its own name prefix and limits
    #[command(subcommand)]
    Tenant(tenant::TenantCommand),
    /// Create a CA, and issue, renew and revoke TLS certificates
    #[command(subcommand)]
    Cert(cert::CertCommand),
    /// List the idempotent and transactional producers of a topic's partitions
    Producers(producers::ProducersArgs),
    /// Benchmark a cluster
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    /// Print the version
    Version,
    /// Print a shell completion script
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command
    #[command(hide = true)]
    Man {
        /// Output directory, which must exist
        folder: PathBuf,
    },
}

/// All commands, with their aliases and examples.
pub fn command_line() -> clap::Command {
    let command = Cli::command().mut_subcommands(|command| {
        if command.get_name() == "server" {
            server::shorten_help(command)
        } else {
            command
        }
    });
    examples::add(aliases::add(command))
}

/// Runs the command given in the process arguments.
pub fn main() -> ExitCode {
    let root = command_line();
    let arguments = aliases::move_bootstrap(&root, std::env::args_os());
    let matches = root.get_matches_from(arguments);
    output::set_message_format(output_of(&matches));
    let command = match Cli::from_arg_matches(&matches) {
        Ok(cli) => cli.command,
        Err(error) => error.exit(),
    };
    let bugs = [
        &drave_raft::planted_bugs::IN_BROKER[..],
        &[drave_registry::planted_bugs::UNCONDITIONAL_REGISTRATION][..],
    ];
    let outcome = planted_bugs::check(&bugs.concat()).and_then(|()| run(command));
    match outcome {
        Ok(code) => code,
        Err(error) if output::is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            match error.downcast_ref() {
                Some(error) => config::print_error(error),
                None => {
                    output::print_message("error", &with_configured_paths(&output::causes(&error)))
                }
            }
            if error.is::<unsafe_change::UnsafeChange>() {
                ExitCode::from(unsafe_change::EXIT_CODE)
            } else {
                ExitCode::FAILURE
            }
        }
    }
}

/// Returns the `--output` of the selected command.
fn output_of(matches: &ArgMatches) -> output::Output {
    let mut innermost = matches;
    while let Some((_, inner)) = innermost.subcommand() {
        innermost = inner;
    }
    let asked = innermost.try_get_one("output").ok().flatten();
    asked.copied().unwrap_or(output::Output::Table)
}

fn run(command: Command) -> anyhow::Result<ExitCode> {
    let outcome = match command {
        // This command returns its own exit code.
        Command::Cluster(command) => return client(cluster::run(command)),
        Command::Mirror(command) => return client(mirror::run(command)),
        Command::Remote(command) => return client(remote::run(command)),
        Command::Doctor(args) => return client(doctor::run(args)),
        Command::Server(args) => {
            restrict_umask();
            return server::run(args);
        }
        Command::Config(command) => config::run(command),
        Command::Up(args) => client(up::up(args)),
        Command::Down(args) => client(up::down(args)),
        Command::Recover(args) => {
            restrict_umask();
            recover::run(args)
        }
        Command::Topic(command) => client(topic::run(command)),
        Command::Produce(args) => client(produce::run(args)),
        Command::Consume(args) => client(consume::run(args)),
        Command::Schema(command) => client(schema::run(command)),
        Command::Group(command) => client(group::run(command)),
        Command::Txn(command) => client(transactions::run(command)),
        Command::User(command) => client(user::run(command)),
        Command::Tenant(command) => client(tenant::run(command)),
        Command::Quota(command) => client(quota::run(command)),
        Command::Acl(command) => client(acl::run(command)),
        Command::Cert(command) => cert::run(command),
        Command::Producers(args) => client(producers::run(args)),
        Command::Bench(command) => return bench::run(command),
        Command::Version => output::print_line(Cli::command().render_version().trim_end()),
        Command::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command_line(), "drave", &mut script);
            (std::io::stdout().write_all(&script)).map_err(Into::into)
        }
        Command::Man { folder } => {
            let pages = command_line();
            clap_mangen::generate_to(pages, &folder).with_context(|| folder.display().to_string())
        }
    };
    outcome.map(|()| ExitCode::SUCCESS)
}

/// A data directory holds records and credentials. The umask also covers RocksDB's files, and a
/// volume whose root the broker does not own.
fn restrict_umask() {
    use rustix::fs::Mode;
    use rustix::process::umask;
    umask(umask(Mode::RWXO) | Mode::RWXO);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_passes_claps_consistency_checks() {
        command_line().debug_assert();
    }

    #[test]
    fn the_help_and_the_package_describe_drave_as_the_readme_does() {
        let about = command_line().get_about().unwrap().to_string();
        for text in [
            about.as_str(),
            env!("CARGO_PKG_DESCRIPTION"),
            include_str!("../../README.md"),
        ] {
            assert!(text.contains("event streaming broker"), "{text}");
        }
    }
}
