//! Reads the records of `drave produce` from lines of text, from JSON, or as one whole file.

use std::borrow::Cow;
use std::path::PathBuf;
use std::pin::Pin;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use drave_primitives::text::{self, TextError};
use serde::de::IgnoredAny;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};

use super::encode::{Encoder, SIDES};
use super::json_input::JsonInput;
use super::text_reader::TextReader;
use crate::inspect::json_fields::JsonFields;
use crate::limits::INPUT_RECORD_BYTES_MAX;

const READ_BYTES: usize = 256 << 10;

/// Indented JSON and arrays of records fail on their first line, with a misleading syntax error.
const ONE_VALUE_PER_LINE: &str = "each record must be on its own line, as `jq -c .` prints it \
                                  (`jq -c '.[]'` for an array of records)";

/// How the input is divided into records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InputFormat {
    /// Each line is a record.
    #[default]
    Lines,
    /// The whole input is one record.
    Whole,
    /// JSON records, or arrays of them.
    Json,
}

/// How lines are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LineBytes {
    /// Lines are unchanged. UTF-16 is refused, because its lines do not end at the byte LF. Other
    /// text from Windows is refused as the key of a tombstone, which would delete nothing.
    #[default]
    Checked,
    /// Lines are unchanged, whatever they look like.
    Kept,
    /// A byte order mark and the CR of CRLF are removed, and UTF-16 is converted. Input that is not
    /// text is refused.
    Text,
}

/// The input source, and the options that apply to all of its records.
#[derive(Default)]
pub struct InputOptions {
    /// `None` for standard input.
    pub file: Option<PathBuf>,
    /// The format of the input.
    pub format: InputFormat,
    /// Splits each line into key and value.
    pub key_separator: Option<String>,
    /// Whether each line is the key of a tombstone.
    pub tombstones: bool,
    /// What is done with a byte order mark, UTF-16 and the CR of CRLF in lines.
    pub line_bytes: LineBytes,
    /// Whether the partitions in the input are ignored.
    pub repartition: bool,
    /// Overrides the key of every record.
    pub key: Option<String>,
    /// Headers to append to the record's own headers.
    pub headers: Vec<(String, Option<Bytes>)>,
    /// Overrides the timestamp of every record.
    pub timestamp: Option<i64>,
    /// Overrides the partition of every record.
    pub partition: Option<usize>,
    /// Encode the key and the value from JSON.
    pub encoders: [Option<Encoder>; 2],
    /// The offset that the first record must get, for a conditional append.
    pub expected_offset: Option<u64>,
    /// Refuses the records that retention would delete at once.
    pub retention: Option<Retention>,
    /// Reports a likely mistake in the input.
    pub hint: Option<fn(&str)>,
}

/// The age at which a topic deletes records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// The topic's `retention.ms`.
    Known(i64),
    /// The topic's configs cannot be read.
    Unknown,
}

/// An input record with the command-line options applied.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct InputRecord<'a> {
    /// The input line on which the record begins.
    pub(super) line: u64,
    pub(super) partition: Option<usize>,
    pub(super) timestamp: Option<i64>,
    pub(super) key: Option<Cow<'a, [u8]>>,
    pub(super) value: Option<Cow<'a, [u8]>>,
    pub(super) headers: Cow<'a, [(String, Option<Bytes>)]>,
}

