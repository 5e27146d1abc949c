//! Parses and applies `--format`, with the placeholders of kcat.

use std::io::Write;
use std::str::FromStr;

use bytes::Bytes;

use super::RecordAt;
use super::print::Escaping;

/// Help text of the option.
pub(super) const HELP: &str = "Output format of each record: %t topic, %p partition, %o offset, \
     %T time in ms, %k key, %s value, %K and %S their lengths (-1 if null), %h headers, \
     %% a percent sign; \\n, \\t, \\r, \\0, \\\\";

/// A parsed format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Format(Vec<Piece>);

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
    /// Prints a record without adding a newline.
    pub(super) fn print(
        &self,
        output: &mut impl Write,
        at: &RecordAt<'_>,
        shown: Escaping,
    ) -> std::io::Result<()> {
        let record = at.record;
        let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(-1, |bytes| bytes.len() as i64);
        for piece in &self.0 {
            match piece {
                Piece::Text(text) => output.write_all(text.as_bytes())?,
                Piece::Topic => output.write_all(at.topic.as_bytes())?,
                Piece::Partition => write!(output, "{}", at.partition)?,
                Piece::Offset => write!(output, "{}", record.offset)?,
                Piece::Timestamp => write!(output, "{}", record.timestamp)?,
                Piece::Key => output.write_all(&shown.or_nothing(&record.key))?,
                Piece::Value => output.write_all(&shown.or_nothing(&record.value))?,
                Piece::KeyLength => write!(output, "{}", length(&record.key))?,
                Piece::ValueLength => write!(output, "{}", length(&record.value))?,
                Piece::Headers => {
                    for (position, (name, value)) in record.headers.iter().enumerate() {
                        output.write_all(if position > 0 { b"," } else { b"" })?;
                        output.write_all(&shown.bytes(name.as_bytes()))?;
                        output.write_all(b"=")?;
                        output.write_all(&shown.or_nothing(value))?;
                    }
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use drave_client::Record;

    #[test]
    fn every_part_of_a_record_can_be_printed() {
        let record = Record {
            offset: 7,
            timestamp: 1_000,
            key: Some(Bytes::from_static(b"k")),
            value: None,
            headers: vec![
                ("a".into(), Some(Bytes::from_static(b"1"))),
                ("b".into(), None),
            ],
        };
        let at = RecordAt {
            topic: "orders",
            partition: 2,
            record: &record,
        };
        let printed = |format: &str| {
            let mut output = Vec::new();
            let format: Format = format.parse().unwrap();
            format.print(&mut output, &at, Escaping::Off).unwrap();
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
