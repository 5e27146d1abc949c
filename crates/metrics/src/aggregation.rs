//! Aggregates per-partition metrics by topic or over all topics, to reduce their cardinality in
//! large clusters.
//!
//! An aggregated series has `all` as its `partition` label, and as its `topic` label if it covers
//! all topics. Queries that sum over these labels therefore work unchanged.

use std::borrow::Cow;
use std::collections::BTreeMap;

use drave_api::holds;

use crate::snapshot::{GroupLag, PartitionMetrics, Snapshot};

/// The label value of an aggregate.
const ALL: &str = "all";

/// The aggregation level of `/metrics`, selected by the query parameter `by`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Detail {
    /// One series for each partition.
    #[default]
    Partition,
    /// One series for each topic.
    Topic,
    /// One series for the broker.
    Broker,
}

impl Detail {
    /// Parses the query string; `None` if it is invalid.
    pub fn from_query(query: &str) -> Option<Detail> {
        let mut requested = query.split('&').filter_map(|part| part.strip_prefix("by="));
        match requested.next() {
            None | Some("partition") => Some(Detail::Partition),
            Some("topic") => Some(Detail::Topic),
            Some("broker") => Some(Detail::Broker),
            Some(_) => None,
        }
    }

    fn name(self, topic: &str) -> &str {
        match self {
            Detail::Broker => ALL,
            _ => topic,
        }
    }
}

impl Snapshot {
    /// Aggregates the series to the given level.
    pub(crate) fn summed(mut self, by: Detail) -> Snapshot {
        for hold in &mut self.holds {
            hold.topic = by.name(&hold.topic).to_string();
        }
        holds::merge(&mut self.holds);
        if by == Detail::Partition {
            return self;
        }
        let mut partitions: BTreeMap<String, PartitionMetrics> = BTreeMap::new();
        for it in std::mem::take(&mut self.partitions) {
            let name = by.name(&it.topic).to_owned();
            let sum = partitions.entry(name).or_default();
            sum.log_end += it.log_end;
            sum.high_watermark += it.high_watermark;
            sum.log_start += it.log_start;
            if let Some(offset) = it.local_log_start {
                *sum.local_log_start.get_or_insert(0) += offset;
            }
            if let Some(sizes) = it.remote {
                *sum.remote.get_or_insert_default() += sizes;
            }
            sum.pending_entries += it.pending_entries;
            sum.received_bytes += it.received_bytes;
            sum.received_records += it.received_records;
            sum.sent_bytes += it.sent_bytes;
            // The aggregate reports the dirtiest partition.
            let cleaning = sum.cleaning.take().into_iter().chain(it.cleaning);
            sum.cleaning = cleaning.max_by_key(|state| state.dirty_millionths);
        }
        // Counters must not decrease when a replica is closed.
        for (topic, closed) in &self.closed {
            if by == Detail::Topic && topic.is_empty() {
                continue;
            }
            let sum = partitions.entry(by.name(topic).to_owned()).or_default();
            sum.received_bytes += closed.received_bytes;
            sum.received_records += closed.received_records;
            sum.sent_bytes += closed.sent_bytes;
        }
        let partitions = partitions.into_iter();
        self.partitions = partitions
            .map(|(topic, sum)| PartitionMetrics {
                topic,
                partition: None,
                ..sum
            })
            .collect();

        let mut lags: BTreeMap<(String, String), GroupLag> = BTreeMap::new();
        for it in std::mem::take(&mut self.lags) {
            let place = (it.group.clone(), by.name(&it.topic).to_owned());
            let sum = lags.entry(place).or_default();
            sum.committed += it.committed;
            let waiting = sum.waiting.into_iter().chain(it.waiting);
            sum.waiting = waiting.reduce(|a, b| a.and(b));
            let add = |a: Option<i64>, b| a.into_iter().chain(b).reduce(i64::saturating_add);
            sum.expired = add(sum.expired, it.expired);
            sum.records = add(sum.records, it.records);
            sum.discarded = add(sum.discarded, it.discarded);
            sum.pending_dead_letters = add(sum.pending_dead_letters, it.pending_dead_letters);
            sum.seconds = match (sum.seconds, it.seconds) {
                (Some(a), Some(b)) => Some(a.max(b)),
                (a, b) => a.or(b),
            };
        }
        let lags = lags.into_iter();
        self.lags = lags
            .map(|((group, topic), sum)| GroupLag {
                group,
                topic,
                partition: None,
                ..sum
            })
            .collect();
        self
    }
}

pub(crate) fn label(partition: Option<usize>) -> Cow<'static, str> {
    partition.map_or(ALL.into(), |partition| partition.to_string().into())
}

#[cfg(test)]
mod tests {
    use drave_partition::traffic::Totals;

    use super::*;

    #[test]
    fn series_are_summed_to_the_aggregation_level() {
        let partition = |topic: &str, partition, bytes| PartitionMetrics {
            topic: topic.to_owned(),
            partition: Some(partition),
            received_bytes: bytes,
            ..PartitionMetrics::default()
        };
        let lag = |topic: &str, records, seconds| GroupLag {
            group: "g".to_owned(),
            topic: topic.to_owned(),
            partition: Some(0),
            committed: 1,
            records,
            seconds,
            ..GroupLag::default()
        };
        let snapshot = Snapshot {
            partitions: vec![
                partition("a", 0, 1),
                partition("a", 1, 2),
                partition("b", 0, 4),
            ],
            lags: vec![
                lag("a", Some(5), Some(1.5)),
                lag("a", None, None),
                lag("b", Some(7), Some(0.5)),
            ],
            closed: BTreeMap::from([
                (
                    "a".to_owned(),
                    Totals {
                        received_bytes: 10,
                        ..Totals::default()
                    },
                ),
                (
                    String::new(),
                    Totals {
                        received_bytes: 100,
                        ..Totals::default()
                    },
                ),
            ]),
            ..Snapshot::default()
        };
        let shown = |by| {
            let summed = snapshot.clone().summed(by);
            let partitions = summed.partitions.into_iter();
            let partitions: Vec<_> = partitions
                .map(|it| format!("{}-{} {}", it.topic, label(it.partition), it.received_bytes))
                .collect();
            let lags = summed.lags.into_iter();
            let lags: Vec<_> = lags.map(|it| (it.topic, it.records, it.seconds)).collect();
            (partitions.join(", "), lags)
        };
        assert_eq!(shown(Detail::Partition).0, "a-0 1, a-1 2, b-0 4");
        let (partitions, lags) = shown(Detail::Topic);
        assert_eq!(partitions, "a-all 13, b-all 4");
        assert_eq!(lags[0], ("a".to_owned(), Some(5), Some(1.5)));
        let (partitions, lags) = shown(Detail::Broker);
        assert_eq!(partitions, "all-all 117");
        assert_eq!(lags, [("all".to_owned(), Some(12), Some(1.5))]);
    }

    #[test]
    fn the_query_string_selects_the_aggregation_level() {
        assert_eq!(Detail::from_query(""), Some(Detail::Partition));
        assert_eq!(Detail::from_query("x=1&by=topic"), Some(Detail::Topic));
        assert_eq!(Detail::from_query("by=broker"), Some(Detail::Broker));
        assert_eq!(Detail::from_query("by=moon"), None);
    }
}
