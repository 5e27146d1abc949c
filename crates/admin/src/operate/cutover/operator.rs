//! The requests and the interaction that a cutover needs from its caller.

use std::time::Duration;

use drave_api::mirror::{Action, Description, TopicStatus};
use drave_metadata::state::names::summarize;
use tokio::time::{Instant, sleep};

use crate::inspect::mirrors::Lag;
use crate::inspect::plural::count;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Selects topics of a mirror or of its source.
pub trait Selector {
    /// Whether the command applies to the topic.
    fn matches(&self, topic: &str) -> bool;

    /// Returns the selected topics of the mirror. Fails if no topic matches.
    fn of<'a>(&self, mirror: &'a Description) -> anyhow::Result<Vec<&'a TopicStatus>> {
        let topics = Vec::from_iter(mirror.topics.iter().filter(|it| self.matches(&it.name)));
        let name = &mirror.name;
        anyhow::ensure!(
            !topics.is_empty(),
            "mirror {name} has no matching topics: see `drave mirror describe {name}`"
        );
        Ok(topics)
    }
}

/// A command's access to one mirror, and to the terminal.
pub trait Operator {
    /// The timeout of each step.
    fn timeout(&self) -> Duration;
    /// Describes the mirror.
    fn describe(&self) -> impl Future<Output = anyhow::Result<Description>>;
    /// Changes the mirror.
    fn act(&self, action: Action) -> impl Future<Output = anyhow::Result<()>>;
    /// Shows the progress of a wait.
    fn show_lag(&self, lag: Lag);
    /// Prints a note.
    fn note(&self, text: &str);
}

/// Describes the mirror until `is_done` returns true or fails.
pub async fn poll(
    operator: &impl Operator,
    mut is_done: impl FnMut(&Description) -> anyhow::Result<bool>,
) -> anyhow::Result<Description> {
    loop {
        let sent = Instant::now();
        let mut mirror = operator.describe().await?;
        // A slow response must not make an earlier check look recent.
        if let Some(age_ms) = &mut mirror.readiness.checked_ms_ago {
            *age_ms += sent.elapsed().as_millis() as u64;
        }
        if is_done(&mirror)? {
            return Ok(mirror);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the names of the topics.
pub fn names<'a>(topics: impl IntoIterator<Item = &'a TopicStatus>) -> Vec<String> {
    topics.into_iter().map(|it| it.name.clone()).collect()
}

/// Formats `5 topics (a, b, c, …)`.
pub fn listed(topics: &[String]) -> String {
    let (number, first) = summarize(topics.iter().cloned());
    format!("{} ({first})", count(number, "topic"))
}
