//! The format of `java.util.Properties`, which Kafka's brokers and tools read their configuration
//! in.
//!
//! The syntax is exactly Java's. The encoding is not: Java reads every file as Latin-1, while drave
//! decodes these files like [all text files](drave_primitives::text). Values can be passwords, so
//! neither errors nor `Debug` output contain them.

use std::fmt::{self, Write};

/// The characters that Java skips before a key and around a separator.
const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

/// One entry of a file.
#[derive(Clone, PartialEq, Eq)]
pub struct Property {
    /// The key, with escape sequences decoded.
    pub key: String,
    /// Includes trailing whitespace, as in Java. Kafka trims a value when it reads the setting.
    pub value: String,
    /// The line on which the entry starts, counted from 1.
    pub line: usize,
}

impl fmt::Debug for Property {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Property({:?}, line {})", self.key, self.line)
    }
}

/// A `\uXXXX` escape sequence is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} has a malformed \\uXXXX escape: write a literal backslash as two backslashes")]
pub struct ParseError {
    /// Line number, counted from 1.
    pub line: usize,
}

/// Returns the entries in file order. If a key is repeated, Java uses the last entry.
pub fn parse(text: &str) -> Result<Vec<Property>, ParseError> {
    let mut properties = Vec::new();
    let (mut entry, mut first_line) = (String::new(), 0);
    // The extra empty line completes an entry that ends with a backslash.
    for (index, line) in lines(text).chain([""]).enumerate() {
        let line = line.trim_start_matches(BLANKS);
        if entry.is_empty() {
            if line.is_empty() || line.starts_with(['#', '!']) {
                continue;
            }
            first_line = index + 1;
        }
        entry.push_str(line);
        let backslashes = line.len() - line.trim_end_matches('\\').len();
        if backslashes % 2 == 1 {
            entry.pop();
            continue;
        }
        let (key, value) = split(&entry);
        let malformed = ParseError { line: first_line };
        properties.push(Property {
            key: unescape(key).ok_or(malformed)?,
            value: unescape(value).ok_or(malformed)?,
            line: first_line,
        });
        entry.clear();
    }
    Ok(properties)
}

/// Splits text into lines, which end in LF, CRLF or CR, as in Java.
pub fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| line.split('\r'))
}

/// Escapes a value so that both Java and [`parse`] read it back unchanged.
pub fn escape(value: &str) -> String {
    let mut escaped = String::with_capacity(value.len());
    for (index, unit) in value.encode_utf16().enumerate() {
        match u8::try_from(unit) {
            Ok(b'\\') => escaped.push_str("\\\\"),
            Ok(b' ') if index == 0 => escaped.push_str("\\ "),
            Ok(printable @ b' '..=b'~') => escaped.push(printable.into()),
            _ => write!(escaped, "\\u{unit:04x}").expect("a String accepts every write"),
        }
    }
    escaped
}

/// Splits an entry at the first `=`, `:` or blank that is not escaped.
fn split(entry: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let end = entry.find(|letter| {
        let ends = !is_escaped && (letter == '=' || letter == ':' || BLANKS.contains(&letter));
        is_escaped = !is_escaped && letter == '\\';
        ends
    });
    let (key, rest) = entry.split_at(end.unwrap_or(entry.len()));
    let rest = rest.trim_start_matches(BLANKS);
    let value = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    (key, value.trim_start_matches(BLANKS))
}

/// Works on UTF-16, because two `\u` escapes can form one character.
fn unescape(text: &str) -> Option<String> {
    let mut units = Vec::with_capacity(text.len());
    let mut letters = text.chars();
    while let Some(mut letter) = letters.next() {
        if letter == '\\' {
            letter = match letters.next()? {
                't' => '\t',
                'n' => '\n',
                'r' => '\r',
                'f' => '\x0c',
                'u' => {
                    let digit = |unit, _| Some(unit * 16 + letters.next()?.to_digit(16)? as u16);
                    units.push((0..4).try_fold(0, digit)?);
                    continue;
                }
                other => other,
            };
        }
        units.extend_from_slice(letter.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).ok()
}

#[cfg(test)]
mod tests {
    use drave_corpus::{self as corpus, fuzz};
    use drave_primitives::text;
    use proptest::prelude::*;

    use super::*;

    fn pairs(text: &str) -> Vec<(String, String)> {
        let properties = parse(text).unwrap();
        let properties = properties.into_iter();
        properties.map(|it| (it.key, it.value)).collect()
    }

    #[test]
    fn entries_are_parsed_as_in_java() {
        for (text, key, value) in [
            ("a=b", "a", "b"),
            (" \ta : b ", "a", "b "),
            ("a b", "a", "b"),
            ("a = = b", "a", "= b"),
            ("a", "a", ""),
            ("=b", "", "b"),
            ("a=b # c", "a", "b # c"),
            (r"a\=b\ c=d\:e", "a=b c", "d:e"),
            (r"a\\=b", r"a\", "b"),
            (r"a=\t\n\r\f\q\\", "a", "\t\n\r\x0cq\\"),
            (r"a=\u00e4\uD83D\uDE00", "a", "ä😀"),
            ("a=b\\\n   c\\\r\n\t#d\\\re", "a", "bc#de"),
            ("a=\\u00\\\n  e4", "a", "ä"),
            ("a=b\\", "a", "b"),
            ("a=b\\\n\n", "a", "b"),
            ("# C:\\users\\\n! x\na=b", "a", "b"),
        ] {
            assert_eq!(pairs(text), [(key.into(), value.into())], "{text:?}");
        }
    }

    #[test]
    fn an_entry_records_its_first_line_number() {
        let properties = parse("# x\r\n\r\na=1\\\r\n  2\r\nb=\\\\\rb=3\n").unwrap();
        assert_eq!(
            format!("{properties:?}"),
            r#"[Property("a", line 3), Property("b", line 5), Property("b", line 6)]"#
        );
    }

    #[test]
    fn a_malformed_escape_is_reported_with_its_line_number() {
        for value in [r"C:\users", r"\u00e", r"\u+0e4", r"\uD83D"] {
            let refused = parse(&format!("a=b\nc={value}"));
            assert_eq!(refused, Err(ParseError { line: 2 }));
        }
    }

    #[test]
    fn mutated_input_causes_no_panic() {
        let good = [
            b"# x\na\\ b : \\u00e4\\\r\n c\n".to_vec(),
            b"\xff\xfea\0=\0".to_vec(),
        ];
        fuzz("properties", &good, 5_000, |bytes| {
            if let Ok(text) = text::decode(bytes) {
                drop(parse(&text));
            }
        });
    }

    proptest! {
        #![proptest_config(corpus::config(200))]

        #[test]
        fn an_escaped_value_round_trips(value in r"[ \\\n\x00=#uä😀]{0,8}") {
            prop_assert_eq!(pairs(&format!("a={}", escape(&value))), [("a".into(), value)]);
        }
    }
}
