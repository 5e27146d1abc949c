//! The records of the log. Keys and values are JSON, and every value has the format version `v`.
//!
//! A record replaces all earlier records with the same key, and does not affect other keys. The
//! last record of each key therefore determines the state, in any order, and compaction changes
//! nothing. A removal is a value without the optional fields, never a tombstone.
//!
//! | Key | Value |
//! | --- | --- |
//! | `schema` | The content of an id. After a hard deletion, only its fingerprint. |
//! | `version` | The id of a subject's version, and whether the version is deleted or retained |
//! | `config`, `mode` | The setting of a subject, or the global one if the subject is `null` |
//! | `counter` | The next id |
//!
//! The bytes of a key must never change, because compaction compares them.

use std::sync::Arc;

use drave_schema::SchemaType;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::config::{Config, Mode};
use crate::content::{Content, Reference, Stored};
use crate::contract::{Metadata, RuleSet, is_default};
use crate::limits::{SKIP_SPREAD, SKIPPED_IDS};
use crate::log::Record;

const FORMAT_VERSION: u32 = 1;

/// A decoded record. A `None` subject means the global setting. A `None` value means a removal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    Schema(Arc<Stored>),
    /// A hard-deleted schema. The fingerprint keeps an import from reusing the id.
    Purged {
        id: u32,
        fingerprint: Uuid,
    },
    Version(Arc<str>, Version),
    VersionRemoved(Arc<str>, i32),
    Config(Option<Arc<str>>, Option<Arc<Config>>),
    Mode(Option<Arc<str>>, Option<Mode>),
    Counter(Counter),
}

/// A version of a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) number: i32,
    pub(crate) id: u32,
    /// Whether the version is soft-deleted.
    pub(crate) is_deleted: bool,
    /// Whether the version is also hard-deleted, and exists only because a schema refers to it.
    pub(crate) is_retained: bool,
    /// The ids that this version had before an import replaced it. Records may still carry them,
    /// so they can be read until the version is hard-deleted.
    pub(crate) former_ids: Box<[u32]>,
}

impl Version {
    pub(crate) fn new(number: i32, id: u32) -> Version {
        Version {
            number,
            id,
            is_deleted: false,
            is_retained: false,
            former_ids: Box::default(),
        }
    }

    /// Whether the version is not deleted, and `id` is its current id.
    pub(crate) fn is_live_with(&self, id: u32) -> bool {
        !self.is_deleted && self.id == id
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = u32> {
        self.former_ids.iter().copied().chain([self.id])
    }
}

/// The source of new ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Counter {
    /// Above every id that has been assigned or imported.
    pub(crate) next_id: u32,
    /// The [`crate::Head::history`] for which ids have already been skipped.
    pub(crate) history: u128,
}

impl Default for Counter {
    fn default() -> Counter {
        Counter {
            next_id: 1,
            history: 0,
        }
    }
}

impl Counter {
    /// Returns the counter after skipping ids. Two restores of one backup start from the same
    /// counter. The number of skipped ids therefore depends on `history`, which each restore or
    /// recovery chooses at random.
    pub(crate) fn skipped(self, history: u128) -> Counter {
        // Coprime to the spread and near its golden section, to separate consecutive histories.
        const STRIDE: u128 = 6_180_339;
        let extra = ((history % SKIP_SPREAD) * STRIDE % SKIP_SPREAD) as u32;
        let next_id = self.next_id.saturating_add(SKIPPED_IDS + extra);
        Counter { next_id, history }
    }
}