impl InputRecord<'_> {
    /// Whether the record is an empty line among lines with keys or with JSON values.
    pub(super) fn is_blank(&self, options: &InputOptions) -> bool {
        options.format == InputFormat::Lines
            && (options.encoders[1].is_some() || options.key_separator.is_some())
            && (self.key.is_none() || options.key.is_some())
            && self
                .value
                .as_ref()
                .is_some_and(|it| it.trim_ascii().is_empty())
    }

    /// A null key or value stays null.
    pub(super) fn encode(&mut self, options: &InputOptions) -> anyhow::Result<()> {
        let (line, is_line) = (self.line, options.format == InputFormat::Lines);
        for (index, part) in [&mut self.key, &mut self.value].into_iter().enumerate() {
            if let (Some(encoder), Some(bytes)) = (&options.encoders[index], part) {
                let (side, header) = SIDES[index];
                let encoded = encoder.encode(bytes).map_err(|error| {
                    if is_line && serde_json::from_slice::<IgnoredAny>(bytes).is_err() {
                        anyhow!("{error:#}; {ONE_VALUE_PER_LINE}")
                    } else {
                        error
                    }
                });
                *bytes = Cow::Owned(encoded.with_context(|| format!("line {line}: {side}"))?);
                self.headers.to_mut().retain(|(name, _)| name != header);
            }
        }
        Ok(())
    }

    /// Adds a header, and removes any existing headers with the same name.
    pub(super) fn replace_header(&mut self, name: &str, value: String) {
        let headers = self.headers.to_mut();
        headers.retain(|(other, _)| other != name);
        headers.push((name.to_owned(), Some(value.into())));
    }
}

/// Reads records from a file or standard input.
pub(super) struct RecordReader<'a> {
    options: &'a InputOptions,
    input: BufReader<Pin<Box<dyn AsyncRead + Send>>>,
    text: Vec<u8>,
    json: JsonInput,
    /// Number of lines read so far.
    line: u64,
}

impl<'a> RecordReader<'a> {
    pub(super) async fn open(options: &'a InputOptions) -> anyhow::Result<RecordReader<'a>> {
        let mut input: Pin<Box<dyn AsyncRead + Send>> = match &options.file {
            Some(path) => {
                let file = tokio::fs::File::open(path).await;
                Box::pin(file.with_context(|| path.display().to_string())?)
            }
            None => Box::pin(tokio::io::stdin()),
        };
        let is_text = match options.format {
            InputFormat::Lines => options.line_bytes == LineBytes::Text,
            InputFormat::Whole => false,
            InputFormat::Json => true,
        };
        if is_text {
            input = Box::pin(TextReader::new(BufReader::with_capacity(READ_BYTES, input)));
        }
        Ok(RecordReader {
            options,
            input: BufReader::with_capacity(READ_BYTES, input),
            text: Vec::new(),
            json: JsonInput::default(),
            line: 0,
        })
    }

    /// Reads the next record; `None` at the end of the input.
    pub(super) async fn next(&mut self) -> anyhow::Result<Option<InputRecord<'_>>> {
        let options = self.options;
        let found = match options.format {
            InputFormat::Json => self.next_json().await?,
            InputFormat::Lines => self.next_line().await?,
            InputFormat::Whole if self.line > 0 => None,
            InputFormat::Whole => Some(self.whole().await?),
        };
        found.map(|found| complete(options, found)).transpose()
    }

