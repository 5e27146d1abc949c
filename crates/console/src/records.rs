//! Searches the records of a topic: the newest ones, those from a start position, or those that
//! match a filter.
//!
//! A request returns after about [`TIME`] with the matches so far and a cursor. A long search
//! therefore shows results as it proceeds, and stops when the browser stops sending requests.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use axum::http::StatusCode;
use drave_admin::inspect::start_position::StartPosition;
use drave_client::{
    Batch, ClientError, Cluster, Consumer, ConsumerConfig, EARLIEST, Fetched, LATEST, Record,
    available_offsets,
};
use drave_primitives::CollectTree;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout, timeout_at};

use super::cursor::{Cursor, Ranges, UNAVAILABLE};
use super::error::ApiError;
use super::filter::{Filter, Unread};
use super::outcomes;
use super::record_view::{Contents, Outcome, RecordView};
use super::schemas::Schemas;
use crate::limits::{
    CONSOLE_CANDIDATES_MAX, CONSOLE_PARTITIONS_MAX, CONSOLE_RECORD_BYTES_MAX, CONSOLE_RECORDS_MAX,
};

/// Time budget of a request.
const TIME: Duration = Duration::from_millis(1_500);
/// Extra time to read a single record whose offset is within the log, because the record may be in
/// remote storage.
const REMOTE_TIME: Duration = Duration::from_secs(3);
/// Default number of records per request.
const COUNT: usize = 50;
/// The start position that selects the newest records, newest first. The other start positions are
/// those of `drave consume --from`.
const NEWEST: &str = "newest";

/// The parameters of a search. Unknown fields are rejected, because a misspelled filter would
/// otherwise match every record.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct SearchParams {
    /// Restricts the search to this partition.
    partition: Option<i32>,
    from: Option<String>,
    /// The cursor from the previous response.
    pub(crate) next: Option<String>,
    count: Option<usize>,
    /// Substrings that a record's key, value and headers must contain.
    key: String,
    value: String,
    header: String,
    /// The expression that a record must match; see [`super::expression`].
    expression: String,
}

/// The matching records, and the cursor for the next request.
#[derive(Debug, Serialize)]
pub(crate) struct SearchResult {
    records: Vec<RecordView>,
    next: String,
    /// Whether the search has no more records at present.
    done: bool,
    searched: i64,
    /// Number of offsets remaining.
    left: i64,
    /// Partitions that are skipped because they have no reachable leader.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unavailable: Vec<i32>,
    /// Records for which the filter could not be evaluated.
    #[serde(skip_serializing_if = "Option::is_none")]
    unread: Option<Unread>,
}

pub(crate) async fn find(
    cluster: &Cluster,
    schemas: &Schemas,
    topic: &str,
    wanted: &SearchParams,
) -> Result<SearchResult, ApiError> {
    let texts = [&*wanted.key, &*wanted.value, &*wanted.header];
    let filter = Filter::of(topic, texts, &wanted.expression, schemas.clone());
    let filter = filter.map_err(|why| ApiError::bad(format!("expression: {why}")))?;
    let count = wanted.count.unwrap_or(COUNT).clamp(1, CONSOLE_RECORDS_MAX);
    let mut cursor = match &wanted.next {
        None => begin(cluster, topic, wanted).await?,
        Some(text) => {
            let cursor = Cursor::parse(text);
            let cursor = cursor.ok_or_else(|| {
                ApiError::bad("next: invalid cursor: pass the value from the previous response")
            })?;
            follow(cluster, topic, cursor, wanted).await?
        }
    };
    if cursor.ranges.len() > CONSOLE_PARTITIONS_MAX {
        return Err(ApiError::bad(
            "the topic has too many partitions to search at once: specify a partition",
        ));
    }
    let before = cursor.left();
    let mut records = if cursor.newest_first {
        newest(cluster, topic, &mut cursor, &filter, count).await?
    } else {
        let mut found = Vec::new();
        let add = |shown| {
            found.push(shown);
            found.len() < count
        };
        read(cluster, topic, &mut cursor.ranges, &filter, add).await?;
        found
    };
    outcomes::resolve(cluster, topic, &mut records).await;
    let left = cursor.left();
    let unavailable = cursor.ranges.iter().filter(|(_, it)| **it == UNAVAILABLE);
    Ok(SearchResult {
        records,
        next: cursor.text(),
        done: left == 0,
        searched: before - left,
        left,
        unavailable: unavailable.map(|(partition, _)| *partition).collect(),
        unread: Some(filter.unread()).filter(|unread| unread.count > 0),
    })
}

