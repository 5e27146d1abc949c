//! Parses the fields of a JSON record, as printed by `drave consume --output json`, `kcat -J` and
//! `rpk topic consume`.

use std::fmt;

use bytes::Bytes;
use serde::de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::json_record::Content;

/// A header's name and value. A record can have several headers with the same name.
type Header = (String, Option<Bytes>);

/// A record from JSON input. The fields that describe its origin, such as topic and offset, are
/// ignored.
#[derive(Debug, Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = r#"a record like {"key": "a", "value": "b"}"#
)]
pub struct JsonFields {
    /// The target partition; `None` if the input does not specify a partition.
    #[serde(default)]
    pub partition: Option<i32>,
    /// Milliseconds since the Unix epoch; `None` if the input has no timestamp.
    #[serde(default, alias = "ts")]
    pub timestamp: Option<i64>,
    /// `None` if the key is null or omitted.
    #[serde(default)]
    pub key: Option<Content>,
    /// Required, because a value omitted by mistake would be a tombstone.
    #[serde(deserialize_with = "Option::deserialize", alias = "payload")]
    pub value: Option<Content>,
    /// Empty if omitted.
    #[serde(default)]
    pub headers: Headers,
    #[serde(default, rename = "topic")]
    _topic: IgnoredAny,
    #[serde(default, rename = "offset")]
    _offset: IgnoredAny,
    #[serde(default, rename = "tstype")]
    _timestamp_type: IgnoredAny,
    #[serde(default, rename = "broker")]
    _broker: IgnoredAny,
}

impl JsonFields {
    /// Total size of key, value and headers, in bytes.
    pub fn bytes(&self) -> usize {
        let contents = self.key.iter().chain(&self.value).map(Content::bytes);
        let headers = self.headers.0.iter();
        let headers =
            headers.map(|(name, value)| name.len() + value.as_ref().map_or(0, Bytes::len));
        contents.chain(headers).sum()
    }
}

/// Headers in any of the forms that common tools print: a list of `{"name": …, "value": …}`, of
/// `{"key": …, "value": …}` or of `[name, value]`, a list of alternating names and values, or an
/// object.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Headers(pub Vec<Header>);

impl<'de> Deserialize<'de> for Headers {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Headers, D::Error> {
        deserializer.deserialize_any(HeadersVisitor)
    }
}

struct HeadersVisitor;

impl<'de> Visitor<'de> for HeadersVisitor {
    type Value = Headers;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .write_str(r#"headers like [{"name": "a", "value": "b"}], [["a", "b"]] or {"a": "b"}"#)
    }

