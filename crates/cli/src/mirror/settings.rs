//! `drave mirror create` and `drave mirror update`.

use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use drave_admin::inspect::mirrors::{faults, following};
use drave_admin::operate::cutover::operator::{Operator, poll};
use drave_admin::operate::cutover::readiness;
use drave_api::mirror::{Action, Description, ProblemKind};
use drave_base::units::Unit;
use drave_metadata::state::mirror_schemas::is_valid_url;
use drave_metadata::state::mirrors::{Credentials, Settings};
use tokio::time::Instant;

use super::describe;
use super::session::{MirrorArgs, Session, pattern};
use crate::bootstrap::addresses;
use crate::command_config::MirrorConfig;
use crate::output::{Output, print_line};
use crate::units;
use crate::unsafe_change::UnsafeChange;

/// A problem fails a command if it lasts this long, which covers the controller's second attempt.
const PROBLEM_TIME: Duration = Duration::from_secs(5);

/// Arguments of `drave mirror create`.
#[derive(Args)]
pub struct CreateArgs {
    /// Bootstrap brokers of the source cluster, as a comma-separated list of HOST:PORT
    #[arg(long, value_name = "HOST:PORT", value_parser = addresses)]
    from: String,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    mirror: MirrorArgs,
}

/// Arguments of `drave mirror update`.
#[derive(Args)]
pub struct UpdateArgs {
    /// New bootstrap brokers of the source cluster; a mirror with credentials needs --mirror-config
    /// again
    #[arg(long, value_name = "HOST:PORT", value_parser = addresses)]
    from: Option<String>,
    /// Follow the cluster with this ID instead of the original source; with --acls, its ACLs
    /// replace the copied ones
    #[arg(
        long,
        value_name = "ID",
        allow_hyphen_values = true,
        hide_short_help = true
    )]
    source_id: Option<String>,
    #[command(flatten)]
    options: Options,
    /// Stop copying ACLs
    #[arg(long, conflicts_with = "acls")]
    no_acls: bool,
    /// Stop copying schemas, and make this cluster's schema registry writable
    #[arg(long, conflicts_with = "schema_registry")]
    no_schema_registry: bool,
    /// Remove the rate limit
    #[arg(long, conflicts_with = "rate")]
    no_rate: bool,
    #[command(flatten)]
    mirror: MirrorArgs,
}

#[derive(Args)]
struct Options {
    /// Client properties file with the security settings for the source cluster and its schema
    /// registry
    #[arg(long, value_name = "FILE", value_parser = crate::command_config::portable)]
    mirror_config: Option<MirrorConfig>,
    /// Name of a client properties file in every broker's mirror.secrets.dir; the cluster then
    /// stores no credentials
    #[arg(long, value_name = "NAME", conflicts_with = "mirror_config")]
    mirror_secret: Option<String>,
    /// Copy the topics whose whole name matches; a new mirror copies all by default
    #[arg(long, value_name = "REGEX", value_parser = regex)]
    topics: Option<String>,
    /// Leave out the topics whose whole name matches
    #[arg(long, value_name = "REGEX", value_parser = regex)]
    exclude_topics: Option<String>,
    /// Copy the offsets of the consumer groups whose whole ID matches; a new mirror copies all by
    /// default
    #[arg(long, value_name = "REGEX", value_parser = regex)]
    groups: Option<String>,
    /// Also copy ACLs
    #[arg(long)]
    acls: bool,
    /// Also copy this schema registry with its IDs; this cluster's registry is read-only until the
    /// last topic is promoted
    #[arg(long, value_name = "URL", value_parser = registry_url)]
    schema_registry: Option<String>,
    /// Limit the rate at which the whole cluster fetches from the source
    #[arg(long, value_name = "BYTES_PER_SECOND", value_parser = units::within::<u64>(Unit::BYTE, 1..=u64::MAX))]
    rate: Option<u64>,
}

fn regex(text: &str) -> Result<String, String> {
    pattern(text).map(|_| text.to_owned())
}

fn registry_url(text: &str) -> Result<String, String> {
    if is_valid_url(text) {
        return Ok(text.to_owned());
    }
    Err("expected http://HOST:PORT or https://HOST:PORT; put credentials in --mirror-config".into())
}

impl Options {
    /// Whether the options change the access to the source, or select what is copied.
    fn need_source(&self) -> bool {
        let texts = [
            &self.mirror_secret,
            &self.topics,
            &self.groups,
            &self.schema_registry,
        ];
        self.mirror_config.is_some() || self.acls || texts.iter().any(|it| it.is_some())
    }

