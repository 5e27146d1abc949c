//! Recognizes records for which `drave consume` suggests `--decode`.

use drave_client::Fetched;
use drave_registry_client::VALUE_HEADER;
use drave_schema::SchemaId;

pub(super) const TEXT: &str =
    "these records seem to have a schema: add --decode to print them as JSON";

/// Whether the first fetched record's value seems to name a schema; `None` without a record.
pub(super) fn has_schema(fetched: &Fetched) -> Option<bool> {
    let batch = fetched.batches.iter().find(|it| !it.is_control())?;
    let batch = batch.decompress().ok()?;
    let record = batch.records().next()?.ok()?;
    let has_header = record.headers().any(|(name, _)| name == VALUE_HEADER);
    Some(has_header || record.value.is_some_and(starts_with_id))
}

/// No schema has the id 0, which is how a small big-endian integer would be read.
fn starts_with_id(value: &[u8]) -> bool {
    matches!(SchemaId::split(value), Some((SchemaId::Id(1..), _)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_small_integers_are_not_taken_for_data_with_a_schema() {
        assert!(starts_with_id(b"\0\0\0\0\x07\x02a"));
        for value in [&b""[..], b"\0\0\x01", b"an order", &7_i64.to_be_bytes()] {
            assert!(!starts_with_id(value), "{value:?}");
        }
    }
}