    fn visit_unit<E: Error>(self) -> Result<Headers, E> {
        Ok(Headers::default())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Headers, A::Error> {
        let mut headers = Vec::new();
        while let Some(item) = list.next_element()? {
            headers.push(match item {
                Item::Header(header) => header,
                Item::Name(name) => {
                    let value: Option<Option<Content>> = list.next_element()?;
                    let missing = || A::Error::custom(format_args!("header `{name}` has no value"));
                    let value = value.ok_or_else(missing)?.map(Bytes::from);
                    (name, value)
                }
            });
        }
        Ok(Headers(headers))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Headers, A::Error> {
        let mut headers = Vec::new();
        while let Some((name, Values(values))) = map.next_entry::<String, Values>()? {
            headers.extend(values.into_iter().map(|value| (name.clone(), value)));
        }
        Ok(Headers(headers))
    }
}

enum Item {
    Header(Header),
    /// A header name. The next item is its value.
    Name(String),
}

impl<'de> Deserialize<'de> for Item {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Item, D::Error> {
        deserializer.deserialize_any(ItemVisitor)
    }
}

struct ItemVisitor;

#[derive(Deserialize)]
#[serde(field_identifier, rename_all = "lowercase")]
enum Field {
    #[serde(alias = "key")]
    Name,
    Value,
}

impl<'de> Visitor<'de> for ItemVisitor {
    type Value = Item;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(r#"a header like {"name": "a", "value": "b"} or ["a", "b"]"#)
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Item, E> {
        Ok(Item::Name(name.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut pair: A) -> Result<Item, A::Error> {
        let name = pair.next_element::<String>()?;
        let value = pair.next_element::<Option<Content>>()?;
        match (name, value, pair.next_element::<IgnoredAny>()?) {
            (Some(name), Some(value), None) => Ok(Item::Header((name, value.map(Bytes::from)))),
            (name, value, _) => {
                let length = usize::from(name.is_some()) + usize::from(value.is_some());
                let length = if length == 2 { 3 } else { length };
                Err(A::Error::invalid_length(length, &self))
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Item, A::Error> {
        let (mut name, mut value) = (None, None);
        while let Some(field) = map.next_key()? {
            match field {
                Field::Name => name = Some(map.next_value::<String>()?),
                Field::Value => value = Some(map.next_value::<Option<Content>>()?),
            }
        }
        let name = name.ok_or_else(|| A::Error::missing_field("name"))?;
        let value = value.ok_or_else(|| A::Error::missing_field("value"))?;
        Ok(Item::Header((name, value.map(Bytes::from))))
    }
}

/// The values of the headers that share a name, given as a single value or as a list.
struct Values(Vec<Option<Bytes>>);

impl<'de> Deserialize<'de> for Values {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Values, D::Error> {
        #[derive(Deserialize)]
        #[serde(
            untagged,
            expecting = "the value of a header: text, null, or {\"base64\": \"…\"} for other bytes"
        )]
        enum Form {
            One(Option<Content>),
            Several(Vec<Option<Content>>),
        }
        let values = match Form::deserialize(deserializer)? {
            Form::One(value) => vec![value],
            Form::Several(values) => values,
        };
        let bytes = values.into_iter().map(|value| value.map(Bytes::from));
        Ok(Values(bytes.collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<JsonFields, String> {
        serde_json::from_str(text).map_err(|error| error.to_string())
    }

    fn bytes(text: &'static str) -> Option<Bytes> {
        Some(Bytes::from_static(text.as_bytes()))
    }

    #[test]
    fn the_output_of_kcat_and_rpk_is_accepted() {
        let kcat = r#"{"topic":"t","partition":0,"offset":3,"tstype":"create","ts":5,"broker":1,"headers":["a","1","b",null],"key":null,"payload":"v"}"#;
        let rpk = r#"{"topic":"t","key":"k","value":"v","headers":[{"key":"a","value":"1"}],"timestamp":5,"partition":0,"offset":3}"#;
        for (line, headers) in [(kcat, 2), (rpk, 1)] {
            let read = read(line).unwrap();
            assert_eq!((read.partition, read.timestamp), (Some(0), Some(5)));
            assert_eq!(read.value.map(Bytes::from), bytes("v"));
            assert_eq!(read.headers.0.len(), headers);
            assert_eq!(read.headers.0[0], ("a".to_owned(), bytes("1")));
        }
    }

    #[test]
    fn headers_are_parsed_from_a_list_or_an_object() {
        let expected = [("a".to_owned(), bytes("1")), ("b".to_owned(), None)];
        for headers in [
            r#"[{"name":"a","value":"1"},{"value":null,"name":"b"}]"#,
            r#"[["a","1"],["b",null]]"#,
            r#"["a","1","b",null]"#,
            r#"{"a":"1","b":null}"#,
            r#"{"a":["1"],"b":[null]}"#,
        ] {
            let read = read(&format!(r#"{{"value":"v","headers":{headers}}}"#)).unwrap();
            assert_eq!(read.headers.0, expected, "{headers}");
        }
        for headers in [
            r#"["a"]"#,
            r#"[["a"]]"#,
            r#"[{"name":"a"}]"#,
            r#"{"a":1}"#,
            "5",
        ] {
            let refused = read(&format!(r#"{{"value":"v","headers":{headers}}}"#));
            println!("{headers}: {}", refused.expect_err("no headers"));
        }
    }

    #[test]
    fn an_omitted_or_misspelled_value_is_not_a_tombstone() {
        for line in [
            r#"{"key":"a"}"#,
            r#"{"key":"a","vlaue":"b","value":null}"#,
            r#"{"value":"a","payload":"b"}"#,
        ] {
            assert!(read(line).is_err(), "{line}");
        }
        let short = read(r#"{"value":"b"}"#).unwrap();
        assert!(short.key.is_none() && short.partition.is_none());
    }
}