    fn apply(
        self,
        from: Option<String>,
        old: Settings,
        has_registry: bool,
    ) -> anyhow::Result<(Settings, Option<Credentials>)> {
        let settings = Settings {
            bootstrap: from.unwrap_or(old.bootstrap),
            topics: self.topics.unwrap_or(old.topics),
            exclude_topics: (self.exclude_topics.or(old.exclude_topics))
                .filter(|it| !it.is_empty()),
            groups: self.groups.unwrap_or(old.groups),
            acls: self.acls || old.acls,
            bytes_per_second: self.rate.or(old.bytes_per_second),
        };
        let stored = self.mirror_config.map(|it| it.credentials(has_registry));
        let named = self.mirror_secret.map(Credentials::named);
        Ok((settings, named.or(stored.transpose()?)))
    }
}

pub(super) async fn create(args: CreateArgs) -> anyhow::Result<()> {
    let (session, started) = (args.mirror.session(), Instant::now());
    let url = args.options.schema_registry.clone();
    let (settings, credentials) =
        (args.options).apply(Some(args.from), Settings::default(), url.is_some())?;
    let credentials = credentials.unwrap_or_default();
    let action = Action::Create {
        settings,
        credentials,
        url,
    };
    session.act(action).await?;
    let mirror = report(&session, "Created", started).await?;
    check_copying(&mirror, "created", started)
}

pub(super) async fn update(args: UpdateArgs) -> anyhow::Result<()> {
    let session = args.mirror.session();
    let (known, url) = (
        session.describe().await?,
        args.options.schema_registry.clone(),
    );
    let needs_source =
        args.from.is_some() || args.source_id.is_some() || args.options.need_source();
    let had_registry = known.schemas.is_some();
    let has_registry = url.is_some() || (had_registry && !args.no_schema_registry);
    let mut old = known.settings;
    old.acls &= !args.no_acls;
    old.bytes_per_second.take_if(|_| args.no_rate);
    let (settings, credentials) = args.options.apply(args.from, old, has_registry)?;
    let action = if url.is_some() || has_registry != had_registry {
        Action::UpdateWithSchemas {
            settings,
            credentials,
            url,
        }
    } else {
        Action::Update {
            settings,
            credentials,
        }
    };
    let started = Instant::now();
    session.act(action).await?;
    if let Some(source_id) = args.source_id {
        let bound = session.act(Action::Rebind { source_id }).await;
        bound.context("cannot apply --source-id (any other options were applied)")?;
    }
    let mirror = report(&session, "Updated", started).await?;
    if needs_source && !mirror.paused {
        check_copying(&mirror, "updated", started)?;
    }
    Ok(())
}

/// Prints the result of the first sync pass after `started`. The change is already applied.
async fn report(session: &Session, done: &str, started: Instant) -> anyhow::Result<Description> {
    if session.output.output == Output::Table {
        print_line(&format!("{done} mirror {}.\n", session.name))?;
    }
    let applied = Instant::now();
    let first_pass = poll(session, |mirror| {
        let is_synced = readiness::is_after(mirror.synced_ms_ago, started);
        let awaits_schemas = mirror.problems.is_empty()
            && (mirror.schemas.iter()).any(|it| !it.finished && it.synced_ms_ago.is_none());
        let is_copying =
            obstacle(mirror).is_none() && fetched_partitions(mirror, started).all(|it| it);
        let is_settled =
            is_synced && !awaits_schemas && (is_copying || applied.elapsed() >= PROBLEM_TIME);
        Ok(mirror.paused || is_settled || applied.elapsed() >= session.timeout)
    });
    let mirror = first_pass
        .await
        .context("the change was applied, but the mirror's state is unknown")?;
    describe::print(session.output, &mirror, false)?;
    Ok(mirror)
}

/// Returns for each mirrored partition whether the source has responded after `started`.
fn fetched_partitions(mirror: &Description, started: Instant) -> impl Iterator<Item = bool> {
    let partitions = following(mirror).flat_map(|it| &it.partitions);
    partitions.map(move |status| {
        let contact_ms_ago = status.as_ref().and_then(|it| it.contact_ms_ago);
        readiness::is_after(contact_ms_ago, started)
    })
}

/// Describes a problem with the source or the settings. A stopped partition and a fault of this
/// cluster are not caused by the command.
fn obstacle(mirror: &Description) -> Option<String> {
    let mut faults = faults(mirror).into_iter();
    let found = faults.find(|it| !it.problem.kind.stops() && it.problem.kind != ProblemKind::Local);
    found.map(|it| it.to_string())
}

fn check_copying(mirror: &Description, done: &str, started: Instant) -> anyhow::Result<()> {
    let failure = |reason: &str| {
        UnsafeChange(format!(
            "mirror {} was {done} and keeps retrying, but {reason}",
            mirror.name
        ))
    };
    if let Some(obstacle) = obstacle(mirror) {
        return Err(failure(&format!("it has a problem: {obstacle}")).into());
    }
    let has_contact = readiness::is_after(mirror.synced_ms_ago, started)
        || fetched_partitions(mirror, started).any(|it| it);
    ensure!(
        has_contact,
        failure("it has not reached the source within --timeout: see `drave mirror describe`")
    );
    Ok(())
}
