//! A broker's health, in the tagged fields of a DescribeCluster response.
//!
//! A broker adds the fields if the request includes fenced brokers, and the principal may describe
//! the cluster. Each field except the flag for a full disk starts with one byte for its format. A
//! list of sentences comes last in its field, with one line for each.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
pub use drave_metadata::broker::health::{InternalGroups, MetadataState, ReplicaProgress};

use super::broker_ids::{get_brokers, put_brokers};
use super::{
    DISK_FULL, FAULTS, HIDDEN_TOPICS, INTERNAL_GROUPS, METADATA_STATE, PLACEMENT_STATE, REFUSALS,
    REPLICA_PROGRESS, STALLED_REPLICAS, WARNINGS,
};

type Fields = BTreeMap<i32, Bytes>;

const FORMAT: u8 = 1;
const METADATA_STATE_FORMAT: u8 = 2;

/// One broker's view of its own health and of the cluster's.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BrokerHealth {
    /// How current the broker's metadata is.
    pub metadata: MetadataState,
    /// The coordinator groups, the single points of failure and the cordoned brokers.
    pub internal_groups: InternalGroups,
    /// `None` while the broker's metadata may predate its start.
    pub replicas: Option<ReplicaProgress>,
    /// The facts that the balancer plans from.
    pub placement: PlacementState,
    /// The reasons why the broker rejects produce requests.
    pub refusals: Vec<String>,
    /// Whether one of these reasons is a full disk.
    pub is_disk_full: bool,
    /// The replicas that are stalled or cannot keep up, in the groups that the broker leads.
    pub stalled_replicas: Vec<String>,
    /// Disk faults and stuck tasks.
    pub faults: Vec<String>,
    /// Problems that do not degrade the cluster's health.
    pub warnings: Vec<String>,
    /// The number of topics that the principal may not describe. Metadata omits them without an
    /// error, so a client cannot otherwise tell a complete response from a filtered one.
    pub hidden_topics: u32,
}

/// A broker's part in the placement of replicas.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PlacementState {
    /// The broker's `balancer.disk.max.load`.
    pub disk_load_max: f64,
    /// Free bytes on the broker's disk that are reserved for privileged users.
    pub privileged_bytes: u64,
    /// Whether an operator has reassigned all of the broker's partitions to other brokers.
    pub is_emptied: bool,
    /// The balancer's capacity shortages. Only the controller reports them.
    pub shortages: Vec<String>,
}

/// The error for a response that has only some of the fields, or a field of an unknown format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the broker's health report is incomplete: use the command of the broker's version")]
pub struct IncompleteHealth;

impl BrokerHealth {
    /// Encodes the tagged fields of a response.
    pub fn encode(&self) -> Fields {
        let mut fields = Fields::new();
        let mut add = |tag: i32, content: Vec<u8>| fields.insert(tag, content.into());
        add(METADATA_STATE, encode_metadata(&self.metadata));
        add(INTERNAL_GROUPS, encode_internal(&self.internal_groups));
        if let Some(replicas) = self.replicas {
            let counts = [replicas.placed, replicas.catching_up];
            add(REPLICA_PROGRESS, encode_counts(&counts));
        }
        add(PLACEMENT_STATE, encode_placement(&self.placement));
        add(REFUSALS, encode_sentences(&self.refusals));
        add(DISK_FULL, vec![u8::from(self.is_disk_full)]);
        add(STALLED_REPLICAS, encode_sentences(&self.stalled_replicas));
        add(FAULTS, encode_sentences(&self.faults));
        add(WARNINGS, encode_sentences(&self.warnings));
        add(HIDDEN_TOPICS, encode_counts(&[self.hidden_topics]));
        fields
    }

    /// Decodes the tagged fields of a response. Returns `None` if the broker reports no health. A
    /// partial report is an error, because it could hide a problem.
    pub fn decode(fields: &Fields) -> Result<Option<BrokerHealth>, IncompleteHealth> {
        if !fields.contains_key(&METADATA_STATE) {
            return Ok(None);
        }
        decode_all(fields).map(Some).ok_or(IncompleteHealth)
    }
}

