//! `drave config`: works on configuration files, without a cluster.

use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use clap::Subcommand;
use drave_auth::accounts::Accounts;
use drave_auth::kerberos::Kerberos;
use drave_auth::oauth::Provider;
use drave_auth::peers::PeerTls;
use drave_auth::tls::Tls;
use drave_config::{Config, ConfigError, Overrides, listeners};
use drave_metadata::old_cluster;
use drave_primitives::text;
use drave_registry_client::{HttpTransport, basic_authorization};
use drave_tls::StoreError;

use super::deployment;
use super::output::{causes, print_line, print_message};

/// Time limit for resolving the host names of a configuration.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Subcommands of `drave config`.
#[derive(Subcommand)]
pub enum ConfigCommand {
    /// Check a broker's settings and its key and password files without starting it. A file that is
    /// not accessible on this machine causes only a warning
    Check {
        /// The file for `drave server --config`; environment variables override it
        file: PathBuf,
    },
    /// Print a Kafka server.properties file as TOML, with comments on what was left out
    Convert {
        /// The server.properties file
        file: PathBuf,
    },
}

/// Runs a `drave config` subcommand.
pub fn run(command: ConfigCommand) -> anyhow::Result<()> {
    match command {
        ConfigCommand::Check { file } => crate::client(check(&file)),
        ConfigCommand::Convert { file } => convert(&file),
    }
}

async fn check(file: &Path) -> anyhow::Result<()> {
    let (config, mut report) = Config::load(Some(file), &Overrides::of_environment())?;
    // The configuration may be for another machine or user, with other files and Kerberos settings.
    let (mut local, invalid): (Vec<_>, Vec<_>) = load_files(&config)
        .await
        .into_iter()
        .partition(is_inaccessible);
    local.extend(Kerberos::load(&config).await.err());
    local.extend(deployment::check_writable(&config.data).err());
    report.warnings.extend(deployment::misplaced_files(&config));
    report.warnings.extend(old_cluster::warning(&config.data));
    let resolving = tokio::task::spawn_blocking(move || deployment::unreachable_listeners(&config));
    match tokio::time::timeout(RESOLVE_TIMEOUT, resolving).await {
        Ok(warnings) => report.warnings.extend(warnings?),
        Err(_) => print_message("note", "the addresses were not checked: DNS timed out"),
    }
    for error in &local {
        report
            .warnings
            .push(format!("a broker would not start here: {}", causes(error)));
    }
    if !invalid.is_empty() {
        report.errors.extend(invalid.iter().map(causes));
        return Err(ConfigError(report).into());
    }
    for warning in &report.warnings {
        print_message("warning", warning);
    }
    print_line(&format!("{}: the settings are valid", file.display()))
}

/// Loads what a starting broker loads, without using the network. Returns all errors.
async fn load_files(config: &Config) -> Vec<anyhow::Error> {
    let mut errors = Vec::new();
    for listener in listeners::of(config).unwrap_or_default() {
        if let Some(tls) = listener.tls {
            errors.extend(Tls::load(tls, &listener.address.host).err());
        }
    }
    errors.extend(PeerTls::of(config).err());
    errors.extend(Accounts::load(config.sasl_admin_password_file.as_deref()).err());
    errors.extend(Provider::check_settings(config).await.err());
    errors.extend(load_console_registry(config).err());
    errors
}

fn load_console_registry(config: &Config) -> anyhow::Result<()> {
    let Some(url) = &config.console_schema_registry_url else {
        return Ok(());
    };
    let truststore = config
        .console_schema_registry_ssl_truststore_location
        .as_deref();
    HttpTransport::new(url, truststore, None).context("console.schema.registry.url")?;
    if let Some(file) = &config.console_schema_registry_user_info_file {
        drave_auth::files::check_private(Path::new(file))?;
        let user = text::read_file(Path::new(file)).with_context(|| file.clone())?;
        basic_authorization(&user).with_context(|| file.clone())?;
    }
    Ok(())
}

fn is_inaccessible(error: &anyhow::Error) -> bool {
    let kind = error
        .downcast_ref::<std::io::Error>()
        .map(std::io::Error::kind);
    matches!(
        kind,
        Some(ErrorKind::NotFound | ErrorKind::PermissionDenied)
    ) || error
        .downcast_ref::<StoreError>()
        .is_some_and(StoreError::is_unreadable)
}

fn convert(file: &Path) -> anyhow::Result<()> {
    let (toml, report) = drave_config::convert(file)?;
    std::io::stdout().write_all(toml.as_bytes())?;
    if !report.errors.is_empty() {
        return Err(ConfigError(report).into());
    }
    for warning in &report.warnings {
        print_message("warning", warning);
    }
    Ok(())
}

/// Prints one line for each problem.
pub fn print_error(ConfigError(report): &ConfigError) {
    for warning in &report.warnings {
        print_message("warning", warning);
    }
    for error in &report.errors {
        print_message("error", error);
    }
}