    async fn next_json(&mut self) -> anyhow::Result<Option<InputRecord<'static>>> {
        loop {
            if let Some((line, fields)) = self.json.next()? {
                let record = of_fields(line, fields).with_context(|| format!("line {line}"))?;
                return Ok(Some(record));
            }
            let text = self
                .input
                .fill_buf()
                .await
                .context("cannot read the input")?;
            if text.is_empty() {
                self.json.finish()?;
                return Ok(None);
            }
            self.json.push(text);
            let bytes = text.len();
            self.input.consume(bytes);
        }
    }

    async fn next_line(&mut self) -> anyhow::Result<Option<InputRecord<'_>>> {
        self.text.clear();
        let mut limited = (&mut self.input).take(INPUT_RECORD_BYTES_MAX as u64);
        let read = limited.read_until(b'\n', &mut self.text).await;
        if read.context("cannot read the input")? == 0 {
            return Ok(None);
        }
        self.line += 1;
        let has_lf = self.text.pop_if(|last| *last == b'\n').is_some();
        self.check_size(usize::from(has_lf))?;
        let is_text = self.options.line_bytes == LineBytes::Text;
        let is_split = is_text || self.options.key_separator.is_some() || self.options.tombstones;
        let is_all_input = self.line == 1 && !has_lf && self.options.line_bytes != LineBytes::Kept;
        ensure!(
            !(is_split && is_all_input && self.text.trim_ascii_end().contains(&b'\r')),
            "the lines of the input end in CR without LF: convert it with `tr '\\r' '\\n'`"
        );
        if is_text {
            self.check_nul()?;
            // The last line can end in CR without LF, for example after a shell's `$(…)`.
            self.text.pop_if(|last| *last == b'\r');
        } else if self.options.line_bytes == LineBytes::Checked {
            self.check_windows_text()?;
        }
        let is_kept = self.options.line_bytes == LineBytes::Kept;
        ensure!(
            !(self.options.tombstones && self.text.is_empty()) || is_kept,
            "line {} is empty: remove it, or pass --keep-bytes to delete the empty key",
            self.line
        );
        Ok(Some(self.of_text()))
    }

    /// UTF-16 without a byte order mark can be valid UTF-8, but it contains NUL.
    fn check_nul(&self) -> Result<(), TextError> {
        let (key, value) = split(&self.text, self.options.key_separator.as_deref());
        if value.contains(&0) || key.is_some_and(|key| key.contains(&0)) {
            return Err(TextError::Nul { line: self.line });
        }
        Ok(())
    }

    fn check_windows_text(&self) -> anyhow::Result<()> {
        let has_utf16_mark = matches!(self.text[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
        ensure!(
            !(self.line == 1 && has_utf16_mark && self.text.contains(&0)),
            "the input is UTF-16: pass --text to convert it, or --keep-bytes for binary data"
        );
        let sign = match self.text[..] {
            [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
                "starts with a byte order mark"
            }
            [.., b'\r'] => "ends in CR",
            _ => return Ok(()),
        };
        ensure!(
            !self.options.tombstones,
            "line {} {sign}, so its tombstone may match no key: pass --text or --keep-bytes",
            self.line
        );
        if let (1, Some(hint)) = (self.line, self.options.hint) {
            hint(&format!(
                "line 1 {sign}, which is written as part of the record: --text removes it"
            ));
        }
        Ok(())
    }

    async fn whole(&mut self) -> anyhow::Result<InputRecord<'_>> {
        let mut limited = (&mut self.input).take(INPUT_RECORD_BYTES_MAX as u64);
        let read = limited.read_to_end(&mut self.text).await;
        read.context("cannot read the input")?;
        self.line = 1;
        self.check_size(0)?;
        // A value with a schema is given as JSON text.
        if self.options.encoders[1].is_some() {
            self.text = text::decode(&self.text)?.into_owned().into_bytes();
        }
        Ok(self.of_text())
    }

    fn check_size(&self, removed_bytes: usize) -> anyhow::Result<()> {
        let is_whole = self.text.len() + removed_bytes < INPUT_RECORD_BYTES_MAX;
        ensure!(is_whole, "line {} is too long", self.line);
        Ok(())
    }

    fn of_text(&self) -> InputRecord<'_> {
        let (key, value) = if self.options.tombstones {
            (Some(&self.text[..]), None)
        } else {
            let (key, value) = split(&self.text, self.options.key_separator.as_deref());
            (key, Some(value))
        };
        InputRecord {
            line: self.line,
            key: key.map(Cow::Borrowed),
            value: value.map(Cow::Borrowed),
            ..InputRecord::default()
        }
    }
}

fn of_fields(line: u64, fields: JsonFields) -> anyhow::Result<InputRecord<'static>> {
    let partition = fields.partition.map(usize::try_from).transpose();
    Ok(InputRecord {
        line,
        partition: partition.context("the partition must not be negative")?,
        // A timestamp of -1 means that the record was written without a timestamp.
        timestamp: fields.timestamp.filter(|time| *time != -1),
        key: fields.key.map(|key| Cow::Owned(key.into())),
        value: fields.value.map(|value| Cow::Owned(value.into())),
        headers: fields.headers.0.into(),
    })
}

