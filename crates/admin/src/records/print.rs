//! Prints fetched records as text or JSON.

use std::io::Write;

use drave_client::Fetched;
use futures_util::future::LocalBoxFuture;

use super::decode::Decoding;
use super::escaping::Escaping;
use super::format::Format;
use super::{RecordAt, json_line, push_number};

/// Placeholders for null keys and values. Only JSON output distinguishes null from this text.
const NO_KEY: &[u8] = b"<no key>";
const TOMBSTONE: &[u8] = b"<tombstone>";
/// Buffer size at which output is written before all fetched records have been formatted.
const WRITE_BYTES: usize = 64 << 10;

/// The output for each record.
pub enum Style {
    /// A line of JSON.
    Json,
    /// A format with placeholders.
    Format(Format),
    /// A line with these columns and the value, separated by tabs.
    Columns(Columns),
}

/// The columns that precede a record's value.
#[derive(Clone, Copy, Default)]
pub struct Columns {
    /// The topic name.
    pub topic: bool,
    /// The partition index.
    pub partition: bool,
    /// The offset.
    pub offset: bool,
    /// The timestamp, in ms since 1970.
    pub timestamp: bool,
    /// The key.
    pub key: bool,
}

/// Prints records, up to a limit.
pub struct Printer {
    style: Style,
    escaping: Escaping,
    records_left: Option<u64>,
    buffer: Vec<u8>,
    /// The offset that follows the records in `buffer`.
    buffered_end: Option<i64>,
}

impl Printer {
    /// Prints at most `records_max` records in total.
    pub fn new(style: Style, escaping: Escaping, records_max: Option<u64>) -> Printer {
        Printer {
            style,
            escaping,
            records_left: records_max,
            buffer: Vec::new(),
            buffered_end: None,
        }
    }

    /// Whether the limit is reached.
    pub fn is_finished(&self) -> bool {
        self.records_left == Some(0)
    }

    /// Prints and flushes records. `next_offset` advances only past the records that were written,
    /// also after an error, so that a consumer can commit it.
    pub fn print(
        &mut self,
        output: &mut dyn Write,
        (topic, fetched): (&str, &Fetched),
        next_offset: &mut i64,
    ) -> anyhow::Result<()> {
        let printed = self.print_batches(output, (topic, fetched), next_offset);
        self.write(output, next_offset)?;
        printed
    }

    fn print_batches(
        &mut self,
        output: &mut dyn Write,
        (topic, fetched): (&str, &Fetched),
        next_offset: &mut i64,
    ) -> anyhow::Result<()> {
        for batch in fetched.batches.iter().filter(|batch| !batch.is_control()) {
            for record in batch.decompress()?.records() {
                let record = record?;
                if !(fetched.from_offset..fetched.next_offset).contains(&record.offset) {
                    continue;
                }
                if self.is_finished() {
                    return Ok(());
                }
                let at = RecordAt {
                    topic,
                    partition: fetched.partition,
                    record,
                };
                self.print_record(output, &at, next_offset)?;
            }
        }
        self.buffered_end = Some(fetched.next_offset);
        Ok(())
    }

