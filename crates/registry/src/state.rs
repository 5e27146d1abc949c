//! The registry's state: the last record of each key, with indexes.
//!
//! The collections are persistent, so a clone is a cheap snapshot that needs no lock. Schemas are
//! kept as text. While a compacted log is being loaded, a version can lack its schema and a schema
//! its versions; all methods tolerate this.

use std::ops::Bound;
use std::sync::Arc;

use drave_schema::SchemaId;
use imbl::{OrdMap, OrdSet};
use serde::Serialize;
use uuid::Uuid;

use crate::budget::heap_bytes;
use crate::config::{Config, Mode};
use crate::content::{Content, Stored};
use crate::record::{Counter, Entry, Version};

/// The memory of an item with its indexes, apart from its texts.
const SCHEMA_BYTES: usize = 384;
const VERSION_BYTES: usize = 256;
const ITEM_BYTES: usize = 192;
const PURGED_ID_BYTES: usize = 64;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct State {
    schemas: OrdMap<u32, Arc<Stored>>,
    /// The fingerprints of hard-deleted ids.
    purged: OrdMap<u32, Uuid>,
    subjects: OrdMap<Arc<str>, Arc<Subject>>,
    /// The global config and mode have the empty name, which no subject has.
    configs: OrdMap<Arc<str>, Arc<Config>>,
    modes: OrdMap<Arc<str>, Mode>,
    pub(crate) counter: Counter,

    /// The ids by a short hash of their fingerprint, and of each of their guids.
    hashes: OrdSet<(u32, u32)>,
    /// The subjects and version numbers of each id.
    uses: OrdSet<(u32, Arc<str>, i32)>,
    /// The ids that refer to each subject and version number.
    referrers: OrdSet<(Arc<str>, i32, u32)>,
    pub(crate) live_subjects: u64,
    pub(crate) schema_bytes: u64,
    /// The memory of everything but the global config and mode, which a full registry must accept.
    pub(crate) stored_bytes: usize,
}

/// The versions of a subject, in ascending order. There is at least one.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Subject {
    versions: Vec<Version>,
    live_versions: u32,
    retained_versions: u32,
}

/// Selects versions or subjects by whether they are soft-deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Filter {
    Live,
    All,
    Deleted,
}

impl Filter {
    pub(crate) fn accepts(self, is_deleted: bool) -> bool {
        self == Filter::All || is_deleted == (self == Filter::Deleted)
    }

    /// No filter selects a retained version.
    pub(crate) fn selects(self, version: &Version) -> bool {
        self.accepts(version.is_deleted) && !version.is_retained
    }
}

impl Subject {
    /// Whether all versions are soft-deleted.
    pub(crate) fn is_deleted(&self) -> bool {
        self.live_versions == 0
    }

    pub(crate) fn versions(&self, filter: Filter) -> impl DoubleEndedIterator<Item = &Version> {
        (self.versions.iter()).filter(move |version| filter.selects(version))
    }

    /// A subject that has only retained versions is hidden.
    fn is_visible(&self) -> bool {
        self.versions.len() > self.retained_versions as usize
    }

    fn position(&self, number: i32) -> Result<usize, usize> {
        self.versions.binary_search_by_key(&number, |it| it.number)
    }
}

fn short_hash(hash: Uuid) -> u32 {
    let (high, low) = hash.as_u64_pair();
    let folded = high ^ low;
    (folded >> 32) as u32 ^ folded as u32
}

/// A text is rounded up to the allocator's size classes, which adds up to 25%.
fn text_bytes(text: &str) -> usize {
    text.len() + text.len() / 4
}

fn schema_bytes(stored: &Stored) -> usize {
    let content = &stored.content;
    let references = content.references.iter();
    let references = references.map(|it| text_bytes(&it.name) + text_bytes(&it.subject));
    SCHEMA_BYTES
        + text_bytes(&content.text)
        + content.contract_bytes()
        + references.sum::<usize>()
        + ITEM_BYTES * (content.references.len() + stored.former_guids.len())
}

fn version_bytes(subject: &str, version: &Version) -> usize {
    VERSION_BYTES + text_bytes(subject) + ITEM_BYTES * version.former_ids.len()
}

impl State {
    pub(crate) fn apply(&mut self, entry: Entry) {
        match entry {
            Entry::Schema(stored) => {
                self.remove_schema(stored.id);
                self.stored_bytes -= self
                    .purged
                    .remove(&stored.id)
                    .map_or(0, |_| PURGED_ID_BYTES);
                self.insert_schema(stored);
            }
            Entry::Purged { id, fingerprint } => {
                self.remove_schema(id);
                let old = self.purged.insert(id, fingerprint);
                self.stored_bytes += old.map_or(PURGED_ID_BYTES, |_| 0);
            }
            Entry::Version(subject, version) => {
                self.set_version(subject, version.number, Some(version));
            }
            Entry::VersionRemoved(subject, number) => self.set_version(subject, number, None),
            Entry::Config(subject, config) => {
                set(&mut self.configs, &mut self.stored_bytes, subject, config);
            }
            Entry::Mode(subject, mode) => {
                set(&mut self.modes, &mut self.stored_bytes, subject, mode);
            }
            Entry::Counter(counter) => self.counter = counter,
        }
    }

