//! Decodes a request for its handler, encodes the response and counts its errors. All APIs except
//! Produce and Fetch use this path.

use std::future::ready;
use std::sync::Arc;

use drave_kafka_server::error_counts::ErrorCodes;
use drave_kafka_server::request_metrics::RequestMetrics;
use drave_kafka_server::{CloseConnection, Outcome, Pending, Response};
use drave_protocol::control::{self, ControlRequest};
use drave_protocol::header::{Request, RequestHeader};

use super::authorization::{Authorize, Completion, Verdict};
use super::bulk;
use super::changes::{Mutating, Operator, refuse};
use super::context::Context;
use crate::broker::Broker;

type Handled<T> = Result<T, CloseConnection>;

/// A handler's result: a response, or a closed connection.
pub(crate) trait IntoHandled<T> {
    fn into_handled(self) -> Handled<T>;
}

impl<T> IntoHandled<T> for T {
    fn into_handled(self) -> Handled<T> {
        Ok(self)
    }
}

impl<T> IntoHandled<T> for Result<T, CloseConnection> {
    fn into_handled(self) -> Handled<T> {
        self
    }
}

/// A handler's response, before it is amended by the authorization check and encoded.
struct Reply<Req: ControlRequest> {
    response: Req::Response,
    complete: Option<Completion<Req::Response>>,
    header: RequestHeader,
    metrics: Arc<RequestMetrics>,
}

impl<Req: ControlRequest<Response: ErrorCodes>> Reply<Req> {
    fn encode(mut self) -> Outcome {
        if let Some(complete) = self.complete {
            complete(&mut self.response);
        }
        let api_key = self.header.api_key;
        self.metrics.errors.count(api_key, &self.response);
        encode::<Req>(&self.header, &self.response)
    }
}

/// A request that has not been dispatched yet.
pub(crate) struct Call {
    context: Context,
    request: Request,
    metrics: Arc<RequestMetrics>,
}

impl Call {
    pub(crate) fn new(context: Context, request: Request, metrics: Arc<RequestMetrics>) -> Call {
        Call {
            context,
            request,
            metrics,
        }
    }

    /// Decodes the request, and calls `handler` with `part` of the broker and the authorized part
    /// of the request. A malformed request closes its connection.
    pub(crate) fn on<Part, Req, Fut>(
        self,
        part: &Arc<Part>,
        handler: impl FnOnce(Arc<Part>, Context, Req) -> Fut,
    ) -> Pending
    where
        Req: Authorize + 'static,
        Req::Response: ErrorCodes + 'static,
        Fut: Future<Output: IntoHandled<Req::Response>> + Send + 'static,
    {
        self.handle(part, handler, |reply| ready(reply.encode()))
    }

    /// Like `on`, for a request that can list all topics, ACLs or users. `items` counts them in the
    /// response, and a long response is encoded on a blocking thread.
    pub(super) fn list<Req, Fut>(
        self,
        broker: &Arc<Broker>,
        handler: impl FnOnce(Arc<Broker>, Context, Req) -> Fut,
        items: fn(&Req::Response) -> usize,
    ) -> Pending
    where
        Req: Authorize + 'static,
        Req::Response: ErrorCodes + Send + 'static,
        Fut: Future<Output: IntoHandled<Req::Response>> + Send + 'static,
    {
        let partitions = broker.partitions.clone();
        self.handle(broker, handler, move |reply| async move {
            let items = items(&reply.response);
            bulk::run(&partitions, items, || reply.encode()).await?
        })
    }

    fn handle<Part, Req, Fut, Encoded>(
        self,
        part: &Arc<Part>,
        handler: impl FnOnce(Arc<Part>, Context, Req) -> Fut,
        finish: impl FnOnce(Reply<Req>) -> Encoded + Send + 'static,
    ) -> Pending
    where
        Req: Authorize + 'static,
        Req::Response: ErrorCodes + 'static,
        Fut: Future<Output: IntoHandled<Req::Response>> + Send + 'static,
        Encoded: Future<Output = Outcome> + Send,
    {
        let mut body = match decode::<Req>(&self.request) {
            Ok(body) => body,
            Err(close) => return Box::pin(ready(Err(close))),
        };
        let complete = match guard(&mut body, &self.context) {
            Verdict::Allowed => None,
            Verdict::Partly(complete) => Some(complete),
            Verdict::Denied(response) => {
                let header = &self.request.header;
                self.metrics.errors.count(header.api_key, &response);
                return Box::pin(ready(encode::<Req>(header, &response)));
            }
        };
        let handled = handler(part.clone(), self.context, body);
        Box::pin(async move {
            let encoded = {
                let response = handled.await.into_handled()?;
                finish(Reply {
                    response,
                    complete,
                    header: self.request.header,
                    metrics: self.metrics,
                })
            };
            encoded.await
        })
    }

    /// Like `on`, but for a mutating request. Authorizes it against the latest metadata, and
    /// records its changes in the audit log.
    pub(super) fn change<Part, Req, Fut>(
        self,
        operator: Operator,
        part: &Arc<Part>,
        handler: impl FnOnce(Arc<Part>, Context, Req) -> Fut + Send + 'static,
    ) -> Pending
    where
        Part: Send + Sync + 'static,
        Req: Mutating + Send + Sync + 'static,
        Req::Response: ErrorCodes + Send + 'static,
        Fut: Future<Output: IntoHandled<Req::Response>> + Send + 'static,
    {
        let mut body = match decode::<Req>(&self.request) {
            Ok(body) => body,
            Err(close) => return Box::pin(ready(Err(close))),
        };
        let part = part.clone();
        Box::pin(async move {
            let Call {
                context,
                request,
                metrics,
            } = self;
            let reply = |response: Req::Response| {
                metrics.errors.count(request.header.api_key, &response);
                encode::<Req>(&request.header, &response)
            };
            if Req::IS_BY_CONTROLLER
                && let Some(refusal) = operator.catch_up(&context).await?
            {
                return reply(refuse(&body, refusal));
            }
            let complete = match guard(&mut body, &context) {
                Verdict::Allowed => None,
                Verdict::Partly(complete) => Some(complete),
                Verdict::Denied(response) => return reply(response),
            };
            let changes = match operator.announce(&context, &request.header, &body).await {
                Ok(changes) => changes,
                Err(refusal) => return reply(refuse(&body, refusal)),
            };
            let mut response = handler(part, context, body).await.into_handled()?;
            if !changes.is_empty() {
                let mut codes = Vec::new();
                response.error_codes(&mut codes);
                operator.record(changes, &codes);
            }
            if let Some(complete) = complete {
                complete(&mut response);
            }
            reply(response)
        })
    }

    /// Closes the connection of a request whose API has no handler.
    pub(crate) fn without_handler(self) -> Pending {
        let api_key = self.request.header.api_key;
        let reason = format_args!("no handler for API {api_key}");
        Box::pin(ready(Err(CloseConnection::because(reason))))
    }
}

fn guard<Req: Authorize>(request: &mut Req, context: &Context) -> Verdict<Req::Response> {
    if context.permissions.is_unrestricted() {
        Verdict::Allowed
    } else {
        request.guard(context)
    }
}

pub(super) fn decode<Req: ControlRequest>(request: &Request) -> Result<Req, CloseConnection> {
    control::decode(request).map_err(CloseConnection::because)
}

/// Encodes the response to the request with `header`.
pub(super) fn encode<Req: ControlRequest>(
    header: &RequestHeader,
    response: &Req::Response,
) -> Outcome {
    let chunks = control::encode::<Req>(header, response).map_err(CloseConnection::because)?;
    Ok(Some(Response { chunks }))
}
