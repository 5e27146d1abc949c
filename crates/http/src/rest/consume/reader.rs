//! Reads pages of records for one request, and advances its cursor.
//!
//! Every read authenticates and authorizes the client again, and the cursor passes only the records
//! that are in a page.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::http::HeaderMap;
use drave_auth::quotas::{self, Delay};
use drave_broker::broker::Broker;
use drave_broker::rest_reads::{BEGINNING, Outcome, Position};
use drave_metadata::state::acls::Operation;
use drave_partition::registry::TopicHandle;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};

use super::budget::Charge;
use super::cursor::{Cursor, beginning};
use super::framing;
use super::leaders::{self, Waits};
use super::render::Renderer;
use super::request::Request;
use crate::http_server::connection::Client;
use crate::limits::EVENT_BYTES_MAX;
use crate::limits::REST_READ_RECORD_BYTES_MAX;
use crate::rest::error::{Error, Overtaken, Result, code};
use crate::rest::session::{Rest, Session};
use crate::schema_registry::Decoder;

const OUT_OF_RANGE: u32 = 41001;
const OTHER_TOPIC: u32 = 41002;
const TRUNCATED: u32 = 41003;
/// A request retries at least this long, so that it outlasts a failover.
const RETRY_TIME: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A reader can exceed its quota by one page, so a page is a small part of the quota's burst.
const PAGES_PER_BURST: usize = 10;

pub(super) struct Reader {
    pub rest: Arc<Rest>,
    pub credentials: (HeaderMap, Client),
    pub request: Request,
    pub cursor: Cursor,
    /// The deleted offsets that `cursor` has passed, until a response reports them.
    pub skipped: Option<Overtaken>,
    pub waits: Waits,
    pub _permit: OwnedSemaphorePermit,
}

pub(super) struct Page {
    /// JSON objects, separated by commas or by an [`framing::boundary`].
    pub records: Vec<u8>,
    pub charge: Charge,
    /// Whether a partition has advanced, and has more to read.
    pub has_more: bool,
}

pub(super) fn is_temporary(code: u32) -> bool {
    matches!(code, code::UNAVAILABLE | code::THROTTLED)
}

