//! The arguments, requests and terminal interaction that the mirror commands share.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use drave_admin::{inspect, operate};
use drave_base::pattern::Pattern;
use drave_client::Cluster;
use drave_metadata::mirror_api::{Action, Description, TopicStatus};
use drave_metadata::state::names::summarize;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use tokio::time::Instant;

use crate::output::{OutputArgs, count};
use crate::{Connect, unsafe_change, waiting};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Arguments of every command for one mirror.
#[derive(Args)]
pub struct MirrorArgs {
    /// Name of the mirror
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

impl MirrorArgs {
    pub(super) fn session(&self) -> Session {
        Session {
            name: self.name.clone(),
            cluster: self.connect.cluster(),
            timeout: self.connect.timeout,
            output: self.output,
        }
    }
}

pub(super) struct Session {
    pub name: String,
    pub cluster: Cluster,
    /// Timeout for each step, not for the whole command.
    pub timeout: Duration,
    pub output: OutputArgs,
}

impl Session {
    pub(super) async fn act(&self, action: Action) -> anyhow::Result<()> {
        let work = async {
            let outcome = operate::mirrors::act(&self.cluster, &self.name, &action).await;
            outcome.map_err(unsafe_change::or_other)
        };
        waiting::with_timeout(&self.cluster, self.timeout, work).await
    }

    pub(super) async fn describe(&self) -> anyhow::Result<Description> {
        let work = async {
            let sent = Instant::now();
            let found = inspect::mirrors::describe(&self.cluster, &self.name)
                .await?
                .pop();
            let mut mirror = found.context("the broker has not described the mirror")?;
            // A slow response must not make an earlier check look recent.
            let readiness = mirror.readiness.as_mut();
            if let Some(age_ms) = readiness.and_then(|it| it.checked_ms_ago.as_mut()) {
                *age_ms += sent.elapsed().as_millis() as u64;
            }
            Ok(mirror)
        };
        waiting::with_timeout(&self.cluster, self.timeout, work).await
    }

    /// Describes the mirror until `is_done` returns true or fails.
    pub(super) async fn poll(
        &self,
        mut is_done: impl FnMut(&Description) -> anyhow::Result<bool>,
    ) -> anyhow::Result<Description> {
        loop {
            let mirror = self.describe().await?;
            if is_done(&mirror)? {
                return Ok(mirror);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Option `--topics` of the commands that act on mirrored topics.
#[derive(Args, Default)]
pub(super) struct Selection {
    /// Only the mirror's topics whose whole name matches; all by default
    #[arg(long, value_name = "REGEX", value_parser = pattern)]
    topics: Option<Arc<Pattern>>,
}

impl Selection {
    pub(super) fn matches(&self, topic: &str) -> bool {
        self.topics.as_ref().is_none_or(|it| it.matches(topic))
    }

    /// Returns the selected topics of the mirror. Fails if no topic matches.
    pub(super) fn of<'a>(&self, mirror: &'a Description) -> anyhow::Result<Vec<&'a TopicStatus>> {
        let mut topics = Vec::from_iter(&mirror.topics);
        topics.retain(|topic| self.matches(&topic.name));
        let name = &mirror.name;
        ensure!(
            !topics.is_empty(),
            "mirror {name} has no matching topics: see `drave mirror describe {name}`"
        );
        Ok(topics)
    }
}

pub(super) fn pattern(text: &str) -> Result<Arc<Pattern>, String> {
    let parsed = Pattern::parse_mirror(text).map(Arc::new);
    parsed.map_err(|why| format!("expected a regular expression, such as 'orders.*': {why}"))
}

pub(super) fn names<'a>(topics: impl IntoIterator<Item = &'a TopicStatus>) -> Vec<String> {
    topics.into_iter().map(|it| it.name.clone()).collect()
}

/// Formats `5 topics (a, b, c, …)`.
pub(super) fn listed(topics: &[String]) -> String {
    let (number, first) = summarize(topics.iter().cloned());
    format!("{} ({first})", count(number, "topic"))
}

/// A bar that is drawn only on a terminal, and disappears when it is dropped.
pub(crate) fn progress_bar() -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:30} {percent}%, {elapsed}, {wide_msg}");
    ProgressBar::new(1)
        .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
        .with_finish(ProgressFinish::AndClear)
}

/// Updates the progress bar, with the largest lag seen so far as the total.
pub(super) fn show_lag(bar: &ProgressBar, lag: inspect::mirrors::Lag) {
    if let Some(left) = lag.lag_records.map(i64::unsigned_abs) {
        let total = bar.length().unwrap_or(1).max(left);
        bar.set_length(total);
        bar.set_position(total - left);
    }
    bar.set_message(format!("lag: {lag}"));
}
