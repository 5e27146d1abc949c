//! The encoding of a catalog. Pure.
//!
//! A *delta* is a whole catalog that is compressed with the record of an earlier one, its *base*,
//! as the dictionary. Its size therefore depends on the changes since the base, and a reader needs
//! at most 2 objects.

use std::io::{self, Read, Write};

use bytes::Bytes;
use drave_base::scaled;
use drave_metadata::state::remote::CatalogId;
use drave_partition::tiers::manifest::Manifest;
use drave_raft::{FormatError, codec};
use uuid::Uuid;

use super::history::History;
use super::{Catalog, PartitionBackup, Point, Transactions, round_of};
use crate::error::RemoteError;
use crate::format::{Key, VERSION};
use crate::limits::{REMOTE_CATALOG_BASE_BYTES_MIN, REMOTE_CATALOG_BYTES_MAX};

const FULL_MAGIC: &[u8] = b"DRAVE-C";
const DELTA_MAGIC: &[u8] = b"DRAVE-P";
/// Versions 1 to 3 are only read.
const EXTENDED_VERSION: u8 = 2;
/// The same record as version 2, for a catalog that may lack schemas.
const LACKING_SCHEMAS_VERSION: u8 = 3;
/// The version that is written.
const IDENTIFIED_VERSION: u8 = 4;
/// Maximum number of deltas per base.
const DELTAS_MAX: u64 = scaled!(120, 3);
/// A placeholder for the catalog's timestamp, so that an idle partition's encoding never changes.
const CURRENT_MS: i64 = -1;
const WINDOW_LOG_MAX: u32 = REMOTE_CATALOG_BYTES_MAX.ilog2() + 1;

/// The record of version 2. The list has an item for each partition.
type Extended = (Catalog, Transactions, Vec<(Option<Point>, History)>);
/// The record of version 4, with [`Catalog::may_lack_schemas`] and [`Catalog::lacks_point`].
type Identified = (Extended, bool, bool, Vec<Identity>);
/// A partition's [`PartitionBackup::group`], [`History::replaced_at_ms`],
/// [`PartitionBackup::is_mirrored`] and [`Point::start_offset`].
type Identity = (u64, i64, bool, Option<i64>);

/// A full catalog in the bucket.
#[derive(Clone)]
pub(crate) struct Base {
    pub id: CatalogId,
    /// The size of the base catalog's object.
    pub bytes: usize,
    record: Bytes,
    /// The total size of the deltas written against this base.
    delta_bytes: usize,
}

impl Base {
    /// Whether `object` has the size and checksum with which this base was written.
    pub(crate) fn is_intact(&self, object: &[u8]) -> bool {
        object.len() == self.bytes && split(object).is_some()
    }
}

impl Catalog {
    /// Returns the object, and the base for the next catalog. The base is replaced once the total
    /// cost of its deltas reaches the cost of a new base.
    pub(crate) fn encode(&mut self, base: Option<Base>) -> (Bytes, Option<Base>) {
        let id = self.id;
        let record = self.record();
        if let Some(mut base) = base.filter(|it| is_near(it.id, id)) {
            let CatalogId { sequence, nonce } = base.id;
            let header = [DELTA_MAGIC, &sequence.to_be_bytes(), nonce.as_bytes()].concat();
            let delta = seal(header, &record, &base.record);
            base.delta_bytes += delta.len();
            if base.delta_bytes < base.bytes {
                self.base = Some(base.id);
                return (delta, Some(base));
            }
        }
        self.base = None;
        let full = seal(FULL_MAGIC.to_vec(), &record, &[]);
        let base = Base {
            id,
            bytes: full.len(),
            record,
            delta_bytes: 0,
        };
        (
            full,
            (base.bytes >= REMOTE_CATALOG_BASE_BYTES_MIN).then_some(base),
        )
    }

    fn record(&self) -> Bytes {
        let (mut plain, mut added, mut logs) = (self.clone(), Vec::new(), Vec::new());
        for it in plain.partitions_mut() {
            if it.complete_at_ms == self.taken_at_ms {
                it.complete_at_ms = CURRENT_MS;
            }
            let start = it.point.as_ref().and_then(|it| it.start_offset);
            logs.push((it.group, it.history.replaced_at_ms, it.is_mirrored, start));
            added.push((it.point.take(), std::mem::take(&mut it.history)));
        }
        let extended = (plain, self.transactions, added);
        let record = (extended, self.may_lack_schemas, self.lacks_point, logs);
        codec::encode::<Identified>(IDENTIFIED_VERSION, &record)
    }