impl Reader {
    /// Waits for records. The page is empty at the end of all partitions, or if it
    /// [`Page::has_more`] after a long run of aborted records.
    pub(super) async fn next(&mut self, wait: Duration) -> Result<Page> {
        let (begun, broker) = (Instant::now(), self.rest.broker.clone());
        let (mut stopping, mut failing_since) = (broker.http_stopping.subscribe(), None);
        loop {
            let read = self.read().await;
            let is_stopping = *stopping.borrow();
            let is_due = is_stopping || begun.elapsed() >= wait;
            failing_since = read
                .is_err()
                .then(|| failing_since.unwrap_or_else(Instant::now));
            let has_retried =
                is_stopping || failing_since.is_some_and(|it| it.elapsed() >= RETRY_TIME);
            match read {
                Ok((page, _)) if !page.records.is_empty() => return Ok(page),
                Ok((page, _)) if page.has_more => {
                    if is_stopping || begun.elapsed() >= wait.max(RETRY_TIME) {
                        return Ok(page);
                    }
                }
                Ok((page, _)) if is_due => return Ok(page),
                Ok((_, topic)) => {
                    let leaders = leaders::of(&broker, &topic, &self.cursor);
                    tokio::select! {
                        () = self.waits.any(leaders, begun + wait) => {}
                        _ = stopping.changed() => {}
                    }
                }
                Err(it) if !is_temporary(it.code) || (is_due && has_retried) => return Err(it),
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Reads once from each leader. An unavailable partition is an error only if no other partition
    /// has records.
    pub(super) async fn read(&mut self) -> Result<(Page, Arc<TopicHandle>)> {
        let (headers, client) = &self.credentials;
        let opened = Session::open(self.rest.clone(), headers, client).await;
        let session = opened.map_err(|refusal| {
            Error::new(
                refusal.status().as_u16().into(),
                "the credentials are no longer accepted",
            )
        })?;
        let topic = session.topic(Operation::Read, &self.request.topic)?;
        if topic.topic.id != self.cursor.topic {
            return Err(other_topic(&session, &self.request.topic, &self.cursor).await);
        }
        let mut cursor = self.cursor.clone();
        if cursor.partition.is_none() {
            let count = topic.partitions.len().max(cursor.positions.len());
            cursor.positions.resize(
                count,
                Position {
                    offset: 0,
                    epoch: -1,
                },
            );
        }
        let mut skipped = self.skipped.clone();
        let reading = read_page(&session, &self.request, &topic, &mut cursor, &mut skipped);
        let page = session.metered(reading).await?;
        (self.cursor, self.skipped) = (cursor, skipped);
        Ok((page, topic))
    }
}

/// The cursor may also be newer than this broker's metadata.
async fn other_topic(session: &Session, name: &str, cursor: &Cursor) -> Error {
    let metadata = &session.rest.broker.metadata;
    let is_current = Box::pin(metadata.catch_up(RETRY_TIME)).await.is_ok();
    if !is_current || (metadata.image().topic(name)).is_some_and(|it| it.id == cursor.topic) {
        return Error::new(
            code::UNAVAILABLE,
            "this broker is behind the cluster's metadata: retry",
        );
    }
    let message = "the topic was recreated, or the cursor is of another topic: start without it";
    Error::new(OTHER_TOPIC, message)
}

/// The size of a page that the caller's quotas allow now.
fn allowance(session: &Session) -> Result<usize> {
    let Some(quotas) = &session.quotas else {
        return Ok(usize::MAX);
    };
    let now = std::time::Instant::now();
    let delay = (quotas.send(0, now)).or_longer(quotas.work(Duration::ZERO, now));
    throttle(&session.rest.broker, quotas, delay)?;
    Ok(quotas.fetch_bytes_max() / PAGES_PER_BURST)
}

/// Fails unless the delay is zero.
fn throttle(broker: &Broker, quotas: &quotas::Client, mut delay: Delay) -> Result<()> {
    if delay.time.is_zero() {
        return Ok(());
    }
    delay.time = RETRY_PAUSE;
    broker.quotas.throttled.count(&quotas.user, delay);
    let message = format_args!("the quota {} is exceeded: retry later", delay.quota);
    Err(Error::new(code::THROTTLED, message))
}

/// Moves the positions at the [`BEGINNING`] to their log start offsets, and adds the distance to
/// `skipped`. Returns whether a position has moved.
fn follow_log_starts(
    cursor: &mut Cursor,
    outcomes: &BTreeMap<i32, Outcome>,
    skipped: &mut Option<Overtaken>,
) -> bool {
    let mut lost = 0_i64;
    for (index, partition) in cursor.in_turn() {
        let position = &mut cursor.positions[index];
        if let Some(&Outcome::OutOfRange(start, _)) = outcomes.get(&partition)
            && position.offset < start
            && position.epoch == BEGINNING
        {
            lost = lost.saturating_add(start - position.offset);
            position.offset = start;
        }
    }
    if lost > 0 {
        let lost = lost.saturating_add(skipped.as_ref().map_or(0, |it| it.lost));
        let cursor = cursor.text();
        *skipped = Some(Overtaken { lost, cursor });
    }
    lost > 0
}

/// Counts the deleted offsets that the cursor has not passed, in all partitions, and the `skipped`
/// offsets.
fn overtaken(
    cursor: &Cursor,
    outcomes: &BTreeMap<i32, Outcome>,
    skipped: Option<&Overtaken>,
) -> Option<Box<Overtaken>> {
    let (mut next, mut lost) = (cursor.clone(), 0_i64);
    for (index, partition) in cursor.in_turn() {
        let offset = cursor.positions[index].offset;
        if let Some(&Outcome::OutOfRange(start, _)) = outcomes.get(&partition)
            && offset < start
        {
            lost = lost.saturating_add(start - offset);
            next.positions[index] = beginning(start);
        }
    }
    let cursor = (lost > 0).then(|| next.text())?;
    let lost = lost.saturating_add(skipped.map_or(0, |it| it.lost));
    Some(Box::new(Overtaken { lost, cursor }))
}

async fn read_page(
    session: &Session,
    request: &Request,
    topic: &Arc<TopicHandle>,
    cursor: &mut Cursor,
    skipped: &mut Option<Overtaken>,
) -> Result<Page> {
    let Rest {
        broker, readers, ..
    } = &*session.rest;
    let allowance = allowance(session)?;
    let weight_max = request.weight_max.min(allowance);
    let mut may_repeat = true;
    let (mut outcomes, charges) = loop {
        let leaders = leaders::of(broker, topic, cursor);
        let read = leaders::read(&leaders, &readers.budget, weight_max).await;
        // By the next page, retention could have overtaken the moved positions again.
        if !follow_log_starts(cursor, &read.0, skipped) || !std::mem::take(&mut may_repeat) {
            break read;
        }
    };
    let overtaken = overtaken(cursor, &outcomes, skipped.as_ref());
    let renderer = Renderer {
        session,
        decoder: Decoder::new(broker, &session.caller, request.notation),
        topic: &request.topic,
        formats: request.formats,
    };
    // Schemas and escapes can expand records far beyond their charge.
    let json_max = allowance.min(charges.iter().map(Charge::bytes).max().unwrap_or(0) / 2);
    let (mut json, mut weight, mut count) = (Vec::new(), 0, 0);
    let (mut obstacle, mut has_more, mut event_start) = (None, false, 0);
    'partitions: for (index, partition) in cursor.in_turn() {
        let Position { offset, epoch } = cursor.positions[index];
        let (records, next) = match outcomes.remove(&partition) {
            Some(Outcome::Records {
                records,
                next,
                is_behind,
            }) if !is_behind || next.offset > offset => {
                has_more |= is_behind;
                (records, next)
            }
            // Retention has advanced during the read.
            Some(Outcome::OutOfRange(start, _)) if epoch == BEGINNING && offset == start => {
                has_more = true;
                continue;
            }
            other => {
                let place = format_args!("offset {offset} of {}-{partition}", request.topic);
                match error_of(other).within(place) {
                    error if is_temporary(error.code) => obstacle = Some(error),
                    error if error.code == OUT_OF_RANGE => {
                        return Err(Error { overtaken, ..error });
                    }
                    error => return Err(error),
                }
                continue;
            }
        };
        for (record, epoch) in records {
            weight += record.weight;
            if count == 0 {
                cursor.turn = (index + 1) % cursor.positions.len();
            } else if weight > weight_max || json.len() > json_max {
                continue 'partitions;
            }
            let offset = record.offset + 1;
            let rendered = renderer.render(partition, record).await?;
            let is_full = json.len() - event_start + rendered.len() > EVENT_BYTES_MAX;
            if count > 0 && request.is_stream && is_full {
                json.extend(framing::boundary(cursor).bytes());
                event_start = json.len();
            } else if count > 0 {
                json.push(b',');
            }
            json.extend(rendered);
            cursor.positions[index] = Position { offset, epoch };
            count += 1;
            tokio::task::consume_budget().await;
        }
        cursor.positions[index] = next;
    }
    if let Some(error) = obstacle.filter(|_| count == 0 && !has_more) {
        return Err(error);
    }
    drop(charges);
    let mut charge = Charge::new(&readers.budget);
    if !charge.require(json.len()) {
        return Err(out_of_memory());
    }
    // Other readers may have used up the quota since the allowance.
    if let Some(quotas) = session.quotas.as_ref().filter(|_| count > 0) {
        let delay = quotas.try_send(json.len(), std::time::Instant::now());
        throttle(broker, quotas, delay)?;
    }
    readers.records.fetch_add(count, Relaxed);
    Ok(Page {
        records: json,
        charge,
        has_more,
    })
}

fn out_of_memory() -> Error {
    Error::new(
        code::UNAVAILABLE,
        "too many large records wait for HTTP consumers: retry",
    )
}

/// Why a partition has not advanced.
fn error_of(outcome: Option<Outcome>) -> Error {
    match outcome {
        Some(Outcome::OutOfRange(start, end)) => Error::new(
            OUT_OF_RANGE,
            format_args!(
                "the position is not in the log, which starts at {start} and ends at {end}"
            ),
        ),
        Some(Outcome::Truncated(end)) => Error::new(
            TRUNCATED,
            format_args!("a recovery has removed the records from offset {end} on"),
        ),
        Some(Outcome::TooLarge(weight)) if weight > REST_READ_RECORD_BYTES_MAX => Error::new(
            code::UNPROCESSABLE,
            format_args!("the next record expands to {weight} bytes: use a Kafka client"),
        ),
        Some(Outcome::TooLarge(_)) => out_of_memory(),
        Some(Outcome::Invalid(reason)) => {
            Error::new(code::UNPROCESSABLE, reason).within("the next batch is invalid")
        }
        Some(Outcome::Unavailable(reason)) => Error::new(code::UNAVAILABLE, reason),
        Some(Outcome::Records { .. }) => {
            Error::new(code::UNAVAILABLE, "the records are still loading: retry")
        }
        None => Error::new(code::UNAVAILABLE, "the leader is unreachable: retry"),
    }
}
