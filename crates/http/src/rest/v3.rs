//! The records of v3, which each name their formats and schemas, and each get a report; and
//! `POST /v3/clusters/C/topics/T/records:batch`.

use std::collections::HashSet;

use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use chrono::{DateTime, SecondsFormat};
use drave_metadata::state::acls::Operation;
use drave_metadata::state::topic_configs::Conditions;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::batcher::Pending;
use super::error::{Error, JSON, Result, code, respond_charged, to_json};
use super::outcome::Outcome;
use super::record::{Bounded, Format, Record, RequestHeaders, add_weight, decode_headers, integer};
use super::schemas::{Lookup, Selector, Strategy};
use super::session::{Session, media_type, read_json};
use crate::api_listener::{Exchange, Slot, reserve};
use crate::limits::{REST_RECORD_OVERHEAD_BYTES, REST_REQUEST_RECORDS_MAX};

/// The maximum length of the id of an entry in a batch.
const ID_LENGTH_MAX: usize = 80;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a key or a value")]
struct RequestRecord {
    /// Identifies an entry of a batch.
    #[serde(rename = "id")]
    _id: Option<serde::de::IgnoredAny>,
    #[serde(default, deserialize_with = "integer")]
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
    #[serde(default, deserialize_with = "integer")]
    schema_id: Option<u32>,
    #[serde(default, deserialize_with = "integer")]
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
pub(super) struct Report<'a> {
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
pub(super) struct Entry<T> {
    record: T,
    key: Option<DataReport>,
    value: Option<DataReport>,
}

pub(super) type Submitted = Entry<Pending>;

impl<T> Entry<T> {
    /// Separates the record from the descriptions of its key and value.
    pub(super) fn split(self) -> (T, Entry<()>) {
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

    pub(super) fn with<U>(self, record: U) -> Entry<U> {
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
        let texts = Vec::from_iter(target.take());
        let encoded = schemas.encode(&found, texts, session.meter()).await?.pop();
        *target = encoded.transpose().map_err(|error| error.within(part))?;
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
pub(super) async fn prepare(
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

pub(super) async fn report<'a>(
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
pub(super) async fn admit(session: &Session, headers: &HeaderMap, topic: &str) -> Result<()> {
    if media_type(headers) != JSON {
        let message = "set Content-Type to application/json";
        return Err(Error::new(code::UNSUPPORTED_MEDIA_TYPE, message));
    }
    session.admit_producer(topic).await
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
        #[serde(flatten)]
        failure: Option<Error>,
    }
    admit(session, &exchange.head.headers, topic).await?;
    let body = read_json(exchange).await?;
    let entries = session.decode(body.len(), move || entries(&body)).await?;
    let count = entries.len();
    let (mut records, mut prepared) = (Vec::with_capacity(count), Vec::with_capacity(count));
    let (mut charge, mut weight) = (exchange.slot.empty_charge(), 0);
    let handle = session.topic(Operation::Write, topic)?;
    // An entry can depend on the condition of another entry.
    let is_conditional = handle.settings.conditions == Conditions::Checked;
    for (id, json) in entries {
        let entry = Box::pin(prepare(session, &exchange.slot, topic, json)).await;
        let entry = entry.and_then(|entry| {
            entry.record.check_partition(&handle)?;
            Ok(entry.split())
        });
        match entry {
            Ok((record, entry)) => {
                add_weight(&mut weight, &record)?;
                records.push(record);
                reserve(
                    &mut charge,
                    weight + records.len() * REST_RECORD_OVERHEAD_BYTES,
                )?;
                prepared.push((id, Ok(entry)));
            }
            Err(error) if is_conditional || error.is_retriable() => return Err(error),
            Err(error) => prepared.push((id, Err(error))),
        }
    }
    // The queues charge the records. The response must not be refused after they were written.
    reserve(&mut charge, count * 2 * REST_RECORD_OVERHEAD_BYTES)?;
    let pending = session.submit(&exchange.slot, topic, records, None);
    let mut pending = pending.await?.into_iter();
    let (mut results, mut outcome) = (Results::default(), Outcome::default());
    for (id, entry) in prepared {
        let submitted = entry.map(|it| it.with(pending.next().expect("each record is queued")));
        let result = report(submitted, cluster, topic).await;
        outcome.add(&result);
        match result {
            Ok(result) => results.successes.push(WithId { id, result }),
            Err(result) => results.failures.push(WithId { id, result }),
        }
    }
    results.failure = outcome.failure();
    let mut response = respond_charged(JSON, to_json(&results), charge);
    match results.failure {
        Some(failure) => failure.set_status(&mut response),
        None => *response.status_mut() = StatusCode::MULTI_STATUS,
    }
    Ok(response)
}