    fn insert_schema(&mut self, stored: Arc<Stored>) {
        for hash in stored.guids().chain([stored.fingerprint]) {
            self.hashes.insert((short_hash(hash), stored.id));
        }
        for it in &stored.content.references {
            (self.referrers).insert((it.subject.clone(), it.version, stored.id));
        }
        self.schema_bytes += stored.content.text.len() as u64;
        self.stored_bytes += schema_bytes(&stored);
        self.schemas.insert(stored.id, stored);
    }

    fn remove_schema(&mut self, id: u32) {
        let Some(stored) = self.schemas.remove(&id) else {
            return;
        };
        for hash in stored.guids().chain([stored.fingerprint]) {
            self.hashes.remove(&(short_hash(hash), id));
        }
        for it in &stored.content.references {
            self.referrers.remove(&(it.subject.clone(), it.version, id));
        }
        self.stored_bytes -= schema_bytes(&stored);
        self.schema_bytes -= stored.content.text.len() as u64;
    }

    fn set_version(&mut self, name: Arc<str>, number: i32, version: Option<Version>) {
        // The indexes share one allocation of the name.
        let known = self.subjects.get_key_value(&name);
        let name = known.map_or(name, |(known, _)| known.clone());
        let subject = Arc::make_mut(self.subjects.entry(name.clone()).or_default());
        self.live_subjects -= u64::from(!subject.is_deleted());
        let position = subject.position(number);
        if let Ok(index) = position {
            let old = &subject.versions[index];
            subject.live_versions -= u32::from(!old.is_deleted);
            subject.retained_versions -= u32::from(old.is_retained);
            self.stored_bytes -= version_bytes(&name, old);
            for id in old.ids() {
                self.uses.remove(&(id, name.clone(), number));
            }
        }
        if let Some(new) = &version {
            subject.live_versions += u32::from(!new.is_deleted);
            subject.retained_versions += u32::from(new.is_retained);
            self.stored_bytes += version_bytes(&name, new);
            for id in new.ids() {
                self.uses.insert((id, name.clone(), number));
            }
        }
        match (position, version) {
            (Ok(index), Some(new)) => subject.versions[index] = new,
            (Ok(index), None) => drop(subject.versions.remove(index)),
            // Most subjects have one version, and `insert` would reserve space for four.
            (Err(_), Some(new)) if subject.versions.is_empty() => subject.versions = vec![new],
            (Err(index), Some(new)) => subject.versions.insert(index, new),
            (Err(_), None) => {}
        }
        self.live_subjects += u64::from(!subject.is_deleted());
        if subject.versions.is_empty() {
            self.subjects.remove(&name);
        }
    }

    pub(crate) fn schema_count(&self) -> u64 {
        self.schemas.len() as u64
    }

    pub(crate) fn schema(&self, id: u32) -> Option<&Arc<Stored>> {
        self.schemas.get(&id)
    }

    pub(crate) fn max_id(&self) -> u32 {
        self.schemas.get_max().map_or(0, |(id, _)| *id)
    }

    pub(crate) fn purged_fingerprint(&self, id: u32) -> Option<Uuid> {
        self.purged.get(&id).copied()
    }

    /// The ids that have a schema, followed by the hard-deleted ones.
    pub(crate) fn taken_ids(&self) -> impl Iterator<Item = u32> + Send {
        self.schemas.keys().chain(self.purged.keys()).copied()
    }

    fn with_short_hash(&self, hash: Uuid) -> impl Iterator<Item = &Arc<Stored>> {
        let hash = short_hash(hash);
        let ids = self.hashes.range((hash, 0)..=(hash, u32::MAX));
        ids.filter_map(|(_, id)| self.schema(*id))
    }

    /// The schemas with this id or guid. Imports can give one guid several ids.
    pub(crate) fn schemas(&self, id: SchemaId) -> Vec<&Arc<Stored>> {
        match id {
            SchemaId::Id(id) => self.schema(id).into_iter().collect(),
            SchemaId::Guid(guid) => (self.with_short_hash(guid))
                .filter(|stored| stored.guids().any(|it| it == guid))
                .collect(),
        }
    }

    pub(crate) fn find(&self, content: &Content, fingerprint: Uuid) -> Option<&Arc<Stored>> {
        (self.with_short_hash(fingerprint)).find(|stored| stored.content == *content)
    }

    pub(crate) fn subject(&self, name: &str) -> Option<&Subject> {
        (self.subjects.get(name).map(Arc::as_ref)).filter(|it| it.is_visible())
    }

