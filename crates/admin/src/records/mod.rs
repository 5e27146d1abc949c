//! Formats and parses the records of `drave consume` and `drave produce`.
//!
//! The CLI crate is not optimized, so the entry points here are neither generic nor `async fn`:
//! rustc would compile those in the calling crate.

mod copy;
mod decode;
mod encode;
mod escaping;
mod format;
mod input;
mod json_input;
mod json_line;
mod print;
mod text_reader;

pub use copy::copy_records;
pub use decode::{Decoding, Parts};
pub use encode::Encoder;
pub use escaping::Escaping;
pub use format::{FORMAT_HELP, Format};
pub use input::{InputFormat, InputOptions, LineBytes, Retention};
pub use print::{Columns, Printer, Progress, Style};

struct RecordAt<'a> {
    topic: &'a str,
    partition: i32,
    record: drave_client::RecordRef<'a>,
}

/// Appends a record as a line of `drave consume --output json`.
pub fn push_json_line(
    output: &mut Vec<u8>,
    topic: &str,
    partition: i32,
    record: drave_client::RecordRef<'_>,
) {
    let at = RecordAt {
        topic,
        partition,
        record,
    };
    json_line::push_line(output, &at);
}

/// Appends a decimal number. Faster than `write!`.
fn push_number(output: &mut Vec<u8>, number: i64) {
    serde_json::to_writer(output, &number).expect("a vector accepts all bytes");
}

/// Builds a batch of these records, starting at offset 0 and timestamp 1,000.
#[cfg(test)]
fn batch_of(records: &[drave_client::NewRecord<'_>]) -> drave_client::Batch {
    let mut builder = drave_client::BatchBuilder::with_capacity(0);
    for (timestamp, record) in (1_000..).zip(records) {
        builder.push_with_headers(timestamp, record.key, record.value, record.headers);
    }
    let bytes = builder.finish(drave_client::Compression::None, -1, -1, -1);
    drave_client::batches(bytes.unwrap()).unwrap().remove(0)
}
