//! The errors that callers can distinguish, with `anyhow::Error::downcast_ref`.

use std::fmt;

use http::StatusCode;
use serde::Deserialize;

const MESSAGE_CHARS_MAX: usize = 4_000;

/// A response with an error status.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ApiError {
    /// The HTTP status.
    pub status: StatusCode,
    /// The registry's `error_code`, or 0 if the response has none.
    pub code: u32,
    /// The registry's message, which may be empty.
    pub message: String,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, body: &[u8]) -> ApiError {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Body {
            error_code: u32,
            message: String,
        }
        let body: Body = serde_json::from_slice(body).unwrap_or_default();
        ApiError {
            status,
            code: body.error_code,
            message: body.message.chars().take(MESSAGE_CHARS_MAX).collect(),
        }
    }

    /// Returns the response behind an error, if there was one.
    pub fn of(error: &anyhow::Error) -> Option<&ApiError> {
        error.downcast_ref()
    }

    /// Whether the registry lacks the subject, version, schema, config or mode. A 404 for an
    /// unknown path, or from a proxy, has no such error code.
    pub fn is_not_found(&self) -> bool {
        (40401..=40499).contains(&self.code)
    }

    /// Whether the registry does not implement the request.
    pub(crate) fn is_unsupported(&self) -> bool {
        matches!(self.status.as_u16(), 404 | 405 | 501)
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.message.trim_end_matches('.') {
            "" => write!(formatter, "HTTP status {}", self.status),
            message => write!(
                formatter,
                "{message} (HTTP status {})",
                self.status.as_u16()
            ),
        }
    }
}

/// Converts an error for which [`ApiError::is_not_found`] holds to `None`.
pub fn optional<T>(result: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    match result {
        Err(error) if ApiError::of(&error).is_some_and(ApiError::is_not_found) => Ok(None),
        result => result.map(Some),
    }
}

/// The transport failed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct NoResponse(pub(crate) String);

/// A response exceeds this number of bytes.
#[derive(Debug, thiserror::Error)]
#[error("the schema registry's response exceeds {0} bytes")]
pub(crate) struct TooLarge(pub(crate) usize);

/// Whether any other request would probably have failed too.
pub fn is_outage(error: &anyhow::Error) -> bool {
    let status = ApiError::of(error).map(|it| it.status.as_u16());
    error.is::<NoResponse>() || matches!(status, Some(300..=399 | 401 | 429 | 500..))
}
