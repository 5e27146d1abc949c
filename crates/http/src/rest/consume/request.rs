//! The parameters of a read, and the cursor at which it starts.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::Query;
use axum::http::HeaderMap;
use axum::http::header::ACCEPT;
use axum::http::request::Parts;
use drave_admin::inspect::start_position::StartPosition;
use drave_base::units::Unit;
use drave_broker::rest_reads::Position;
use drave_client::{EARLIEST, LATEST, list_readable_offsets};
use drave_metadata::state::acls::Operation;
use drave_schema::Notation;
use serde::Deserialize;

use super::cursor::{Cursor, beginning};
use super::render::Format;
use crate::limits::{REST_PAGE_BYTES_MAX, REST_READ_PARTITIONS_MAX};
use crate::rest::error::{Error, Result, code};
use crate::rest::session::Session;

pub(super) const EVENT_STREAM: &str = "text/event-stream";
pub(super) const BINARY_V2: &str = "application/vnd.kafka.binary.v2+json";
/// Below the timeout of common proxies, which is 60 s.
const WAIT_MAX: Duration = Duration::from_secs(50);

/// Unknown parameters are refused, because a misspelled `cursor` would repeat records.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Parameters {
    cursor: Option<String>,
    /// event-source-polyfill sends this instead of the header.
    #[serde(rename = "lastEventId")]
    last_event_id: Option<String>,
    #[serde(alias = "offset")]
    from: Option<String>,
    partition: Option<i32>,
    #[serde(alias = "timeout")]
    wait: Option<String>,
    max_bytes: Option<usize>,
    format: Option<Format>,
    key_format: Option<Format>,
    notation: Option<String>,
}

pub(super) struct Request {
    pub topic: String,
    pub is_stream: bool,
    pub wait: Duration,
    pub weight_max: usize,
    /// Of the key and of the value.
    pub formats: [Format; 2],
    pub notation: Notation,
}

pub(super) fn accepts(headers: &HeaderMap, media_type: &str) -> bool {
    let values = headers.get_all(ACCEPT).into_iter();
    let mut types = values.flat_map(|it| it.to_str().unwrap_or_default().split([',', ';']));
    types.any(|it| it.trim().eq_ignore_ascii_case(media_type))
}

fn invalid(message: impl std::fmt::Display) -> Error {
    Error::new(code::BAD_REQUEST, message)
}

/// `partition` is that of the path.
pub(super) async fn parse(
    session: &Session,
    head: &Parts,
    (topic, partition): (&str, Option<i32>),
) -> Result<(Request, Cursor)> {
    let Query(given) =
        Query::<Parameters>::try_from_uri(&head.uri).map_err(|it| invalid(it.body_text()))?;
    let wait = given.wait.as_deref().unwrap_or("0");
    let wait_ms = (wait.parse().ok()).or_else(|| Unit::MILLISECOND.convert(wait));
    let wait_ms = wait_ms.ok_or_else(|| invalid("wait: expected a duration such as 30s"))?;
    let accepted = accepts(&head.headers, BINARY_V2).then_some(Format::Binary);
    let format = given.format.or(accepted).unwrap_or(Format::Json);
    let request = Request {
        topic: topic.to_owned(),
        is_stream: accepts(&head.headers, EVENT_STREAM),
        wait: Duration::from_millis(wait_ms).min(WAIT_MAX),
        weight_max: REST_PAGE_BYTES_MAX.min(given.max_bytes.unwrap_or(usize::MAX)),
        formats: [given.key_format.unwrap_or(format), format],
        notation: match given.notation.as_deref() {
            None | Some("standard") => Notation::Standard,
            Some("plain") => Notation::Plain,
            Some(_) => return Err(invalid("notation: expected standard or plain")),
        },
    };
    let partition = partition.or(given.partition);
    // An EventSource reconnects to its first URL.
    let header = head.headers.get("last-event-id");
    let header = header.map(|it| it.to_str().unwrap_or("invalid"));
    let mut ids = header.into_iter().chain(given.last_event_id.as_deref());
    let resumed = ids.find(|it| !it.is_empty());
    let cursor = match resumed.or(given.cursor.as_deref()) {
        Some(text) => Cursor::parse(text)
            .ok_or_else(|| invalid("invalid cursor: pass the one from the previous response"))?,
        None => start(session, topic, partition, given.from.as_deref()).await?,
    };
    if partition.is_some() && partition != cursor.partition {
        return Err(invalid("the cursor is not that of the requested partition"));
    }
    Ok((request, cursor))
}

async fn start(
    session: &Session,
    name: &str,
    partition: Option<i32>,
    from: Option<&str>,
) -> Result<Cursor> {
    let text = from.unwrap_or("beginning");
    // In a query, the unescaped plus sign of a time zone stands for a space.
    let from = text
        .parse::<StartPosition>()
        .or_else(|_| text.replace(' ', "+").parse::<StartPosition>());
    let mut from = from.map_err(|error| invalid(error).within("from"))?;
    let topic = session.topic(Operation::Read, name)?;
    let partitions = match partition {
        Some(it) if topic.partition(it).is_none() => {
            return Err(Error::partition_not_found(name, it));
        }
        Some(it) => vec![it],
        None if topic.partitions.len() > REST_READ_PARTITIONS_MAX => {
            return Err(invalid(
                "the topic has too many partitions for one cursor: set partition",
            ));
        }
        None => Vec::from_iter(0..topic.partitions.len() as i32),
    };
    let list = |time| list_readable_offsets(&session.rest.cluster, name, &partitions, time);
    let unavailable = |error| Error::new(code::UNAVAILABLE, error);
    // Only the log end offsets tell a timestamp from a very large offset.
    if from.interpret(&BTreeMap::new()) != from {
        from = from.interpret(&Box::pin(list(LATEST)).await.map_err(unavailable)?);
    }
    let positions = if let StartPosition::Offset(offset) = from {
        // An offset outside of the log is an error, so it must not be clamped.
        vec![Position { offset, epoch: -1 }; partitions.len()]
    } else {
        let offsets = Box::pin(from.resolve(list)).await.map_err(unavailable)?;
        let starts = match from {
            StartPosition::Beginning => offsets.clone(),
            StartPosition::End => BTreeMap::new(),
            _ => Box::pin(list(EARLIEST)).await.map_err(unavailable)?,
        };
        let position = |(partition, offset)| match starts.get(&partition) {
            Some(start) if offset <= *start => beginning(offset),
            _ => Position { offset, epoch: -1 },
        };
        offsets.into_iter().map(position).collect()
    };
    if positions.len() != partitions.len() {
        return Err(Error::new(
            code::UNAVAILABLE,
            "the topic is changing: retry",
        ));
    }
    Ok(Cursor {
        topic: topic.topic.id,
        partition,
        turn: 0,
        positions,
    })
}
