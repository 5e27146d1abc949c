//! The limits that all schema languages share, and the meter that limits memory.
//!
//! Parsing charges the meter for all texts before it starts. Work whose memory is not linear in the
//! texts, such as copying names or comparing pairs of types, charges it before each allocation.
//! Encoding and decoding charge it as they proceed. Charges are upper bounds, and only
//! [`temporarily`] refunds them. The registry's tests compare them with the allocated memory.

use std::cell::Cell;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use crate::{Error, Import, SchemaType};

/// Maximum size of a schema's text.
pub const SCHEMA_BYTES_MAX: usize = 1 << 20;
/// Maximum size of a schema's text together with all schemas that it refers to.
pub const TOTAL_BYTES_MAX: usize = 16 << 20;
/// Maximum number of a schema's direct and indirect references.
pub const IMPORTS_MAX: usize = 1_000;
/// Maximum size of a decoded record's JSON.
pub const JSON_BYTES_MAX: usize = 4 << 20;
/// Maximum number of incompatibilities that a comparison lists.
pub const INCOMPATIBILITIES_MAX: usize = 100;

/// A step takes about as long as filling this much memory with a tree.
const EFFORT_PER_STEP: usize = 16;

#[derive(Clone, Copy)]
struct Meter {
    charged: usize,
    limit: usize,
    /// Whether the meter runs for [`briefly`].
    counts_time: bool,
}

const UNLIMITED: Meter = Meter {
    charged: 0,
    limit: usize::MAX,
    counts_time: false,
};

thread_local! {
    static METER: Cell<Meter> = const { Cell::new(UNLIMITED) };
}

/// Returns the result and its charge, unless the limit was reached.
fn metered<T>(limit: usize, counts_time: bool, work: impl FnOnce() -> T) -> Option<(T, usize)> {
    METER.set(Meter {
        charged: 0,
        limit,
        counts_time,
    });
    let result = work();
    let charged = METER.replace(UNLIMITED).charged;
    (charged <= limit).then_some((result, charged))
}

/// Runs `work` with a memory limit. Returns `None` if the limit was reached, because some
/// operations continue with a fallback after an error. Calls must not be nested.
pub fn within<T>(bytes_max: usize, work: impl FnOnce() -> T) -> Option<T> {
    metered(bytes_max, false, work).map(|it| it.0)
}

/// As [`within`], for a thread that must not block. Limits and returns the effort, which counts
/// both the allocated bytes and the steps. An effort of 1,000 takes a few microseconds.
pub fn briefly<T>(effort_max: usize, work: impl FnOnce() -> T) -> Option<(T, usize)> {
    metered(effort_max, true, work)
}

/// Refunds the charges of `work`, which frees its memory. A reached limit stays reached.
pub fn temporarily<T>(work: impl FnOnce() -> T) -> T {
    let before = METER.get();
    let result = work();
    if charged() <= before.limit && !before.counts_time {
        METER.set(before);
    }
    result
}

/// Builds something that all threads share, so the caller's limit must not make it fail.
pub(crate) fn unmetered<T>(work: impl FnOnce() -> T) -> T {
    let meter = METER.replace(UNLIMITED);
    let result = work();
    METER.set(meter);
    result
}

/// The bytes that the current call of [`within`] has charged.
pub fn charged() -> usize {
    METER.get().charged
}

/// Charges memory that is about to be used. After one failure, every later call fails too.
pub fn charge(bytes: usize) -> Result<(), Error> {
    charge_work(bytes, 0)
}

/// As [`charge`]. The steps count only in [`briefly`].
pub(crate) fn charge_work(bytes: usize, steps: usize) -> Result<(), Error> {
    let meter @ Meter { limit, .. } = METER.get();
    let time = steps.saturating_mul(usize::from(meter.counts_time) * EFFORT_PER_STEP);
    let charged = meter.charged.saturating_add(bytes).saturating_add(time);
    METER.set(Meter { charged, ..meter });
    if charged > limit {
        return Err(Error::Limit(format!("more than {limit} bytes are needed")));
    }
    Ok(())
}

/// Appends to the JSON of a decoded record.
pub(crate) fn push_json(json: &mut String, text: &str) -> Result<(), Error> {
    check_size("the JSON", json.len() + text.len(), JSON_BYTES_MAX)?;
    // The text, its copy, and the unused capacity of both.
    charge_work(4 * text.len(), 1)?;
    json.push_str(text);
    Ok(())
}

/// Bounds the memory for parsing and printing one text. Each node of a tree has a punctuation mark.
/// Marks in strings and comments count too, so that the bound depends on no grammar.
pub fn parsed_bytes(kind: SchemaType, text: &str) -> usize {
    let weight = |byte: u8| match (kind, byte) {
        (SchemaType::Protobuf, b'{') => 3840,
        (SchemaType::Protobuf, b';') => 2560,
        (SchemaType::Protobuf, b'=' | b',' | b'<') => 1536,
        (SchemaType::Protobuf, _) if byte.is_ascii_punctuation() && byte != b'_' => 256,
        (SchemaType::Protobuf, _) if !byte.is_ascii_graphic() => 128,
        (_, b'{') => 1152,
        (_, b'[') => 320,
        (_, b',') => 224,
        (_, b':') => 128,
        _ => 16,
    };
    let mut bytes = text.bytes().map(weight).sum();
    if kind == SchemaType::Protobuf {
        let encoded = text.trim_start_matches('\u{feff}').trim();
        let descriptor = BASE64_STANDARD.decode(encoded.replace(['\r', '\n'], ""));
        bytes += descriptor_bytes(&descriptor.unwrap_or_default());
    }
    bytes
}

/// As [`parsed_bytes`], for a Protobuf descriptor. The tag of each node has the wire type 2.
pub(crate) fn descriptor_bytes(descriptor: &[u8]) -> usize {
    let weight = |byte: &u8| if byte & 7 == 2 { 1280 } else { 64 };
    descriptor.iter().map(weight).sum()
}

/// Fails if `what`, such as "the record", has more than `bytes_max` bytes.
pub(crate) fn check_size(what: &str, bytes: usize, bytes_max: usize) -> Result<(), Error> {
    if bytes > bytes_max {
        return Err(Error::Limit(format!("{what} exceeds {bytes_max} bytes")));
    }
    Ok(())
}

/// Checks the size of a schema, and charges its memory.
pub(crate) fn admit(kind: SchemaType, text: &str, imports: &[Import]) -> Result<(), Error> {
    let total = text.len() + imports.iter().map(|it| it.text.len()).sum::<usize>();
    check_size("the schema", text.len(), SCHEMA_BYTES_MAX)?;
    let problem = if imports.len() > IMPORTS_MAX {
        format!("the schema has more than {IMPORTS_MAX} direct and indirect references")
    } else if total > TOTAL_BYTES_MAX {
        format!("the schema and its references exceed {TOTAL_BYTES_MAX} bytes")
    } else {
        // Protobuf records which files each file can see.
        charge(4096 + imports.len() * (2048 + imports.len()))?;
        let texts = imports.iter().flat_map(|it| [&*it.name, &*it.text]);
        return (texts.chain([text])).try_for_each(|it| charge(parsed_bytes(kind, it)));
    };
    Err(Error::Limit(problem))
}
