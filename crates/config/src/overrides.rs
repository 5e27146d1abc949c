//! Environment variables and command line flags of all settings.

use std::path::PathBuf;

use clap::parser::ValueSource;

use super::container::Container;
use super::sources::{Entry, Source};
use super::{Config, SETTINGS, cluster_id_file};

/// Settings from the environment and from flags; a flag overrides the variable.
#[derive(Default)]
pub struct Overrides {
    pub(crate) flags: Vec<Entry>,
    /// The whole environment, sorted by name.
    pub(crate) variables: Vec<(String, String)>,
    pub(crate) container: Option<Container>,
    /// The directory for the default `cluster.id.file`.
    pub(crate) state_directory: Option<PathBuf>,
}

impl Overrides {
    /// The variables of this process, without flags.
    pub fn of_environment() -> Overrides {
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((
                name.into_string().ok()?,
                value.to_string_lossy().into_owned(),
            ))
        });
        let mut variables: Vec<_> = variables.collect();
        variables.sort();
        Overrides {
            variables,
            state_directory: Some(cluster_id_file::state_directory()),
            ..Overrides::default()
        }
    }

    /// Also reads the variables, files and volumes of Kafka's container images.
    pub fn for_container(&mut self) {
        self.container = Some(Container::current());
    }
}

impl clap::Args for Overrides {
    fn augment_args(command: clap::Command) -> clap::Command {
        SETTINGS.iter().fold(command, |command, setting| {
            let default = setting.value(&Config::default());
            let help = if default.is_empty() {
                setting.help.trim().to_owned()
            } else {
                format!("{} [default: {default}]", setting.help.trim())
            };
            command.arg(
                clap::Arg::new(setting.key)
                    .value_name("VALUE")
                    .env(setting.variable())
                    .hide_env_values(true)
                    .help(help)
                    .long(setting.flag()),
            )
        })
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for Overrides {
    fn from_arg_matches(matches: &clap::ArgMatches) -> Result<Self, clap::Error> {
        let flags = SETTINGS.iter().filter_map(|setting| {
            let value = matches.get_one::<String>(setting.key)?;
            let is_flag = matches.value_source(setting.key) == Some(ValueSource::CommandLine);
            is_flag.then(|| Entry {
                key: setting.key.to_owned(),
                value: value.trim().to_owned(),
                source: Source::Flag,
                origin: format!("--{}", setting.flag()),
            })
        });
        Ok(Overrides {
            flags: flags.collect(),
            ..Overrides::of_environment()
        })
    }

    fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