/// Applies the options to a record.
fn complete<'a>(
    options: &'a InputOptions,
    mut record: InputRecord<'a>,
) -> anyhow::Result<InputRecord<'a>> {
    if let Some(key) = &options.key {
        record.key = Some(key.as_bytes().into());
    }
    if record.headers.is_empty() {
        record.headers = Cow::Borrowed(&options.headers);
    } else {
        record.headers.to_mut().extend_from_slice(&options.headers);
    }
    record.timestamp = options.timestamp.or(record.timestamp);
    ensure!(
        record.timestamp.is_none_or(|time| time >= 0),
        "line {}: the timestamp must not be before 1970",
        record.line
    );
    let own = record.partition.filter(|_| !options.repartition);
    record.partition = options.partition.or(own);
    Ok(record)
}

fn split<'a>(line: &'a [u8], separator: Option<&str>) -> (Option<&'a [u8]>, &'a [u8]) {
    let separator = separator.unwrap_or_default().as_bytes();
    if separator.is_empty() {
        return (None, line);
    }
    match line
        .windows(separator.len())
        .position(|window| window == separator)
    {
        Some(at) => (Some(&line[..at]), &line[at + separator.len()..]),
        None => (None, line),
    }
}

#[cfg(test)]
mod tests {
    use drave_schema::{Schema, SchemaType, Strictness};

    use super::*;

