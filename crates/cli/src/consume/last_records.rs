//! `--from -N`: finds the last records of each partition. Offsets alone cannot show them, because
//! they also count transaction markers, aborted records and compacted records. The search therefore
//! reads backwards, in growing windows.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::Context;
use drave_client::{Cluster, Consumer, ConsumerConfig, Fetched};
use tokio::time::timeout;

const WINDOW_GROWTH: i64 = 8;

/// A range of offsets in each partition.
type Ranges = BTreeMap<i32, Range<i64>>;

pub(super) struct Search<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) topic: &'a str,
    pub(super) config: &'a ConsumerConfig,
    /// Time limit for each response.
    pub(super) patience: Duration,
}

impl Search<'_> {
    /// Returns the offset at which the last `count` records of each range begin.
    pub(super) async fn starts(
        &self,
        count: i64,
        mut unread: Ranges,
    ) -> anyhow::Result<BTreeMap<i32, i64>> {
        let mut missing = BTreeMap::from_iter(unread.keys().map(|it| (*it, count)));
        let mut starts = BTreeMap::new();
        let mut window_size = count;
        loop {
            let mut windows = Ranges::new();
            for (partition, range) in &unread {
                let left = missing[partition];
                if left == 0 {
                    starts.insert(*partition, range.end);
                } else if range.end - range.start <= left {
                    starts.insert(*partition, range.start);
                } else {
                    let start = range.start.max(range.end - window_size);
                    windows.insert(*partition, start..range.end);
                }
            }
            if windows.is_empty() {
                return Ok(starts);
            }
            for (partition, runs) in self.read(&windows).await? {
                let (start, left) = count_back(&runs, missing[&partition]);
                let start = start.unwrap_or(windows[&partition].start);
                missing.insert(partition, left);
                unread.entry(partition).and_modify(|it| it.end = start);
            }
            window_size = window_size.saturating_mul(WINDOW_GROWTH);
        }
    }

    /// Returns the offsets of the records in each window, as ascending runs.
    async fn read(&self, windows: &Ranges) -> anyhow::Result<BTreeMap<i32, Vec<Range<i64>>>> {
        let starts = BTreeMap::from_iter(windows.iter().map(|(index, it)| (*index, it.start)));
        let mut ends = BTreeMap::from_iter(windows.iter().map(|(index, it)| (*index, it.end)));
        let cluster = self.cluster.with_own_connections();
        let mut consumer =
            Consumer::start(cluster, self.topic, &starts, self.config.clone()).await?;
        let mut runs: BTreeMap<i32, Vec<Range<i64>>> = BTreeMap::new();
        while let Some((waiting, _)) = ends.first_key_value() {
            let fetched = timeout(self.patience, consumer.next()).await.ok().flatten();
            let fetched = fetched.with_context(|| {
                format!("cannot read the last records of {}-{waiting}", self.topic)
            })??;
            let Some(end) = ends.get(&fetched.partition).copied() else {
                continue;
            };
            add_runs(runs.entry(fetched.partition).or_default(), &fetched, end)?;
            if fetched.next_offset >= end {
                ends.remove(&fetched.partition);
                consumer.stop_at(&ends);
            }
        }
        Ok(runs)
    }
}

/// Appends the offsets of the fetched records before `end`.
fn add_runs(runs: &mut Vec<Range<i64>>, fetched: &Fetched, end: i64) -> anyhow::Result<()> {
    let wanted = fetched.from_offset..end;
    for batch in fetched.batches.iter().filter(|it| !it.is_control()) {
        let offsets = batch.base_offset..batch.last_offset + 1;
        if offsets.end - offsets.start == i64::from(batch.record_count) {
            add_run(runs, offsets, &wanted);
            continue;
        }
        for record in batch.decompress()?.records() {
            let offset = record?.offset;
            add_run(runs, offset..offset + 1, &wanted);
        }
    }
    Ok(())
}

fn add_run(runs: &mut Vec<Range<i64>>, offsets: Range<i64>, wanted: &Range<i64>) {
    let run = offsets.start.max(wanted.start)..offsets.end.min(wanted.end);
    match runs.last_mut() {
        _ if run.is_empty() => {}
        Some(last) if last.end == run.start => last.end = run.end,
        _ => runs.push(run),
    }
}

/// Returns the first of the last `count` offsets if there are that many, and how many are missing.
fn count_back(runs: &[Range<i64>], mut count: i64) -> (Option<i64>, i64) {
    for run in runs.iter().rev() {
        if run.end - run.start >= count {
            return (Some(run.end - count), 0);
        }
        count -= run.end - run.start;
    }
    (None, count)
}