    /// Whether the catalog `id` must stay in the bucket, given that `self` is the newest catalog
    /// and a restore is reading `restored`.
    pub(crate) fn needs(&self, id: CatalogId, restored: Option<CatalogId>) -> bool {
        id.sequence >= self.id.sequence
            || Some(id) == self.base
            || restored.is_some_and(|it| is_near(id, it))
    }

    /// Returns the id of the base catalog if `object` is an intact delta.
    pub fn base_of(object: &[u8]) -> Option<CatalogId> {
        split(object)?.0
    }

    /// Decodes the object that was stored as `id`. A delta needs the object of its base.
    pub fn decode(id: CatalogId, object: &[u8], base: &[u8]) -> Result<Catalog, RemoteError> {
        let corrupt = |id| RemoteError::Corrupt(Key::Catalog(id).to_string());
        let (base_id, frame) = split(object).ok_or_else(|| corrupt(id))?;
        let dictionary = match base_id {
            Some(id) => split(base)
                .and_then(|it| decompress(it.1, &[]).ok())
                .ok_or_else(|| corrupt(id))?,
            None => Vec::new(),
        };
        match decompress(frame, &dictionary).map(|it| parse(&it)) {
            Ok(Ok(catalog)) if catalog.id == id && catalog.manifests().all(is_plausible) => {
                Ok(Catalog {
                    base: base_id,
                    ..catalog
                })
            }
            Ok(Err(FormatError::Version(version))) => Err(RemoteError::NewerFormat {
                key: Key::Catalog(id).to_string(),
                version: version.into(),
            }),
            _ => Err(corrupt(id)),
        }
    }

    fn partitions_mut(&mut self) -> impl Iterator<Item = &mut PartitionBackup> {
        self.topics.values_mut().flat_map(|it| &mut it.partitions)
    }
}

/// Whether `base` can be the catalog `id` or its base.
fn is_near(base: CatalogId, id: CatalogId) -> bool {
    (id.sequence.checked_sub(base.sequence)).is_some_and(|it| it <= DELTAS_MAX)
}

fn parse(record: &[u8]) -> Result<Catalog, FormatError> {
    let version = codec::version_of(record)?;
    let unidentified = |extended, may_lack_schemas| (extended, may_lack_schemas, false, Vec::new());
    let (extended, may_lack_schemas, lacks_point, logs): Identified = match version {
        VERSION => {
            let catalog = codec::decode(VERSION, record)?;
            unidentified((catalog, Transactions::Unknown, Vec::new()), false)
        }
        EXTENDED_VERSION => unidentified(codec::decode(version, record)?, false),
        LACKING_SCHEMAS_VERSION => unidentified(codec::decode(version, record)?, true),
        _ => codec::decode(IDENTIFIED_VERSION, record)?,
    };
    let (mut catalog, transactions, added) = extended;
    let (now_ms, mut added, mut logs) = (catalog.taken_at_ms, added.into_iter(), logs.into_iter());
    for it in catalog.partitions_mut() {
        if it.complete_at_ms == CURRENT_MS {
            it.complete_at_ms = now_ms;
        }
        (it.point, it.history) = added
            .next()
            .unwrap_or((None, History::unknown_before(now_ms)));
        let start;
        (it.group, it.history.replaced_at_ms, it.is_mirrored, start) =
            logs.next().unwrap_or_default();
        if let Some(point) = &mut it.point {
            point.start_offset = start;
        }
        // Versions before 4 can have a time of compaction for a log that was never compacted.
        if version < IDENTIFIED_VERSION && round_of(&it.manifest) == 0 {
            it.history.compacted_at_ms = 0;
        }
    }
    Ok(Catalog {
        transactions,
        lacks_point,
        may_lack_schemas,
        ..catalog
    })
}

/// Whether sums of the manifest's offsets and sizes are safe from overflow.
fn is_plausible(manifest: &Manifest) -> bool {
    let valid = 0..i64::MAX / 4 * 3;
    let bytes: u128 = manifest.roots().map(|(it, _)| u128::from(it.bytes)).sum();
    valid.contains(&manifest.start_offset)
        && bytes < 1 << 56
        && manifest.roots().all(|(it, _)| {
            valid.contains(&it.offsets.end) && (0..it.offsets.end).contains(&it.offsets.start)
        })
}

