//! Splits JSON input into records. The records are either concatenated or in arrays, and a record
//! can span several lines.

use anyhow::{anyhow, bail};
use drave_base::json_splitter::Splitter;
use drave_primitives::text::TextError;

use super::text_reader::line_breaks;
use crate::inspect::json_fields::JsonFields;
use crate::limits::INPUT_RECORD_BYTES_MAX;

/// Number of characters of invalid input that an error message shows.
const SHOWN_CHARS: usize = 20;

/// The parser's position between records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Outside,
    ListStart,
    AfterRecord,
    AfterComma,
}

/// Incrementally splits UTF-8 text into records.
pub(super) struct JsonInput {
    splitter: Splitter,
    /// The line of the first byte that `splitter` has buffered.
    line: u64,
    place: Place,
}

impl Default for JsonInput {
    fn default() -> JsonInput {
        JsonInput {
            splitter: Splitter::default(),
            line: 1,
            place: Place::Outside,
        }
    }
}

impl JsonInput {
    pub(super) fn push(&mut self, text: &[u8]) {
        self.splitter.push(text);
    }

    /// Returns the next complete record and its line number; `None` if more text is needed.
    pub(super) fn next(&mut self) -> anyhow::Result<Option<(u64, JsonFields)>> {
        while let Some(&[byte, ..]) = self.splitter.gap() {
            self.skip(byte)?;
        }
        if self.splitter.buffered().is_empty() {
            return Ok(None);
        }
        if self.place == Place::AfterRecord {
            return Err(self.unexpected());
        }
        let object = self.splitter.next_object();
        let text = object.as_deref().unwrap_or(self.splitter.buffered());
        if text.len() >= INPUT_RECORD_BYTES_MAX {
            // After an unbalanced quote or brace, the splitter finds no end.
            return match serde_json::from_slice::<JsonFields>(text) {
                Err(error) if !error.is_eof() => Err(self.malformed(text, &error)),
                _ => bail!("line {}: the record is too long", self.line),
            };
        }
        let Some(object) = object else {
            return Ok(None);
        };
        let record = (self.line, self.parse(&object)?);
        self.line += line_breaks(&object);
        if self.place != Place::Outside {
            self.place = Place::AfterRecord;
        }
        Ok(Some(record))
    }

    /// Called at the end of the text.
    pub(super) fn finish(&self) -> anyhow::Result<()> {
        let incomplete = self.splitter.buffered();
        if !incomplete.is_empty() {
            self.parse(incomplete)?;
        }
        match self.place {
            Place::Outside => Ok(()),
            _ => bail!("line {}: expected `]` at the end of the list", self.line),
        }
    }

    /// Processes a byte between two records.
    fn skip(&mut self, byte: u8) -> anyhow::Result<()> {
        self.place = match (byte, self.place) {
            (b' ' | b'\t' | b'\r' | b'\n', place) => place,
            (b'[', Place::Outside) => Place::ListStart,
            (b',', Place::AfterRecord) => Place::AfterComma,
            (b']', Place::ListStart | Place::AfterRecord) => Place::Outside,
            _ => return Err(self.unexpected()),
        };
        self.line += u64::from(byte == b'\n');
        self.splitter.skip(1);
        Ok(())
    }

    fn parse(&self, text: &[u8]) -> anyhow::Result<JsonFields> {
        serde_json::from_slice(text).map_err(|error| self.malformed(text, &error))
    }

    /// The error for buffered text that is not allowed at this place.
    fn unexpected(&self) -> anyhow::Error {
        let text = String::from_utf8_lossy(self.splitter.buffered());
        let line = text.lines().next().unwrap_or_default();
        if line.contains('\0') {
            return TextError::Nul { line: self.line }.into();
        }
        let found: String = line.trim_end().chars().take(SHOWN_CHARS).collect();
        let expected = match self.place {
            Place::AfterRecord => "`,` or `]`",
            _ => r#"a record like {"key": "a", "value": "b"}"#,
        };
        anyhow!("line {}: expected {expected}, found `{found}`", self.line)
    }

