//! Selects topics by names and patterns.

use std::collections::BTreeSet;

use anyhow::{Context, bail};
use drave_client::Cluster;

use super::Connect;
use super::confirm::{TopicIds, confirm_topics};
use super::output::count;

fn is_pattern(name: &str) -> bool {
    name.contains(['*', '?'])
}

/// Prompts before `action` is applied to the `matched` topics, if `names` contains a pattern that
/// selected them. Call this outside of `--timeout`, which must not include the prompt.
pub(crate) async fn confirm_patterns(
    connect: &Connect,
    action: &str,
    names: &[String],
    matched: &[String],
) -> anyhow::Result<()> {
    if !names.iter().any(|name| is_pattern(name)) {
        return Ok(());
    }
    let topics = count(matched.len(), "topic");
    let question = format!("{action} {topics} ({})?", matched.join(", "));
    confirm_topics(&connect.cluster(), connect.timeout, matched, &question).await
}

/// Runs `change` for each topic in turn. That can take long, so it fails at a topic that has been
/// recreated meanwhile.
pub(crate) async fn change_each(
    cluster: &Cluster,
    names: &[String],
    change: impl AsyncFn(&str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    if let [name] = names {
        return change(name).await;
    }
    let ids = TopicIds::read(cluster, names).await?;
    for name in names {
        ids.check_some(cluster, std::slice::from_ref(name)).await?;
        change(name).await?;
    }
    Ok(())
}

/// Expands patterns to the names of existing topics.
pub(crate) async fn matching(cluster: &Cluster, names: &[String]) -> anyhow::Result<Vec<String>> {
    let mut found: Vec<String> = Vec::new();
    let mut seen = BTreeSet::new();
    let mut add = |name: &str| {
        if seen.insert(name.to_owned()) {
            found.push(name.to_owned());
        }
    };
    if !names.iter().any(|name| is_pattern(name)) {
        names.iter().for_each(|name| add(name));
        return Ok(found);
    }
    let metadata = cluster.metadata_with_retry(None).await?;
    let topics = metadata.topics.iter().filter(|topic| !topic.is_internal);
    let mut topics: Vec<&str> = topics
        .filter_map(|topic| topic.name.as_ref().map(|name| name.as_str()))
        .collect();
    topics.sort_unstable();
    for name in names {
        if !is_pattern(name) {
            add(name);
            continue;
        }
        let pattern = glob::Pattern::new(name).with_context(|| format!("pattern {name}"))?;
        let mut matches = topics
            .iter()
            .filter(|topic| pattern.matches(topic))
            .peekable();
        if matches.peek().is_none() {
            bail!("no topic matches {name}");
        }
        matches.for_each(|topic| add(topic));
    }
    Ok(found)
}