/// Fetches once from an offset. Returns `None` if the offset is beyond the log.
pub(crate) async fn fetch_at(
    cluster: &Cluster,
    topic: &str,
    partition: i32,
    offset: i64,
) -> Result<Option<Fetched>, ApiError> {
    let offsets = BTreeMap::from([(partition, offset)]);
    let mut consumer = Consumer::start(cluster.clone(), topic, &offsets, config()).await?;
    let mut fetched = timeout(TIME, consumer.next()).await;
    if fetched.is_err() {
        let is_at_end = consumer.unfinished().is_none();
        let ends = available_offsets(cluster, topic, LATEST).await?;
        check_available(cluster, topic, partition, ends.contains_key(&partition)).await?;
        if !(0..ends[&partition]).contains(&offset) || is_at_end {
            return Ok(None);
        }
        fetched = timeout(REMOTE_TIME, consumer.next()).await;
    }
    let Ok(Some(fetched)) = fetched else {
        return Err(unreadable(&format!(
            "offset {offset} of {topic}-{partition}"
        )));
    };
    Ok(Some(fetched?))
}

pub(crate) fn missing(topic: &str, partition: i32, offset: i64) -> ApiError {
    ApiError::not_found(format!(
        "{topic}-{partition} has no record at offset {offset}"
    ))
}

/// Reads one record, truncated to the response limit.
pub(crate) async fn one(
    cluster: &Cluster,
    schemas: &Schemas,
    topic: &str,
    partition: i32,
    offset: i64,
) -> Result<Option<RecordView>, ApiError> {
    let Some(fetched) = fetch_at(cluster, topic, partition, offset).await? else {
        return Ok(None);
    };
    let mut found = None;
    for batch in fetched.batches.iter().filter(|batch| !batch.is_control()) {
        let mut records = drave_client::records(batch)?.into_iter();
        if let Some(record) = records.find(|record| record.offset == offset) {
            let show = || {
                let contents = Contents::of(topic, &record, schemas);
                RecordView::new(partition, &record, &contents, CONSOLE_RECORD_BYTES_MAX)
            };
            found = Some(in_batch(tokio::task::block_in_place(show), batch));
            break;
        }
    }
    outcomes::resolve(cluster, topic, found.as_mut_slice()).await;
    Ok(found)
}

/// Marks the record of a transactional batch for [`outcomes::resolve`].
fn in_batch(mut shown: RecordView, batch: &Batch) -> RecordView {
    shown.transaction = batch.is_transactional().then_some(Outcome::Unknown);
    shown
}

fn unreadable(what: &str) -> ApiError {
    ApiError::new(
        StatusCode::SERVICE_UNAVAILABLE,
        format!("{what} cannot be read now: its storage is slow or failing"),
    )
}

async fn begin(cluster: &Cluster, topic: &str, wanted: &SearchParams) -> Result<Cursor, ApiError> {
    let from = wanted.from.as_deref().unwrap_or(NEWEST);
    let newest_first = from == NEWEST;
    let position = if newest_first {
        StartPosition::Beginning
    } else {
        from.parse()
            .map_err(|why| ApiError::bad(format!("from: {why}")))?
    };
    // A timestamp lookup can time out in remote storage, so check the leaders separately.
    let mut led = match position {
        StartPosition::Time(_) => available_offsets(cluster, topic, LATEST).await?,
        _ => BTreeMap::new(),
    };
    led.retain(|it, _| wanted.partition.is_none_or(|only| only == *it));
    let starts = position.available_offsets(cluster, topic).await?;
    if let Some(it) = led.keys().find(|it| !starts.contains_key(it)) {
        return Err(unreadable(&format!("{topic}-{it}")));
    }
    let ends = available_offsets(cluster, topic, LATEST).await?;
    let range = |it: i32| Some((*starts.get(&it)?.min(ends.get(&it)?), *ends.get(&it)?));
    let partitions = match wanted.partition {
        Some(it) => {
            check_available(cluster, topic, it, range(it).is_some()).await?;
            it..it + 1
        }
        None => 0..cluster.leaders(topic, false).await?.len() as i32,
    };
    let ranges = partitions.map(|it| (it, range(it).unwrap_or(UNAVAILABLE)));
    Ok(Cursor {
        newest_first,
        window: 0,
        ranges: ranges.collect_tree(),
    })
}

/// Fails unless the leader has responded: with 404 for an unknown partition, otherwise 503.
async fn check_available(
    cluster: &Cluster,
    topic: &str,
    partition: i32,
    has_responded: bool,
) -> Result<(), ApiError> {
    if has_responded {
        return Ok(());
    }
    let count = cluster.leaders(topic, false).await?.len();
    let (status, why) = if usize::try_from(partition).is_ok_and(|it| it < count) {
        (StatusCode::SERVICE_UNAVAILABLE, "has no reachable leader")
    } else {
        (StatusCode::NOT_FOUND, "does not exist")
    };
    let reason = format!("{topic}-{partition} {why}");
    Err(ApiError { status, reason })
}

