//! Error responses of the console's API, as JSON.

use axum::Json;
use axum::extract::{FromRequestParts, Path, Query};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use drave_admin::operate::records::NoPartition;
use drave_client::ClientError;
use kafka_protocol::ResponseError;
use serde::de::DeserializeOwned;
use serde_json::json;

#[derive(Clone, Debug)]
pub(crate) struct ApiError {
    pub(crate) status: StatusCode,
    pub(crate) reason: String,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, reason: impl ToString) -> ApiError {
        let reason = reason.to_string();
        ApiError { status, reason }
    }

    /// Maps an error to 409 Conflict, unless it is a client error with a status of its own.
    pub(crate) fn conflict(error: anyhow::Error) -> ApiError {
        if error.downcast_ref::<ClientError>().is_some() {
            return error.into();
        }
        ApiError::new(StatusCode::CONFLICT, format!("{error:#}"))
    }

    /// Maps the failure of a request to a schema registry.
    pub(crate) fn of_registry(error: anyhow::Error) -> ApiError {
        let status = drave_registry_client::ApiError::of(&error).map(|it| it.status.as_u16());
        let status = match status {
            Some(403) => StatusCode::FORBIDDEN,
            Some(404) => StatusCode::NOT_FOUND,
            _ if drave_registry_client::is_outage(&error) => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        };
        ApiError::new(status, format!("{error:#}"))
    }

    pub(crate) fn lacks_acl(acl: &str) -> ApiError {
        ApiError::new(
            StatusCode::FORBIDDEN,
            format!("not authorized: the user needs an ACL that allows {acl}"),
        )
    }

    pub(crate) fn not_found(reason: impl ToString) -> ApiError {
        ApiError::new(StatusCode::NOT_FOUND, reason)
    }

    pub(crate) fn bad(reason: impl ToString) -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, reason)
    }
}

impl From<anyhow::Error> for ApiError {
    fn from(error: anyhow::Error) -> ApiError {
        let code = error
            .downcast_ref::<ClientError>()
            .and_then(ClientError::code);
        let status = match code.and_then(ResponseError::try_from_code) {
            None if error.downcast_ref::<NoPartition>().is_some() => StatusCode::BAD_REQUEST,
            Some(
                ResponseError::TopicAuthorizationFailed
                | ResponseError::GroupAuthorizationFailed
                | ResponseError::ClusterAuthorizationFailed,
            ) => StatusCode::FORBIDDEN,
            Some(
                ResponseError::UnknownTopicOrPartition
                | ResponseError::GroupIdNotFound
                | ResponseError::InvalidTopicException,
            ) => StatusCode::NOT_FOUND,
            Some(ResponseError::TopicAlreadyExists | ResponseError::NonEmptyGroup) => {
                StatusCode::CONFLICT
            }
            Some(ResponseError::ThrottlingQuotaExceeded) => StatusCode::TOO_MANY_REQUESTS,
            Some(error) if !error.is_retriable() => StatusCode::BAD_REQUEST,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        ApiError::new(status, format!("{error:#}"))
    }
}

impl From<ClientError> for ApiError {
    fn from(error: ClientError) -> ApiError {
        anyhow::Error::from(error).into()
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(json!({ "error": self.reason }))).into_response()
    }
}

pub(crate) struct QueryParams<T>(pub(crate) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for QueryParams<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<QueryParams<T>, ApiError> {
        let query = Query::<T>::try_from_uri(&parts.uri);
        query
            .map(|Query(params)| QueryParams(params))
            .map_err(ApiError::bad)
    }
}

pub(crate) struct PathParams<T>(pub(crate) T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for PathParams<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<PathParams<T>, ApiError> {
        let path = Path::<T>::from_request_parts(parts, state).await;
        path.map(|Path(named)| PathParams(named))
            .map_err(ApiError::bad)
    }
}
