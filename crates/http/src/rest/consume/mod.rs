//! HTTP consume: `GET /topics/T/records`, and Redpanda's `GET /topics/T/partitions/P/records`.
//!
//! Brokers keep no state for a consumer. The client passes a `cursor`, and the broker's `reader`
//! fetches the next page from the `leaders`. A response is one page, or a stream of `events`.

mod budget;
mod cursor;
mod events;
mod framing;
mod leaders;
mod reader;
mod render;
mod request;
pub(super) mod shared;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, ORIGIN};
use axum::http::{HeaderValue, Method};
use axum::response::Response;
use drave_config::listeners::consume_origins;

use self::leaders::Waits;
use self::reader::{Reader, is_temporary};
use self::render::Format;
use self::request::{BINARY_V2, EVENT_STREAM, accepts};
use super::error::{Error, JSON, Result, code, respond};
use super::session::{Rest, Session};
use crate::api_listener::Exchange;

const JSON_V2: &str = "application/vnd.kafka.json.v2+json";
const HEADERS: &[(&str, &str)] = &[
    ("cache-control", "no-store"),
    // A browser sends no Origin if another site embeds the URL.
    ("cross-origin-resource-policy", "same-origin"),
    // nginx would hold events back.
    ("x-accel-buffering", "no"),
];
const CORS_HEADERS: &[(&str, &str)] = &[
    ("access-control-allow-credentials", "true"),
    (
        "access-control-allow-headers",
        "authorization, cache-control, content-type, last-event-id",
    ),
];

/// Returns `None` for the requests of other routes.
pub(super) async fn handle(rest: &Arc<Rest>, exchange: &mut Exchange) -> Option<Response> {
    let is_preflight = exchange.head.method == Method::OPTIONS;
    let uri =
        (is_preflight || exchange.head.method == Method::GET).then(|| exchange.head.uri.clone())?;
    let path: Vec<&str> = uri.path().split('/').filter(|it| !it.is_empty()).collect();
    let from = match path[..] {
        ["topics", topic, "records"] => (topic, None),
        ["topics", topic, "partitions", index, "records"] => (topic, Some(index.parse().ok()?)),
        _ => return None,
    };
    let (config, headers) = (&rest.broker.config, &mut exchange.head.headers);
    if !config.rest_consume_enable {
        let message = "reading over HTTP is disabled on this broker: set rest.consume.enable";
        return Some(Error::new(code::NOT_FOUND, message).response());
    }
    let is_allowed = headers.get(ORIGIN).is_some_and(|origin| {
        consume_origins(config).any(|it| it.as_bytes().eq_ignore_ascii_case(origin.as_bytes()))
    });
    // The session refuses all other foreign origins.
    let origin = is_allowed.then(|| headers.remove(ORIGIN)).flatten();
    let is_stream = accepts(headers, EVENT_STREAM);
    let mut response = if is_preflight {
        Response::default()
    } else {
        let served = Box::pin(serve(rest, exchange, from)).await;
        served.unwrap_or_else(|error| error.response())
    };
    if is_stream && is_temporary(response.status().as_u16().into()) {
        response = events::reconnect_after(response).await;
    }
    let headers = response.headers_mut();
    for (name, value) in HEADERS
        .iter()
        .chain(CORS_HEADERS.iter().filter(|_| is_allowed))
    {
        headers.insert(*name, HeaderValue::from_static(value));
    }
    headers.extend(origin.map(|it| (ACCESS_CONTROL_ALLOW_ORIGIN, it)));
    Some(response)
}

async fn serve(
    rest: &Arc<Rest>,
    exchange: &mut Exchange,
    from: (&str, Option<i32>),
) -> Result<Response> {
    let Exchange {
        head, client, slot, ..
    } = exchange;
    let session = match Session::open(rest.clone(), &head.headers, client).await {
        Ok(session) => session,
        Err(refusal) => return Ok(*refusal),
    };
    let Ok(permit) = rest.readers.permits.clone().try_acquire_owned() else {
        rest.readers.refused.fetch_add(1, Relaxed);
        return Err(Error::new(
            code::UNAVAILABLE,
            "this broker has too many HTTP consumers: retry",
        ));
    };
    let (request, cursor) = session
        .metered(request::parse(&session, head, from))
        .await?;
    let mut reader = Reader {
        rest: rest.clone(),
        credentials: (head.headers.clone(), client.clone()),
        request,
        cursor,
        skipped: None,
        waits: Waits::default(),
        _permit: permit,
    };
    if reader.request.is_stream {
        return events::stream(reader, slot.clone()).await;
    }
    // A client that has only half-closed its connection still gets a page.
    let mut page = tokio::select! {
        biased;
        page = reader.next(reader.request.wait) => page?,
        () = slot.input_ended() => reader.next(Duration::ZERO).await?,
    };
    // Without a cursor, the client could not skip the aborted records that this request has read.
    while from.1.is_some() && page.records.is_empty() && page.has_more {
        if *rest.broker.http_stopping.borrow() {
            return Err(Error::stopping());
        }
        page = reader.next(Duration::ZERO).await?;
    }
    let lost = (reader.skipped).map_or_else(String::new, |it| format!(r#","lost":{}"#, it.lost));
    let (media_type, start, end) = match (from.1, reader.request.formats[1]) {
        (None, _) => (
            JSON,
            r#"{"records":["#,
            format!(r#"]{lost},"cursor":"{}"}}"#, reader.cursor.text()),
        ),
        (Some(_), Format::Binary) => (BINARY_V2, "[", "]".to_owned()),
        (Some(_), _) => (JSON_V2, "[", "]".to_owned()),
    };
    let body = [start.as_bytes(), &page.records, end.as_bytes()].concat();
    Ok(respond(media_type, page.charge.attach(body)))
}
