//! A record of HTTP produce, and the formats in which a request gives its key and value.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use drave_broker::rest_records::EXPECTED_OFFSET_HEADER;
use drave_client::BatchBuilder;
use drave_partition::registry::TopicHandle;
use drave_schema::SchemaType;
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use super::error::{Error, Result, code};
use super::json_text;
use crate::limits::{REST_RECORD_OVERHEAD_BYTES, REST_REQUEST_BYTES_MAX};

/// As in Confluent's proxy, the padding is optional.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The maximum number of a record's headers.
const HEADERS_MAX: usize = 1_000;

/// A JSON array that is refused at element `N + 1`, before it takes much memory.
pub(super) struct Bounded<T, const N: usize>(pub Vec<T>);

impl<'de, T: Deserialize<'de>, const N: usize> Deserialize<'de> for Bounded<T, N> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> std::result::Result<Self, D::Error> {
        from.deserialize_seq(Bounded::<T, N>(Vec::new()))
    }
}

impl<'de, T: Deserialize<'de>, const N: usize> Visitor<'de> for Bounded<T, N> {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "an array of at most {N} elements")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut array: A) -> std::result::Result<Self, A::Error> {
        while let Some(element) = array.next_element()? {
            if self.0.len() == N {
                return Err(de::Error::custom(format_args!("more than {N} elements")));
            }
            self.0.push(element);
        }
        Ok(self)
    }
}

/// Reads an optional integer. Confluent's proxy also accepts it as a string.
pub(super) fn integer<'de, D: Deserializer<'de>, T: FromStr>(
    from: D,
) -> std::result::Result<Option<T>, D::Error> {
    let parse = |json: &RawValue| json.get().trim_matches('"').parse();
    let parsed = Option::<&RawValue>::deserialize(from)?
        .map(parse)
        .transpose();
    parsed.map_err(|_| de::Error::custom("expected an integer"))
}

/// Adds a record's content to the `weight` of its request. Headers and schemas can make records
/// much larger than their JSON.
pub(super) fn add_weight(weight: &mut usize, record: &Record) -> Result<()> {
    *weight += record.weight() - REST_RECORD_OVERHEAD_BYTES;
    if *weight > 2 * REST_REQUEST_BYTES_MAX {
        let message = "the decoded records are too large: send fewer records";
        return Err(Error::new(code::TOO_LARGE, message));
    }
    Ok(())
}

pub(super) type RequestHeaders = Option<Bounded<Header, HEADERS_MAX>>;
pub(super) type Headers = Vec<(String, Option<Bytes>)>;

pub(super) struct Record {
    /// `None` if the key selects the partition.
    pub partition: Option<i32>,
    pub timestamp_ms: i64,
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    pub headers: Headers,
}

impl Record {
    /// An upper bound of the record's size in a batch.
    pub(super) fn bytes(&self) -> usize {
        BatchBuilder::record_bytes_max(self.key.as_deref(), self.value.as_deref(), &self.headers)
    }

    /// The memory that the record is charged.
    pub(super) fn weight(&self) -> usize {
        self.bytes() + size_of_val(&self.headers[..]) + REST_RECORD_OVERHEAD_BYTES
    }

    pub(super) fn has_condition(&self) -> bool {
        let mut names = self.headers.iter().map(|(name, _)| name);
        names.any(|name| name == EXPECTED_OFFSET_HEADER)
    }

    /// Fails if the record names a partition that the topic lacks.
    pub(super) fn check_partition(&self, topic: &TopicHandle) -> Result<()> {
        match self.partition {
            Some(index) if topic.partition(index).is_none() => {
                Err(Error::partition_not_found(&topic.topic.name, index))
            }
            _ => Ok(()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(super) enum Format {
    Binary,
    Json,
    String,
    Avro,
    Protobuf,
    JsonSchema,
}

impl Format {
    pub(super) fn of_schema(kind: SchemaType) -> Format {
        match kind {
            SchemaType::Avro => Format::Avro,
            SchemaType::Protobuf => Format::Protobuf,
            SchemaType::Json => Format::JsonSchema,
        }
    }

    pub(super) fn schema_type(self) -> Option<SchemaType> {
        match self {
            Format::Binary | Format::Json | Format::String => None,
            Format::Avro => Some(SchemaType::Avro),
            Format::Protobuf => Some(SchemaType::Protobuf),
            Format::JsonSchema => Some(SchemaType::Json),
        }
    }

    /// The bytes of a key or value. With a schema, they are JSON that is not encoded yet.
    pub(super) fn decode(self, data: Option<&RawValue>) -> Result<Option<Vec<u8>>> {
        let Some(json) = data.map(RawValue::get) else {
            return Ok(None);
        };
        let invalid = |_| Error::new(code::BAD_REQUEST, "this format needs a JSON string");
        let text = || serde_json::from_str::<String>(json).map_err(invalid);
        Ok(Some(match self {
            Format::Binary => from_base64(&text()?)?,
            Format::String => text()?.into_bytes(),
            Format::Json => json_text::compact(json),
            Format::Avro | Format::Protobuf | Format::JsonSchema => json.as_bytes().to_vec(),
        }))
    }
}

fn from_base64(text: &str) -> Result<Vec<u8>> {
    let invalid = |error| Error::new(code::BAD_REQUEST, format_args!("invalid base64: {error}"));
    BASE64.decode(text).map_err(invalid)
}

/// A record header in a request. Its name is `name` in v3, and `key` in v2.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Header {
    #[serde(alias = "key")]
    name: String,
    value: Option<String>,
}

pub(super) fn decode_headers(headers: RequestHeaders) -> Result<Headers> {
    let decode = |Header { name, value }| {
        let value = value.as_deref().map(from_base64).transpose();
        let value = value.map_err(|error| error.within(format_args!("header {name}")))?;
        Ok((name, value.map(Bytes::from)))
    };
    headers
        .into_iter()
        .flat_map(|it| it.0)
        .map(decode)
        .collect()
}
