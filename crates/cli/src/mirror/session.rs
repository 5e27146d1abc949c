//! The arguments, requests and terminal interaction that the mirror commands share.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use drave_admin::operate::cutover::operator::{Operator, Selector};
use drave_admin::{inspect, operate};
use drave_api::mirror::{Action, Description};
use drave_base::pattern::Pattern;
use drave_client::Cluster;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use crate::output::{OutputArgs, print_message};
use crate::{Connect, unsafe_change, waiting};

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
            bar: progress_bar(),
        }
    }
}

pub(super) struct Session {
    pub name: String,
    pub cluster: Cluster,
    /// Timeout for each step, not for the whole command.
    pub timeout: Duration,
    pub output: OutputArgs,
    /// Shows the lag during a wait. Clear it before printing a result.
    pub bar: ProgressBar,
}

impl Operator for Session {
    fn timeout(&self) -> Duration {
        self.timeout
    }

    async fn act(&self, action: Action) -> anyhow::Result<()> {
        let work = async {
            let outcome = operate::mirrors::act(&self.cluster, &self.name, &action).await;
            outcome.map_err(unsafe_change::or_other)
        };
        waiting::with_timeout(&self.cluster, self.timeout, work).await
    }

    async fn describe(&self) -> anyhow::Result<Description> {
        let work = async {
            let mut found = inspect::mirrors::describe(&self.cluster, &self.name).await?;
            (found.pop()).context("the broker has not described the mirror")
        };
        waiting::with_timeout(&self.cluster, self.timeout, work).await
    }

    /// The largest lag seen so far is the total of the progress bar.
    fn show_lag(&self, lag: inspect::mirrors::Lag) {
        if let Some(left) = lag.lag_records.map(i64::unsigned_abs) {
            let total = self.bar.length().unwrap_or(1).max(left);
            self.bar.set_length(total);
            self.bar.set_position(total - left);
        }
        self.bar.set_message(format!("lag: {lag}"));
    }

    fn note(&self, text: &str) {
        self.bar.suspend(|| print_message("note", text));
    }
}

/// Option `--topics` of the commands that act on mirrored topics.
#[derive(Args, Default)]
pub(super) struct Selection {
    /// Only the mirror's topics whose whole name matches; all by default
    #[arg(long, value_name = "REGEX", value_parser = pattern)]
    topics: Option<Arc<Pattern>>,
}

impl Selector for Selection {
    fn matches(&self, topic: &str) -> bool {
        self.topics.as_ref().is_none_or(|it| it.matches(topic))
    }
}

pub(super) fn pattern(text: &str) -> Result<Arc<Pattern>, String> {
    let parsed = Pattern::parse_mirror(text).map(Arc::new);
    parsed.map_err(|why| format!("expected a regular expression, such as 'orders.*': {why}"))
}

/// A bar that is drawn only on a terminal, and disappears when it is dropped.
pub(crate) fn progress_bar() -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:30} {percent}%, {elapsed}, {wide_msg}");
    ProgressBar::new(1)
        .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
        .with_finish(ProgressFinish::AndClear)
}