/// Appends the compressed record and the CRC to a header.
fn seal(header: Vec<u8>, record: &[u8], dictionary: &[u8]) -> Bytes {
    let compress = || {
        let mut encoder = zstd::Encoder::with_ref_prefix(header, 1, dictionary)?;
        encoder.set_pledged_src_size(Some(record.len() as u64))?;
        // The frame checksum detects decoding with the wrong base.
        encoder.include_checksum(true)?;
        if !dictionary.is_empty() {
            encoder.long_distance_matching(true)?;
            let window_log = (dictionary.len() + record.len()).ilog2() + 1;
            encoder.window_log(window_log.clamp(10, WINDOW_LOG_MAX))?;
        }
        encoder.write_all(record)?;
        encoder.finish()
    };
    let mut bytes = compress().expect("compressing in memory cannot fail");
    bytes.extend(crc_fast::crc32_iscsi(&bytes).to_be_bytes());
    bytes.into()
}

/// Verifies an object, and returns its base and its Zstandard frame.
fn split(object: &[u8]) -> Option<(Option<CatalogId>, &[u8])> {
    let (checked, crc) = object.split_last_chunk()?;
    if crc_fast::crc32_iscsi(checked).to_be_bytes() != *crc {
        return None;
    } else if let Some(frame) = checked.strip_prefix(FULL_MAGIC) {
        return Some((None, frame));
    }
    let (sequence, rest) = checked.strip_prefix(DELTA_MAGIC)?.split_first_chunk()?;
    let (nonce, frame) = rest.split_first_chunk()?;
    let (sequence, nonce) = (u64::from_be_bytes(*sequence), Uuid::from_bytes(*nonce));
    Some((Some(CatalogId { sequence, nonce }), frame))
}