/// Updates a cursor's ranges. A forward search that has reached the end continues with new records,
/// including those of new or recovered partitions.
async fn follow(
    cluster: &Cluster,
    topic: &str,
    mut cursor: Cursor,
    wanted: &SearchParams,
) -> Result<Cursor, ApiError> {
    if !cursor.newest_first && cursor.left() == 0 {
        for (partition, end) in available_offsets(cluster, topic, LATEST).await? {
            match cursor.ranges.get_mut(&partition) {
                Some(range) if *range == UNAVAILABLE => *range = (end, end),
                Some((_, to)) => *to = end.max(*to),
                None if wanted.partition.is_none() => {
                    cursor.ranges.insert(partition, (0, end));
                }
                None => {}
            }
        }
    } else if cursor.newest_first {
        // Retention may have deleted records since the last request.
        let firsts = available_offsets(cluster, topic, EARLIEST).await?;
        for (partition, (from, to)) in &mut cursor.ranges {
            *from = firsts.get(partition).map_or(*from, |it| (*it).max(*from));
            *from = (*from).min(*to);
        }
    }
    Ok(cursor)
}

fn config() -> ConsumerConfig {
    ConsumerConfig {
        wait: Duration::from_millis(100),
        bytes_max: 8 << 20,
        partition_bytes_max: 4 << 20,
        ..ConsumerConfig::default()
    }
}

/// Passes matching records to `add` until all are read, the time is up, or `add` declines more.
/// Removes the offsets that were read from `ranges`. Returns the timestamp of the first record read
/// in each partition.
async fn read(
    cluster: &Cluster,
    topic: &str,
    ranges: &mut Ranges,
    filter: &Filter,
    mut add: impl FnMut(RecordView) -> bool,
) -> Result<BTreeMap<i32, i64>, ClientError> {
    let until = Instant::now() + TIME;
    let mut first_times = BTreeMap::new();
    let unread = ranges.iter().filter(|(_, (from, to))| from < to);
    let unread: BTreeMap<i32, i64> = unread.map(|(it, (from, _))| (*it, *from)).collect_tree();
    if unread.is_empty() {
        return Ok(first_times);
    }
    let mut consumer = Consumer::start(cluster.clone(), topic, &unread, config()).await?;
    let mut wants_more = true;
    while wants_more && ranges.values().any(|(from, to)| from < to) {
        let Ok(Some(fetched)) = timeout_at(until, consumer.next()).await else {
            break;
        };
        let fetched = fetched?;
        let Some(range) = ranges.get_mut(&fetched.partition) else {
            continue;
        };
        // Decompressing megabytes is slow, and other tasks need this thread.
        let mut visit_record = |record: &Record, batch: &Batch| {
            first_times
                .entry(fetched.partition)
                .or_insert(record.timestamp);
            let shown = filter.show(fetched.partition, record);
            shown.is_none_or(|shown| add(in_batch(shown, batch)))
        };
        let taken = tokio::task::block_in_place(|| take(&fetched, range, until, &mut visit_record));
        wants_more = taken.map_err(|error| ClientError::Malformed {
            address: format!("{topic}-{}", fetched.partition),
            reason: format!("{error:#}"),
        })?;
    }
    Ok(first_times)
}

/// Visits the records in the range, and advances its start past them. Returns whether to continue.
fn take(
    fetched: &Fetched,
    range: &mut (i64, i64),
    until: Instant,
    visit_record: &mut impl FnMut(&Record, &Batch) -> bool,
) -> anyhow::Result<bool> {
    for batch in fetched.batches.iter().filter(|batch| !batch.is_control()) {
        for record in drave_client::records(batch)? {
            if record.offset < range.0 {
                continue;
            }
            if record.offset >= range.1 {
                // The last offsets of the range may have no records.
                range.0 = range.1;
                return Ok(true);
            }
            if Instant::now() > until {
                // The next request reads the remaining records.
                return Ok(false);
            }
            range.0 = record.offset + 1;
            if !visit_record(&record, batch) {
                return Ok(false);
            }
        }
    }
    // Also skip offsets without a record: transaction markers and compacted records.
    range.0 = fetched.next_offset.clamp(range.0, range.1);
    Ok(true)
}

/// Records of each partition, oldest first.
type ByPartition = BTreeMap<i32, VecDeque<RecordView>>;

