//! Prompts for confirmation before an irreversible change. Without a terminal there is no prompt.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::time::Duration;

use anyhow::{Context, ensure};
use drave_client::Cluster;
use uuid::Uuid;

use super::output::printable;
use super::waiting::with_timeout;

/// Whether an operator typed the command and sees its output. A script can have a terminal too,
/// but its commands do not get their own process groups.
pub(crate) fn is_typed() -> bool {
    // rustix's `getpgrp` is unsound in a container, where the id can be 0.
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name));
    let is_group_leader = field("NSpid:") == field("NSpgid:");
    is_group_leader && std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
}

/// Prompts if there is a terminal, and fails unless the operator confirms.
pub(crate) fn confirm(question: &str) -> anyhow::Result<()> {
    if !std::io::stdin().is_terminal() {
        return Ok(());
    }
    write!(std::io::stderr(), "{} [y/N] ", printable(question))?;
    let mut reply = String::new();
    std::io::stdin().read_line(&mut reply)?;
    ensure!(
        matches!(&*reply.trim().to_lowercase(), "y" | "yes"),
        "cancelled: nothing was changed"
    );
    Ok(())
}

/// Like [`confirm`], and fails if one of the topics is deleted or recreated during the prompt.
/// `timeout` does not include the time to answer.
pub(crate) async fn confirm_topics(
    cluster: &Cluster,
    timeout: Duration,
    topics: &[String],
    question: &str,
) -> anyhow::Result<()> {
    if !std::io::stdin().is_terminal() {
        return Ok(());
    }
    let ids = with_timeout(cluster, timeout, TopicIds::read(cluster, topics)).await?;
    confirm(question)?;
    let checked = with_timeout(cluster, timeout, ids.check(cluster)).await;
    checked.context("nothing was changed")
}

/// Topic names with their ids. Most requests identify a topic only by name, so they would also
/// apply to a recreated topic.
pub(crate) struct TopicIds(BTreeMap<String, Uuid>);

impl TopicIds {
    /// Looks up the topic ids. A topic that does not exist gets the nil id.
    pub(crate) async fn read(cluster: &Cluster, topics: &[String]) -> anyhow::Result<TopicIds> {
        let names: Vec<&str> = topics.iter().map(String::as_str).collect();
        let metadata = cluster.metadata_with_retry(Some(names.as_slice())).await?;
        let topics = metadata.topics.into_iter();
        let ids = topics.filter_map(|it| Some((it.name?.to_string(), it.topic_id)));
        Ok(TopicIds(ids.collect()))
    }

    /// Fails if a topic has been deleted or recreated since its id was read.
    pub(crate) async fn check(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let names: Vec<String> = self.0.keys().cloned().collect();
        self.check_some(cluster, &names).await
    }

    /// Like [`TopicIds::check`], for some of the topics.
    pub(crate) async fn check_some(
        &self,
        cluster: &Cluster,
        names: &[String],
    ) -> anyhow::Result<()> {
        let now = TopicIds::read(cluster, names).await?;
        for name in names {
            ensure!(
                now.0.get(name) == self.0.get(name),
                "topic {name} was deleted or recreated while the command ran: check it, then \
                 repeat the command"
            );
        }
        Ok(())
    }
}
