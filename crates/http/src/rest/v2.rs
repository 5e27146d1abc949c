//! `POST /topics/T` and `POST /topics/T/partitions/P`: records in one format, which the content
//! type names. An invalid record fails alone, unless the topic has conditional append.

use axum::response::Response;
use drave_metadata::state::acls::Operation;
use drave_metadata::state::topic_configs::Conditions;
use drave_partition::registry::TopicHandle;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::batcher::Written;
use super::error::{Error, Result, V2_JSON, code, respond_charged, to_json};
use super::outcome::Outcome;
use super::record::{Bounded, Format, Record, RequestHeaders, add_weight, decode_headers, integer};
use super::schemas::{Lookup, Selector, Strategy};
use super::session::{Session, media_type, read_json};
use crate::api_listener::{Exchange, reserve};
use crate::limits::REST_RECORD_OVERHEAD_BYTES;

/// A chunk of Fluent Bit has about 110,000 records if all its lines are empty.
const RECORDS_MAX: usize = 150_000;

/// Unknown fields are refused, because a misspelled `value` would write a tombstone.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with records")]
struct RequestBody<'a> {
    #[serde(borrow)]
    records: Bounded<&'a RawValue, RECORDS_MAX>,
    key_schema: Option<String>,
    key_schema_id: Option<&'a RawValue>,
    value_schema: Option<String>,
    value_schema_id: Option<&'a RawValue>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a key or a value")]
struct RequestRecord<'a> {
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    value: Option<&'a RawValue>,
    #[serde(default, deserialize_with = "integer")]
    partition: Option<i32>,
    headers: RequestHeaders,
}

struct Decoded {
    records: Vec<Result<Record>>,
    key_schema: Option<Selector>,
    value_schema: Option<Selector>,
}

#[derive(Serialize)]
struct ResponseBody {
    offsets: Vec<Offset>,
    key_schema_id: Option<u32>,
    value_schema_id: Option<u32>,
    #[serde(flatten)]
    failure: Option<Error>,
}

#[derive(Default, Serialize)]
struct Offset {
    partition: Option<i32>,
    offset: Option<i64>,
    error_code: Option<u32>,
    error: Option<String>,
}

impl From<Result<Written>> for Offset {
    fn from(result: Result<Written>) -> Offset {
        match result {
            Ok(written) => Offset {
                partition: Some(written.partition),
                offset: Some(written.offset),
                ..Offset::default()
            },
            Err(error) => Offset {
                error_code: Some(error.code),
                error: Some(error.message),
                ..Offset::default()
            },
        }
    }
}

/// The key or the value of records.
struct Part {
    name: &'static str,
    of: fn(&mut Record) -> &mut Option<Vec<u8>>,
    /// The error code for a missing schema.
    missing: u32,
}

const KEY: Part = Part {
    name: "key",
    of: |record| &mut record.key,
    missing: code::KEY_SCHEMA_MISSING,
};
const VALUE: Part = Part {
    name: "value",
    of: |record| &mut record.value,
    missing: code::VALUE_SCHEMA_MISSING,
};

