//! Computes a group's lag, in records and in time, and whether its members are fetching.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use drave_api::partitions::{Reader, Readers};
use drave_api::rebalances::{Rebalance, Rebalances};
use drave_api::share::ShareCounts;
use drave_api::upgrade_fields::group_pause::PauseStatus;
use drave_client::{Cluster, EARLIEST, LATEST, available_offsets};
use drave_primitives::CollectTree;
use drave_protocol::lag::{expired_offsets, unread_offsets};
use futures_util::future::join_all;
use serde::Serialize;

use super::share::Progress;
use super::waiting::{Waiting, fetch_key};
use super::{Member, ask_coordinator, fetch_offsets, members, oldest_unread, share};
use crate::inspect::leaders::ask_leaders;

/// A separate client id, so that this module's fetches are not attributed to a group member.
const CLIENT_ID: &str = "drave-describe";
/// Maximum number of partitions whose blocking key is fetched. Each fetch reads a batch.
const BLOCKING_KEYS_MAX: usize = 16;

/// A group with its offsets and lag.
#[derive(Serialize)]
pub struct GroupLag {
    /// The group id.
    pub group: String,
    /// Kafka's name of the group state, such as `Stable`.
    pub state: String,
    /// The group protocol, such as `consumer` or `share`.
    pub protocol: &'static str,
    /// Number of members.
    pub members: usize,
    /// Partitions that are assigned or have a committed offset, ordered by topic and index.
    pub offsets: Vec<Line>,
    /// The latest rebalances, newest first; `None` if the coordinator does not report them.
    pub rebalances: Option<Vec<Rebalance>>,
    /// The status of the pause; `None` unless the group has `consumer.paused`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pause: Option<PauseStatus>,
    /// Why a share group's dead letters have to wait, if its configs are wrong.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letter_fault: Option<String>,
}

/// One partition that the group reads.
#[derive(Serialize)]
pub struct Line {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The committed offset, or a share group's start offset; `None` if there is none.
    pub committed: Option<i64>,
    /// The latest offset; `None` if the leader did not report it.
    pub end: Option<i64>,
    /// Negative if the committed offset is beyond the end of the log; consumers then reset their
    /// offset.
    pub lag: Option<i64>,
    /// Age of the oldest unread record; 0 if there is none.
    pub lag_seconds: Option<f64>,
    /// The number of records that were deleted before the group consumed them.
    pub expired: Option<i64>,
    /// The offsets that the group has not read; `None` if they are unknown.
    #[serde(skip)]
    pub unread: Option<Range<i64>>,
    /// The leader's id: negative if there is no leader, `None` if the partition is unknown.
    #[serde(skip)]
    pub leader: Option<i32>,
    /// The member that the partition is assigned to, if any.
    pub owner: Option<Member>,
    /// Time since the owner's last fetch; `None` if it has not fetched from the current leader, or
    /// the leader does not report fetches.
    pub fetched_seconds_ago: Option<f64>,
    /// Whether the leader reports which clients fetch.
    #[serde(skip)]
    pub is_watched: bool,
    /// The waiting records of a share group whose configs make records wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting: Option<Waiting>,
    /// The counts of a share group.
    #[serde(flatten)]
    pub counts: Option<ShareCounts>,
}

impl Line {
    /// The offset at which to measure the lag in seconds, if the group has read up to `offset`.
    pub fn lag_offset(&self, offset: i64) -> i64 {
        (self.waiting.as_ref()).map_or(offset, |it| it.lag_offset.max(offset))
    }
}

struct Topic {
    leaders: Vec<i32>,
    starts: BTreeMap<i32, i64>,
    ends: BTreeMap<i32, i64>,
    readers: BTreeMap<i32, Vec<Reader>>,
}

/// Queries the group's coordinator and the partition leaders. Fetches the oldest unread record of
/// each partition, for its timestamp.
pub async fn of_group(cluster: &Cluster, name: &str) -> anyhow::Result<GroupLag> {
    let mut read = without_ages(cluster, name).await?;
    let fetching = cluster.with_client_id(CLIENT_ID);
    // The new client needs the brokers' addresses.
    fetching.metadata_with_retry(Some(&[])).await?;
    let ages = read.offsets.iter_mut().map(async |line| {
        if let (Some(1..), Some(leader), Some(unread)) = (line.lag, line.leader, &line.unread) {
            let at = (line.topic.as_str(), line.partition);
            let unread = &(line.lag_offset(unread.start).min(unread.end)..unread.end);
            line.lag_seconds = oldest_unread::age_seconds(&fetching, leader, at, unread).await;
        }
    });
    join_all(ages).await;
    add_blocking_keys(&fetching, &mut read, |_| true).await;
    Ok(read)
}

/// Fetches the keys that block the most records, in the topics that the caller `may_read`.
pub async fn add_blocking_keys(
    cluster: &Cluster,
    read: &mut GroupLag,
    may_read: impl Fn(&str) -> bool,
) {
    let mut fetches = Vec::new();
    for line in &mut read.offsets {
        let blocking = line
            .waiting
            .as_mut()
            .and_then(|it| it.blocking_key.as_mut());
        if let (Some(blocking), Some(leader)) = (blocking, line.leader)
            && may_read(&line.topic)
        {
            let at = (line.topic.as_str(), line.partition);
            fetches.push((blocking.records, async move {
                blocking.key = fetch_key(cluster, leader, at, blocking.offset).await;
            }));
        }
    }
    fetches.sort_by_key(|(records, _)| Reverse(*records));
    let (_, fetches): (Vec<_>, Vec<_>) = fetches.into_iter().take(BLOCKING_KEYS_MAX).unzip();
    join_all(fetches).await;
}

