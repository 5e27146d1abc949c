//! Prints records as text or JSON.

use std::borrow::Cow;
use std::io::{IsTerminal, Write};

use bytes::Bytes;

use super::{ConsumeArgs, RecordAt};
use crate::json_record::JsonRecord;
use crate::output::{Output, ascii_controls};

/// Text for missing keys and values. Only JSON distinguishes them from records with this text.
const NO_KEY: &[u8] = b"<no key>";
const TOMBSTONE: &[u8] = b"<tombstone>";

/// Whether control characters are escaped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Escaping {
    /// Output to a file or pipe: bytes as they are.
    Off,
    /// Output to a terminal, which would interpret control characters.
    On,
}

/// Prints records to standard output in the selected format.
pub(super) struct Printer<'a> {
    args: &'a ConsumeArgs,
    shown: Escaping,
}

impl<'a> Printer<'a> {
    pub(super) fn new(args: &'a ConsumeArgs) -> Printer<'a> {
        let shown = if std::io::stdout().is_terminal() {
            Escaping::On
        } else {
            Escaping::Off
        };
        Printer { args, shown }
    }

    pub(super) fn print(&self, output: &mut impl Write, at: &RecordAt<'_>) -> anyhow::Result<()> {
        let args = self.args;
        if args.output.output == Output::Json {
            let record = JsonRecord::new(at.topic, at.partition, at.record);
            let line = serde_json::to_string(&record)?;
            return Ok(writeln!(output, "{}", ascii_controls(&line))?);
        }
        if let Some(format) = &args.format {
            return Ok(format.print(output, at, self.shown)?);
        }
        if args.topics.len() > 1 {
            write!(output, "{}\t", at.topic)?;
        }
        if args.print_partition {
            write!(output, "{}\t", at.partition)?;
        }
        if args.print_offset {
            write!(output, "{}\t", at.record.offset)?;
        }
        if args.print_timestamp {
            write!(output, "{}\t", at.record.timestamp)?;
        }
        if args.print_key {
            output.write_all(&self.or(&at.record.key, NO_KEY))?;
            output.write_all(b"\t")?;
        }
        output.write_all(&self.or(&at.record.value, TOMBSTONE))?;
        Ok(output.write_all(b"\n")?)
    }

    fn or<'b>(&self, bytes: &'b Option<Bytes>, none: &'b [u8]) -> Cow<'b, [u8]> {
        let shown = |bytes: &'b Bytes| self.shown.bytes(bytes);
        bytes.as_ref().map_or(none.into(), shown)
    }
}

impl Escaping {
    /// Escapes bytes if necessary.
    pub(super) fn bytes(self, bytes: &[u8]) -> Cow<'_, [u8]> {
        match self {
            Escaping::Off => bytes.into(),
            Escaping::On => escape_controls(bytes),
        }
    }

    /// Like [`Escaping::bytes`]; a missing value is printed as an empty one.
    pub(super) fn or_nothing(self, bytes: &Option<Bytes>) -> Cow<'_, [u8]> {
        self.bytes(bytes.as_deref().unwrap_or_default())
    }
}

/// Escapes control characters and invalid UTF-8, as in `\x1b`.
fn escape_controls(bytes: &[u8]) -> Cow<'_, [u8]> {
    let is_printable = |letter: char| !letter.is_control() || matches!(letter, '\t' | '\n');
    match std::str::from_utf8(bytes) {
        Ok(text) if text.chars().all(is_printable) => bytes.into(),
        _ => bytes.escape_ascii().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_gets_no_control_characters() {
        assert_eq!(
            &*escape_controls("žluť\tok".as_bytes()),
            "žluť\tok".as_bytes()
        );
        assert_eq!(&*escape_controls(b"\x1b[2J"), br"\x1b[2J");
        assert_eq!(&*escape_controls(&[0xff, b'a']), br"\xffa");
    }
}
