//! `POST /v3/clusters/C/topics/T/records` and `records:batch`: records that each name their formats
//! and schemas, and each get a report.
//!
//! A stream can last for days, so each of its records is authenticated, authorized and throttled
//! like a request.

use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use chrono::{DateTime, SecondsFormat};
use drave_base::limits::{
    API_SMALL_BODY_BYTES_MAX, REST_RECORD_OVERHEAD_BYTES, REST_REQUEST_BYTES_MAX,
    REST_REQUEST_RECORDS_MAX, REST_STREAM_BYTES_MAX, REST_STREAM_RECORDS_MAX,
};
use drave_metadata::state::acls::Operation;
use futures_util::StreamExt;
use futures_util::stream::unfold;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::batcher::Pending;
use super::error::{Error, JSON, Result, code, respond, respond_charged, to_json};
use super::json_text::Splitter;
use super::record::{Bounded, Format, Record, RequestHeaders, add_weight, decode_headers};
use super::schemas::{Lookup, Selector, Strategy};
use super::session::{Rest, Session, media_type};
use crate::api_listener::{BodyError, Charge, Exchange, Slot, discard, next_chunk, reserve};
use crate::http_server::connection::Client;

/// The maximum length of the id of an entry in a batch.
const ID_LENGTH_MAX: usize = 80;
/// How long a stream relies on the verification of a token, which is expensive.
const PROVEN_FOR: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a key or a value")]
struct RequestRecord {
    /// Identifies an entry of a batch.
    #[serde(rename = "id")]
    _id: Option<serde::de::IgnoredAny>,
    partition_id: Option<i32>,
    headers: RequestHeaders,
    key: Option<RequestData>,
    value: Option<RequestData>,
    timestamp: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with type and data")]
struct RequestData {
    r#type: Option<Format>,
    subject: Option<String>,
    subject_name_strategy: Option<Strategy>,
    schema_id: Option<u32>,
    schema_version: Option<i32>,
    schema: Option<String>,
    data: Option<Box<RawValue>>,
}

/// Describes a written key or value.
#[derive(Serialize)]
struct DataReport {
    r#type: Format,
    #[serde(flatten)]
    schema: Option<SchemaReport>,
    size: usize,
}

#[derive(Serialize)]
struct SchemaReport {
    subject: String,
    schema_id: u32,
    schema_version: i32,
}

#[derive(Serialize)]
struct Report<'a> {
    error_code: u32,
    cluster_id: &'a str,
    topic_name: &'a str,
    partition_id: i32,
    offset: i64,
    timestamp: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<DataReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<DataReport>,
}

/// A record that is ready to be queued, or the future result of a queued record.
struct Entry<T> {
    record: T,
    key: Option<DataReport>,
    value: Option<DataReport>,
}

type Submitted = Entry<Pending>;

impl<T> Entry<T> {
    /// Separates the record from the descriptions of its key and value.
    fn split(self) -> (T, Entry<()>) {
        let Entry { record, key, value } = self;
        (
            record,
            Entry {
                record: (),
                key,
                value,
            },
        )
    }

    fn with<U>(self, record: U) -> Entry<U> {
        let Entry { key, value, .. } = self;
        Entry { record, key, value }
    }
}

/// A key or value whose schema is not looked up yet.
struct Data {
    bytes: Option<Vec<u8>>,
    format: Option<Format>,
    subject: Option<String>,
    strategy: Strategy,
    /// `None` for a format without a schema.
    selector: Option<Selector>,
}

