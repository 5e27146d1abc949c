//! Translates OffsetCommit version 1 to version 2, which has the same response.
//!
//! Kafka 4 has removed version 1. sarama 1.38 sends it by default, and reports no failed commit.

use bytes::{BufMut, Bytes};

use super::fields::{I32, STRING, TEXT, step, walk};
use super::wire::{Malformed, Reader};

/// Adds the default retention time to a request's body, and omits each partition's commit time.
pub(crate) fn to_version_2(reader: &mut Reader<'_>) -> Result<Bytes, Malformed> {
    let mut copied = reader.position();
    walk(reader, &[STRING, I32, STRING], 1)?;
    let mut body = reader.since(copied).to_vec();
    body.put_i64(-1);
    copied = reader.position();
    reader.array(|reader| {
        reader.skip_string()?;
        let partitions = reader.array(|reader| {
            reader.skip(size_of::<i32>() + size_of::<i64>())?;
            body.put(reader.since(copied));
            reader.i64()?;
            copied = reader.position();
            step(reader, &TEXT, 1)
        });
        partitions.map(drop)
    })?;
    body.put(reader.since(copied));
    Ok(body.into())
}
