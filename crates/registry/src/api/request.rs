//! The query and the body of a request. Unknown parameters, and unknown fields of a schema, are
//! ignored.

use std::sync::Arc;

use bytes::Bytes;
use drave_schema::SchemaType;
use drave_schema::limits::{IMPORTS_MAX, SCHEMA_BYTES_MAX};
use http::header::CONTENT_TYPE;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::route::{invalid_version, subject_name};
use crate::budget::{Lease, decoded_bytes};
use crate::content::Reference;
use crate::contract::{Metadata, RuleSet, nullable};
use crate::error::{ApiError, BAD_REQUEST, Result, TOO_LARGE, UNSUPPORTED_MEDIA_TYPE};
use crate::limits::{
    CONTRACT_BYTES_MAX, ID_MAX, INLINE_BYTES_MAX, NAME_BYTES_MAX, REQUEST_BYTES_MAX,
};
use crate::parser::Parser;
use crate::state::Filter;

/// The media types of requests and responses, with the preferred one first.
pub(super) const MEDIA_TYPES: [&str; 3] = [
    "application/vnd.schemaregistry.v1+json",
    "application/vnd.schemaregistry+json",
    "application/json",
];

/// A media type without its parameters.
pub(super) fn essence(media_type: &str) -> &str {
    media_type.split(';').next().unwrap_or_default().trim()
}

pub(super) struct Query(Vec<(String, String)>);

impl Query {
    pub(super) fn parse(query: &str) -> Query {
        let decode = |text: &str| {
            let text = text.replace('+', " ");
            percent_decode_str(&text).decode_utf8_lossy().into_owned()
        };
        let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        Query(pairs.map(|it| (decode(it.0), decode(it.1))).collect())
    }

    pub(super) fn all<'a>(&'a self, name: &'static str) -> impl Iterator<Item = &'a str> {
        (self.0.iter()).filter_map(move |(key, value)| (key == name).then_some(&**value))
    }

    pub(super) fn get(&self, name: &'static str) -> Option<&str> {
        self.all(name).find(|value| !value.is_empty())
    }

    /// Python's client sends `True` and `False`.
    pub(super) fn flag(&self, name: &'static str) -> bool {
        (self.get(name)).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    pub(super) fn number(&self, name: &'static str) -> Result<Option<i64>> {
        let invalid = |_| ApiError::new(BAD_REQUEST, format!("'{name}' must be a number"));
        self.get(name).map(str::parse).transpose().map_err(invalid)
    }

    /// The meaning of `deleted`.
    pub(super) fn filter(&self) -> Filter {
        if self.flag("deleted") {
            Filter::All
        } else {
            Filter::Live
        }
    }

    /// The meaning of `deleted` and `deletedOnly`.
    pub(super) fn list_filter(&self) -> Filter {
        if self.flag("deletedOnly") {
            Filter::Deleted
        } else {
            self.filter()
        }
    }
}

/// Decodes the body and passes it to `check`; on a blocking thread if the body is large. `lease`
/// pays for the result before it is allocated.
pub(super) async fn body<T: DeserializeOwned + 'static, U: Send + 'static>(
    parser: &Parser,
    lease: &mut Lease,
    request: &http::Request<Bytes>,
    check: fn(T) -> Result<U>,
) -> Result<U> {
    if let Some(media_type) = request.headers().get(CONTENT_TYPE) {
        let media_type = essence(media_type.to_str().unwrap_or_default());
        let mut accepted = MEDIA_TYPES.iter().chain(&["application/octet-stream"]);
        if !accepted.any(|it| it.eq_ignore_ascii_case(media_type)) {
            let message = format!("HTTP 415 Unsupported Media Type. Send {}.", MEDIA_TYPES[0]);
            return Err(ApiError::new(UNSUPPORTED_MEDIA_TYPE, message));
        }
    }
    let bytes = request.body().clone();
    let size = bytes.len();
    if size > REQUEST_BYTES_MAX {
        let message = format!("The request's body exceeds {REQUEST_BYTES_MAX} bytes");
        return Err(ApiError::new(TOO_LARGE, message));
    }
    let scanned = bytes.clone();
    lease.grow_to(on_body(parser, size, move || decoded_bytes(&scanned)).await?)?;
    let decode = move || {
        let json = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
        check(serde_json::from_slice(json).map_err(invalid_body)?)
    };
    on_body(parser, size, decode).await?
}

async fn on_body<T: Send + 'static>(
    parser: &Parser,
    body_bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    if body_bytes > INLINE_BYTES_MAX {
        parser.run(work).await
    } else {
        Ok(work())
    }
}

