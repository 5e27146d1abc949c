//! `--until`: where `drave consume` stops. The log ends are listed once, when the command starts,
//! so that it also stops on a topic whose producers are faster than the reader.

use std::collections::BTreeMap;

use anyhow::bail;
use drave_admin::inspect::times;
use drave_client::{
    ByTopic, Cluster, Consumer, ConsumerConfig, EARLIEST, Fetched, LATEST, list_offsets_of,
    list_readable_offsets,
};

use super::ConsumeArgs;
use crate::start_position::StartPosition;

pub(super) fn parse(text: &str) -> Result<StartPosition, String> {
    match text.parse::<StartPosition>() {
        Ok(StartPosition::End) => Ok(StartPosition::End),
        _ => times::time(text)
            .map(StartPosition::Time)
            .map_err(|it| format!("{it}, or end")),
    }
}

/// Where each partition ends. Empty without `--until`.
#[derive(Default)]
pub(super) struct Ends {
    /// The first offset of each partition that is not printed.
    pub(super) offsets: ByTopic<BTreeMap<i32, i64>>,
    /// A record at or after this time lowers its partition's end. ListOffsets cannot find that
    /// record, because it also returns transaction markers, which have the time of their commit.
    time: Option<i64>,
}

impl Ends {
    pub(super) async fn find(cluster: &Cluster, args: &ConsumeArgs) -> anyhow::Result<Ends> {
        let mut found = Ends::default();
        let Some(position) = args.until else {
            return Ok(found);
        };
        if let StartPosition::Time(time) = position {
            if let Some(future) = times::future_warning(time) {
                bail!("--until does not wait for new records, but {future}, or use --until end");
            }
            found.time = Some(time);
        }
        for topic in &args.topics {
            let only = args.only_partitions();
            let ends = StartPosition::End.offsets(cluster, topic, only).await?;
            found.offsets.insert(topic.clone(), ends);
            if found.time.is_some() && !args.uncommitted {
                found.exclude_later_transactions(cluster, topic).await?;
            }
        }
        Ok(found)
    }

    /// Lowers the ends to the open transactions that began after the time. A reader of committed
    /// records cannot see their timestamps, and would wait for them.
    async fn exclude_later_transactions(
        &mut self,
        cluster: &Cluster,
        topic: &str,
    ) -> anyhow::Result<()> {
        let ends = &self.offsets[topic];
        let partitions = Vec::from_iter(ends.keys().copied());
        let mut open = list_readable_offsets(cluster, topic, &partitions, LATEST).await?;
        open.retain(|partition, first| *first < ends[partition]);
        if open.is_empty() {
            return Ok(());
        }
        let cluster = cluster.with_own_connections();
        let mut consumer =
            Consumer::start(cluster, topic, &open, ConsumerConfig::default()).await?;
        let first_only = BTreeMap::from_iter(open.iter().map(|(index, it)| (*index, it + 1)));
        while !open.is_empty()
            && let Some(fetched) = consumer.next().await
        {
            let fetched = fetched?;
            if open.remove(&fetched.partition).is_some() {
                self.limit(topic, fetched);
                consumer.stop_at(&first_only);
            }
        }
        Ok(())
    }

    /// Limits `fetched` to its partition's end. Returns `None` for batches that were prefetched
    /// beyond the end, whose offsets must not be committed.
    pub(super) fn limit(&mut self, topic: &str, mut fetched: Fetched) -> Option<Fetched> {
        let Some(ends) = self.offsets.get_mut(topic) else {
            return Some(fetched);
        };
        // A partition without an end was added after the start of the command.
        let end = ends.get_mut(&fetched.partition)?;
        if fetched.from_offset >= *end {
            return None;
        }
        // The printer reports an invalid batch.
        if let Some(time) = self.time
            && let Ok(Some((first, _))) = first_record_at(&fetched, time)
            && first < *end
        {
            *end = first;
        }
        fetched.next_offset = fetched.next_offset.min(*end);
        Some(fetched)
    }

    /// Whether a reader that starts at `fetched` prints a record before `end`. Returns `None` if
    /// later batches decide that. An invalid batch counts as a record.
    pub(super) fn has_record(&self, fetched: &Fetched, end: i64) -> Option<bool> {
        match first_record_at(fetched, i64::MIN) {
            Ok(Some((offset, at))) => Some(offset < end && self.time.is_none_or(|time| at < time)),
            Ok(None) => (fetched.next_offset >= end).then_some(false),
            Err(_) => Some(true),
        }
    }
}

/// The offset and the timestamp of the first fetched record at or after `time`.
fn first_record_at(fetched: &Fetched, time: i64) -> anyhow::Result<Option<(i64, i64)>> {
    for batch in fetched.batches.iter().filter(|it| !it.is_control()) {
        for record in batch.decompress()?.records() {
            let record = record?;
            if record.offset >= fetched.from_offset && record.timestamp >= time {
                return Ok(Some((record.offset, record.timestamp)));
            }
        }
    }
    Ok(None)
}

/// Moves the offsets beyond the log end to the log start. Without `--until`, a Fetch does that.
pub(super) async fn reset_offsets_beyond_log(
    cluster: &Cluster,
    topic: &str,
    offsets: &mut BTreeMap<i32, i64>,
) -> anyhow::Result<()> {
    let partitions = Vec::from_iter(offsets.keys().copied());
    let ends = list_offsets_of(cluster, topic, &partitions, LATEST).await?;
    for (partition, first) in list_offsets_of(cluster, topic, &partitions, EARLIEST).await? {
        if let Some(offset) = offsets.get_mut(&partition)
            && ends.get(&partition).is_some_and(|end| *offset > *end)
        {
            *offset = first;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_offset_never_passes_the_end() {
        let mut ends = Ends::default();
        ends.offsets.insert("orders".into(), [(0, 5)].into());
        for (partition, offsets, expected) in [
            (0, 0..4, Some(4)),
            (0, 4..5, Some(5)),
            (0, 4..6, Some(5)),
            (0, 5..7, None),
            (0, 6..7, None),
            (1, 0..4, None),
        ] {
            let fetched = Fetched {
                partition,
                broker: 1,
                from_offset: offsets.start,
                high_watermark: 7,
                bytes: 0,
                batches: Vec::new(),
                next_offset: offsets.end,
            };
            let next = ends.limit("orders", fetched).map(|it| it.next_offset);
            assert_eq!(next, expected, "{partition}: {offsets:?}");
        }
    }
}
