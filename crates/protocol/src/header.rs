//! Decodes request headers and encodes response headers.

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;

use super::api_key::ApiKey;
use super::api_versions::{self, Api};
use super::offset_commit_v1::to_version_2;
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
    /// The frame is shorter than a header.
    #[error("malformed request header: {0}")]
    Malformed(#[from] Malformed),
    /// An unknown API, or one that is not served.
    #[error("unsupported API key {0}")]
    UnsupportedApi(i16),
    /// The API is served, but not in this version.
    #[error(transparent)]
    UnsupportedVersion(UnsupportedVersion),
}

/// A request for a version that is not served.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unsupported version {version} of {api:?}")]
pub struct UnsupportedVersion {
    /// The request's API.
    pub api: ApiKey,
    /// The request's version.
    pub version: i16,
    /// The beginning of the client's `client.id`, without control characters.
    pub client_id: String,
}

/// The characters of a client id that [`UnsupportedVersion`] keeps.
const CLIENT_ID_CHARS_MAX: usize = 100;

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
    if !api.serves(api_version) && api.key == ApiKey::ApiVersions {
        return Ok(Request {
            header: header(None),
            body: Bytes::new(),
        });
    }
    let client_id = reader.nullable_text()?;
    if (api.key, api_version) == (ApiKey::OffsetCommit, 1) {
        let (mut header, body) = (header(client_id), to_version_2(&mut reader)?);
        header.api_version = 2;
        return Ok(Request { header, body });
    }
    if !api.serves(api_version) {
        let client_id = client_id.as_deref().unwrap_or_default().chars();
        return Err(HeaderError::UnsupportedVersion(UnsupportedVersion {
            api: api.key,
            version: api_version,
            client_id: client_id
                .filter(|it| !it.is_control())
                .take(CLIENT_ID_CHARS_MAX)
                .collect(),
        }));
    }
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