/// Why a record cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FormatError {
    #[error("format version {0} is unknown")]
    Version(u32),
    #[error("{0}")]
    Json(#[from] serde_json::Error),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
enum Key {
    Schema { id: u32 },
    Version { subject: Arc<str>, version: i32 },
    Config { subject: Option<Arc<str>> },
    Mode { subject: Option<Arc<str>> },
    Counter {},
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, bound(deserialize = "T: DeserializeOwned"))]
struct Value<T> {
    v: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<T>,
    /// Only in the records of schemas.
    #[serde(skip_serializing_if = "Option::is_none")]
    fingerprint: Option<Uuid>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct SchemaValue {
    guid: Uuid,
    #[serde(default, skip_serializing_if = "is_default")]
    former_guids: Box<[Uuid]>,
    #[serde(default, skip_serializing_if = "is_default")]
    imported: bool,
    schema_type: SchemaType,
    schema: Arc<str>,
    #[serde(default, skip_serializing_if = "is_default")]
    references: Box<[Reference]>,
    #[serde(skip_serializing_if = "is_default")]
    metadata: Option<Box<Metadata>>,
    #[serde(skip_serializing_if = "is_default")]
    rule_set: Option<Box<RuleSet>>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct VersionValue {
    id: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    deleted: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    retained: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    former_ids: Box<[u32]>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct CounterValue {
    next_id: u32,
    history: Uuid,
}

impl Entry {
    pub(crate) fn encode(&self) -> Result<Record, FormatError> {
        match self.clone() {
            Entry::Schema(stored) => {
                let stored = Stored::clone(&stored);
                let value = SchemaValue {
                    guid: stored.guid,
                    former_guids: stored.former_guids,
                    imported: stored.is_imported,
                    schema_type: stored.content.kind,
                    schema: stored.content.text,
                    references: stored.content.references,
                    metadata: stored.content.metadata,
                    rule_set: stored.content.rule_set,
                };
                let key = Key::Schema { id: stored.id };
                encode(key, Some(value), Some(stored.fingerprint))
            }
            Entry::Purged { id, fingerprint } => {
                encode(Key::Schema { id }, None::<()>, Some(fingerprint))
            }
            Entry::Version(subject, version) => {
                let value = VersionValue {
                    id: version.id,
                    deleted: version.is_deleted,
                    retained: version.is_retained,
                    former_ids: version.former_ids,
                };
                let version = version.number;
                encode(Key::Version { subject, version }, Some(value), None)
            }
            Entry::VersionRemoved(subject, version) => {
                encode(Key::Version { subject, version }, None::<()>, None)
            }
            Entry::Config(subject, config) => encode(Key::Config { subject }, config, None),
            Entry::Mode(subject, mode) => encode(Key::Mode { subject }, mode, None),
            Entry::Counter(Counter { next_id, history }) => {
                let history = Uuid::from_u128(history);
                let value = CounterValue { next_id, history };
                encode(Key::Counter {}, Some(value), None)
            }
        }
    }

    pub(crate) fn decode(record: &Record) -> Result<Entry, FormatError> {
        Ok(match serde_json::from_slice(&record.key)? {
            Key::Schema { id } => decode_schema(id, decode(record)?)?,
            Key::Version { subject, version } => match decode::<VersionValue>(record)?.value {
                None => Entry::VersionRemoved(subject, version),
                Some(value) => {
                    let version = Version {
                        number: version,
                        id: value.id,
                        is_deleted: value.deleted,
                        is_retained: value.retained,
                        former_ids: value.former_ids,
                    };
                    Entry::Version(subject, version)
                }
            },
            Key::Config { subject } => Entry::Config(subject, decode(record)?.value),
            Key::Mode { subject } => Entry::Mode(subject, decode(record)?.value),
            Key::Counter {} => {
                let value: CounterValue = required(decode(record)?.value, "value")?;
                Entry::Counter(Counter {
                    next_id: value.next_id,
                    history: value.history.as_u128(),
                })
            }
        })
    }
}

fn encode<T: Serialize>(
    key: Key,
    value: Option<T>,
    fingerprint: Option<Uuid>,
) -> Result<Record, FormatError> {
    let value = Value {
        v: FORMAT_VERSION,
        value,
        fingerprint,
    };
    Ok(Record {
        key: serde_json::to_vec(&key)?.into(),
        value: serde_json::to_vec(&value)?.into(),
    })
}

fn decode<T: DeserializeOwned>(record: &Record) -> Result<Value<T>, FormatError> {
    #[derive(Deserialize)]
    struct Header {
        v: u32,
    }
    let value = serde_json::from_slice::<Value<T>>(&record.value);
    let version = match &value {
        Ok(value) => value.v,
        Err(_) => serde_json::from_slice::<Header>(&record.value)?.v,
    };
    if version != FORMAT_VERSION {
        return Err(FormatError::Version(version));
    }
    Ok(value?)
}

fn decode_schema(id: u32, value: Value<SchemaValue>) -> Result<Entry, FormatError> {
    let fingerprint = required(value.fingerprint, "fingerprint")?;
    let Some(value) = value.value else {
        return Ok(Entry::Purged { id, fingerprint });
    };
    Ok(Entry::Schema(Arc::new(Stored {
        id,
        guid: value.guid,
        former_guids: value.former_guids,
        fingerprint,
        is_imported: value.imported,
        content: Content {
            kind: value.schema_type,
            text: value.schema,
            references: value.references,
            metadata: value.metadata,
            rule_set: value.rule_set,
        },
    })))
}

fn required<T>(field: Option<T>, name: &'static str) -> Result<T, serde_json::Error> {
    field.ok_or_else(|| serde::de::Error::missing_field(name))
}
