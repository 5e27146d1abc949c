//! A JSON tree that keeps the order of object keys and the digits of numbers.
//!
//! `serde_json` parses the structure, but it rounds numbers, which would change decimals and the
//! identity of schemas. A scan therefore takes the numbers and comments out of the text first.

use std::fmt::{self, Write};

use indexmap::IndexMap;
use serde::Deserializer;
use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};

use crate::Error;

/// How much of the text a syntax error quotes.
const EXCERPT_CHARS_MAX: usize = 20;

/// A repeated key keeps its first position and its last value.
pub type Object = IndexMap<String, Json>;

/// A JSON value. Objects are equal regardless of the order of their keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Json {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A number as it was written. `1.0` and `1.00` are not equal.
    Number(String),
    /// A string.
    String(String),
    /// An array.
    Array(Vec<Json>),
    /// An object. The box more than halves the size of all other values.
    Object(Box<Object>),
}

impl Json {
    /// Accepts fewer than 128 levels of nesting.
    pub fn parse(text: &str) -> Result<Json, Error> {
        parse(text, false)
    }

    /// Also accepts `//` and `/* */` comments, as Java Avro does.
    pub(crate) fn parse_with_comments(text: &str) -> Result<Json, Error> {
        parse(text, true)
    }

    /// The value of an object's key.
    pub fn get(&self, key: &str) -> Option<&Json> {
        match self {
            Json::Object(object) => object.get(key),
            _ => None,
        }
    }

    /// The content of a string.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Json::String(text) => Some(text),
            _ => None,
        }
    }

    /// The value of a number that is in range and has neither a fraction nor an exponent.
    pub(crate) fn as_usize(&self) -> Option<usize> {
        match self {
            Json::Number(literal) => literal.parse().ok(),
            _ => None,
        }
    }

    /// Sorts the keys of all objects.
    pub fn sort_keys(&mut self) {
        match self {
            Json::Array(items) => items.iter_mut().for_each(Json::sort_keys),
            Json::Object(object) => {
                object.sort_keys();
                object.values_mut().for_each(Json::sort_keys);
            }
            _ => {}
        }
    }

    fn write(&self, out: &mut fmt::Formatter<'_>, depth: usize) -> fmt::Result {
        match self {
            Json::Null => out.write_str("null"),
            Json::Bool(value) => write!(out, "{value}"),
            Json::Number(literal) => out.write_str(literal),
            Json::String(text) => write_string(out, text),
            Json::Array(items) => {
                write_members(out, depth, ['[', ']'], items.iter().map(|it| (None, it)))
            }
            Json::Object(object) => {
                let members = object.iter().map(|(key, it)| (Some(key.as_str()), it));
                write_members(out, depth, ['{', '}'], members)
            }
        }
    }
}

/// Quotes the text at the error's position. The parser's message alone does not reveal a comment,
/// a typographic quotation mark or an invisible character.
fn syntax_error(text: &str, error: &serde_json::Error) -> Error {
    // Both numbers start at 1, and the column counts bytes.
    let line = text.lines().nth(error.line().saturating_sub(1));
    let rest = line.and_then(|it| it.get(error.column().saturating_sub(1)..));
    Error::Invalid(match rest {
        Some(rest) if error.is_syntax() && !rest.is_empty() => {
            let excerpt: String = rest.chars().take(EXCERPT_CHARS_MAX).collect();
            format!("invalid JSON: {error}, near {excerpt:?}")
        }
        _ => format!("invalid JSON: {error}"),
    })
}

/// Writes compact JSON, or indented JSON with `{:#}`.
impl fmt::Display for Json {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(formatter, 0)
    }
}

fn write_string(out: &mut fmt::Formatter<'_>, text: &str) -> fmt::Result {
    out.write_str(&serde_json::to_string(text).map_err(|_| fmt::Error)?)
}

fn write_members<'a>(
    out: &mut fmt::Formatter<'_>,
    depth: usize,
    [open, close]: [char; 2],
    members: impl ExactSizeIterator<Item = (Option<&'a str>, &'a Json)>,
) -> fmt::Result {
    let is_indented = out.alternate() && members.len() > 0;
    out.write_char(open)?;
    for (index, (key, value)) in members.enumerate() {
        if index > 0 {
            out.write_char(',')?;
        }
        if is_indented {
            write!(out, "\n{}", "  ".repeat(depth + 1))?;
        }
        if let Some(key) = key {
            write_string(out, key)?;
            out.write_str(if is_indented { ": " } else { ":" })?;
        }
        value.write(out, depth + 1)?;
    }
    if is_indented {
        write!(out, "\n{}", "  ".repeat(depth))?;
    }
    out.write_char(close)
}

/// Whether the text is a number in JSON's syntax. Skipping a number does not check its range.
pub(crate) fn is_number(text: &str) -> bool {
    text.bytes().all(is_in_number) && serde_json::from_str::<IgnoredAny>(text).is_ok()
}

fn is_in_number(byte: u8) -> bool {
    byte.is_ascii_digit() || b"+-.eE".contains(&byte)
}

