//! Decides whether the first bytes of a key or value are a schema id.
//!
//! Any binary data can start like an id, and Java's `long` does from 16,777,216 on. The id
//! therefore counts only if the schema's subjects relate it to the topic's keys or values.

use drave_schema::SchemaId;

use crate::decoder::{Decoded, Problem};

const KEY_SUFFIX: &str = "-key";
const VALUE_SUFFIX: &str = "-value";

/// The keys or the values of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field<'a> {
    /// The keys of this topic.
    Key(&'a str),
    /// The values of this topic.
    Value(&'a str),
}

impl Field<'_> {
    /// The field's own subject.
    pub fn subject(self) -> String {
        match self {
            Field::Key(topic) => [topic, KEY_SUFFIX].concat(),
            Field::Value(topic) => [topic, VALUE_SUFFIX].concat(),
        }
    }

    /// Whether a schema of `subject` can apply to these bytes of the field.
    pub fn accepts(self, subject: &str, bytes: &[u8]) -> bool {
        if let Some(owner) = subject.strip_suffix(KEY_SUFFIX) {
            self == Field::Key(owner)
        } else if let Some(owner) = subject.strip_suffix(VALUE_SUFFIX) {
            self == Field::Value(owner)
        } else {
            self.accepts_shared_subjects(bytes)
        }
    }

    /// A subject that is named after a record type can serve the values of any topic. Such a schema
    /// is no evidence against a binary number, which keys and values of 8 bytes often are.
    pub(crate) fn accepts_shared_subjects(self, bytes: &[u8]) -> bool {
        matches!(self, Field::Value(_)) && bytes.len() != size_of::<i64>()
    }

    /// The result for data that starts with the id of a schema that the field does not accept. A
    /// value may be a copy from another topic, so its reader gets the remedy.
    pub fn unrelated(self, id: SchemaId) -> Option<Decoded> {
        matches!(self, Field::Value(_)).then(|| {
            let subject = self.subject();
            let message = format!(
                "the value starts like the id of a schema that is not in subject {subject}: if it \
                 has that schema, register the schema there"
            );
            Decoded {
                id: Some(id),
                json: Err(Problem::new(&message)),
            }
        })
    }
}
