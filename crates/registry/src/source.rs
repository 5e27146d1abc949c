//! Resolves the references of a schema to the texts that a parser needs.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use drave_schema::limits::{IMPORTS_MAX, charge};
use drave_schema::{Import, Schema, SchemaType, Strictness};
use uuid::Uuid;

use crate::content::{Content, Stored};
use crate::error::{ApiError, Result};
use crate::state::State;

/// The input of a parser: a schema's text and the texts that its references resolve to.
#[derive(Clone)]
pub(crate) struct Source {
    /// The id of a registered schema, for error messages.
    id: Option<u32>,
    /// The fingerprint of a registered schema, which saves hashing its text.
    fingerprint: Option<Uuid>,
    kind: SchemaType,
    text: Arc<str>,
    /// Names and texts, each after those that it refers to.
    imports: Vec<(Arc<str>, Arc<str>)>,
    /// A hash of what the references resolve to. A hard deletion or an import can change it.
    pub(crate) resolution: u64,
}

impl PartialEq for Source {
    fn eq(&self, other: &Source) -> bool {
        let is_same = |(a, b): (&Arc<str>, &Arc<str>)| Arc::ptr_eq(a, b) || a == b;
        (self.kind, self.imports.len()) == (other.kind, other.imports.len())
            && self.texts().zip(other.texts()).all(is_same)
    }
}

impl Source {
    /// A schema that is not registered.
    pub(crate) fn new(kind: SchemaType, text: &str, imports: Vec<Import>) -> Source {
        let imports = imports
            .into_iter()
            .map(|it| (it.name.into(), it.text.into()));
        Source {
            id: None,
            fingerprint: None,
            kind,
            text: text.into(),
            imports: imports.collect(),
            resolution: 0,
        }
    }

    /// Resolves the direct and indirect references. If several have one name, the reference nearest
    /// to the schema applies.
    pub(crate) fn resolve(state: &State, content: &Content) -> Result<Source> {
        let mut targets: HashMap<&str, &Content> = HashMap::new();
        let mut queue = VecDeque::from([content]);
        let mut resolution = DefaultHasher::new();
        while let Some(referrer) = queue.pop_front() {
            for reference in &referrer.references {
                if targets.contains_key(&*reference.name) {
                    continue;
                }
                let version = state.version(&reference.subject, reference.version);
                let target = version.and_then(|version| state.schema(version.id));
                let Some(target) = target.filter(|it| it.content.kind == content.kind) else {
                    return Err(ApiError::invalid_schema(format_args!(
                        "the reference '{}' needs a schema of type {} in version {} of subject \
                         '{}', and there is none",
                        reference.name,
                        content.kind.name(),
                        reference.version,
                        reference.subject,
                    )));
                };
                if targets.len() == IMPORTS_MAX {
                    return Err(ApiError::invalid_schema(format_args!(
                        "the schema has more than {IMPORTS_MAX} direct and indirect references"
                    )));
                }
                (&reference.name, target.id, target.fingerprint).hash(&mut resolution);
                targets.insert(&reference.name, &target.content);
                queue.push_back(&target.content);
            }
        }
        // Depth first, without recursion. Hard deletions and imports can produce cycles.
        let (mut imports, mut visited) = (Vec::new(), HashSet::new());
        let mut path = vec![(None, content.references.iter())];
        while let Some((import, references)) = path.last_mut() {
            if let Some(next) = references.find(|it| visited.insert(&it.name)) {
                let target = targets[&*next.name];
                let import = (next.name.clone(), target.text.clone());
                path.push((Some(import), target.references.iter()));
            } else {
                imports.extend(import.take());
                path.pop();
            }
        }
        Ok(Source {
            id: None,
            fingerprint: None,
            kind: content.kind,
            text: content.text.clone(),
            imports,
            resolution: resolution.finish(),
        })
    }

    /// Resolves the references of a registered schema.
    pub(crate) fn of(state: &State, stored: &Stored) -> Result<Source> {
        let id = Some(stored.id);
        let source = Source::resolve(state, &stored.content);
        let source = source.map_err(|error| unusable(id, error))?;
        Ok(Source {
            id,
            fingerprint: Some(stored.fingerprint),
            ..source
        })
    }

    /// Blocks the thread.
    pub(crate) fn parse(&self, strictness: Strictness) -> Result<Schema> {
        // The check precedes the copies, which could otherwise take a gigabyte.
        let limit = drave_schema::limits::TOTAL_BYTES_MAX;
        if self.bytes() > limit {
            let reason = format_args!("the schema and its references exceed {limit} bytes");
            return Err(ApiError::invalid_schema(reason));
        }
        charge(self.bytes()).map_err(ApiError::invalid_schema)?;
        let imports = self.imports.iter().map(|(name, text)| Import {
            name: name.to_string(),
            text: text.to_string(),
        });
        let imports: Vec<Import> = imports.collect();
        Schema::parse(self.kind, &self.text, &imports, strictness).map_err(ApiError::invalid_schema)
    }

    /// Accepts whatever a registry may have stored. An error names the registered schema.
    pub(crate) fn parse_stored(&self) -> Result<Schema> {
        (self.parse(Strictness::Stored)).map_err(|error| unusable(self.id, error))
    }

    /// The same references with another text.
    pub(crate) fn with_text(&self, text: Arc<str>) -> Source {
        Source {
            text,
            ..self.clone()
        }
    }

    pub(crate) fn kind(&self) -> SchemaType {
        self.kind
    }

    pub(crate) fn has_imports(&self) -> bool {
        !self.imports.is_empty()
    }

    fn bytes(&self) -> usize {
        self.text.len() + self.imports.iter().map(|it| it.1.len()).sum::<usize>()
    }

    /// The schema, and the names and texts of its references.
    fn texts(&self) -> impl Iterator<Item = &Arc<str>> {
        let imports = self.imports.iter().flat_map(|(name, text)| [name, text]);
        imports.chain([&self.text])
    }

    /// Includes the texts that the state shares, because a source can outlive their deletion.
    pub(crate) fn retained_bytes(&self) -> usize {
        self.texts().map(|it| it.len() + 2 * size_of_val(it)).sum()
    }

    /// Different sources can have the same key.
    pub(crate) fn cache_key(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        let text = self.fingerprint.ok_or(&self.text);
        (self.kind, text, self.resolution).hash(&mut hasher);
        hasher.finish()
    }
}

fn unusable(id: Option<u32>, error: ApiError) -> ApiError {
    let Some(id) = id else { return error };
    let message = format!("{error} (in the registered schema with id {id})");
    ApiError::new(error.code, message)
}