impl RequestData {
    fn decode(self) -> Result<Data> {
        let invalid = |message| Err(Error::new(code::UNPROCESSABLE, message));
        let has_subject = self.subject.is_some() || self.subject_name_strategy.is_some();
        let kind = self.r#type.map(Format::schema_type);
        let selector = match (kind, self.schema_id, self.schema_version, self.schema) {
            (Some(None), None, None, None) if !has_subject => None,
            (Some(None), ..) => return invalid("this type has neither a schema nor a subject"),
            (Some(Some(kind)), None, None, Some(text)) => Some(Selector::Text(kind, text)),
            (_, Some(id), None, None) => Some(Selector::Id(id)),
            (_, None, version, None) => Some(Selector::Version(version)),
            (None, None, None, Some(_)) => return invalid("a schema needs a type"),
            _ => return invalid("give only one of schema, schema_id and schema_version"),
        };
        Ok(Data {
            // All formats with a schema are decoded alike.
            bytes: (self.r#type.unwrap_or(Format::Avro)).decode(self.data.as_deref())?,
            format: self.r#type,
            subject: self.subject,
            strategy: self.subject_name_strategy.unwrap_or_default(),
            selector,
        })
    }
}

/// Returns the record without its key and value, and then those.
fn decode(json: &[u8], now_ms: i64) -> Result<(Record, Option<Data>, Option<Data>)> {
    let request: RequestRecord = serde_json::from_slice(json)?;
    let parse = |text: String| {
        let time = DateTime::parse_from_rfc3339(&text).map(|it| it.timestamp_millis());
        let message = "timestamp must be a time after 1970 such as 2026-01-31T12:00:00Z";
        (time.ok().filter(|it| *it >= 0)).ok_or_else(|| Error::new(code::BAD_REQUEST, message))
    };
    let record = Record {
        partition: request.partition_id,
        timestamp_ms: request.timestamp.map_or(Ok(now_ms), parse)?,
        key: None,
        value: None,
        headers: decode_headers(request.headers)?,
    };
    let data = |data: Option<RequestData>, part: &str| {
        (data.map(RequestData::decode).transpose()).map_err(|error| error.within(part))
    };
    Ok((
        record,
        data(request.key, "key")?,
        data(request.value, "value")?,
    ))
}

/// Stores the encoded key or value in `target`.
async fn encode(
    (session, topic): (&Session, &str),
    (part, data): (&'static str, Option<Data>),
    target: &mut Option<Vec<u8>>,
) -> Result<Option<DataReport>> {
    let Some(data) = data else {
        return Ok(None);
    };
    let (mut format, mut schema) = (data.format, None);
    *target = data.bytes;
    // A null needs no schema, unless the request names one.
    let is_needed = |it: &Selector| target.is_some() || !matches!(it, Selector::Version(None));
    if let Some(selector) = data.selector.filter(is_needed) {
        let lookup = Lookup {
            topic,
            part,
            subject: data.subject,
            strategy: data.strategy,
            selector,
        };
        let schemas = &session.rest.schemas;
        let found = schemas.find(&session.caller, lookup).await?;
        let actual = Format::of_schema(found.kind);
        if *format.get_or_insert(actual) != actual {
            let (id, kind) = (found.id, found.kind.name());
            let message = format_args!("{part}: schema {id} has type {kind}");
            return Err(Error::new(code::INVALID_SCHEMA, message));
        }
        let texts = target.iter_mut().collect();
        schemas
            .encode(&found, texts, |_| part.to_owned(), session.meter())
            .await?;
        schema = Some(SchemaReport {
            subject: found.subject.clone(),
            schema_id: found.id,
            schema_version: found.version,
        });
    }
    Ok(format.map(|format| DataReport {
        r#type: format,
        schema,
        size: target.as_ref().map_or(0, Vec::len),
    }))
}

/// Decodes a record, and encodes it with its schemas.
async fn prepare(
    session: &Session,
    slot: &Slot,
    topic: &str,
    json: Bytes,
) -> Result<Entry<Record>> {
    // Small records would otherwise never yield the thread.
    tokio::task::coop::consume_budget().await;
    let now_ms = session.rest.broker.partitions.now_ms();
    let bytes = json.len();
    let decoded = session.decode(bytes, move || decode(&json, now_ms));
    let (mut record, key, value) = decoded.await?;
    let mut charge = slot.empty_charge();
    reserve(&mut charge, bytes + record.weight())?;
    let key = encode((session, topic), ("key", key), &mut record.key).await?;
    reserve(&mut charge, bytes + record.weight())?;
    let value = encode((session, topic), ("value", value), &mut record.value).await?;
    Ok(Entry { record, key, value })
}

/// Queues records as one request: if the topic refuses one, it refuses those in the same batch.
fn submit_all(
    session: &Session,
    topic: &str,
    entries: Vec<Entry<Record>>,
) -> Result<Vec<Submitted>> {
    let (records, entries): (Vec<_>, Vec<_>) = entries.into_iter().map(Entry::split).unzip();
    let queued = entries.into_iter().zip(session.submit(topic, records)?);
    Ok(queued.map(|(entry, pending)| entry.with(pending)).collect())
}

fn submit(session: &Session, topic: &str, entry: Result<Entry<Record>>) -> Result<Submitted> {
    Ok(submit_all(session, topic, vec![entry?])?.remove(0))
}

async fn report<'a>(
    submitted: Result<Submitted>,
    cluster_id: &'a str,
    topic_name: &'a str,
) -> Result<Report<'a>> {
    let submitted = submitted?;
    let written = submitted.record.result().await?;
    let time = DateTime::from_timestamp_millis(written.timestamp_ms).unwrap_or_default();
    Ok(Report {
        error_code: StatusCode::OK.as_u16().into(),
        cluster_id,
        topic_name,
        partition_id: written.partition,
        offset: written.offset,
        timestamp: time.to_rfc3339_opts(SecondsFormat::Millis, true),
        key: submitted.key,
        value: submitted.value,
    })
}

