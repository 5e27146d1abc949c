//! The errors of the REST API. Clients match Confluent's codes and the start of its messages.

use std::fmt::Display;

use http::StatusCode;
use serde::Serialize;

use crate::log::Unavailable;

/// The body of an error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, thiserror::Error)]
#[error("{message}")]
pub(crate) struct ApiError {
    /// An HTTP status, optionally followed by two more digits.
    #[serde(rename = "error_code")]
    pub(crate) code: u32,
    pub(crate) message: String,
}

pub(crate) type Result<T, E = ApiError> = std::result::Result<T, E>;

pub(crate) const BAD_REQUEST: u32 = 400;
pub(crate) const FORBIDDEN: u32 = 40301;
pub(crate) const PATH_NOT_FOUND: u32 = 404;
pub(crate) const SUBJECT_NOT_FOUND: u32 = 40401;
pub(crate) const VERSION_NOT_FOUND: u32 = 40402;
pub(crate) const SCHEMA_NOT_FOUND: u32 = 40403;
pub(crate) const SUBJECT_SOFT_DELETED: u32 = 40404;
pub(crate) const SUBJECT_NOT_SOFT_DELETED: u32 = 40405;
pub(crate) const VERSION_SOFT_DELETED: u32 = 40406;
pub(crate) const VERSION_NOT_SOFT_DELETED: u32 = 40407;
pub(crate) const CONFIG_NOT_FOUND: u32 = 40408;
pub(crate) const MODE_NOT_FOUND: u32 = 40409;
pub(crate) const METHOD_NOT_ALLOWED: u32 = 405;
pub(crate) const INCOMPATIBLE: u32 = 409;
pub(crate) const TOO_LARGE: u32 = 413;
pub(crate) const UNSUPPORTED_MEDIA_TYPE: u32 = 415;
pub(crate) const INVALID_SCHEMA: u32 = 42201;
pub(crate) const INVALID_VERSION: u32 = 42202;
pub(crate) const INVALID_LEVEL: u32 = 42203;
pub(crate) const INVALID_MODE: u32 = 42204;
pub(crate) const NOT_PERMITTED: u32 = 42205;
pub(crate) const REFERENCE_EXISTS: u32 = 42206;
pub(crate) const INVALID_SUBJECT: u32 = 42208;
pub(crate) const INVALID_RULE_SET: u32 = 42210;
/// This code and the next two are drave's own.
pub(crate) const REGISTRY_FULL: u32 = 42290;
pub(crate) const UNSUPPORTED_CONFIG: u32 = 42291;
pub(crate) const TOO_LARGE_TO_PARSE: u32 = 42292;
pub(crate) const INTERNAL: u32 = 500;
pub(crate) const OUTCOME_UNKNOWN: u32 = 50001;
pub(crate) const UNAVAILABLE: u32 = 50301;

impl ApiError {
    pub(crate) fn new(code: u32, message: impl Into<String>) -> ApiError {
        let message = message.into();
        ApiError { code, message }
    }

    pub(crate) fn status(&self) -> StatusCode {
        let status = self.code / if self.code < 1000 { 1 } else { 100 };
        StatusCode::from_u16(status as u16).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    pub(crate) fn subject_not_found(subject: &str) -> ApiError {
        ApiError::new(SUBJECT_NOT_FOUND, format!("Subject '{subject}' not found."))
    }

    pub(crate) fn version_not_found(version: impl Display) -> ApiError {
        ApiError::new(VERSION_NOT_FOUND, format!("Version {version} not found."))
    }

    pub(crate) fn invalid_schema(reason: impl Display) -> ApiError {
        ApiError::new(INVALID_SCHEMA, format!("Invalid schema: {reason}"))
    }

    pub(crate) fn internal(reason: impl Display) -> ApiError {
        ApiError::new(INTERNAL, format!("Internal error: {reason}"))
    }
}

impl From<Unavailable> for ApiError {
    fn from(error: Unavailable) -> ApiError {
        let message = format!("The schema registry is unavailable: {error}");
        ApiError::new(UNAVAILABLE, message)
    }
}
