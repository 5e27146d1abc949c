//! A record as the console displays it, with long keys, values and headers truncated.

use bytes::Bytes;
use drave_admin::inspect::json_record::Content;
use drave_client::Record;
use drave_registry_client::{Field, KEY_HEADER, VALUE_HEADER};
use serde::Serialize;

use super::schemas::{Read, Schemas, WriterSchema};

/// A record, truncated for display.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct RecordView {
    pub partition: i32,
    pub offset: i64,
    pub timestamp: i64,
    pub key: Option<Content>,
    pub value: Option<Content>,
    pub headers: Vec<(String, Option<Content>)>,
    /// Size of the key before truncation.
    pub key_bytes: usize,
    /// Size of the value before truncation.
    pub value_bytes: usize,
    /// Whether anything was truncated. A request for the single record may return more.
    pub cut: bool,
    /// The key's schema, if any. A key with a schema is shown as JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_schema: Option<WriterSchema>,
    /// The value's schema, if any. A value with a schema is shown as JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_schema: Option<WriterSchema>,
    /// The outcome of the record's transaction, if the record belongs to one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transaction: Option<Outcome>,
}

/// The outcome of a record's transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    Committed,
    Aborted,
    /// At or above the last stable offset: this transaction or an earlier one is open.
    Pending,
    /// Not looked up yet, or the leader did not respond in time.
    Unknown,
}

/// A record's key and value, decoded to JSON if they have a schema.
pub(crate) struct Contents<'a> {
    record: &'a Record,
    key: Option<Read>,
    value: Option<Read>,
}

impl<'a> Contents<'a> {
    /// Decodes the key and the value. May block.
    pub(crate) fn of(topic: &str, record: &'a Record, schemas: &Schemas) -> Contents<'a> {
        let read = |field: Field<'_>, header_name: &str, bytes: &Option<Bytes>| {
            let header = record.headers.iter().rfind(|(name, _)| name == header_name);
            schemas.read(
                field,
                header.and_then(|(_, id)| id.as_deref()),
                bytes.as_ref()?,
            )
        };
        Contents {
            record,
            key: read(Field::Key(topic), KEY_HEADER, &record.key),
            value: read(Field::Value(topic), VALUE_HEADER, &record.value),
        }
    }

    /// Returns why `key` or `value` cannot be decoded with its schema, if that field `is_needed`.
    pub(crate) fn problem(&self, is_needed: impl Fn(&str) -> bool) -> Option<&str> {
        let both = [("key", &self.key), ("value", &self.value)].into_iter();
        let mut needed = both.filter(|(name, _)| is_needed(name));
        needed.find_map(|(_, read)| read.as_ref()?.by.problem.as_deref())
    }

    pub(crate) fn key(&self) -> Option<&Bytes> {
        let json = self.key.as_ref().and_then(|read| read.json.as_ref());
        json.or(self.record.key.as_ref())
    }

    pub(crate) fn value(&self) -> Option<&Bytes> {
        let json = self.value.as_ref().and_then(|read| read.json.as_ref());
        json.or(self.record.value.as_ref())
    }
}

impl RecordView {
    pub(crate) fn new(
        partition: i32,
        record: &Record,
        read: &Contents<'_>,
        bytes_max: usize,
    ) -> RecordView {
        let cut = |bytes: Option<&Bytes>| bytes.map(|it| content(it, bytes_max));
        let is_long = |bytes: Option<&Bytes>| bytes.is_some_and(|it| it.len() > bytes_max);
        let by = |read: &Option<Read>| read.as_ref().map(|read| read.by.clone());
        let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        // All headers together have the same size limit as a value.
        let mut bytes_left = bytes_max;
        let mut headers = Vec::new();
        for (name, value) in &record.headers {
            if bytes_left == 0 {
                break;
            }
            let name: String = name.chars().take(bytes_left / 4 + 1).collect();
            let value = value.as_ref().map(|it| content(it, bytes_left));
            bytes_left =
                bytes_left.saturating_sub(name.len() + value.as_ref().map_or(1, Content::bytes));
            headers.push((name, value));
        }
        RecordView {
            partition,
            offset: record.offset,
            timestamp: record.timestamp,
            key: cut(read.key()),
            value: cut(read.value()),
            cut: is_long(read.key()) || is_long(read.value()) || bytes_left == 0,
            headers,
            key_bytes: length(&record.key),
            value_bytes: length(&record.value),
            key_schema: by(&read.key),
            value_schema: by(&read.value),
            transaction: None,
        }
    }
}

/// The first bytes, as text if they are valid UTF-8. Copied, so that the rest can be freed.
fn content(bytes: &Bytes, bytes_max: usize) -> Content {
    let mut shown = &bytes[..bytes.len().min(bytes_max)];
    // Drop a partial character at the end.
    if let Err(error) = std::str::from_utf8(shown)
        && error.error_len().is_none()
        && shown.len() < bytes.len()
    {
        shown = &shown[..error.valid_up_to()];
    }
    Content::from(&Bytes::copy_from_slice(shown))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_text_remains_valid_utf_8() {
        let shown = |text: &'static str, max| {
            let shown = content(&Bytes::from_static(text.as_bytes()), max);
            serde_json::to_string(&shown).unwrap()
        };
        assert_eq!(shown("aé", 2), "\"a\"");
        assert_eq!(shown("aé", 3), "\"aé\"");
        let bytes = content(&Bytes::from_static(b"\xffabc"), 2);
        assert_eq!(
            serde_json::to_string(&bytes).unwrap(),
            r#"{"base64":"/2E="}"#
        );
    }
}
