//! Sends requests to the controller, which may be this broker, and retries until a deadline.

use std::time::Duration;

use drave_base::planted_bugs::REPEAT_REQUESTS;
use drave_raft::CallError;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::broker::propagation::propagate;
use crate::controller::request::{ATTEMPT_TIMEOUT, Request, Response};
use crate::controller::service::handle;
use crate::peer_calls;
use crate::state::command::{Reply, RequestId};
use crate::state::image::METADATA_GROUP;
use crate::state::reply_cache::unknown_outcome;
use crate::{Metadata, SubmitError};

/// Pause between attempts.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(25);

/// Calls the controller, or its successor, until `timeout` has passed. On success, this broker has
/// applied the change. For a client's request, all live brokers have applied it too.
pub(crate) fn call(
    metadata: &Metadata,
    request: Request,
    timeout: Duration,
) -> BoxFuture<'_, Result<Reply, SubmitError>> {
    // Boxed, so that the controller is not compiled again in every crate that calls it.
    Box::pin(call_with_retry(metadata, request, timeout))
}

async fn call_with_retry(
    metadata: &Metadata,
    request: Request,
    timeout: Duration,
) -> Result<Reply, SubmitError> {
    let deadline = Instant::now() + timeout;
    let mut uncertain = false;
    let mut id = None;
    loop {
        if !uncertain {
            id = new_id(metadata, &request);
        }
        let sent = match id {
            Some(id) => Request::Once {
                id,
                is_retry: uncertain,
                request: Box::new(request.clone()),
            },
            None => request.clone(),
        };
        let attempt = ATTEMPT_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
        match attempt_once(metadata, sent, attempt).await {
            // The request id came from an outdated image. Catch up, then retry.
            Response::Reply { index, reply } if !uncertain && reply == unknown_outcome() => {
                metadata.wait_applied(index, deadline).await;
            }
            Response::Reply { index, reply } => {
                let applied = metadata.wait_applied(index, deadline).await;
                // A change succeeds even if this broker's image lags, because the change is
                // committed. A catch-up must fail, because its caller would read a stale image.
                if !applied && matches!(request, Request::CatchUp) {
                    return Err(SubmitError::NoController);
                }
                if request.is_from_client() {
                    propagate(metadata, index, deadline).await;
                }
                return Ok(if uncertain {
                    resolve_retry(&request, reply)
                } else {
                    reply
                });
            }
            Response::Unknown => uncertain = true,
            Response::NotLeader => {}
        }
        if Instant::now() + ATTEMPT_PAUSE >= deadline {
            return Err(if uncertain {
                SubmitError::Unknown
            } else {
                SubmitError::NoController
            });
        }
        sleep(ATTEMPT_PAUSE).await;
    }
}

fn new_id(metadata: &Metadata, request: &Request) -> Option<RequestId> {
    let image = metadata.image();
    (request.needs_id() && !REPEAT_REQUESTS.is_planted()).then(|| RequestId {
        id: Uuid::new_v4(),
        sent_after: image.applied_index,
    })
}

async fn attempt_once(metadata: &Metadata, request: Request, timeout: Duration) -> Response {
    let Some(leadership) = metadata.raft.leadership(METADATA_GROUP) else {
        return Response::NotLeader;
    };
    if leadership.leader == metadata.raft.replica() {
        return handle(metadata, request, timeout).await;
    }
    let broker = leadership.leader.broker;
    match peer_calls::call(&metadata.raft, broker, &request, timeout).await {
        Ok(response) => response,
        Err(CallError::TimedOut(_) | CallError::Lost(_)) => Response::Unknown,
        Err(_) => Response::NotLeader,
    }
}

/// Converts the refusal of a retry into success, if the refusal only shows that an earlier attempt
/// with an unknown outcome succeeded.
fn resolve_retry(request: &Request, reply: Reply) -> Reply {
    match (request, &reply) {
        (Request::ChangeMembers(change), Reply::Refused(refusal)) if change.is_done(refusal) => {
            Reply::Done
        }
        _ => reply,
    }
}
