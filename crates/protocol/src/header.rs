//! Decodes request headers and encodes response headers.

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;

use super::api_key::ApiKey;
use super::api_versions::{self, Api};
use super::wire::{Malformed, Reader, Writer};

/// Fields of a request's header that the broker acts on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestHeader {
    /// Kafka's API key. [`decode`] accepts only the keys of served APIs.
    pub api_key: i16,
    /// Version of the request and its response.
    pub api_version: i16,
    /// The id that the response echoes.
    pub correlation_id: i32,
    /// The client's `client.id`.
    pub client_id: Option<StrBytes>,
}

/// A request with its header decoded.
#[derive(Debug, Clone)]
pub struct Request {
    /// Decoded fields of the header.
    pub header: RequestHeader,
    /// The request body, as a slice of the frame.
    pub body: Bytes,
}

/// Why a frame is refused. The connection is closed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// The frame is shorter than a header, or its client id is invalid.
    #[error("malformed request header: {0}")]
    Malformed(#[from] Malformed),
    /// An unknown API, or one that is not served.
    #[error("unsupported API key {0}")]
    UnsupportedApi(i16),
    /// The API is served, but not in this version.
    #[error("unsupported version {1} of {0:?}")]
    UnsupportedVersion(ApiKey, i16),
}

/// Splits a frame into header and body. ApiVersions is accepted in any version, so that newer
/// clients can learn the supported versions. Its body is empty if the version is unknown.
pub fn decode(frame: &Bytes) -> Result<Request, HeaderError> {
    let mut reader = Reader::new(frame, false);
    let api_key = reader.i16()?;
    let api_version = reader.i16()?;
    let correlation_id = reader.i32()?;
    let api = api_versions::find(api_key).ok_or(HeaderError::UnsupportedApi(api_key))?;
    let header = |client_id| RequestHeader {
        api_key,
        api_version,
        correlation_id,
        client_id,
    };
    if !api.serves(api_version) {
        return if api.key == ApiKey::ApiVersions {
            Ok(Request {
                header: header(None),
                body: Bytes::new(),
            })
        } else {
            Err(HeaderError::UnsupportedVersion(api.key, api_version))
        };
    }
    let client_id = reader.nullable_string()?;
    reader.set_flexible(api.is_flexible(api_version));
    reader.skip_tags()?;
    Ok(Request {
        header: header(client_id),
        body: frame.slice(reader.position()..),
    })
}

/// Wraps a SASL message without a header, as clients send after SaslHandshake version 0. The
/// message becomes the body.
pub fn bare_sasl(message: Bytes) -> Request {
    Request {
        header: RequestHeader {
            api_key: ApiKey::SaslAuthenticate as i16,
            api_version: 0,
            correlation_id: 0,
            client_id: None,
        },
        body: message,
    }
}

/// Writes the header of the response to a request, and returns the writer for the body.
pub fn response(api: &Api, header: &RequestHeader) -> Writer {
    let mut writer = Writer::new();
    writer.i32(header.correlation_id);
    writer.set_flexible(api.has_flexible_response_header(header.api_version));
    writer.no_tags();
    writer
}
