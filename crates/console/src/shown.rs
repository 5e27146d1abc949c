//! A record as the console displays it, with long keys, values and headers truncated.

use bytes::Bytes;
use drave_admin::inspect::json_record::Content;
use drave_client::Record;
use serde::Serialize;

use super::schemas::{Read, Schemas, WrittenBy};

/// A record as far as it is shown.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Shown {
    pub partition: i32,
    pub offset: i64,
    pub timestamp: i64,
    pub key: Option<Content>,
    pub value: Option<Content>,
    pub headers: Vec<(String, Option<Content>)>,
    /// Of the whole key …
    pub key_bytes: usize,
    /// … and value.
    pub value_bytes: usize,
    /// Whether something is left out, which the record by itself may have.
    pub cut: bool,
    /// Where the key has one, the schema by which it was written: it is shown as JSON then …
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_schema: Option<WrittenBy>,
    /// … and so with the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_schema: Option<WrittenBy>,
}

/// Key and value as people read them: what has a schema as JSON.
pub(crate) struct Contents<'a> {
    record: &'a Record,
    key: Option<Read>,
    value: Option<Read>,
}

impl<'a> Contents<'a> {
    /// Only where a thread may wait.
    pub(crate) fn of(record: &'a Record, schemas: &Schemas) -> Contents<'a> {
        let read = |header_name: &str, bytes: &Option<Bytes>| {
            let header = record.headers.iter().rfind(|(name, _)| name == header_name);
            schemas.read(header.and_then(|(_, id)| id.as_deref()), bytes.as_ref()?)
        };
        Contents {
            record,
            key: read("__key_schema_id", &record.key),
            value: read("__value_schema_id", &record.value),
        }
    }

    /// Why `key` or `value` has a schema and can't be read, if it `is_needed`.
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

impl Shown {
    pub(crate) fn new(
        partition: i32,
        record: &Record,
        read: &Contents<'_>,
        bytes_max: usize,
    ) -> Shown {
        let cut = |bytes: Option<&Bytes>| bytes.map(|it| content(it, bytes_max));
        let is_long = |bytes: Option<&Bytes>| bytes.is_some_and(|it| it.len() > bytes_max);
        let by = |read: &Option<Read>| read.as_ref().map(|read| read.by.clone());
        let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        // All headers together have as much room as a value.
        let mut room = bytes_max;
        let mut headers = Vec::new();
        for (name, value) in &record.headers {
            if room == 0 {
                break;
            }
            let name: String = name.chars().take(room / 4 + 1).collect();
            let value = value.as_ref().map(|it| content(it, room));
            room = room.saturating_sub(name.len() + value.as_ref().map_or(1, Content::bytes));
            headers.push((name, value));
        }
        Shown {
            partition,
            offset: record.offset,
            timestamp: record.timestamp,
            key: cut(read.key()),
            value: cut(read.value()),
            cut: is_long(read.key()) || is_long(read.value()) || room == 0,
            headers,
            key_bytes: length(&record.key),
            value_bytes: length(&record.value),
            key_schema: by(&read.key),
            value_schema: by(&read.value),
        }
    }
}

/// The first bytes, as text if all of them are. Copied, since the others are to be forgotten.
fn content(bytes: &Bytes, bytes_max: usize) -> Content {
    let mut shown = &bytes[..bytes.len().min(bytes_max)];
    // Half a letter is none.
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
    fn what_is_cut_is_still_text() {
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