/// `partition` applies to the records that name none.
pub(super) async fn produce(
    session: &Session,
    exchange: &mut Exchange,
    topic: &str,
    partition: Option<i32>,
) -> Result<Response> {
    let format = format_of(&media_type(&exchange.head.headers))?;
    session.admit_producer(topic).await?;
    let body = read_json(exchange).await?;
    let now_ms = session.rest.broker.partitions.now_ms();
    let handle = session.topic(Operation::Write, topic)?;
    let is_conditional = handle.settings.conditions == Conditions::Checked;
    let decoded = session.decode(body.len(), move || {
        decode(&body, format, &handle, partition, now_ms).map_err(|error| classify(error, &body))
    });
    let Decoded {
        mut records,
        key_schema,
        value_schema,
    } = decoded.await?;
    let mut charge = exchange.slot.empty_charge();
    let (mut key_schema_id, mut value_schema_id) = (None, None);
    if format.schema_type().is_some() {
        let to = (session, topic, format);
        reserve(&mut charge, weight(&records))?;
        key_schema_id = Box::pin(encode(to, KEY, key_schema, &mut records)).await?;
        reserve(&mut charge, weight(&records))?;
        value_schema_id = Box::pin(encode(to, VALUE, value_schema, &mut records)).await?;
    }
    let errors = || records.iter().filter_map(|it| it.as_ref().err());
    // A record can depend on the condition of another record.
    if is_conditional && let Some(error) = errors().next() {
        return Err(error.clone());
    }
    // The queues charge the records. The response must not be refused after they were written.
    let messages: usize = errors().map(|it| it.message.len()).sum();
    let overhead = records.len() * REST_RECORD_OVERHEAD_BYTES / 2;
    reserve(&mut charge, overhead + messages)?;
    let (valid, checks) = separate(records);
    let pending = session.submit(&exchange.slot, topic, valid, None);
    let mut pending = pending.await?.into_iter();
    let mut offsets = Vec::with_capacity(checks.len());
    let mut outcome = Outcome::default();
    for check in checks {
        let result = match check.map(|()| pending.next().expect("each valid record is queued")) {
            Ok(queued) => queued.result().await,
            Err(error) => Err(error),
        };
        outcome.add(&result);
        offsets.push(result.into());
    }
    let body = ResponseBody {
        offsets,
        key_schema_id,
        value_schema_id,
        failure: outcome.failure(),
    };
    let mut response = respond_charged(V2_JSON, to_json(&body), charge);
    if let Some(failure) = body.failure {
        failure.set_status(&mut response);
    }
    Ok(response)
}

/// Returns the valid records, and for each record of the request whether it is among them.
fn separate(records: Vec<Result<Record>>) -> (Vec<Record>, Vec<Result<()>>) {
    let mut valid = Vec::with_capacity(records.len());
    let mut checks = Vec::with_capacity(records.len());
    for record in records {
        checks.push(record.map(|it| valid.push(it)));
    }
    (valid, checks)
}

/// The memory of decoded records, and of the errors of the invalid ones.
fn weight(records: &[Result<Record>]) -> usize {
    let weights = records.iter().map(|record| match record {
        Ok(record) => record.weight(),
        Err(error) => size_of_val(record) + error.message.len(),
    });
    weights.sum()
}

/// A type without a format is refused: a string could be meant as JSON, as text or as base64.
fn format_of(media_type: &str) -> Result<Format> {
    let name = media_type.strip_prefix("application/vnd.kafka.");
    match name.and_then(|it| it.strip_suffix(".v2+json")) {
        Some("json") => Ok(Format::Json),
        Some("binary") => Ok(Format::Binary),
        Some("string") => Ok(Format::String),
        Some("avro") => Ok(Format::Avro),
        Some("protobuf") => Ok(Format::Protobuf),
        Some("jsonschema") => Ok(Format::JsonSchema),
        _ => Err(Error::new(
            code::UNSUPPORTED_MEDIA_TYPE,
            "set Content-Type to application/vnd.kafka.FORMAT.v2+json, where FORMAT is json, \
             binary, string, avro, protobuf or jsonschema",
        )),
    }
}

fn decode(
    body: &[u8],
    format: Format,
    topic: &TopicHandle,
    partition: Option<i32>,
    now_ms: i64,
) -> Result<Decoded> {
    let body: RequestBody<'_> = serde_json::from_slice(body)?;
    if body.records.0.is_empty() {
        let message = format_args!("a request must have 1 to {RECORDS_MAX} records");
        return Err(Error::new(code::UNPROCESSABLE, message));
    }
    let mut weight = 0;
    let mut records = Vec::with_capacity(body.records.0.len());
    for (index, json) in body.records.0.into_iter().enumerate() {
        let record = decode_record(json, format, topic, partition, now_ms);
        if let Ok(record) = &record {
            add_weight(&mut weight, record)?;
        }
        records.push(record.map_err(|error| error.within(format_args!("records[{index}]"))));
    }
    Ok(Decoded {
        records,
        key_schema: selector(format, body.key_schema_id, body.key_schema)?,
        value_schema: selector(format, body.value_schema_id, body.value_schema)?,
    })
}