/// The checks of both routes before the body is read.
async fn admit(session: &Session, headers: &HeaderMap, topic: &str) -> Result<()> {
    if media_type(headers) != JSON {
        let message = "set Content-Type to application/json";
        return Err(Error::new(code::UNSUPPORTED_MEDIA_TYPE, message));
    }
    session.topic(Operation::Write, topic)?;
    session.throttle().await
}

/// Returns the id and the JSON of each entry of a batch.
fn entries(body: &Bytes) -> Result<Vec<(String, Bytes)>> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields, expecting = "an object with entries")]
    struct Batch<'a> {
        #[serde(borrow)]
        entries: Bounded<&'a RawValue, REST_REQUEST_RECORDS_MAX>,
    }
    #[derive(Deserialize)]
    struct Named {
        id: String,
    }
    let Batch {
        entries: Bounded(entries),
    } = serde_json::from_slice(body)?;
    if entries.is_empty() {
        let message = format_args!("a batch must have 1 to {REST_REQUEST_RECORDS_MAX} entries");
        return Err(Error::new(code::INVALID_BATCH, message));
    }
    let mut ids = HashSet::new();
    let entry = |json: &RawValue| match serde_json::from_str(json.get()) {
        Ok(Named { id }) if (1..=ID_LENGTH_MAX).contains(&id.len()) && ids.insert(id.clone()) => {
            Ok((id, body.slice_ref(json.get().as_bytes())))
        }
        _ => Err(Error::new(
            code::INVALID_BATCH,
            format_args!("each entry needs its own id, a string of 1 to {ID_LENGTH_MAX} bytes"),
        )),
    };
    entries.into_iter().map(entry).collect()
}

pub(super) async fn batch(
    session: &Session,
    exchange: &mut Exchange,
    cluster: &str,
    topic: &str,
) -> Result<Response> {
    #[derive(Serialize)]
    struct WithId<T> {
        id: String,
        #[serde(flatten)]
        result: T,
    }
    #[derive(Default, Serialize)]
    struct Results<'a> {
        successes: Vec<WithId<Report<'a>>>,
        failures: Vec<WithId<Error>>,
    }
    admit(session, &exchange.head.headers, topic).await?;
    let body = exchange.read_body(REST_REQUEST_BYTES_MAX).await?;
    let entries = session.decode(body.len(), move || entries(&body)).await?;
    let count = entries.len();
    let (mut ids, mut prepared) = (Vec::with_capacity(count), Vec::with_capacity(count));
    let (mut charge, mut weight) = (exchange.slot.empty_charge(), 0);
    for (id, json) in entries {
        let entry = Box::pin(prepare(session, &exchange.slot, topic, json)).await;
        if let Ok(entry) = &entry {
            add_weight(&mut weight, &entry.record)?;
            reserve(&mut charge, weight)?;
        }
        ids.push(id);
        prepared.push(entry);
    }
    // The queues charge the records. The response must not be refused after they were written.
    reserve(&mut charge, count * 2 * REST_RECORD_OVERHEAD_BYTES)?;
    exchange.slot.begin_wait();
    let handle = session.topic(Operation::Write, topic)?;
    let submitted: Vec<Result<Submitted>> = if handle.settings.has_conditional_append {
        // An entry can depend on the condition of another entry.
        let entries = prepared.into_iter().collect::<Result<_>>()?;
        submit_all(session, topic, entries)?
            .into_iter()
            .map(Ok)
            .collect()
    } else {
        prepared
            .into_iter()
            .map(|it| submit(session, topic, it))
            .collect()
    };
    let mut results = Results::default();
    for (id, submitted) in ids.into_iter().zip(submitted) {
        match report(submitted, cluster, topic).await {
            Ok(result) => results.successes.push(WithId { id, result }),
            Err(result) => results.failures.push(WithId { id, result }),
        }
    }
    let mut response = respond_charged(JSON, to_json(&results), charge);
    *response.status_mut() = StatusCode::MULTI_STATUS;
    Ok(response)
}

/// Reads and queues the records of a stream.
struct Source {
    rest: Arc<Rest>,
    slot: Arc<Slot>,
    client: Client,
    headers: HeaderMap,
    topic: String,
    body: Body,
    splitter: Splitter,
    /// The memory of a large record in `splitter`, and its size.
    charge: Option<(Charge, usize)>,
    /// One permit for each byte that may still be queued.
    window: Arc<Semaphore>,
    /// The session of a token or a certificate, and when it was opened.
    proven: Option<(Session, Instant)>,
}

/// A record of a stream, or an error. The permit is its part of [`Source::window`].
type Item = (Result<Submitted>, Option<OwnedSemaphorePermit>);