fn parse(text: &str, allows_comments: bool) -> Result<Json, Error> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let (structure, numbers) = scan(text, allows_comments);
    let mut parser = serde_json::Deserializer::from_slice(&structure);
    let json = JsonVisitor(&mut numbers.into_iter()).deserialize(&mut parser);
    json.and_then(|json| parser.end().map(|()| json))
        .map_err(|error| syntax_error(text, &error))
}

/// Blanks comments and replaces each number with 0, without changing lines and columns. Returns
/// that text and the numbers. Anything malformed is left for the parser to report.
fn scan(text: &str, allows_comments: bool) -> (Vec<u8>, Vec<&str>) {
    let (mut structure, mut numbers) = (text.as_bytes().to_vec(), Vec::new());
    let blank = |bytes: &mut [u8]| {
        let visible = bytes.iter_mut().filter(|byte| **byte != b'\n');
        visible.for_each(|byte| *byte = b' ');
    };
    let (mut at, mut in_string) = (0, false);
    while at < structure.len() {
        let mut length = 1;
        match structure[at..] {
            [b'"', ..] => in_string = !in_string,
            [b'\\', ..] if in_string => length = 2,
            _ if in_string => {}
            [b'/', b'/', ..] if allows_comments => {
                length = text[at..].find(['\n', '\r']).unwrap_or(text.len() - at);
                blank(&mut structure[at..at + length]);
            }
            [b'/', b'*', ..] if allows_comments => {
                let Some(content) = text[at + 2..].find("*/") else {
                    break;
                };
                length = content + 4;
                blank(&mut structure[at..at + length]);
            }
            [b'-' | b'0'..=b'9', ..] => {
                length = (text[at..].bytes().take_while(|it| is_in_number(*it))).count();
                let literal = &text[at..at + length];
                numbers.push(literal);
                blank(&mut structure[at..at + length]);
                // The parser could accept the prefix of a malformed number.
                structure[at] = if is_number(literal) { b'0' } else { b'?' };
            }
            _ => {}
        }
        at += length;
    }
    (structure, numbers)
}

/// Holds the numbers that [`scan`] has replaced.
struct JsonVisitor<'a, 'text>(&'a mut std::vec::IntoIter<&'text str>);

impl<'de> DeserializeSeed<'de> for JsonVisitor<'_, '_> {
    type Value = Json;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Json, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for JsonVisitor<'_, '_> {
    type Value = Json;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Json, E> {
        Ok(Json::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Json, E> {
        Ok(Json::Bool(value))
    }

    fn visit_u64<E: serde::de::Error>(self, _: u64) -> Result<Json, E> {
        let literal = self.0.next().ok_or_else(|| E::custom("invalid number"))?;
        Ok(Json::Number(literal.to_owned()))
    }

    fn visit_str<E>(self, value: &str) -> Result<Json, E> {
        Ok(Json::String(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Json, A::Error> {
        let mut array = Vec::new();
        while let Some(item) = items.next_element_seed(JsonVisitor(self.0))? {
            array.push(item);
        }
        Ok(Json::Array(array))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Json, A::Error> {
        let mut object = Box::<Object>::default();
        while let Some(key) = entries.next_key()? {
            object.insert(key, entries.next_value_seed(JsonVisitor(self.0))?);
        }
        Ok(Json::Object(object))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_their_digits() {
        let text = r#"{"z\"1":[1.10,-0,1E+400,123456789012345678901234567890],"a\\":-7,"2":"3"}"#;
        assert_eq!(Json::parse(text).map(|it| it.to_string()), Ok(text.into()));
    }

    #[test]
    fn malformed_numbers_are_refused_with_their_position() {
        for number in ["01", "1.", "-", "1e", "1-2", "+1", ".5", "1 2", "1.2.3"] {
            assert!(Json::parse(&format!("[{number}]")).is_err(), "{number}");
        }
        let error = Json::parse("[1.2345, x]").expect_err("invalid");
        assert!(error.to_string().contains("line 1 column 10,"), "{error}");
    }

    #[test]
    fn a_syntax_error_quotes_the_text_at_its_position() {
        for (text, ending) in [
            ("{\r\n  // note\r\n}", r#"line 2 column 3, near "// note""#),
            ("\u{feff}[\"é\",NaN]", r#"near "NaN]""#),
            ("{“a”:1}", r#"near "“a”:1}""#),
            (
                "[#123456789012345678901]",
                r##"near "#1234567890123456789""##,
            ),
            ("[1,", "line 1 column 3"),
        ] {
            let error = Json::parse(text).expect_err("invalid");
            assert!(error.to_string().ends_with(ending), "{error}");
        }
    }

    #[test]
    fn output_equals_that_of_serde_json() {
        let text = r#"{"a":{"é\n":true},"b":[1,-2,0.5,{},[],[null]]}"#;
        let json = Json::parse(text).expect("valid");
        let other: serde_json::Value = serde_json::from_str(text).expect("valid");
        assert_eq!(json.to_string(), other.to_string());
        assert_eq!(format!("{json:#}"), format!("{other:#}"));
    }
}
