//! `/api/v1`: the console's JSON API. Where an equivalent command exists, the response matches its
//! `--output json`.

mod cluster;
mod groups;
mod mirrors;
mod remote;
mod security;
mod subjects;
mod topics;
mod transactions;

use axum::extract::rejection::ExtensionRejection;
use axum::extract::{Extension, FromRequestParts};
use axum::http::HeaderValue;
use axum::http::header::CACHE_CONTROL;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use drave_broker::envelope::{self, Sender};
use drave_client::Cluster;
use drave_http::http_server::Caller;
use serde::Serialize;

use super::Console;
use super::error::ApiError;

pub(crate) fn routes() -> Router<Console> {
    const RECORD: &str = "/api/v1/topics/{topic}/records/{partition}/{offset}";
    const VERSION: &str = "/api/v1/subjects/{subject}/versions/{version}";
    Router::new()
        .route("/api/v1/cluster", get(cluster::state))
        .route("/api/v1/history", get(cluster::history))
        .route("/api/v1/moves", get(cluster::moves))
        .route("/api/v1/brokers/{broker}", get(cluster::broker))
        .route("/api/v1/topics", get(topics::list))
        .route("/api/v1/topics/{topic}", get(topics::describe))
        .route("/api/v1/topics/{topic}/configs", get(topics::configs))
        .route("/api/v1/topics/{topic}/holds", get(topics::holds))
        .route("/api/v1/topics/{topic}/records", get(topics::find_records))
        .route("/api/v1/topics/{topic}/groups", get(groups::of_topic))
        .route("/api/v1/topics/{topic}/export", get(topics::export_records))
        .route(RECORD, get(topics::one_record))
        .route("/api/v1/topics/{topic}/subjects", get(subjects::of_topic))
        .route("/api/v1/subjects", get(subjects::list))
        .route("/api/v1/subjects/{subject}", get(subjects::describe))
        .route("/api/v1/subjects/{subject}/diff", get(subjects::diff))
        .route(VERSION, get(subjects::version))
        .route("/api/v1/groups", get(groups::list))
        .route("/api/v1/groups/{group}", get(groups::describe))
        .route("/api/v1/groups/{group}/lag", get(groups::lag))
        .route("/api/v1/lag", get(groups::furthest_behind))
        .route("/api/v1/transactions", get(transactions::list))
        .route("/api/v1/acls", get(security::list_acls))
        .route("/api/v1/users", get(security::list_users))
        .route("/api/v1/mirrors", get(mirrors::list))
        .route("/api/v1/remote", get(remote::status))
        .route("/api/{*path}", get(nothing))
}

async fn nothing() -> ApiError {
    ApiError::not_found("unknown API path")
}

/// Extracts the console's state and the request's caller.
pub(crate) struct Session(pub(crate) Console, pub(crate) Caller);

impl FromRequestParts<Console> for Session {
    type Rejection = ExtensionRejection;

    async fn from_request_parts(
        parts: &mut Parts,
        state: &Console,
    ) -> Result<Self, Self::Rejection> {
        let Extension(caller) = Extension::<Caller>::from_request_parts(parts, state).await?;
        Ok(Session(state.clone(), caller))
    }
}

/// A JSON response that must not be cached.
pub(crate) struct UncachedJson<T>(pub(crate) T);

impl<T: Serialize> IntoResponse for UncachedJson<T> {
    fn into_response(self) -> Response {
        let no_store = HeaderValue::from_static("no-store");
        ([(CACHE_CONTROL, no_store)], Json(self.0)).into_response()
    }
}

pub(crate) type ApiResult<T> = Result<UncachedJson<T>, ApiError>;

impl Console {
    /// Fails if current metadata shows that the broker does not exist. Succeeds if the metadata may
    /// be stale.
    pub(crate) fn check_broker(&self, broker: u32) -> Result<(), ApiError> {
        let metadata = &self.broker.metadata;
        if metadata.is_current() && !metadata.image().brokers.contains_key(&broker) {
            return Err(ApiError::not_found(format!(
                "broker {broker} does not exist"
            )));
        }
        Ok(())
    }

    pub(crate) fn cluster(&self, caller: &Caller) -> Cluster {
        let sender = Sender {
            principal: caller.principal.clone(),
            address: caller.address,
            client_id: "drave-console",
        };
        envelope::cluster_for(&self.broker, sender)
    }
}