    /// Like [`Printer::print`], but decodes schema-encoded keys and values to JSON.
    pub fn print_decoded<'a>(
        &'a mut self,
        output: &'a mut dyn Write,
        records: (&'a str, &'a Fetched),
        next_offset: &'a mut i64,
        decoding: &'a mut Decoding,
    ) -> LocalBoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async move {
            let printed = self.decode_batches(output, records, next_offset, decoding);
            let printed = printed.await;
            self.write(output, next_offset)?;
            printed
        })
    }

    async fn decode_batches(
        &mut self,
        output: &mut dyn Write,
        (topic, fetched): (&str, &Fetched),
        next_offset: &mut i64,
        decoding: &mut Decoding,
    ) -> anyhow::Result<()> {
        for batch in fetched.batches.iter().filter(|batch| !batch.is_control()) {
            for record in batch.decompress()?.records() {
                let record = record?;
                if !(fetched.from_offset..fetched.next_offset).contains(&record.offset) {
                    continue;
                }
                if self.is_finished() {
                    return Ok(());
                }
                let mut at = RecordAt {
                    topic,
                    partition: fetched.partition,
                    record,
                };
                let [key, value] = decoding.decode(&at).await?;
                at.record.key = key.as_deref().map(str::as_bytes).or(record.key);
                at.record.value = value.as_deref().map(str::as_bytes).or(record.value);
                self.print_record(output, &at, next_offset)?;
            }
        }
        self.buffered_end = Some(fetched.next_offset);
        Ok(())
    }

    fn print_record(
        &mut self,
        output: &mut dyn Write,
        at: &RecordAt<'_>,
        next_offset: &mut i64,
    ) -> std::io::Result<()> {
        self.buffered_end = Some(at.record.offset.saturating_add(1));
        self.push(at);
        if self.buffer.len() >= WRITE_BYTES {
            self.write(output, next_offset)?;
        }
        Ok(())
    }

    fn write(&mut self, output: &mut dyn Write, next_offset: &mut i64) -> std::io::Result<()> {
        let Some(end) = self.buffered_end.take() else {
            return Ok(());
        };
        let written = output.write_all(&self.buffer).and_then(|()| output.flush());
        self.buffer.clear();
        written.map(|()| *next_offset = end)
    }

    fn push(&mut self, at: &RecordAt<'_>) {
        if let Some(left) = &mut self.records_left {
            *left -= 1;
        }
        match &self.style {
            Style::Json => json_line::push_line(&mut self.buffer, at),
            Style::Format(format) => format.push(&mut self.buffer, at, self.escaping),
            Style::Columns(columns) => columns.push(&mut self.buffer, at, self.escaping),
        }
    }
}

impl Columns {
    fn push(&self, output: &mut Vec<u8>, at: &RecordAt<'_>, escaping: Escaping) {
        let record = &at.record;
        if self.topic {
            output.extend_from_slice(at.topic.as_bytes());
            output.push(b'\t');
        }
        for (is_shown, number) in [
            (self.partition, at.partition.into()),
            (self.offset, record.offset),
            (self.timestamp, record.timestamp),
        ] {
            if is_shown {
                push_number(output, number);
                output.push(b'\t');
            }
        }
        if self.key {
            escaping.push(output, record.key.unwrap_or(NO_KEY));
            output.push(b'\t');
        }
        escaping.push(output, record.value.unwrap_or(TOMBSTONE));
        output.push(b'\n');
    }
}

#[cfg(test)]
mod tests {
    use drave_client::NewRecord;

    use super::*;
    use crate::records::batch_of;

    /// Prints offsets 1 to 3 of a response that ends at 9. Returns `(succeeded, next_offset)`.
    fn print(value: &[u8], records_max: Option<u64>, output: &mut dyn Write) -> (bool, i64) {
        let record = NewRecord {
            value: Some(value),
            ..NewRecord::default()
        };
        let fetched = Fetched {
            partition: 0,
            from_offset: 1,
            high_watermark: 9,
            bytes: 0,
            batches: vec![batch_of(&[record; 4])],
            next_offset: 9,
        };
        let columns = Columns {
            offset: true,
            key: true,
            ..Columns::default()
        };
        let mut printer = Printer::new(Style::Columns(columns), Escaping::Off, records_max);
        let mut next_offset = 1;
        let printed = printer.print(output, ("orders", &fetched), &mut next_offset);
        (printed.is_ok(), next_offset)
    }

    #[test]
    fn the_next_offset_follows_the_last_record_that_was_written() {
        let mut output = Vec::new();
        assert_eq!(print(b"v", Some(2), &mut output), (true, 3));
        assert_eq!(output, b"1\t<no key>\tv\n2\t<no key>\tv\n");
        assert_eq!(print(b"v", None, &mut output), (true, 9));
        assert_eq!(print(b"v", None, &mut &mut [0; 1][..]), (false, 1));
        let mut one_record = vec![0; WRITE_BYTES + 100];
        let large = vec![b'v'; WRITE_BYTES];
        assert_eq!(print(&large, None, &mut &mut one_record[..]), (false, 2));
    }
}
