//! Server-sent events. An event has an array of records, and the cursor after them as its id.
//!
//! An EventSource reconnects after a stream ends, but never after an error status. A temporary
//! error is therefore an event of a stream with status 200.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt, stream};

use super::budget::Charge;
use super::framing::{DATA_START, event_end};
use super::reader::{Reader, is_temporary};
use crate::api_listener::Slot;
use crate::rest::error::{Overtaken, Result, code, respond, to_json};

/// Without a charset, some clients decode Latin-1.
const MEDIA_TYPE: &str = "text/event-stream; charset=utf-8";
/// Keeps proxies from closing an idle stream, and reveals a client that has left.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
const HEARTBEAT: Bytes = Bytes::from_static(b":\n");
/// The milliseconds before an EventSource reconnects.
const RETRY: &str = "retry: 1000\n";

pub(super) async fn stream(mut reader: Reader, slot: Arc<Slot>) -> Result<Response> {
    let (records, charge) = match reader.read().await {
        Ok((page, _)) => (page.records, page.charge),
        Err(error) if !is_temporary(error.code) => return Err(error),
        Err(_) => (Vec::new(), Charge::new(&reader.rest.readers.budget)),
    };
    // Even without records: a client that has started at the end must resume there.
    let first = event(RETRY, &mut reader, &records, charge);
    let client = slot.clone();
    let others = stream::unfold(Some(reader), move |reader| {
        slot.touch();
        async move {
            let mut reader = reader.filter(|it| !*it.rest.broker.http_stopping.borrow())?;
            let sent = reader.cursor.clone();
            let chunk = match reader.next(HEARTBEAT_INTERVAL).await {
                Ok(_) if reader.cursor == sent && reader.skipped.is_none() => HEARTBEAT,
                Ok(page) => event("", &mut reader, &page.records, page.charge),
                Err(error) if error.code == code::THROTTLED => HEARTBEAT,
                // After a temporary error, another broker may be able to continue.
                Err(error) => return Some((error_event(&to_json(&error)), None)),
            };
            Some((chunk, Some(reader)))
        }
    });
    let others = others.take_until(async move { client.input_ended().await });
    let chunks = stream::iter([first]).chain(others).map(Ok::<_, Infallible>);
    Ok(respond(MEDIA_TYPE, Body::from_stream(chunks)))
}

/// A `lost` event comes first. It has its own id, so that a reconnect never repeats or omits it.
fn event(fields: &str, reader: &mut Reader, records: &[u8], charge: Charge) -> Bytes {
    let lost = (reader.skipped.take()).map(|Overtaken { lost, cursor }| {
        format!("event: lost\ndata: {{\"lost\":{lost}}}\nid: {cursor}\n\n")
    });
    let start = lost.unwrap_or_default() + fields + DATA_START;
    let end = event_end(&reader.cursor);
    charge.attach([start.as_bytes(), records, end.as_bytes()].concat())
}

fn error_event(json: &[u8]) -> Bytes {
    Bytes::from([RETRY.as_bytes(), b"event: error\ndata: ", json, b"\n\n"].concat())
}

/// Turns the response for a temporary error into a stream.
pub(super) async fn reconnect_after(refusal: Response) -> Response {
    let json = axum::body::to_bytes(refusal.into_body(), usize::MAX).await;
    respond(MEDIA_TYPE, error_event(&json.unwrap_or_default()))
}
