//! [`TaggedSections`]: the last field of the checkpoints of partitions and of the metadata.
//!
//! New state gets a new tag instead of a new checkpoint version; see
//! docs/decisions/0020-checkpoints-grow-by-tagged-sections.md.

use bytes::Bytes;
use drave_raft::{FormatError, codec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Optional values, each encoded as its tag and its bincode. Persisted: never reuse a tag.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct TaggedSections(Vec<Bytes>);

impl TaggedSections {
    /// Adds a section. A default value is omitted, so that the previous release can read the checkpoint.
    #[must_use]
    pub fn with<T: Serialize + Default + PartialEq>(mut self, tag: u8, value: &T) -> Self {
        if *value != T::default() {
            self.0.push(codec::encode(tag, value));
        }
        self
    }

    /// Whether every value was omitted.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes and decodes a section. Returns the default value if the section is absent.
    pub fn take<T: DeserializeOwned + Default>(&mut self, tag: u8) -> Result<T, FormatError> {
        let found = self.0.iter().position(|it| it.first() == Some(&tag));
        found.map_or(Ok(T::default()), |at| {
            codec::decode(tag, &self.0.remove(at))
        })
    }

    /// Fails if a section was not taken. A replica that skipped it would diverge from the others.
    pub fn finish(self) -> Result<(), FormatError> {
        let Some(section) = self.0.first() else {
            return Ok(());
        };
        let tag = codec::version_of(section)?;
        let message = format!("checkpoint section {tag} is unknown to this version of drave");
        Err(FormatError::Malformed(message))
    }
}