/// Reads the ends of the ranges in growing windows, until the newest `count` matches are found.
async fn newest(
    cluster: &Cluster,
    topic: &str,
    cursor: &mut Cursor,
    filter: &Filter,
    count: usize,
) -> Result<Vec<RecordView>, ClientError> {
    let began = Instant::now();
    let Cursor {
        ranges,
        window: last_window,
        ..
    } = cursor;
    let unread = ranges
        .values()
        .filter(|(from, to)| from < to)
        .count()
        .max(1);
    let kept_max = (CONSOLE_CANDIDATES_MAX / unread).clamp(1, count);
    let mut found = ByPartition::new();
    // The timestamp back to which each partition has been searched.
    let mut reached: BTreeMap<i32, i64> = BTreeMap::new();
    let mut window = match *last_window {
        0 => kept_max as i64,
        window => window,
    };
    loop {
        let step = Instant::now();
        let is_open = |it: &i32| found.get(it).is_none_or(|records| records.len() < kept_max);
        let ends = ranges.iter().filter(|(partition, _)| is_open(partition));
        let ends = ends.map(|(partition, (from, to))| {
            (*partition, (to.saturating_sub(window).max(*from), *to))
        });
        let ends: Ranges = ends.collect_tree();
        let mut rest = ends.clone();
        let mut caught = ByPartition::new();
        let add = |shown: RecordView| {
            let records = caught.entry(shown.partition).or_default();
            records.push_back(shown);
            if records.len() > kept_max {
                records.pop_front();
            }
            true
        };
        let first_times = read(cluster, topic, &mut rest, filter, add).await?;
        let mut is_behind = false;
        for (partition, (from, to)) in rest {
            if from < to {
                // The window was not fully read. Its matches would leave a gap, so read it again.
                is_behind = true;
                continue;
            }
            reached.extend(first_times.get_key_value(&partition));
            let older = caught.remove(&partition).unwrap_or_default();
            if let Some(range) = ranges.get_mut(&partition) {
                let first = older.front().filter(|_| older.len() == kept_max);
                // There may be more matches before the first one that was kept.
                range.1 = first.map_or(ends[&partition].0, |first| first.offset);
            }
            let records = found.entry(partition).or_default();
            older
                .into_iter()
                .rev()
                .for_each(|it| records.push_front(it));
        }
        if is_behind {
            window = (window / 8).max(1);
        }
        *last_window = window;
        // A busy partition may still have newer records than those found in a quiet partition.
        let is_open = |it: &i32| found.get(it).is_none_or(|records| records.len() < kept_max);
        let open = (ranges.iter()).filter(|(it, (from, to))| from < to && is_open(it));
        let unsure_before = open
            .map(|(it, _)| reached.get(it).copied().unwrap_or(i64::MAX))
            .max();
        let is_enough = unsure_before.is_none_or(|time| {
            let sure = found.values().flatten().filter(|it| it.timestamp >= time);
            sure.count() >= count
        });
        if is_enough || began.elapsed() > TIME {
            return Ok(merge(found, ranges, count));
        }
        if !is_behind && step.elapsed() < TIME / 8 {
            window = window.saturating_mul(4);
        }
    }
}

/// Merges the newest records of all partitions, newest first. The offsets of the remaining records
/// are returned to the ranges.
fn merge(mut found: ByPartition, ranges: &mut Ranges, count: usize) -> Vec<RecordView> {
    let mut newest = Vec::new();
    while newest.len() < count {
        let last = found.iter().filter_map(|(partition, records)| {
            let last = records.back()?;
            Some((last.timestamp, *partition))
        });
        let Some((_, partition)) = last.max() else {
            break;
        };
        newest.extend(found.get_mut(&partition).and_then(VecDeque::pop_back));
    }
    for (partition, records) in found {
        if let (Some(last), Some(range)) = (records.back(), ranges.get_mut(&partition)) {
            range.1 = last.offset + 1;
        }
    }
    newest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(partition: i32, offset: i64, timestamp: i64) -> RecordView {
        RecordView {
            partition,
            offset,
            timestamp,
            ..RecordView::default()
        }
    }

    #[test]
    fn merge_returns_the_newest_records_first_and_skips_none() {
        let found = ByPartition::from([
            (0, [record(0, 5, 50), record(0, 6, 90)].into()),
            (1, [record(1, 7, 60), record(1, 8, 70)].into()),
        ]);
        let mut ranges = Ranges::from([(0, (0, 5)), (1, (2, 7))]);
        let newest = merge(found, &mut ranges, 2);
        assert_eq!(newest, [record(0, 6, 90), record(1, 8, 70)]);
        assert_eq!(ranges, Ranges::from([(0, (0, 6)), (1, (2, 8))]));
    }
}
