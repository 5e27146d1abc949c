//! Queries mirrors, and derives their state, lag and faults from the status of each partition.

use std::fmt;

use drave_api::Question;
use drave_api::mirror::{
    DescribeMirrors, Description, PartitionStatus, Problem, ProblemKind, TopicStatus,
};
use drave_client::{ClientError, Cluster, Connection};
use drave_metadata::state::mirrors::Phase;
use serde::Serialize;

use super::plural::count;
use crate::query::{about, ask};

/// Describes one mirror, or all mirrors if `name` is empty. Retries with other brokers.
pub async fn describe(cluster: &Cluster, name: &str) -> Result<Vec<Description>, ClientError> {
    let attempt = || async {
        // Refreshes the broker list, and fails over if the current broker does not respond.
        cluster.metadata(Some(&[]), false).await?;
        let question = DescribeMirrors {
            name: name.to_owned(),
        };
        query(cluster, &cluster.any().await?, name, question).await
    };
    cluster.retry(cluster.retry_timeout(), attempt).await
}

/// Sends a query about the mirror `name` to one broker.
pub async fn query<Q: Question>(
    cluster: &Cluster,
    broker: &Connection,
    name: &str,
    question: Q,
) -> Result<Q::Answer, ClientError> {
    // Use half of the retry timeout, to leave time for a retry on another broker.
    let answer = ask(broker, question, cluster.retry_timeout() / 2).await;
    answer.map_err(|error| about_mirror(error, name))
}

pub(crate) fn about_mirror(error: ClientError, name: &str) -> ClientError {
    match name {
        "" => about(error, "mirrors"),
        _ => about(error, format!("mirror {name}")),
    }
}

/// A mirror with its state and its total lag.
#[derive(Serialize)]
pub struct Summary<'a> {
    /// The cluster's response.
    #[serde(flatten)]
    pub description: &'a Description,
    /// The state of the whole mirror.
    pub state: State,
    /// The total lag of the topics that are still being mirrored.
    #[serde(flatten)]
    pub lag: Lag,
}

impl Summary<'_> {
    /// Summarizes a mirror.
    pub fn of(description: &Description) -> Summary<'_> {
        Summary {
            description,
            state: State::of(description),
            lag: Lag::of(following(description).flat_map(|it| &it.partitions)),
        }
    }
}

/// The state of a whole mirror. The first variant that applies is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// A promotion is in progress.
    Promoting,
    /// All topics are writable.
    Promoted,
    /// The operator has paused the mirror.
    Paused,
    /// The mirror or one of its partitions has a problem.
    Failing,
    /// The controller has not reported on the source yet.
    Starting,
    /// The mirror copies the source.
    Mirroring,
}

impl State {
    fn of(mirror: &Description) -> State {
        let has = |phase| mirror.topics.iter().any(|it| it.phase == phase);
        if has(Phase::Draining)
            || has(Phase::Promoting)
            || (!mirror.paused && mirror.topics.iter().any(TopicStatus::is_armed))
        {
            State::Promoting
        } else if has(Phase::Promoted) && !has(Phase::Mirroring) {
            State::Promoted
        } else if mirror.paused {
            State::Paused
        } else if !faults(mirror).is_empty() {
            State::Failing
        } else if mirror.synced_ms_ago.is_none() {
            State::Starting
        } else {
            State::Mirroring
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The last known lag of a set of partitions. The fields are `None` if the set is empty or if any
/// partition's lag is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Lag {
    /// The sum of the partitions' lags, in records.
    pub lag_records: Option<i64>,
    /// The largest lag of any partition, in seconds.
    pub lag_seconds: Option<f64>,
}

impl Lag {
    /// Aggregates the lag of the partitions.
    pub fn of<'a>(partitions: impl IntoIterator<Item = &'a Option<PartitionStatus>>) -> Lag {
        let all = Vec::from_iter(partitions);
        let records = all.iter().map(|it| it.as_ref()?.lag_records);
        let ms = all.iter().map(|it| it.as_ref()?.lag_ms);
        let ms = ms.reduce(|a, b| Some(a?.max(b?))).flatten();
        Lag {
            lag_records: records.reduce(|a, b| Some(a?.saturating_add(b?))).flatten(),
            lag_seconds: ms.map(|ms| ms as f64 / 1000.0),
        }
    }
}

impl fmt::Display for Lag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let records = self.lag_records.map(|it| count(it as usize, "record"));
        match (records, self.lag_seconds) {
            (Some(records), Some(seconds)) => write!(f, "{records}, {seconds:.1} s"),
            (Some(records), None) => f.write_str(&records),
            (None, Some(seconds)) => write!(f, "an unknown number of records, {seconds:.1} s"),
            (None, None) => f.write_str("unknown"),
        }
    }
}

