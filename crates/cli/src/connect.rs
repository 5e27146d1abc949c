//! The connection options of the client commands: `--bootstrap`, `--command-config`, `--profile`
//! and `--timeout`.

use std::time::Duration;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use drave_client::{Cluster, PinnedId, Security};

use super::bootstrap::addresses;
use super::command_config::CommandConfig;
use super::output::OutputArgs;
use super::profile::Profile;
use super::{command_config, waiting};

/// The connection options and the output format of a subcommand.
#[derive(Args)]
pub struct ClientArgs {
    #[command(flatten)]
    pub(crate) connect: Connect,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// Options of all client commands.
#[derive(Args, Clone)]
struct ConnectArgs {
    /// Bootstrap brokers, as a comma-separated list of HOST:PORT
    #[arg(
        long,
        env = "DRAVE_BOOTSTRAP",
        default_value = "127.0.0.1:9092",
        value_name = "HOST:PORT",
        value_parser = addresses
    )]
    bootstrap: String,
    /// Client properties file with bootstrap.servers and TLS and SASL settings, in Kafka's or
    /// librdkafka's format
    #[arg(
        long,
        env = "DRAVE_COMMAND_CONFIG",
        value_name = "FILE",
        hide_env_values = true,
        value_parser = command_config::read
    )]
    command_config: Option<CommandConfig>,
    /// How long to wait for the cluster before giving up
    #[arg(long, default_value = "30", value_name = "SECONDS", value_parser = seconds)]
    timeout: Duration,
}

/// The connection settings that result from the options and the profile.
#[derive(Clone)]
pub struct Connect {
    bootstrap: String,
    /// Whether `--bootstrap` or `--command-config` is on the command line.
    pub(crate) is_explicit: bool,
    security: Security,
    /// Shared by all clients of the command.
    pinned_id: PinnedId,
    pub timeout: Duration,
}

/// The file of `--command-config`, unless the profile overrides it.
fn active_command_config(matches: &ArgMatches) -> Option<&CommandConfig> {
    let config = matches.get_one("command_config");
    config.filter(|_| matches.value_source("command_config") >= matches.value_source("profile"))
}

/// The brokers that a file names, and whether a flag or a variable has selected that file.
///
/// A flag overrides a variable. Among flags, or among variables, `--bootstrap` overrides
/// `--command-config`, which overrides `--profile`.
pub(crate) fn file_bootstrap(
    matches: &ArgMatches,
) -> Option<(Option<ValueSource>, Result<String, String>)> {
    if let Some(listed) = active_command_config(matches).and_then(|it| it.bootstrap.clone()) {
        return Some((matches.value_source("command_config"), listed));
    }
    let listed = matches.get_one::<Profile>("profile")?.bootstrap.clone()?;
    Some((matches.value_source("profile"), Ok(listed)))
}

impl FromArgMatches for Connect {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Connect, clap::Error> {
        let args = ConnectArgs::from_arg_matches(matches)?;
        let bootstrap = match file_bootstrap(matches) {
            Some((source, listed)) if source > matches.value_source("bootstrap") => {
                listed.map_err(|why| clap::Error::raw(ErrorKind::InvalidValue, why + "\n"))?
            }
            _ => args.bootstrap,
        };
        let profile = matches.get_one::<Profile>("profile");
        let security = match active_command_config(matches) {
            Some(config) => config.security.clone(),
            None => profile.map(|it| it.security.clone()).unwrap_or_default(),
        };
        Ok(Connect {
            bootstrap,
            security,
            is_explicit: ["bootstrap", "command_config"]
                .iter()
                .any(|id| matches.value_source(id) == Some(ValueSource::CommandLine)),
            pinned_id: PinnedId::default(),
            timeout: args.timeout,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Connect::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for Connect {
    fn augment_args(command: Command) -> Command {
        ConnectArgs::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        ConnectArgs::augment_args_for_update(command)
    }
}

pub(crate) fn seconds(text: &str) -> Result<Duration, String> {
    let seconds = crate::units::seconds(text).filter(|seconds| *seconds > 0.0 && *seconds < 1e9);
    let duration = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    duration.ok_or_else(|| {
        "expected a positive number of seconds, or a duration such as 15m".to_owned()
    })
}

impl Connect {
    pub(crate) fn bootstrap(&self) -> &str {
        &self.bootstrap
    }

    pub(crate) fn cluster(&self) -> Cluster {
        // The command must time out before the client does, because only the command's error
        // reports what it was waiting for. The client stops up to one pause before its timeout.
        let retry_timeout = self.timeout + (self.timeout / 4).max(Duration::from_millis(250));
        let security = self.security.clone();
        Cluster::secured(&self.bootstrap, "drave-cli", retry_timeout, security)
            .with_pinned_id(Some(self.pinned_id.clone()))
    }

    /// Returns the same settings with more bootstrap addresses, which are tried first.
    pub(crate) fn preferring<'a>(&'a self, addresses: impl Iterator<Item = &'a str>) -> Connect {
        let all: Vec<&str> = addresses.chain([self.bootstrap.as_str()]).collect();
        Connect {
            bootstrap: all.join(","),
            ..self.clone()
        }
    }

    /// Runs a command with the time limit of `--timeout`.
    pub(crate) async fn run<T>(
        &self,
        work: impl AsyncFnOnce(&Cluster) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let cluster = self.cluster();
        waiting::with_timeout(&cluster, self.timeout, work(&cluster)).await
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Tool {
        #[arg(long, global = true, value_parser = super::super::profile::read)]
        profile: Option<Profile>,
        #[command(subcommand)]
        command: Sub,
    }

    #[derive(clap::Subcommand)]
    enum Sub {
        List {
            #[command(flatten)]
            connect: Connect,
        },
    }

    #[test]
    fn a_profile_applies_in_any_position_and_flags_override_it() {
        let file = tempfile::NamedTempFile::with_suffix(".toml").unwrap();
        std::fs::write(&file, "bootstrap = \"kafka:1\"\n").unwrap();
        let file = file.path().to_str().unwrap();
        let bootstrap = |arguments: &[&str]| {
            let tool = Tool::try_parse_from([&["tool"], arguments].concat()).unwrap();
            let Sub::List { connect } = tool.command;
            assert_eq!(tool.profile.is_some(), arguments.contains(&"--profile"));
            connect.bootstrap
        };
        assert_eq!(bootstrap(&["--profile", file, "list"]), "kafka:1");
        assert_eq!(bootstrap(&["list", "--profile", file]), "kafka:1");
        let both = ["--profile", file, "list", "--bootstrap", "kafka:2"];
        assert_eq!(bootstrap(&both), "kafka:2");
        assert_eq!(bootstrap(&["list"]), "127.0.0.1:9092");
    }
}