fn decode_all(fields: &Fields) -> Option<BrokerHealth> {
    let content = |tag: i32| fields.get(&tag)?.strip_prefix(&[FORMAT]);
    let metadata = fields.get(&METADATA_STATE)?;
    let replicas = if fields.contains_key(&REPLICA_PROGRESS) {
        Some(decode_replicas(content(REPLICA_PROGRESS)?)?)
    } else {
        None
    };
    Some(BrokerHealth {
        metadata: decode_metadata(metadata.strip_prefix(&[METADATA_STATE_FORMAT])?)?,
        internal_groups: decode_internal(content(INTERNAL_GROUPS)?)?,
        replicas,
        placement: decode_placement(content(PLACEMENT_STATE)?)?,
        refusals: decode_sentences(content(REFUSALS)?)?,
        is_disk_full: *fields.get(&DISK_FULL)?.first()? == 1,
        stalled_replicas: decode_sentences(content(STALLED_REPLICAS)?)?,
        faults: decode_sentences(content(FAULTS)?)?,
        warnings: decode_sentences(content(WARNINGS)?)?,
        hidden_topics: content(HIDDEN_TOPICS)?.try_get_u32().ok()?,
    })
}

fn encode_metadata(state: &MetadataState) -> Vec<u8> {
    let mut bytes = vec![METADATA_STATE_FORMAT, u8::from(state.caught_up)];
    let age_ms = state.age_ms.and_then(|age| i64::try_from(age).ok());
    bytes.put_i64(age_ms.unwrap_or(-1));
    put_brokers(&mut bytes, &state.voters);
    bytes.put_slice(state.reason.as_bytes());
    bytes
}

fn decode_metadata(mut bytes: &[u8]) -> Option<MetadataState> {
    Some(MetadataState {
        caught_up: bytes.try_get_u8().ok()? != 0,
        age_ms: u64::try_from(bytes.try_get_i64().ok()?).ok(),
        voters: get_brokers(&mut bytes)?,
        reason: str::from_utf8(bytes).ok()?.to_owned(),
    })
}

fn encode_internal(state: &InternalGroups) -> Vec<u8> {
    let mut bytes = encode_counts(&[
        state.groups,
        state.without_leader,
        state.under_replicated,
        state.default_replicas,
    ]);
    put_brokers(&mut bytes, &state.cordoned);
    bytes.put_slice(state.single_points_of_failure.join("\n").as_bytes());
    bytes
}

fn decode_internal(mut bytes: &[u8]) -> Option<InternalGroups> {
    Some(InternalGroups {
        groups: bytes.try_get_u32().ok()?,
        without_leader: bytes.try_get_u32().ok()?,
        under_replicated: bytes.try_get_u32().ok()?,
        default_replicas: bytes.try_get_u32().ok()?,
        cordoned: get_brokers(&mut bytes)?,
        single_points_of_failure: decode_sentences(bytes)?,
    })
}

fn decode_replicas(mut bytes: &[u8]) -> Option<ReplicaProgress> {
    Some(ReplicaProgress {
        placed: bytes.try_get_u32().ok()?,
        catching_up: bytes.try_get_u32().ok()?,
    })
}

fn encode_placement(state: &PlacementState) -> Vec<u8> {
    let mut bytes = vec![FORMAT];
    bytes.put_f64(state.disk_load_max);
    bytes.put_u64(state.privileged_bytes);
    bytes.put_u8(state.is_emptied.into());
    bytes.put_slice(state.shortages.join("\n").as_bytes());
    bytes
}

fn decode_placement(mut bytes: &[u8]) -> Option<PlacementState> {
    Some(PlacementState {
        disk_load_max: bytes.try_get_f64().ok()?,
        privileged_bytes: bytes.try_get_u64().ok()?,
        is_emptied: bytes.try_get_u8().ok()? != 0,
        shortages: decode_sentences(bytes)?,
    })
}

fn encode_counts(counts: &[u32]) -> Vec<u8> {
    let mut bytes = vec![FORMAT];
    for count in counts {
        bytes.put_u32(*count);
    }
    bytes
}

