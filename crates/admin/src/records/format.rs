//! Parses and applies `--format`, with the placeholders of kcat.

use std::str::FromStr;

use super::escaping::Escaping;
use super::{RecordAt, push_number};

/// Help text of the option.
pub const FORMAT_HELP: &str = "Output format of each record: %t topic, %p partition, %o offset, \
     %T time in ms, %k key, %s value, %K and %S their lengths (-1 if null), %h headers, \
     %% a percent sign; \\n, \\t, \\r, \\0, \\\\";

/// A parsed format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Format(Vec<Piece>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Text(String),
    Topic,
    Partition,
    Offset,
    Timestamp,
    Key,
    Value,
    KeyLength,
    ValueLength,
    Headers,
}

impl FromStr for Format {
    type Err = String;

    fn from_str(text: &str) -> Result<Format, String> {
        let mut pieces = Vec::new();
        let mut plain = String::new();
        let mut letters = text.chars();
        while let Some(letter) = letters.next() {
            if letter != '%' && letter != '\\' {
                plain.push(letter);
                continue;
            }
            let next = letters.next();
            let piece = match (letter, next) {
                ('%', Some('t')) => Piece::Topic,
                ('%', Some('p')) => Piece::Partition,
                ('%', Some('o')) => Piece::Offset,
                ('%', Some('T')) => Piece::Timestamp,
                ('%', Some('k')) => Piece::Key,
                ('%', Some('s')) => Piece::Value,
                ('%', Some('K')) => Piece::KeyLength,
                ('%', Some('S')) => Piece::ValueLength,
                ('%', Some('h')) => Piece::Headers,
                _ => {
                    plain.push(match (letter, next) {
                        ('%', Some('%')) => '%',
                        ('\\', Some('n')) => '\n',
                        ('\\', Some('t')) => '\t',
                        ('\\', Some('r')) => '\r',
                        ('\\', Some('0')) => '\0',
                        ('\\', Some('\\')) => '\\',
                        (_, next) => {
                            let next = next.map_or_else(String::new, String::from);
                            return Err(format!("unknown format sequence `{letter}{next}`"));
                        }
                    });
                    continue;
                }
            };
            if !plain.is_empty() {
                pieces.push(Piece::Text(std::mem::take(&mut plain)));
            }
            pieces.push(piece);
        }
        if !plain.is_empty() {
            pieces.push(Piece::Text(plain));
        }
        Ok(Format(pieces))
    }
}

impl Format {
    /// Appends a record without adding a newline.
    pub(super) fn push(&self, output: &mut Vec<u8>, at: &RecordAt<'_>, escaping: Escaping) {
        let record = &at.record;
        let length = |bytes: Option<&[u8]>| bytes.map_or(-1, |bytes| bytes.len() as i64);
        for piece in &self.0 {
            match piece {
                Piece::Text(text) => output.extend_from_slice(text.as_bytes()),
                Piece::Topic => output.extend_from_slice(at.topic.as_bytes()),
                Piece::Partition => push_number(output, at.partition.into()),
                Piece::Offset => push_number(output, record.offset),
                Piece::Timestamp => push_number(output, record.timestamp),
                Piece::Key => escaping.push(output, record.key.unwrap_or_default()),
                Piece::Value => escaping.push(output, record.value.unwrap_or_default()),
                Piece::KeyLength => push_number(output, length(record.key)),
                Piece::ValueLength => push_number(output, length(record.value)),
                Piece::Headers => {
                    for (position, (name, value)) in record.headers().enumerate() {
                        if position > 0 {
                            output.push(b',');
                        }
                        escaping.push(output, name.as_bytes());
                        output.push(b'=');
                        escaping.push(output, value.unwrap_or_default());
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use drave_client::NewRecord;

    use super::*;
    use crate::records::batch_of;

    #[test]
    fn every_part_of_a_record_can_be_printed() {
        let mut batch = batch_of(&[NewRecord {
            key: Some(b"k"),
            headers: &[("a".into(), Some("1".into())), ("b".into(), None)],
            ..NewRecord::default()
        }]);
        batch.base_offset = 7;
        let decompressed = batch.decompress().unwrap();
        let at = RecordAt {
            topic: "orders",
            partition: 2,
            record: decompressed.records().next().unwrap().unwrap(),
        };
        let printed = |format: &str| {
            let mut output = Vec::new();
            let format: Format = format.parse().unwrap();
            format.push(&mut output, &at, Escaping::Off);
            String::from_utf8(output).unwrap()
        };
        assert_eq!(
            printed(r"%t/%p@%o %T %k=%s|%K %S|%h 100%%\n"),
            "orders/2@7 1000 k=|1 -1|a=1,b= 100%\n"
        );
        assert_eq!(
            "%x".parse::<Format>(),
            Err("unknown format sequence `%x`".to_owned())
        );
        assert!("100%".parse::<Format>().is_err());
    }
}