/// Like [`of_group`] without the fetches: [`Line::lag_seconds`] is only set without lag.
pub async fn without_ages(cluster: &Cluster, name: &str) -> anyhow::Result<GroupLag> {
    let group = members::describe(cluster, name).await?;
    let rebalances = fetch_rebalances(cluster, name).await;
    let owners = group.owners();
    let mut committed: BTreeMap<(String, i32), Option<i64>> = owners
        .keys()
        .map(|owned| (owned.clone(), None))
        .collect_tree();
    let is_share = group.protocol == share::PROTOCOL;
    let progress = if is_share {
        share::fetch_progress(cluster, name).await?
    } else {
        Progress {
            offsets: fetch_offsets(cluster, name).await?,
            ..Progress::default()
        }
    };
    for (topic, partitions) in progress.offsets {
        committed.extend(partitions.into_iter().map(|(partition, offset)| {
            let offset = Some(offset).filter(|offset| *offset >= 0);
            ((topic.to_string(), partition), offset)
        }));
    }
    let names: BTreeSet<&String> = committed.keys().map(|(topic, _)| topic).collect_tree();
    let states = join_all(names.iter().map(|topic| query_leaders(cluster, topic))).await;
    let mut topics: BTreeMap<String, Topic> = names.into_iter().cloned().zip(states).collect_tree();
    if is_share {
        // Leaders report the clients that send Fetch requests, but not share consumers.
        topics.values_mut().for_each(|topic| topic.readers.clear());
    }
    let lines = committed.into_iter().map(|(at, offset)| {
        let (owner, reported_lag) = (owners.get(&at).copied(), progress.lags.get(&at).copied());
        let mut line = topics[&at.0].line(at.clone(), offset, reported_lag, owner);
        line.waiting = progress.waiting.get(&at).copied().map(Waiting::from);
        line.counts = progress.counts.get(&at).copied();
        line.expired = progress.expired.get(&at).copied().or(line.expired);
        line
    });
    Ok(GroupLag {
        group: name.to_owned(),
        offsets: lines.collect(),
        state: group.state.clone(),
        protocol: group.protocol,
        members: group.members.len(),
        rebalances,
        pause: group.pause.clone().filter(|it| it.paused),
        dead_letter_fault: progress.dead_letter_fault,
    })
}

/// Returns `None` if the coordinator does not report the rebalances.
async fn fetch_rebalances(cluster: &Cluster, name: &str) -> Option<Vec<Rebalance>> {
    let group = name.to_owned();
    ask_coordinator(cluster, name, Rebalances { group })
        .await
        .ok()?
}

/// Queries the partition leaders. The result is incomplete for a deleted topic and for leaderless
/// partitions.
async fn query_leaders(cluster: &Cluster, topic: &str) -> Topic {
    let leaders = cluster.leaders(topic, false).await.unwrap_or_default();
    let offsets = async |at| {
        available_offsets(cluster, topic, at)
            .await
            .unwrap_or_default()
    };
    let (starts, ends) = tokio::join!(offsets(EARLIEST), offsets(LATEST));
    let topic = topic.to_owned();
    let readers = ask_leaders(cluster, &leaders, Readers { topic }).await;
    Topic {
        readers,
        leaders,
        starts,
        ends,
    }
}

impl Topic {
    /// `reported_lag` is the leader's value, which excludes the records that a share group has
    /// already processed beyond its start offset.
    fn line(
        &self,
        (topic, partition): (String, i32),
        committed: Option<i64>,
        reported_lag: Option<i64>,
        owner: Option<&Member>,
    ) -> Line {
        let end = self.ends.get(&partition).copied();
        let log = self
            .starts
            .get(&partition)
            .zip(end)
            .map(|(start, end)| *start..end);
        let unread = committed.zip(log).map(|(at, log)| unread_offsets(at, log));
        let records = unread.as_ref().map(|it| it.end - it.start);
        let lag = reported_lag.into_iter().chain(records).min();
        let readers = self.readers.get(&partition);
        let fetched = readers.into_iter().flatten().find(|reader| {
            owner.is_some_and(|owner| {
                owner.client_id == reader.client_id && owner.host == reader.host
            })
        });
        Line {
            topic,
            partition,
            committed,
            end,
            lag,
            lag_seconds: lag.is_some_and(|it| it <= 0).then_some(0.0),
            expired: (committed.zip(self.starts.get(&partition)))
                .map(|(at, start)| expired_offsets(at, *start)),
            unread,
            leader: self.leaders.get(partition as usize).copied(),
            owner: owner.cloned(),
            fetched_seconds_ago: fetched.map(|reader| reader.fetched_ms_ago as f64 / 1_000.0),
            is_watched: readers.is_some(),
            waiting: None,
            counts: None,
        }
    }
}