    /// Restates the parser's error for the record `text`, with its line in the whole input.
    fn malformed(&self, text: &[u8], error: &serde_json::Error) -> anyhow::Error {
        if let Some(at) = text.iter().position(|byte| *byte == 0) {
            let line = self.line + line_breaks(&text[..at]);
            return TextError::Nul { line }.into();
        }
        let line = self.line + (error.line() as u64).saturating_sub(1);
        let message = error.to_string();
        // The parser reports a line break in a string at column 0 of the next line.
        if message.starts_with("control character") && error.column() == 0 {
            return anyhow!(
                "line {}: expected `\"` before the end of the line",
                line - 1
            );
        }
        let place = format!(" at line {} column {}", error.line(), error.column());
        let message = message.strip_suffix(&place).unwrap_or(&message);
        let message = message.replace("expected i64", "expected a whole number");
        anyhow!("line {line}, column {}: {message}", error.column())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `text` in chunks of `piece` bytes. Returns each record's line number and value.
    fn read(text: &[u8], piece: usize) -> anyhow::Result<Vec<(u64, String)>> {
        let mut input = JsonInput::default();
        let mut found = Vec::new();
        for piece in text.chunks(piece) {
            input.push(piece);
            while let Some((line, record)) = input.next()? {
                let value = record.value.map(bytes::Bytes::from).unwrap_or_default();
                found.push((line, String::from_utf8(value.into())?));
            }
        }
        input.finish()?;
        Ok(found)
    }

    #[test]
    fn records_are_read_from_lines_arrays_and_multiline_objects() {
        let a = (1, "a]}\"\\".to_owned());
        let one = r#"{"value": "a]}\"\\"}"#;
        for piece in [1, 7, 1_000] {
            let all = |text: &str| read(text.as_bytes(), piece).unwrap();
            assert_eq!(all(one), std::slice::from_ref(&a));
            assert_eq!(all(&format!("{one}{one}")), [a.clone(), a.clone()]);
            let b = |line| (line, "b".to_owned());
            let lines = format!("{one}\r\n\r\n  \n{{\"value\":\"b\"}}\n\n");
            assert_eq!(all(&lines), [a.clone(), b(4)]);
            let list = format!("[{one},\n {{\n  \"headers\": [],\n  \"value\": \"b\"\n }}\n]\n");
            assert_eq!(all(&list), [a.clone(), b(2)]);
            assert_eq!(all(&format!("[ ]{list}")), [a.clone(), b(2)]);
            assert_eq!(all("\n"), []);
        }
    }

    #[test]
    fn a_parse_error_reports_the_line_and_the_expected_input() {
        let a = "{\"value\":\"a\"}";
        let cases: [(&[u8], &str); 12] = [
            (
                b"{\"ts\":1.5}",
                "line 1, column 9: invalid type: floating point `1.5`, expected a whole number",
            ),
            (
                b"\n\nhello",
                r#"line 3: expected a record like {"key": "a", "value": "b"}, found `hello`"#,
            ),
            (
                b"[\n1]",
                r#"line 2: expected a record like {"key": "a", "value": "b"}, found `1]`"#,
            ),
            (
                b"\n{\"value\":\"a\"\n{",
                "line 3, column 1: expected `,` or `}`",
            ),
            (
                b"{\"value\":\"a\n\"}",
                "line 1: expected `\"` before the end of the line",
            ),
            (
                b"{\n\"value\":5}",
                "line 2, column 9: invalid type: integer `5`, expected text, null, or {\"base64\": \"…\"} for other bytes",
            ),
            (
                b"{\n\"vlaue\":\"a\"}",
                "line 2, column 7: unknown field `vlaue`, expected",
            ),
            (
                b"{\"key\":\"a\"}",
                "line 1, column 11: missing field `value`",
            ),
            (b"{\0\"\0a\0\"\0}\0", "line 1 has a NUL character"),
            (b"\n\0{\0}", "line 2 has a NUL character"),
            (
                b"[{\"value\":\"a\"}\n{",
                "line 2: expected `,` or `]`, found `{`",
            ),
            (
                b"[{\"value\":\"a\"},\n",
                "line 2: expected `]` at the end of the list",
            ),
        ];
        assert!(read(a.as_bytes(), 5).is_ok());
        for (text, expected) in cases {
            let error = read(text, 1_000).expect_err("no records").to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
