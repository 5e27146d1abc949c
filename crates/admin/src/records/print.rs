//! Prints fetched records as text or JSON.

use std::io::Write;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use drave_client::Fetched;
use tokio::runtime::Handle;

use super::decode::Decoding;
use super::escaping::Escaping;
use super::format::Format;
use super::{RecordAt, json_line, push_number};

/// Placeholders for null keys and values. Only JSON output distinguishes null from this text.
const NO_KEY: &[u8] = b"<no key>";
const TOMBSTONE: &[u8] = b"<tombstone>";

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

/// Lets another thread follow and stop [`Printer::print`].
#[derive(Default)]
pub struct Progress {
    /// Advances only past the records that the reader has taken, so that a consumer can commit it.
    pub next_offset: AtomicI64,
    /// Makes the printer return before its next record.
    pub is_stopped: AtomicBool,
}

/// Prints records, up to a limit.
pub struct Printer {
    style: Style,
    escaping: Escaping,
    records_left: Option<u64>,
    /// Buffer size at which output is written before all fetched records have been formatted.
    pub write_bytes: usize,
    /// For an output that can lose what it has accepted, such as a pipe. Waits until at most the
    /// given number of bytes is unread, and returns how many are.
    pub wait_for_reader: Option<fn(usize) -> std::io::Result<usize>>,
    /// Decodes schema-encoded keys and values to JSON.
    pub decoding: Option<Decoding>,
    buffer: Vec<u8>,
    /// Where each record in `buffer` ends, with the offset that follows it.
    ends: Vec<(usize, i64)>,
}

impl Printer {
    /// Prints at most `records_max` records in total.
    pub fn new(style: Style, escaping: Escaping, records_max: Option<u64>) -> Printer {
        Printer {
            style,
            escaping,
            records_left: records_max,
            write_bytes: 64 << 10,
            wait_for_reader: None,
            decoding: None,
            buffer: Vec::new(),
            ends: Vec::new(),
        }
    }

    /// Whether the limit is reached.
    pub fn is_finished(&self) -> bool {
        self.records_left == Some(0)
    }

    /// Prints and flushes records. Blocks on the output and on the schema registry.
    pub fn print(
        &mut self,
        output: &mut dyn Write,
        (topic, fetched): (&str, &Fetched),
        progress: &Progress,
    ) -> anyhow::Result<()> {
        let printed = self.print_batches(output, (topic, fetched), progress);
        self.write(output, progress)?;
        printed
    }

    fn print_batches(
        &mut self,
        output: &mut dyn Write,
        (topic, fetched): (&str, &Fetched),
        progress: &Progress,
    ) -> anyhow::Result<()> {
        for batch in fetched.batches.iter().filter(|batch| !batch.is_control()) {
            for record in batch.decompress()?.records() {
                let record = record?;
                if !(fetched.from_offset..fetched.next_offset).contains(&record.offset) {
                    continue;
                }
                if self.is_finished() || progress.is_stopped.load(Ordering::Relaxed) {
                    return Ok(());
                }
                let mut at = RecordAt {
                    topic,
                    partition: fetched.partition,
                    record,
                };
                let [key, value] = match &mut self.decoding {
                    Some(decoding) => Handle::current().block_on(decoding.decode(&at))?,
                    None => [None, None],
                };
                at.record.key = key.as_deref().map(str::as_bytes).or(record.key);
                at.record.value = value.as_deref().map(str::as_bytes).or(record.value);
                self.push(&at);
                self.ends
                    .push((self.buffer.len(), record.offset.saturating_add(1)));
                if self.buffer.len() >= self.write_bytes {
                    self.write(output, progress)?;
                }
            }
        }
        self.ends.push((self.buffer.len(), fetched.next_offset));
        Ok(())
    }

    fn write(&mut self, output: &mut dyn Write, progress: &Progress) -> std::io::Result<()> {
        let written = self.write_buffer(output, progress);
        self.buffer.clear();
        self.ends.clear();
        written
    }

    fn write_buffer(&self, output: &mut dyn Write, progress: &Progress) -> std::io::Result<()> {
        output.write_all(&self.buffer)?;
        output.flush()?;
        let mut unread = self.buffer.len();
        for (end, next_offset) in &self.ends {
            let later_bytes = self.buffer.len() - end;
            if let Some(wait_for_reader) = self.wait_for_reader
                && unread > later_bytes
            {
                unread = wait_for_reader(later_bytes)?;
            }
            progress.next_offset.store(*next_offset, Ordering::Relaxed);
        }
        Ok(())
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

    const WRITE_BYTES: usize = 1_000;

    /// Prints offsets 1 to 3 of a response that ends at 9. Returns `(succeeded, next_offset)`.
    fn print(value: &[u8], records_max: Option<u64>, output: &mut dyn Write) -> (bool, i64) {
        let record = NewRecord {
            value: Some(value),
            ..NewRecord::default()
        };
        let fetched = Fetched {
            partition: 0,
            broker: 1,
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
        printer.write_bytes = WRITE_BYTES;
        let progress = Progress::default();
        progress.next_offset.store(1, Ordering::Relaxed);
        let printed = printer.print(output, ("orders", &fetched), &progress);
        (printed.is_ok(), progress.next_offset.into_inner())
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