/// The topics that are still copied from the source.
pub fn following(mirror: &Description) -> impl Iterator<Item = &TopicStatus> {
    mirror.topics.iter().filter(|it| it.phase.follows_source())
}

/// Returns the problems that report records, commits or schemas that only the source has received
/// after a promotion.
pub fn late_writes(mirror: &Description) -> impl Iterator<Item = &Problem> {
    mirror
        .problems
        .iter()
        .filter(|it| it.kind == ProblemKind::Diverged)
}

/// A mirror-wide problem, or a set of partition problems with the same kind and remedy.
#[derive(Debug, Serialize)]
pub struct Fault {
    /// The problem of the first affected partition. The other partitions can report different
    /// offsets.
    #[serde(flatten)]
    pub problem: Problem,
    /// The first partition as `TOPIC-INDEX`; `None` for a problem of the mirror.
    pub partition: Option<String>,
    /// The number of affected partitions.
    pub partitions: usize,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.partition, self.partitions) {
            (None, _) => {}
            (Some(first), 1) => write!(f, "{first}: ")?,
            (Some(first), all) => write!(f, "{all} partitions, such as {first}: ")?,
        }
        write!(f, "{}", self.problem)
    }
}

/// Lists the problems of a mirror, followed by those of its partitions.
pub fn faults(mirror: &Description) -> Vec<Fault> {
    let mut grouped: Vec<Fault> = Vec::new();
    for topic in following(mirror) {
        for (index, status) in topic.partitions.iter().enumerate() {
            let Some(problem) = status.as_ref().and_then(|it| it.problem.as_ref()) else {
                continue;
            };
            match grouped
                .iter_mut()
                .find(|it| class(&it.problem) == class(problem))
            {
                Some(known) => known.partitions += 1,
                None => grouped.push(Fault {
                    problem: problem.clone(),
                    partition: Some(format!("{}-{index}", topic.name)),
                    partitions: 1,
                }),
            }
        }
    }
    let own = mirror.problems.iter().map(|problem| Fault {
        problem: problem.clone(),
        partition: None,
        partitions: 0,
    });
    own.chain(grouped).collect()
}

fn class(problem: &Problem) -> (ProblemKind, &str) {
    (problem.kind, &problem.remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_lag_is_unknown_if_the_lag_of_any_partition_is_unknown() {
        let behind = |records, ms| {
            Some(PartitionStatus {
                lag_records: Some(records),
                lag_ms: Some(ms),
                ..Default::default()
            })
        };
        assert_eq!(
            Lag::of(&[behind(2, 1500), behind(3, 100)]).to_string(),
            "5 records, 1.5 s"
        );
        for unknown in [None, Some(PartitionStatus::default())] {
            assert_eq!(Lag::of(&[behind(0, 0), unknown]).to_string(), "unknown");
        }
        assert_eq!(Lag::of(&[]).to_string(), "unknown");
    }

    #[test]
    fn partitions_with_the_same_fault_share_one_line() {
        let stopped = |offset| {
            let problem = Some(Problem {
                kind: ProblemKind::Diverged,
                message: format!("truncated to {offset}"),
                remedy: "start again".to_owned(),
            });
            Some(PartitionStatus {
                problem,
                ..Default::default()
            })
        };
        let mirror = Description {
            name: "old".to_owned(),
            synced_ms_ago: Some(0),
            topics: vec![TopicStatus {
                name: "orders".to_owned(),
                phase: Phase::Mirroring,
                partitions: (0..1000).map(stopped).collect(),
                state: Default::default(),
            }],
            ..Description::default()
        };
        let lines = Vec::from_iter(faults(&mirror).iter().map(Fault::to_string));
        assert_eq!(
            lines,
            ["1000 partitions, such as orders-0: truncated to 0: start again"]
        );
        assert_eq!(State::of(&mirror).to_string(), "failing");
    }
}