fn decompress(frame: &[u8], dictionary: &[u8]) -> io::Result<Vec<u8>> {
    let mut decoder = zstd::Decoder::with_ref_prefix(frame, dictionary)?.single_frame();
    decoder.window_log_max(REMOTE_CATALOG_BYTES_MAX.ilog2())?;
    let mut record = Vec::new();
    decoder
        .take(REMOTE_CATALOG_BYTES_MAX as u64)
        .read_to_end(&mut record)?;
    Ok(record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::samples::{NOW_MS, catalog, manifest};

    /// The encoding of [`NOW_MS`].
    const GOLDEN_NOW_MS: &[u8] = &[252, 0x80, 0x84, 0x1e, 0];

    /// Begins the next round, in which the first `changed` partitions have new manifests.
    fn advance(catalog: &mut Catalog, changed: usize) {
        catalog.id.sequence += 1;
        catalog.taken_at_ms += 30_000;
        let now_ms = catalog.taken_at_ms;
        for (index, it) in catalog.partitions_mut().enumerate() {
            it.complete_at_ms = now_ms;
            if index < changed {
                it.manifest = manifest(0..100);
            }
        }
    }

    #[test]
    fn a_delta_of_10_000_partitions_has_a_size_proportional_to_its_changes() {
        let mut catalog = catalog(10_000, 0..80);
        let (full, base) = catalog.encode(None);
        for (changed, fraction) in [(0, 1_000), (100, 50)] {
            advance(&mut catalog, changed);
            let (delta, _) = catalog.encode(base.clone());
            println!("{changed} changed: {} of {} bytes", delta.len(), full.len());
            assert!(delta.len() < full.len() / fraction);
            let decoded = Catalog::decode(catalog.id, &delta, &full).unwrap();
            assert!(decoded.manifests().eq(catalog.manifests()));
            assert_eq!(decoded.complete_at_ms(), Some(catalog.taken_at_ms));
        }
    }

    #[test]
    fn a_base_catalog_is_kept_until_it_is_too_old_or_its_deltas_too_large() {
        let mut catalog = catalog(200, 0..80);
        let (first, (_, base)) = (catalog.id, catalog.encode(None));
        for (age, changed, is_kept) in [
            (DELTAS_MAX, 0, true),
            (DELTAS_MAX + 1, 0, false),
            (1, 200, false),
        ] {
            advance(&mut catalog, changed);
            catalog.id.sequence = first.sequence + age;
            let (object, _) = catalog.encode(base.clone());
            assert_eq!(Catalog::base_of(&object), is_kept.then_some(first));
            assert_eq!(catalog.needs(first, None), is_kept);
            assert_eq!(catalog.needs(first, Some(catalog.id)), age <= DELTAS_MAX);
        }
    }

    /// The encoding of `catalog(1, 0..0)` in version 1, with this time for its partition.
    fn golden_catalog(complete_at_ms: &[u8]) -> Vec<u8> {
        let nil_uuid = [&[16], &[0; 16][..]].concat();
        let id = [&[1], &nil_uuid[..]].concat();
        let empty_manifest = [0; 17];
        let partition = [&empty_manifest, complete_at_ms, &[0, 0, 0]].concat();
        let topic = [b"\x05topic", &[0, 1, 0, 1][..], &partition, &[0, 0, 0]].concat();
        let topics = [&[1], &nil_uuid[..], &topic].concat();
        let interval_ms = [251, 0xe8, 0x03];
        let cluster = [&[1, 0, 0, 0, 0, 253, 0xfe], &[0xff; 7][..]].concat();
        let fields: [&[u8]; 8] = [
            &id,
            &nil_uuid,
            GOLDEN_NOW_MS,
            &[0],
            &topics,
            &[0],
            &interval_ms,
            &cluster,
        ];
        fields.concat()
    }

    /// The record of `catalog(1, 0..0)` in version 2. Its partition has a point at offset 0, and
    /// was compacted at the time 9.
    fn golden_extended() -> Vec<u8> {
        let mut record = golden_catalog(&[1]);
        let transactions = [1];
        let point = [1, 0, 0, 0, 0, 0, 0, 0];
        let history = [0, 18, 0];
        record.extend([&transactions[..], &[1], &point, &history].concat());
        record
    }

    fn decode_record(version: u8, body: &[u8]) -> Catalog {
        let object = seal(FULL_MAGIC.to_vec(), &[&[version], body].concat(), &[]);
        Catalog::decode(catalog(1, 0..0).id, &object, &[]).unwrap()
    }

    #[test]
    fn version_1_is_read_without_a_point_or_a_history() {
        let catalog = decode_record(1, &golden_catalog(GOLDEN_NOW_MS));
        assert_eq!(catalog.transactions, Transactions::Unknown);
        assert_eq!(catalog.complete_at_ms(), Some(NOW_MS));
        let topic = &catalog.topics[&Uuid::nil()];
        assert_eq!(topic.name, "topic");
        assert!(topic.partitions[0].point.is_none());
        assert_eq!(topic.partitions[0].history.forgotten_at_ms, NOW_MS);
    }

    #[test]
    fn versions_2_and_3_are_read_without_the_identities_of_logs() {
        for (version, may_lack_schemas) in [(2, false), (3, true)] {
            let catalog = decode_record(version, &golden_extended());
            assert_eq!(catalog.may_lack_schemas, may_lack_schemas);
            assert_eq!(catalog.transactions, Transactions::Unused);
            assert_eq!(catalog.complete_at_ms(), Some(NOW_MS));
            let partition = &catalog.topics[&Uuid::nil()].partitions[0];
            assert_eq!(partition.point.as_ref().unwrap().start_offset, None);
            assert_eq!(partition.group, 0);
            assert_eq!(partition.history.replaced_at_ms, 0);
            assert_eq!(partition.history.compacted_at_ms, 0);
        }
    }

    #[test]
    fn version_4_appends_the_logs_to_the_record_of_version_2() {
        let mut catalog = catalog(1, 0..0);
        let partition = catalog.partitions_mut().next().unwrap();
        partition.group = 7;
        partition.history.replaced_at_ms = 8;
        partition.history.compacted_at_ms = 9;
        partition.is_mirrored = true;
        partition.point = Some(Point {
            start_offset: Some(3),
            ..Point::default()
        });
        for may_lack_schemas in [false, true] {
            catalog.may_lack_schemas = may_lack_schemas;
            catalog.lacks_point = !may_lack_schemas;
            let mut body = golden_extended();
            body.extend([may_lack_schemas, !may_lack_schemas].map(u8::from));
            body.extend([1, 7, 16, 1, 1, 6]);
            let expected = [&[4], &body[..]].concat();
            assert_eq!(catalog.record(), expected);
            assert_eq!(decode_record(4, &body).record(), expected);
        }
    }

    #[test]
    fn a_delta_with_a_truncated_or_wrong_base_is_corrupt() {
        let (mut right, mut other) = (catalog(200, 0..80), catalog(200, 0..80));
        let (full, base) = right.encode(None);
        advance(&mut right, 1);
        let (delta, _) = right.encode(base);
        for base in [
            Bytes::new(),
            full.slice(..99),
            delta.clone(),
            other.encode(None).0,
        ] {
            assert!(Catalog::decode(right.id, &delta, &base).is_err_and(|it| it.is_corruption()));
        }
    }
}
