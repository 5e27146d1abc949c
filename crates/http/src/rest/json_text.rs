//! Works on JSON as text: splits a stream into objects, validates, and removes formatting. A tree
//! would take many times the memory, and would round numbers.

use bytes::Bytes;
use drave_base::json_splitter::Splitter;
use serde::de::IgnoredAny;

use super::error::{Error, Result, code};

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// Some parsers refuse deeper JSON.
const DEPTH_MAX: usize = 60;

/// Returns the length of a byte order mark at the start of a text. Refuses other encodings.
pub(super) fn mark_length(text: &[u8]) -> Result<usize> {
    let message = match text {
        [0xfe | 0xff, ..] => "the body is in UTF-16: send UTF-8",
        [0x1f, ..] => "the body is compressed: set Content-Encoding to gzip",
        _ if text.starts_with(BYTE_ORDER_MARK) => return Ok(BYTE_ORDER_MARK.len()),
        _ => return Ok(0),
    };
    Err(Error::new(code::BAD_REQUEST, message))
}

/// Removes the whitespace of valid JSON, and the escapes that are not necessary. The partition of
/// a key must not depend on its formatting.
pub(super) fn compact(json: &str) -> Vec<u8> {
    let mut compacted = Vec::with_capacity(json.len());
    for (tokens, string) in pieces(json) {
        compacted.extend(tokens.bytes().filter(|it| !it.is_ascii_whitespace()));
        // Half of a surrogate pair cannot be decoded, and stays as it is.
        let decoded = string
            .contains('\\')
            .then(|| serde_json::from_str::<String>(string).ok());
        match decoded.flatten() {
            Some(text) => compacted.extend(serde_json::Value::from(text).to_string().bytes()),
            None => compacted.extend_from_slice(string.as_bytes()),
        }
    }
    compacted
}

/// Whether `text` is JSON that strict parsers accept: it is not deeply nested, its numbers are
/// finite as doubles, and its strings have no half of a surrogate pair.
pub(super) fn is_strict(text: &str) -> bool {
    let mut depth = 0;
    let mut is_shallow = |byte| {
        match byte {
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        depth <= DEPTH_MAX
    };
    let is_infinite = |token: &str| token.trim_ascii().parse().is_ok_and(f64::is_infinite);
    serde_json::from_str::<IgnoredAny>(text).is_ok()
        && pieces(text).all(|(tokens, string)| {
            tokens.bytes().all(&mut is_shallow)
                && !tokens.split(['[', ']', '}', ',', ':']).any(is_infinite)
                && (!string.contains("\\u") || serde_json::from_str::<String>(string).is_ok())
        })
}

/// Whether `json` is a number that a reader with doubles would change.
pub(super) fn is_rounded(json: &str) -> bool {
    let json = json.trim_ascii();
    let parsed = json.parse::<f64>();
    parsed.is_ok_and(|it| significant_digits(json) != significant_digits(&format!("{it:e}")))
}

/// Whether `json` is a number that a reader with doubles could confuse with another key. For
/// example, `1e3` and `1000.0` would both become 1000.
pub(super) fn is_ambiguous_key(json: &str) -> bool {
    /// From this number on, a double also stands for its neighbouring integers.
    const EXACT_END: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
    let parsed = json.trim_ascii().parse::<f64>();
    parsed.is_ok_and(|it| it.abs() >= EXACT_END || it.to_string() != json)
}

fn significant_digits(number: &str) -> String {
    let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
    mantissa.trim_matches(['-', '.', '0']).replace('.', "")
}

/// Splits valid JSON into pairs: the text before a string, and the string with its quotes. The
/// last pair may have no string.
fn pieces(mut json: &str) -> impl Iterator<Item = (&str, &str)> {
    std::iter::from_fn(move || {
        let (tokens, rest) = json.split_at(json.find('"').unwrap_or(json.len()));
        let string;
        (string, json) = rest.split_at(string_length(rest).unwrap_or(rest.len()));
        Some((tokens, string)).filter(|it| *it != ("", ""))
    })
}

/// The length of the string at the start of `json`, with both quotes.
fn string_length(json: &str) -> Option<usize> {
    let mut length = 1;
    loop {
        length += json.get(length..)?.find('"')?;
        let backslashes = json[..length].bytes().rev().take_while(|it| *it == b'\\');
        let is_escaped = backslashes.count() % 2 == 1;
        length += 1;
        if !is_escaped {
            return Some(length);
        }
    }
}

/// Returns the next object of a streamed body, or `None` if it is not complete yet. Only whitespace
/// and the byte order marks of concatenated files may separate the objects.
pub(super) fn next_object(splitter: &mut Splitter) -> Result<Option<Bytes>> {
    while let Some(gap) = splitter.gap() {
        let rest = gap.trim_ascii_start();
        match gap.len() - rest.len() + mark_length(rest)? {
            0 if BYTE_ORDER_MARK.starts_with(rest) => return Ok(None),
            0 => {
                let message = "the body must be a sequence of JSON objects, without commas";
                return Err(Error::new(code::BAD_REQUEST, message));
            }
            length => splitter.skip(length),
        }
    }
    Ok(splitter.next_object())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compacting_keeps_the_order_of_keys_the_digits_of_numbers_and_the_content_of_strings() {
        for (json, expected) in [
            (
                "{ \"b\" : 1.10,\n\"a\": [1e400] }",
                r#"{"b":1.10,"a":[1e400]}"#,
            ),
            (r#"[" a ", "\\", "\" ", ""]"#, r#"[" a ","\\","\" ",""]"#),
            (r#""caf\u00e9\/\n""#, r#""café/\n""#),
            (r#""\ud800""#, r#""\ud800""#),
        ] {
            assert_eq!(String::from_utf8(compact(json)).unwrap(), expected);
        }
    }

    #[test]
    fn objects_are_split_at_the_same_places_for_every_chunk_size() {
        let objects = [r#"{"a":{"b":"}\"{"}}"#, "{}", r#"{"c":"\\"}"#];
        let stream = format!(
            "\u{feff} {}\r\n\u{feff}{}{}\n",
            objects[0], objects[1], objects[2]
        );
        for size in 1..=stream.len() {
            let (mut splitter, mut found) = (Splitter::default(), Vec::new());
            for chunk in stream.as_bytes().chunks(size) {
                splitter.push(chunk);
                found.extend(std::iter::from_fn(|| next_object(&mut splitter).unwrap()));
            }
            assert_eq!(found, objects);
            assert_eq!(splitter.buffered(), b"");
            splitter.push(b"}");
            assert!(next_object(&mut splitter).is_err());
        }
    }
}
