//! Reads the records of `drave produce` from lines of text, from JSON, or as one whole file.

use std::io::IsTerminal;
use std::pin::Pin;

use anyhow::{Context, ensure};
use bytes::Bytes;
use drave_admin::inspect::json_fields::JsonFields;
use drave_base::text::{Marks, TextReader};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};

use super::json_input::JsonInput;
use super::{Input, ProduceArgs};

/// Largest line, or largest file with `--whole`.
const RECORD_BYTES_MAX: u64 = 64 << 20;

/// A record from the input, completed by the command-line options.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct InputRecord {
    pub(super) partition: Option<usize>,
    pub(super) timestamp: Option<i64>,
    pub(super) key: Option<Bytes>,
    pub(super) value: Option<Bytes>,
    pub(super) headers: Vec<(String, Option<Bytes>)>,
}

/// Reads records from a file or standard input.
pub(super) struct RecordReader<'a> {
    args: &'a ProduceArgs,
    input: BufReader<Pin<Box<dyn AsyncRead + Send>>>,
    text: Vec<u8>,
    json: JsonInput,
    /// Number of records so far.
    pub(super) count: u64,
    /// Line of the last one.
    pub(super) line: u64,
}

impl<'a> RecordReader<'a> {
    pub(super) async fn open(args: &'a ProduceArgs) -> anyhow::Result<RecordReader<'a>> {
        let input: Pin<Box<dyn AsyncRead + Send>> = match &args.file {
            Some(path) => {
                let file = tokio::fs::File::open(path).await;
                Box::pin(file.with_context(|| path.display().to_string())?)
            }
            None => {
                if std::io::stdin().is_terminal() && std::io::stderr().is_terminal() {
                    eprintln!("one record per line; Ctrl-D ends the input");
                }
                Box::pin(tokio::io::stdin())
            }
        };
        let input: Pin<Box<dyn AsyncRead + Send>> = match args.input {
            // It may be no text.
            Input::Lines if args.whole => input,
            Input::Lines => Box::pin(TextReader::new(input, Marks::Only)),
            Input::Json => Box::pin(TextReader::new(input, Marks::AndGuess)),
        };
        Ok(RecordReader {
            args,
            input: BufReader::with_capacity(256 << 10, input),
            text: Vec::new(),
            json: JsonInput::default(),
            count: 0,
            line: 0,
        })
    }

    /// Reads the next record; `None` at the end of the input.
    pub(super) async fn next(&mut self) -> anyhow::Result<Option<InputRecord>> {
        let found = match (self.args.input, self.args.whole) {
            (Input::Json, _) => self.next_json().await?,
            (Input::Lines, false) => self.next_line().await?,
            (Input::Lines, true) if self.count > 0 => None,
            (Input::Lines, true) => Some(self.whole().await?),
        };
        let Some(found) = found else {
            return Ok(None);
        };
        self.count += 1;
        let made = complete(self.args, found).with_context(|| format!("line {}", self.line))?;
        Ok(Some(made))
    }

    async fn next_json(&mut self) -> anyhow::Result<Option<InputRecord>> {
        loop {
            if let Some((line, fields)) = self.json.next()? {
                self.line = line;
                let record = of_fields(fields).with_context(|| format!("line {line}"))?;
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

    async fn next_line(&mut self) -> anyhow::Result<Option<InputRecord>> {
        self.text.clear();
        let mut limited = (&mut self.input).take(RECORD_BYTES_MAX);
        let read = limited.read_until(b'\n', &mut self.text).await;
        if read.context("cannot read the input")? == 0 {
            return Ok(None);
        }
        self.line += 1;
        self.check_size()?;
        if self.text.last() == Some(&b'\n') {
            self.text.pop();
        }
        Ok(Some(of_line(self.args, &self.text)))
    }

    async fn whole(&mut self) -> anyhow::Result<InputRecord> {
        let mut limited = (&mut self.input).take(RECORD_BYTES_MAX);
        let read = limited.read_to_end(&mut self.text).await;
        read.context("cannot read the input")?;
        self.line = 1;
        self.check_size()?;
        Ok(of_line(self.args, &self.text))
    }

    fn check_size(&self) -> anyhow::Result<()> {
        let is_whole = (self.text.len() as u64) < RECORD_BYTES_MAX;
        ensure!(is_whole, "line {} is too long", self.line);
        Ok(())
    }
}

fn of_line(args: &ProduceArgs, line: &[u8]) -> InputRecord {
    if args.tombstones {
        return InputRecord {
            key: Some(Bytes::copy_from_slice(line)),
            ..InputRecord::default()
        };
    }
    let (key, value) = split(line, args.key_separator.as_deref());
    InputRecord {
        key: key.map(Bytes::copy_from_slice),
        value: Some(Bytes::copy_from_slice(value)),
        ..InputRecord::default()
    }
}

fn of_fields(fields: JsonFields) -> anyhow::Result<InputRecord> {
    let partition = fields.partition.map(usize::try_from).transpose();
    Ok(InputRecord {
        partition: partition.context("the partition must not be negative")?,
        // -1 is the timestamp of records that were written without one.
        timestamp: fields.timestamp.filter(|time| *time != -1),
        key: fields.key.map(Bytes::from),
        value: fields.value.map(Bytes::from),
        headers: fields.headers.0,
    })
}

/// Adds what the command line says of every record.
fn complete(args: &ProduceArgs, mut made: InputRecord) -> anyhow::Result<InputRecord> {
    if let Some(key) = &args.key {
        made.key = Some(key.clone().into());
    }
    let headers = args.header.iter();
    made.headers
        .extend(headers.map(|(name, value)| (name.clone(), Some(value.clone().into()))));
    made.timestamp = args.timestamp.or(made.timestamp);
    ensure!(
        made.timestamp.is_none_or(|time| time >= 0),
        "the timestamp must not be before 1970"
    );
    made.partition = args.partition.or(made.partition);
    Ok(made)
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
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        args: ProduceArgs,
    }

    /// The only record in `text`.
    fn made(flags: &[&str], text: &str) -> anyhow::Result<InputRecord> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(file.path(), text)?;
        let path = file.path().to_str().context("a path")?;
        let fixed = ["produce", "orders", "--file", path];
        let command = Command::parse_from([&fixed[..], flags].concat());
        let runtime = tokio::runtime::Runtime::new()?;
        runtime.block_on(async {
            let mut reader = RecordReader::open(&command.args).await?;
            let made = reader.next().await?.context("a record")?;
            anyhow::ensure!(reader.next().await?.is_none(), "one record");
            Ok(made)
        })
    }

    fn bytes(text: &'static str) -> Option<Bytes> {
        Some(Bytes::from_static(text.as_bytes()))
    }

    #[test]
    fn a_key_ends_at_the_first_separator() {
        assert_eq!(split(b"a:b:c", Some(":")), (Some(&b"a"[..]), &b"b:c"[..]));
        assert_eq!(split(b"abc", Some(":")), (None, &b"abc"[..]));
        assert_eq!(split(b"a:b", None), (None, &b"a:b"[..]));
        assert_eq!(split(b"a=>b", Some("=>")), (Some(&b"a"[..]), &b"b"[..]));
    }

    #[test]
    fn the_command_line_adds_to_what_a_line_says() {
        let flags = ["--key", "k", "--header", "a=1=2", "--partition", "3"];
        let plain = made(&flags, "v").unwrap();
        assert_eq!((plain.key, plain.value), (bytes("k"), bytes("v")));
        assert_eq!(plain.headers, [("a".to_owned(), bytes("1=2"))]);
        assert_eq!(plain.partition, Some(3));
        let tombstone = made(&["--tombstones"], "k").unwrap();
        assert_eq!((tombstone.key, tombstone.value), (bytes("k"), None));
        let line = r#"{"partition":1,"timestamp":5,"value":null,"headers":[]}"#;
        let json = made(&["--input", "json"], line).unwrap();
        assert_eq!((json.partition, json.timestamp), (Some(1), Some(5)));
        assert_eq!((json.key, json.value), (None, None));
        assert!(made(&["--input", "json"], "v").is_err());
        let timed = |time: &str| {
            let line = format!(r#"{{"value":"v","timestamp":{time}}}"#);
            made(&["--input", "json"], &line).map(|made| made.timestamp)
        };
        assert_eq!(timed("-1").unwrap(), None);
        assert!(timed("-2").is_err() && timed(&i64::MIN.to_string()).is_err());
    }
}