    /// The subjects whose names start with `prefix`, in order.
    pub(crate) fn subjects<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a Subject)> + Send {
        let range = (Bound::Included(prefix), Bound::Unbounded);
        (self.subjects.range::<_, str>(range))
            .take_while(move |(name, _)| name.starts_with(prefix))
            .filter(|(_, subject)| subject.is_visible())
            .map(|(name, subject)| (&**name, &**subject))
    }

    /// A subject's versions in ascending order; none if the subject does not exist.
    pub(crate) fn versions<'a>(
        &'a self,
        name: &str,
        filter: Filter,
    ) -> impl DoubleEndedIterator<Item = &'a Version> + Send + use<'a> {
        static EMPTY: Subject = Subject {
            versions: Vec::new(),
            live_versions: 0,
            retained_versions: 0,
        };
        self.subject(name).unwrap_or(&EMPTY).versions(filter)
    }

    /// Also returns a retained version.
    pub(crate) fn version(&self, name: &str, number: i32) -> Option<&Version> {
        let subject = self.subjects.get(name)?;
        subject.versions.get(subject.position(number).ok()?)
    }

    /// The subjects and versions that have or had this id, in order.
    pub(crate) fn uses(&self, id: u32) -> impl Iterator<Item = (&str, &Version)> + Send {
        self.uses_from(id, "")
    }

    /// The versions of one subject that have or had this id.
    pub(crate) fn uses_in<'a>(
        &'a self,
        id: u32,
        name: &'a str,
    ) -> impl Iterator<Item = &'a Version> {
        (self.uses_from(id, name))
            .take_while(move |(subject, _)| *subject == name)
            .map(|(_, version)| version)
    }

    fn uses_from<'a>(
        &'a self,
        id: u32,
        first: &str,
    ) -> impl Iterator<Item = (&'a str, &'a Version)> + Send + use<'a> {
        (self.uses.range((id, Arc::from(first), i32::MIN)..))
            .take_while(move |(it, ..)| *it == id)
            .filter_map(|(_, name, number)| Some((&**name, self.version(name, *number)?)))
    }

    /// The ids of the schemas that refer directly to a version, including soft-deleted ones.
    pub(crate) fn referrers<'a>(
        &'a self,
        name: &str,
        number: i32,
    ) -> impl Iterator<Item = u32> + Send + use<'a> {
        let name = Arc::<str>::from(name);
        let range = (name.clone(), number, 0)..=(name, number, u32::MAX);
        self.referrers.range(range).map(|(.., id)| *id)
    }

    /// The config that is set for a subject, or globally.
    pub(crate) fn config(&self, subject: Option<&str>) -> Option<&Config> {
        let config = self.configs.get(subject.unwrap_or_default());
        config.map(Arc::as_ref)
    }

    /// The subjects that have their own config, in order.
    pub(crate) fn configured_subjects(&self) -> impl Iterator<Item = &str> + Send {
        let names = self.configs.keys().map(|name| &**name);
        names.filter(|name| !name.is_empty())
    }

    pub(crate) fn effective_config(&self, subject: Option<&str>) -> Config {
        let config = |subject| self.config(subject).cloned().unwrap_or_default();
        config(subject).or(config(None))
    }

    /// The subject that a name stands for. An alias of an alias is not followed.
    pub(crate) fn resolve_alias<'a>(&'a self, name: &'a str) -> &'a str {
        let alias = self.config(Some(name)).and_then(|it| it.alias.as_deref());
        alias.unwrap_or(name)
    }

    /// The mode that is set for a subject, or globally.
    pub(crate) fn mode(&self, subject: Option<&str>) -> Option<Mode> {
        self.modes.get(subject.unwrap_or_default()).copied()
    }

    pub(crate) fn effective_mode(&self, subject: Option<&str>) -> Mode {
        match self.mode(None).unwrap_or_default() {
            Mode::ReadOnlyOverride => Mode::ReadOnlyOverride,
            global => self.mode(subject).unwrap_or(global),
        }
    }
}

fn set<T: Clone + Serialize>(
    settings: &mut OrdMap<Arc<str>, T>,
    stored_bytes: &mut usize,
    subject: Option<Arc<str>>,
    value: Option<T>,
) {
    // The rounding gives all modes one size, so that a full registry accepts a change of mode.
    let value_bytes = |value: &T| heap_bytes(value).next_multiple_of(64);
    let bytes = |value: Option<&T>| match (&subject, value) {
        (Some(name), Some(value)) => ITEM_BYTES + text_bytes(name) + value_bytes(value),
        _ => 0,
    };
    *stored_bytes += bytes(value.as_ref());
    let key = subject.clone().unwrap_or_default();
    let old = match value {
        Some(value) => settings.insert(key, value),
        None => settings.remove(&key),
    };
    *stored_bytes -= bytes(old.as_ref());
}
