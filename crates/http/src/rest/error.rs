//! The errors of HTTP produce, with Confluent's codes, and the format of responses.

use std::fmt::Display;

use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER};
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use serde::Serialize;

use crate::api_listener::{BodyError, Charge};

/// The media types of responses.
pub(super) const V2_JSON: &str = "application/vnd.kafka.v2+json";
pub(super) const JSON: &str = "application/json";
/// A message can quote the request, and a response can have a message for each record.
const MESSAGE_CHARS_MAX: usize = 400;

/// An HTTP status, optionally followed by two more digits.
pub(super) mod code {
    pub(crate) const BAD_REQUEST: u32 = 400;
    pub(crate) const NOT_AUTHORIZED: u32 = 40301;
    pub(crate) const NOT_FOUND: u32 = 404;
    pub(crate) const TOPIC_NOT_FOUND: u32 = 40401;
    pub(crate) const PARTITION_NOT_FOUND: u32 = 40402;
    pub(crate) const TOO_LARGE: u32 = 413;
    pub(crate) const UNSUPPORTED_MEDIA_TYPE: u32 = 415;
    pub(crate) const UNPROCESSABLE: u32 = 422;
    pub(crate) const KEY_SCHEMA_MISSING: u32 = 42201;
    pub(crate) const VALUE_SCHEMA_MISSING: u32 = 42202;
    pub(crate) const INVALID_SCHEMA: u32 = 42205;
    pub(crate) const SCHEMA_REFUSED: u32 = 42207;
    pub(crate) const INVALID_BATCH: u32 = 42208;
    pub(crate) const THROTTLED: u32 = 429;
    /// A record was not written, and a retry would fail too.
    pub(crate) const RECORD_REFUSED: u32 = 50002;
    /// A record may or may not have been written, and a retry can succeed.
    pub(crate) const RECORD_RETRIABLE: u32 = 50003;
    pub(crate) const UNAVAILABLE: u32 = 503;
}

/// The body of an error response, or the result of a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Error {
    #[serde(rename = "error_code")]
    pub code: u32,
    pub message: String,
    #[serde(skip)]
    pub may_be_written: bool,
    #[serde(flatten)]
    pub overtaken: Option<Box<Overtaken>>,
}

/// What a consumer has missed, because records were deleted before it read them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Overtaken {
    /// The number of offsets, in all partitions.
    pub lost: i64,
    /// Continues after the lost offsets.
    pub cursor: String,
}

pub(super) type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub(super) fn new(code: u32, message: impl Display) -> Error {
        let message = message.to_string();
        let message = message.chars().take(MESSAGE_CHARS_MAX).collect();
        Error {
            code,
            message,
            may_be_written: false,
            overtaken: None,
        }
    }

    pub(super) fn not_written(reason: &str) -> Error {
        Error::new(code::RECORD_RETRIABLE, reason).within("the record was not written")
    }

    pub(super) fn unknown(reason: &str) -> Error {
        let message = format_args!("the record may or may not have been written: {reason}");
        Error {
            may_be_written: true,
            ..Error::new(code::RECORD_RETRIABLE, message)
        }
    }

    pub(super) fn stopping() -> Error {
        Error::new(code::UNAVAILABLE, "the broker is shutting down")
    }

    pub(super) fn partition_not_found(topic: &str, index: i32) -> Error {
        let message = format_args!("Partition {index} of topic {topic} not found.");
        Error::new(code::PARTITION_NOT_FOUND, message)
    }

    /// Names the part of the request that the error is about.
    pub(super) fn within(self, part: impl Display) -> Error {
        Error::new(self.code, format_args!("{part}: {}", self.message))
    }

    pub(super) fn status(&self) -> StatusCode {
        let status = if self.code < 1000 {
            self.code
        } else {
            self.code / 100
        };
        StatusCode::from_u16(status as u16).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    pub(super) fn is_retriable(&self) -> bool {
        matches!(
            self.code,
            code::THROTTLED | code::UNAVAILABLE | code::RECORD_RETRIABLE
        )
    }

    pub(super) fn set_status(&self, response: &mut Response) {
        *response.status_mut() = self.status();
        if matches!(self.code, code::THROTTLED | code::UNAVAILABLE) {
            (response.headers_mut()).insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
    }

    pub(super) fn response(&self) -> Response {
        let mut response = respond(JSON, to_json(self));
        self.set_status(&mut response);
        response
    }
}

impl From<BodyError> for Error {
    fn from(error: BodyError) -> Error {
        Error::new(error.status().as_u16().into(), error)
    }
}

/// Valid JSON with other fields or types than expected is unprocessable.
impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Error {
        let code = if error.is_data() {
            code::UNPROCESSABLE
        } else {
            code::BAD_REQUEST
        };
        Error::new(code, error)
    }
}

pub(super) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("the keys of a response are strings")
}

/// A response with status 200.
pub(super) fn respond(media_type: &'static str, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    (response.headers_mut()).insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

/// Like [`respond`], and keeps `charge` until the body is sent.
pub(super) fn respond_charged(media_type: &'static str, body: Vec<u8>, charge: Charge) -> Response {
    respond(media_type, charge.attach(body.into()))
}