fn decode_record(
    json: &RawValue,
    format: Format,
    topic: &TopicHandle,
    partition: Option<i32>,
    now_ms: i64,
) -> Result<Record> {
    // serde would also read a struct from an array.
    if !json.get().starts_with('{') {
        return Err(Error::new(code::BAD_REQUEST, "expected an object"));
    }
    let record: RequestRecord<'_> = serde_json::from_str(json.get())?;
    let record = Record {
        partition: record.partition.or(partition),
        timestamp_ms: now_ms,
        key: format.decode(record.key).map_err(|it| it.within("key"))?,
        value: format
            .decode(record.value)
            .map_err(|it| it.within("value"))?,
        headers: decode_headers(record.headers)?,
    };
    record.check_partition(topic)?;
    Ok(record)
}

/// As in Confluent's proxy, a body is a bad request unless its records are a list of objects.
fn classify(error: Error, body: &[u8]) -> Error {
    #[derive(Deserialize)]
    struct Object {}
    #[derive(Deserialize)]
    struct Outline {
        #[serde(rename = "records")]
        _records: Option<Vec<Object>>,
    }
    match serde_json::from_slice::<Outline>(body) {
        Ok(_) => error,
        Err(_) => Error::new(code::BAD_REQUEST, error.message),
    }
}

fn selector(
    format: Format,
    id: Option<&RawValue>,
    text: Option<String>,
) -> Result<Option<Selector>> {
    let invalid = |message| Error::new(code::UNPROCESSABLE, message);
    match (format.schema_type(), id, text) {
        (_, None, None) => Ok(None),
        (None, ..) => Err(invalid(
            "a schema needs the content type for Avro, Protobuf or JSON Schema",
        )),
        (_, Some(_), Some(_)) => Err(invalid("give either a schema or its id, not both")),
        (Some(kind), None, Some(text)) => Ok(Some(Selector::Text(kind, text))),
        // Clients also send the id as a string.
        (_, Some(id), None) => match id.get().trim_matches('"').parse() {
            Ok(id) => Ok(Some(Selector::Id(id))),
            Err(_) => Err(invalid("a schema id must be a positive integer")),
        },
    }
}

/// Encodes one part of all records, or replaces a record with its error. Returns the schema id.
async fn encode(
    (session, topic, format): (&Session, &str, Format),
    part: Part,
    selector: Option<Selector>,
    records: &mut [Result<Record>],
) -> Result<Option<u32>> {
    let Part { name, of, missing } = part;
    let present = records.iter_mut().enumerate();
    let present = present.filter_map(|(index, it)| Some((index, of(it.as_mut().ok()?).take()?)));
    let (indexes, texts): (Vec<usize>, Vec<_>) = present.unzip();
    let Some(selector) = selector else {
        let message = format!("records with a {name} need {name}_schema or {name}_schema_id");
        for index in indexes {
            records[index] = Err(Error::new(missing, &message));
        }
        return Ok(None);
    };
    let lookup = Lookup {
        topic,
        part: name,
        subject: None,
        strategy: Strategy::Topic,
        selector,
    };
    let schemas = &session.rest.schemas;
    let schema = schemas.find(&session.caller, lookup).await?;
    if Format::of_schema(schema.kind) != format {
        let (id, kind) = (schema.id, schema.kind.name());
        let message = format_args!("schema {id} has type {kind}, unlike the content type");
        return Err(Error::new(code::INVALID_SCHEMA, message));
    }
    let results = schemas.encode(&schema, texts, session.meter()).await?;
    for (index, result) in indexes.into_iter().zip(results) {
        match (result, &mut records[index]) {
            (Ok(bytes), Ok(record)) => *of(record) = Some(bytes),
            (Ok(_), Err(_)) => unreachable!("only valid records are encoded"),
            (Err(error), record) => {
                *record = Err(error.within(format_args!("records[{index}].{name}")));
            }
        }
    }
    Ok(Some(schema.id))
}