    /// Parses `text`, which must contain exactly one record.
    fn made(options: InputOptions, text: impl AsRef<[u8]>) -> anyhow::Result<InputRecord<'static>> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(file.path(), text)?;
        let options = InputOptions {
            file: Some(file.path().to_owned()),
            ..options
        };
        tokio::runtime::Runtime::new()?.block_on(async {
            let mut reader = RecordReader::open(&options).await?;
            let made = reader.next().await?.context("a record")?;
            let made = InputRecord {
                key: made.key.map(|key| key.into_owned().into()),
                value: made.value.map(|value| value.into_owned().into()),
                headers: made.headers.into_owned().into(),
                line: made.line,
                partition: made.partition,
                timestamp: made.timestamp,
            };
            anyhow::ensure!(reader.next().await?.is_none(), "one record");
            Ok(made)
        })
    }

    fn bytes(text: &'static str) -> Option<Cow<'static, [u8]>> {
        Some(text.as_bytes().into())
    }

    fn json() -> InputOptions {
        InputOptions {
            format: InputFormat::Json,
            ..InputOptions::default()
        }
    }

    #[test]
    fn json_that_spans_lines_is_refused_with_the_expected_layout() {
        let refusal = |format: InputFormat, text: &'static str| {
            let encoder = Encoder {
                id: 1,
                schema: Schema::parse(SchemaType::Avro, "\"int\"", &[], Strictness::New).unwrap(),
                message: None,
                notation: None,
            };
            let options = InputOptions {
                format,
                encoders: [None, Some(encoder)],
                ..InputOptions::default()
            };
            let mut record = InputRecord {
                value: bytes(text),
                ..InputRecord::default()
            };
            format!("{:#}", record.encode(&options).unwrap_err())
        };
        assert!(refusal(InputFormat::Lines, "{").ends_with(ONE_VALUE_PER_LINE));
        assert!(!refusal(InputFormat::Lines, "{}").contains("jq"));
        assert!(!refusal(InputFormat::Whole, "{").contains("jq"));
    }

    #[test]
    fn text_whose_lines_end_in_cr_is_refused() {
        let refusal = made(lines(LineBytes::Text), "a\rb\r").unwrap_err();
        assert!(refusal.to_string().contains("end in CR"), "{refusal}");
        assert_eq!(
            made(lines(LineBytes::Text), "a\r").unwrap().value,
            bytes("a")
        );
        assert_eq!(
            made(lines(LineBytes::Text), "a\rb\n").unwrap().value,
            bytes("a\rb")
        );
    }

    fn lines(line_bytes: LineBytes) -> InputOptions {
        InputOptions {
            line_bytes,
            ..InputOptions::default()
        }
    }

    #[test]
    fn utf16_lines_are_converted_only_on_request() {
        let utf16 = b"\xff\xfea\0b\0";
        let refusal = made(lines(LineBytes::Checked), utf16).unwrap_err();
        assert!(
            refusal.to_string().contains("UTF-16: pass --text"),
            "{refusal}"
        );
        assert_eq!(
            made(lines(LineBytes::Text), utf16).unwrap().value,
            bytes("ab")
        );
        let kept = made(lines(LineBytes::Kept), utf16).unwrap();
        assert_eq!(kept.value.as_deref(), Some(&utf16[..]));
    }

    #[test]
    fn input_that_should_be_text_is_refused_if_it_is_not() {
        for (options, input, expected) in [
            (
                lines(LineBytes::Text),
                &b"caf\xe9\n"[..],
                "line 1 is not valid UTF-8",
            ),
            (lines(LineBytes::Text), b"a\0b\0\n\0", "line 1 has a NUL"),
            (
                json(),
                b"\n{\"value\":\n\"caf\xe9\"}",
                "line 3 is not valid UTF-8",
            ),
        ] {
            let refusal = format!("{:#}", made(options, input).unwrap_err());
            assert!(refusal.contains(expected), "{refusal}");
        }
        let options = InputOptions {
            key_separator: Some("\0".into()),
            ..lines(LineBytes::Text)
        };
        assert_eq!(made(options, "k\0v\r\n").unwrap().value, bytes("v"));
    }

    #[test]
    fn a_key_ends_at_the_first_separator() {
        assert_eq!(split(b"a:b:c", Some(":")), (Some(&b"a"[..]), &b"b:c"[..]));
        assert_eq!(split(b"abc", Some(":")), (None, &b"abc"[..]));
        assert_eq!(split(b"a:b", None), (None, &b"a:b"[..]));
        assert_eq!(split(b"a=>b", Some("=>")), (Some(&b"a"[..]), &b"b"[..]));
    }

    #[test]
    fn command_line_options_are_merged_with_each_input_line() {
        let options = InputOptions {
            key: Some("k".into()),
            headers: vec![("a".into(), Some("1=2".into()))],
            partition: Some(3),
            ..InputOptions::default()
        };
        let plain = made(options, "v").unwrap();
        assert_eq!((plain.key, plain.value), (bytes("k"), bytes("v")));
        assert_eq!(*plain.headers, [("a".to_owned(), Some("1=2".into()))]);
        assert_eq!(plain.partition, Some(3));
        let options = InputOptions {
            tombstones: true,
            ..InputOptions::default()
        };
        let tombstone = made(options, "k").unwrap();
        assert_eq!((tombstone.key, tombstone.value), (bytes("k"), None));
        let options = InputOptions {
            tombstones: true,
            ..InputOptions::default()
        };
        let error = made(options, "\n").unwrap_err().to_string();
        assert!(error.contains("line 1 is empty"), "{error}");
        let line = r#"{"partition":1,"timestamp":5,"value":null,"headers":[]}"#;
        let read = made(json(), line).unwrap();
        assert_eq!((read.partition, read.timestamp), (Some(1), Some(5)));
        assert_eq!((read.key, read.value), (None, None));
        assert!(made(json(), "v").is_err());
        let timed = |time: &str| {
            let line = format!(r#"{{"value":"v","timestamp":{time}}}"#);
            made(json(), line).map(|made| made.timestamp)
        };
        assert_eq!(timed("-1").unwrap(), None);
        assert!(timed("-2").is_err() && timed(&i64::MIN.to_string()).is_err());
    }
}