pub(super) fn invalid_body(error: serde_json::Error) -> ApiError {
    ApiError::new(BAD_REQUEST, format!("Invalid request body: {error}"))
}

/// Limits the size of metadata, rule sets and configs.
pub(super) fn check_contract_size(what: &str, value: &impl Serialize) -> Result<()> {
    if serde_json::to_vec(value).map_err(ApiError::internal)?.len() > CONTRACT_BYTES_MAX {
        let message = format!("The size of {what} exceeds {CONTRACT_BYTES_MAX} bytes");
        return Err(ApiError::new(TOO_LARGE, message));
    }
    Ok(())
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct SchemaBody {
    schema: Option<Arc<str>>,
    schema_type: Option<String>,
    #[serde(deserialize_with = "nullable")]
    references: Vec<ReferenceBody>,
    metadata: Option<Box<Metadata>>,
    rule_set: Option<Box<RuleSet>>,
    id: Option<i64>,
    guid: Option<String>,
    version: Option<i32>,
}

#[derive(Deserialize)]
struct ReferenceBody {
    name: Option<Arc<str>>,
    subject: Option<String>,
    version: Option<i32>,
}

/// The body of a registration, a lookup or a compatibility check.
pub(super) struct SchemaRequest {
    pub(super) kind: SchemaType,
    /// `None` if it is absent or empty.
    pub(super) text: Option<Arc<str>>,
    /// A version of -1 is the latest.
    pub(super) references: Vec<Reference>,
    pub(super) metadata: Option<Box<Metadata>>,
    pub(super) rule_set: Option<Box<RuleSet>>,
    /// Makes a registration an import.
    pub(super) id: Option<u32>,
    pub(super) guid: Option<Uuid>,
    /// The version that a registration must get; -1 for the next one.
    pub(super) version: Option<i32>,
}

impl SchemaBody {
    pub(super) fn check(self) -> Result<SchemaRequest> {
        let invalid = |reason: &str| Err(ApiError::invalid_schema(reason));
        let kind = match self.schema_type.as_deref() {
            None | Some("" | "AVRO") => SchemaType::Avro,
            Some("JSON") => SchemaType::Json,
            Some("PROTOBUF") => SchemaType::Protobuf,
            Some(_) => return invalid("the schema type must be AVRO, JSON or PROTOBUF"),
        };
        let text = self.schema.filter(|text| !text.trim().is_empty());
        if text.as_ref().is_some_and(|it| it.len() > SCHEMA_BYTES_MAX) {
            return invalid(&format!("the schema exceeds {SCHEMA_BYTES_MAX} bytes"));
        }
        if self.references.len() > IMPORTS_MAX {
            return invalid(&format!("there are more than {IMPORTS_MAX} references"));
        }
        let references = self.references.into_iter().map(ReferenceBody::check);
        check_contract_size("metadata and ruleSet", &(&self.metadata, &self.rule_set))?;
        // Clients send -1 and 0 for an id and a version that are not set.
        let id = match self.id {
            None | Some(..0) => None,
            Some(id) if id <= i64::from(ID_MAX) => Some(id as u32),
            Some(_) => return invalid(&format!("the id exceeds {ID_MAX}")),
        };
        if let Some(version @ ..-1) = self.version {
            return Err(invalid_version(version));
        }
        let guid = self.guid.filter(|guid| !guid.is_empty());
        let Ok(guid) = guid.map(|guid| guid.parse()).transpose() else {
            return invalid("the guid is not a UUID");
        };
        Ok(SchemaRequest {
            kind,
            text,
            references: references.collect::<Result<_>>()?,
            metadata: self.metadata,
            rule_set: self.rule_set,
            id,
            guid,
            version: self.version.filter(|version| *version != 0),
        })
    }
}

impl ReferenceBody {
    fn check(self) -> Result<Reference> {
        match (self.name, self.subject, self.version) {
            (Some(name), Some(subject), Some(version @ (-1 | 1..)))
                if name.len() <= NAME_BYTES_MAX =>
            {
                let subject = subject_name(&subject)?.into();
                Ok(Reference {
                    name,
                    subject,
                    version,
                })
            }
            _ => Err(ApiError::invalid_schema(format_args!(
                "a reference needs a subject, a version, and a name of at most {NAME_BYTES_MAX} \
                 bytes"
            ))),
        }
    }
}