impl Source {
    /// Returns the next record's JSON, or `None` at the end of the body.
    async fn read(&mut self) -> Result<Option<Bytes>> {
        loop {
            let object = self.splitter.next_object()?;
            let bytes = object.as_ref().map_or(self.splitter.buffered(), Bytes::len);
            if bytes > REST_REQUEST_BYTES_MAX {
                return Err(BodyError::TooLarge(REST_REQUEST_BYTES_MAX).into());
            }
            if let Some(object) = object {
                self.slot.touch();
                let Some((charge, _)) = self.charge.take() else {
                    return Ok(Some(object));
                };
                self.splitter.shrink();
                return Ok(Some(charge.attach(object)));
            }
            if bytes > (self.charge.as_ref()).map_or(API_SMALL_BODY_BYTES_MAX, |it| it.1) {
                // The buffer grows by doubling.
                self.charge = None;
                let charge = self.slot.charge(2 * bytes).ok_or(BodyError::OutOfMemory)?;
                self.charge = Some((charge, 2 * bytes));
            }
            match next_chunk(&mut self.body).await? {
                Some(chunk) => self.splitter.push(&chunk),
                None if bytes == 0 => return Ok(None),
                None => return Err(BodyError::Incomplete.into()),
            }
        }
    }

    async fn session(&mut self) -> Result<(Session, Instant)> {
        if let Some(proven) = self.proven.take().filter(|it| it.1.elapsed() < PROVEN_FOR) {
            return Ok(proven);
        }
        match Session::open(self.rest.clone(), &self.headers, &self.client).await {
            Ok(session) => Ok((session, Instant::now())),
            Err(refusal) if refusal.status().is_server_error() => {
                let message = "the broker cannot authenticate the stream now";
                Err(Error::new(code::UNAVAILABLE, message))
            }
            Err(refusal) => {
                let message = "the credentials of the stream are no longer valid";
                Err(Error::new(refusal.status().as_u16().into(), message))
            }
        }
    }

    /// Waits for the stream's turn, and queues a record. An error ends the stream.
    async fn queue(&mut self, json: Bytes) -> Result<Item> {
        let permits = json.len().min(REST_STREAM_BYTES_MAX) as u32;
        let permit = self.window.clone().acquire_many_owned(permits).await.ok();
        let (session, opened_at) = loop {
            let (session, opened_at) = self.session().await?;
            if session.throttle().await.is_ok() {
                break (session, opened_at);
            }
            self.slot.touch();
        };
        let entry = session
            .metered(prepare(&session, &self.slot, &self.topic, json))
            .await;
        let submitted = submit(&session, &self.topic, entry);
        if session.caller.is_known && session.caller.basis.is_none() {
            self.proven = Some((session, opened_at));
        }
        Ok((submitted, permit))
    }

    /// `json` is the next record if it is read already. Returns no source after the last item.
    async fn next(mut self, json: Option<Bytes>) -> Option<(Item, Option<Source>)> {
        let json = match json {
            Some(json) => Ok(json),
            None => self.read().await.transpose()?,
        };
        let queued = match json {
            Ok(json) => self.queue(json).await,
            Err(error) => Err(error),
        };
        Some(match queued {
            Ok(item) => (item, Some(self)),
            Err(error) => {
                discard(self.body);
                ((Err(error), None), None)
            }
        })
    }
}

pub(super) async fn stream(
    session: &Session,
    exchange: &mut Exchange,
    cluster: String,
    topic: &str,
) -> Result<Response> {
    admit(session, &exchange.head.headers, topic).await?;
    let mut source = Source {
        rest: session.rest.clone(),
        slot: exchange.slot.clone(),
        client: exchange.client.clone(),
        headers: exchange.head.headers.clone(),
        topic: topic.to_owned(),
        body: std::mem::take(&mut exchange.body),
        splitter: Splitter::default(),
        charge: None,
        proven: None,
        window: Arc::new(Semaphore::new(REST_STREAM_BYTES_MAX)),
    };
    // A client that expects `100 Continue` gets it only if the body is read before the response.
    let empty = || Error::new(code::UNPROCESSABLE, "the request has no record");
    let first = match source.read().await.and_then(|it| it.ok_or_else(empty)) {
        Ok(first) => first,
        Err(error) => {
            exchange.body = source.body;
            return Err(error);
        }
    };
    let items = unfold((Some(source), Some(first)), |(source, json)| async move {
        let (item, source) = source?.next(json).await?;
        Some((item, (source, None)))
    });
    let names = Arc::new((cluster, topic.to_owned()));
    let lines = items.map(move |(submitted, permit): Item| {
        let names = names.clone();
        async move {
            let mut line = match report(submitted, &names.0, &names.1).await {
                Ok(report) => to_json(&report),
                Err(error) => to_json(&error),
            };
            drop(permit);
            line.extend_from_slice(b"\r\n");
            Ok::<_, Infallible>(line)
        }
    });
    let lines = lines.buffered(REST_STREAM_RECORDS_MAX);
    Ok(respond(JSON, Body::from_stream(lines)))
}
