//! Decodes Produce and Fetch requests for their handlers, and encodes the responses.

use std::future::ready;
use std::pin::Pin;

use drave_kafka_server::{CloseConnection, Dispatched, Outcome, Pending, Response};
use drave_protocol::control::api;
use drave_protocol::fetch::{FetchRequest, FetchResponse};
use drave_protocol::header::{self, Request, RequestHeader};
use drave_protocol::produce::{ProduceRequest, ProduceResponse};
use drave_protocol::wire::{Malformed, Writer};

/// Result of a Produce request. `None`: acks=0, the client expects no response.
pub(crate) type Produced = Result<Option<ProduceResponse>, CloseConnection>;

/// Completes when the batches of a Produce request are appended or refused.
pub(crate) type Producing = Pin<Box<dyn Future<Output = Produced> + Send>>;

/// The state of a Produce request when its handler returns.
pub(crate) enum Appending {
    /// Its batches are queued on their partitions.
    Queued(Producing),
    /// Its batches wait for a check or for memory, and are queued when this completes.
    Checking(Pin<Box<dyn Future<Output = Producing> + Send>>),
}

/// Starts a Produce request. `seen` is called with its response.
#[expect(
    clippy::async_yields_async,
    reason = "the connection awaits both futures, and can start other requests in between"
)]
pub(crate) fn produce(
    request: Request,
    seen: impl FnOnce(&ProduceResponse) + Send + 'static,
    begin: impl FnOnce(ProduceRequest) -> Appending,
) -> Dispatched {
    let Request { header, body } = request;
    let body = match ProduceRequest::decode(&body, header.api_version) {
        Ok(body) => body,
        Err(error) => return Dispatched::Running(malformed(&header, error)),
    };
    match begin(body) {
        Appending::Queued(producing) => {
            Dispatched::Running(Box::pin(produce_outcome(header, producing, seen)))
        }
        Appending::Checking(checking) => Dispatched::Preparing(Box::pin(async move {
            let producing = checking.await;
            Box::pin(produce_outcome(header, producing, seen)) as Pending
        })),
    }
}

async fn produce_outcome(
    header: RequestHeader,
    producing: Producing,
    seen: impl FnOnce(&ProduceResponse),
) -> Outcome {
    match producing.await? {
        Some(response) => {
            seen(&response);
            respond(&header, |writer| {
                response.encode(writer, header.api_version)
            })
        }
        None => Ok(None),
    }
}

pub(crate) fn fetch<F>(request: Request, handle: impl FnOnce(FetchRequest) -> F) -> Pending
where
    F: Future<Output = Result<FetchResponse, CloseConnection>> + Send + 'static,
{
    let Request { header, body } = request;
    let body = match FetchRequest::decode(&body, header.api_version) {
        Ok(body) => body,
        Err(error) => return malformed(&header, error),
    };
    let fetched = handle(body);
    Box::pin(async move {
        let response = fetched.await?;
        respond(&header, |writer| {
            response.encode(writer, header.api_version)
        })
    })
}

fn respond(header: &RequestHeader, encode: impl FnOnce(&mut Writer)) -> Outcome {
    let mut writer = header::response(api(header), header);
    encode(&mut writer);
    Ok(Some(Response {
        chunks: writer.into_chunks(),
    }))
}

fn malformed(header: &RequestHeader, error: Malformed) -> Pending {
    let (key, version) = (api(header).key, header.api_version);
    let reason = format_args!("malformed {key:?} request, version {version}: {error}");
    Box::pin(ready(Err(CloseConnection::because(reason))))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kafka_protocol::messages::{self, ApiKey};
    use kafka_protocol::protocol::{Encodable, StrBytes};

    use super::*;
    use drave_protocol::produce::{ProducePartitionResponse, ProduceTopicResponse};
    use drave_protocol::wire::TopicRef;

    fn request(api_key: ApiKey, api_version: i16, body: Bytes) -> Request {
        let header = RequestHeader {
            api_key: api_key as i16,
            api_version,
            correlation_id: 7,
            client_id: None,
        };
        Request { header, body }
    }

    fn produce_request() -> Request {
        let mut body = Vec::new();
        let produce = messages::ProduceRequest::default().with_acks(1);
        produce.with_timeout_ms(9).encode(&mut body, 9).unwrap();
        request(ApiKey::Produce, 9, body.into())
    }

    fn response() -> ProduceResponse {
        let topic = TopicRef::Name(StrBytes::from_static_str("orders"));
        let partitions = vec![ProducePartitionResponse::refused(0, 6, None)];
        ProduceResponse {
            topics: vec![ProduceTopicResponse { topic, partitions }],
            ..ProduceResponse::default()
        }
    }

    async fn outcome(produced: Produced) -> Outcome {
        let dispatched = produce(
            produce_request(),
            |_| (),
            |body| {
                assert_eq!(body.timeout_ms, 9);
                Appending::Checking(Box::pin(ready(Box::pin(ready(produced)) as Producing)))
            },
        );
        match dispatched {
            Dispatched::Running(pending) => pending.await,
            Dispatched::Preparing(preparing) => preparing.await.await,
        }
    }

    #[tokio::test]
    async fn a_response_header_has_the_correlation_id_and_no_tagged_fields() {
        let reply = outcome(Ok(Some(response())))
            .await
            .unwrap()
            .unwrap()
            .chunks
            .concat();
        assert_eq!(reply[..5], [0, 0, 0, 7, 0]);
        let body = Bytes::from(reply).slice(5..);
        assert_eq!(ProduceResponse::decode(&body, 9), Ok(response()));
    }

    #[tokio::test]
    async fn a_handler_can_send_no_response_or_close_the_connection() {
        assert!(outcome(Ok(None)).await.unwrap().is_none());
        let close = CloseConnection::because("why");
        assert_eq!(outcome(Err(close.clone())).await.unwrap_err(), close);
    }

    #[tokio::test]
    async fn a_truncated_body_closes_the_connection_before_the_handler_runs() {
        let never = |_| -> std::future::Ready<Result<FetchResponse, CloseConnection>> {
            panic!("the handler must not run")
        };
        let ended = fetch(
            request(ApiKey::Fetch, 4, Bytes::from_static(&[0; 9])),
            never,
        )
        .await;
        assert!(
            ended
                .unwrap_err()
                .reason
                .contains("malformed Fetch request, version 4")
        );
    }
}
