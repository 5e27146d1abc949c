//! A JSON tree that keeps the order of object keys and the digits of numbers.
//!
//! `serde_json` parses the structure, but it rounds numbers, which would change decimals and the
//! identity of schemas. A scan therefore takes the numbers and comments out of the text first.

mod object;

use std::fmt::{self, Write};

use serde::Deserializer;
use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};

use self::object::LISTED_MAX;
pub use self::object::Members;
use crate::Error;
use crate::heap::{Heap, allocation, heap_of_variants};
use crate::limits::{charge, check_size};

/// How much of the text a syntax error quotes.
const EXCERPT_CHARS_MAX: usize = 20;
/// The memory for each byte of a record, apart from its tree: first for the results of [`scan`],
/// and then for the encoded record.
const RECORD_BYTES_PER_BYTE: usize = 6;
/// The memory of an array's item, and of an object's member, while its container grows.
const ITEM_BYTES: usize = 72;
const LISTED_MEMBER_BYTES: usize = 64;
const HASHED_MEMBER_BYTES: usize = 192;

/// The members of an object.
pub type Object = Members<Json>;

/// Java Avro accepts `//` and `/* */` comments.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Comments {
    Refused,
    Accepted,
}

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
    /// An object.
    Object(Object),
}

impl Json {
    /// Accepts fewer than 128 levels of nesting.
    pub fn parse(text: &str) -> Result<Json, Error> {
        parse(text, Comments::Refused, |_| Ok(()))
    }

    pub(crate) fn parse_with_comments(text: &str) -> Result<Json, Error> {
        parse(text, Comments::Accepted, |_| Ok(()))
    }

    /// Charges the memory while the tree grows. A schema is instead charged before it is parsed.
    pub(crate) fn parse_record(text: &str, comments: Comments) -> Result<Json, Error> {
        charge(RECORD_BYTES_PER_BYTE * text.len())?;
        parse(text, comments, charge)
    }

    /// The value of an object's key.
    pub fn get(&self, key: &str) -> Option<&Json> {
        self.as_object()?.get(key)
    }

    pub(crate) fn as_object(&self) -> Option<&Object> {
        match self {
            Json::Object(object) => Some(object),
            _ => None,
        }
    }

    pub(crate) fn as_array(&self) -> Option<&[Json]> {
        match self {
            Json::Array(items) => Some(items),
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
                object.update_values(Json::sort_keys);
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

heap_of_variants! { Json { Number, String, Array, Object; Null, Bool } }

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
    if !text.bytes().any(|it| matches!(it, ..b' ' | b'"' | b'\\')) {
        return ["\"", text, "\""]
            .iter()
            .try_for_each(|it| out.write_str(it));
    }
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

/// The number that starts at `start`.
fn number_at(text: &str, start: usize) -> &str {
    let rest = &text[start..];
    &rest[..rest.bytes().take_while(|it| is_in_number(*it)).count()]
}

type Charge = fn(usize) -> Result<(), Error>;

fn parse(text: &str, comments: Comments, charge: Charge) -> Result<Json, Error> {
    check_size("the JSON", text.len(), u32::MAX as usize)?;
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let (structure, numbers) = scan(text, comments == Comments::Accepted);
    let mut parser = serde_json::Deserializer::from_slice(&structure);
    let numbers = numbers.into_iter();
    let json = JsonVisitor {
        text,
        numbers,
        charge,
    }
    .deserialize(&mut parser);
    json.and_then(|json| parser.end().map(|()| json))
        .map_err(|error| syntax_error(text, &error))
}

/// Blanks comments and replaces each number with 0, without changing lines and columns. Returns
/// that text and the numbers' positions. Anything malformed is left for the parser to report.
fn scan(text: &str, allows_comments: bool) -> (Vec<u8>, Vec<u32>) {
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
                let literal = number_at(text, at);
                length = literal.len();
                numbers.push(at as u32);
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

struct JsonVisitor<'a> {
    text: &'a str,
    /// The positions of the numbers that [`scan`] has replaced.
    numbers: std::vec::IntoIter<u32>,
    charge: Charge,
}

impl JsonVisitor<'_> {
    fn charge<E: serde::de::Error>(&self, bytes: usize) -> Result<(), E> {
        (self.charge)(bytes).map_err(E::custom)
    }
}

impl<'de> DeserializeSeed<'de> for &mut JsonVisitor<'_> {
    type Value = Json;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Json, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut JsonVisitor<'_> {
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
        let start = self
            .numbers
            .next()
            .ok_or_else(|| E::custom("invalid number"))?;
        let literal = number_at(self.text, start as usize);
        self.charge(allocation(literal.len()))?;
        Ok(Json::Number(literal.to_owned()))
    }

    fn visit_str<E: serde::de::Error>(self, value: &str) -> Result<Json, E> {
        self.charge(allocation(value.len()))?;
        Ok(Json::String(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Json, A::Error> {
        let mut array = Vec::new();
        while let Some(item) = items.next_element_seed(&mut *self)? {
            self.charge(ITEM_BYTES)?;
            if array.len() == array.capacity() {
                array.reserve_exact(8.max(array.len() / 4));
            }
            array.push(item);
        }
        array.shrink_to_fit();
        Ok(Json::Array(array))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Json, A::Error> {
        let mut object = Object::new();
        while let Some(key) = entries.next_key::<String>()? {
            let bytes = match object.len() {
                ..LISTED_MAX => LISTED_MEMBER_BYTES,
                LISTED_MAX => (HASHED_MEMBER_BYTES - LISTED_MEMBER_BYTES) * LISTED_MAX,
                _ => HASHED_MEMBER_BYTES,
            };
            self.charge(bytes + key.heap_bytes())?;
            object.insert(key, entries.next_value_seed(&mut *self)?);
        }
        object.shrink_list();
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
