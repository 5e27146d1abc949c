//! A schema as the registry stores it, and its identity.

use std::sync::Arc;

use drave_schema::SchemaType;
use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::budget::heap_bytes;
use crate::contract::{Metadata, RuleSet};

/// A schema's use of a version of another subject.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Reference {
    pub(crate) name: Arc<str>,
    pub(crate) subject: Arc<str>,
    pub(crate) version: i32,
}

/// Everything that distinguishes two schemas. An id never gets another content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) kind: SchemaType,
    pub(crate) text: Arc<str>,
    pub(crate) references: Box<[Reference]>,
    pub(crate) metadata: Option<Box<Metadata>>,
    pub(crate) rule_set: Option<Box<RuleSet>>,
}

/// A schema that has an id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) id: u32,
    pub(crate) guid: Uuid,
    /// The guids that this schema had before an import brought another. They still resolve.
    pub(crate) former_guids: Box<[Uuid]>,
    /// [`Content::fingerprint`], stored so that loading hashes nothing.
    pub(crate) fingerprint: Uuid,
    /// Whether the text was imported, and therefore may not be in canonical form.
    pub(crate) is_imported: bool,
    pub(crate) content: Content,
}

impl Content {
    /// The MD5 hash of the text, followed by the references, metadata and rule set if there are
    /// any. Without them, it equals the guid in Confluent's registry.
    pub(crate) fn guid(&self) -> Uuid {
        let mut hash = Md5::new_with_prefix(self.text.as_bytes());
        if !self.references.is_empty() || self.metadata.is_some() || self.rule_set.is_some() {
            let rest = (&self.references, &self.metadata, &self.rule_set);
            hash.update(serde_json::to_vec(&rest).unwrap_or_default());
        }
        Uuid::from_bytes(hash.finalize().into())
    }

    /// A hash that also covers the schema type. MD5 collisions can be constructed, so a lookup by
    /// fingerprint also compares the contents.
    pub(crate) fn fingerprint(&self) -> Uuid {
        rehash(self.guid(), self.kind.name())
    }

    /// The memory of the metadata and the rule set.
    pub(crate) fn contract_bytes(&self) -> usize {
        self.metadata.as_ref().map_or(0, heap_bytes) + self.rule_set.as_ref().map_or(0, heap_bytes)
    }

    /// A metadata property.
    pub(crate) fn property(&self, key: &str) -> Option<&str> {
        let value = self.metadata.as_ref()?.properties.get(key)?;
        Some(value)
    }
}

/// Derives another hash from `hash`.
pub(crate) fn rehash(hash: Uuid, suffix: &str) -> Uuid {
    let hash = Md5::new_with_prefix(hash.as_bytes()).chain_update(suffix);
    Uuid::from_bytes(hash.finalize().into())
}

impl Stored {
    pub(crate) fn guids(&self) -> impl Iterator<Item = Uuid> {
        self.former_guids.iter().copied().chain([self.guid])
    }
}