fn encode_sentences(sentences: &[String]) -> Vec<u8> {
    let mut bytes = vec![FORMAT];
    bytes.put_slice(sentences.join("\n").as_bytes());
    bytes
}

fn decode_sentences(bytes: &[u8]) -> Option<Vec<String>> {
    let text = str::from_utf8(bytes).ok()?;
    Some(text.lines().map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The fields of [`example`], as release 0.7.0 encodes them.
    const GOLDEN: [(i32, &[u8]); 10] = [
        (7_283, b"\x01\0\0\x01\x02\0\0\0\x03"),
        (
            7_284,
            b"\x02\x01\0\0\0\0\0\0\x01\x02\0\x02\0\0\0\x01\0\0\0\x07no",
        ),
        (7_285, b"\x01full\n2 down"),
        (
            7_288,
            b"\x01\0\0\0\x08\0\0\0\x01\0\0\0\x02\0\0\0\x03\0\x01\0\0\0\x07a\nb c",
        ),
        (
            7_289,
            b"\x01\x3f\xe0\0\0\0\0\0\0\0\0\0\0\0\0\x01\x02\x01a\nb c",
        ),
        (7_295, b"\x01stalled"),
        (7_296, b"\x01\0\0\x01\x02"),
        (7_297, b"\x01"),
        (7_299, b"\x01fault"),
        (7_301, b"\x01"),
    ];

    fn golden() -> Fields {
        Fields::from(GOLDEN.map(|(tag, content)| (tag, Bytes::from_static(content))))
    }

    fn example() -> BrokerHealth {
        let sentences = vec!["a".to_owned(), "b c".to_owned()];
        BrokerHealth {
            metadata: MetadataState {
                caught_up: true,
                age_ms: Some(258),
                voters: vec![1, 7],
                reason: "no".to_owned(),
            },
            internal_groups: InternalGroups {
                groups: 8,
                without_leader: 1,
                under_replicated: 2,
                default_replicas: 3,
                cordoned: vec![7],
                single_points_of_failure: sentences.clone(),
            },
            replicas: Some(ReplicaProgress {
                placed: 258,
                catching_up: 3,
            }),
            placement: PlacementState {
                disk_load_max: 0.5,
                privileged_bytes: 258,
                is_emptied: true,
                shortages: sentences,
            },
            refusals: vec!["full".to_owned(), "2 down".to_owned()],
            is_disk_full: true,
            stalled_replicas: vec!["stalled".to_owned()],
            faults: vec!["fault".to_owned()],
            warnings: Vec::new(),
            hidden_topics: 258,
        }
    }

    #[test]
    fn the_encoding_is_stable() {
        assert_eq!(example().encode(), golden());
        assert_eq!(BrokerHealth::decode(&golden()), Ok(Some(example())));
        let starting = BrokerHealth::default();
        assert_eq!(BrokerHealth::decode(&starting.encode()), Ok(Some(starting)));
        assert_eq!(BrokerHealth::decode(&Fields::new()), Ok(None));
    }

    #[test]
    fn a_missing_field_or_an_unknown_format_is_an_error() {
        for (tag, _) in GOLDEN {
            let mut fields = golden();
            fields.insert(tag, Bytes::new());
            assert_eq!(BrokerHealth::decode(&fields), Err(IncompleteHealth));
            if ![METADATA_STATE, REPLICA_PROGRESS].contains(&tag) {
                fields.remove(&tag);
                assert_eq!(BrokerHealth::decode(&fields), Err(IncompleteHealth));
            }
        }
    }

    #[test]
    fn a_field_that_ends_within_its_numbers_is_an_error() {
        for (tag, numbers_end) in [
            (7_283, 9),
            (7_284, 20),
            (7_288, 23),
            (7_289, 18),
            (7_296, 5),
        ] {
            for end in 0..numbers_end {
                let mut fields = golden();
                fields.insert(tag, fields[&tag].slice(..end));
                let decoded = BrokerHealth::decode(&fields);
                assert_eq!(decoded, Err(IncompleteHealth), "{end} bytes of {tag}");
            }
        }
    }
}
