//! The broker's cache of parsed schemas, for the REST API, validation, encoding and decoding.
//!
//! An entry counts with the memory that it retains, and the least recently used one is evicted.
//! An evicted schema lives until its last job ends, so each job is charged for its schemas too.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};

use drave_primitives::Unpoisoned;
use drave_schema::Schema;
use drave_schema::limits::{charge, charged, temporarily};

use crate::error::{ApiError, Result};
use crate::source::Source;

/// The memory of an entry, apart from its schema and its texts.
const ENTRY_BYTES: usize = 256;

pub(crate) struct Parsed {
    key: u64,
    source: Source,
    pub(crate) schema: Schema,
    /// The charge for parsing, which also covers printing the schema.
    pub(crate) parsing_bytes: usize,
}

impl Parsed {
    pub(crate) fn retained_bytes(&self) -> usize {
        ENTRY_BYTES + self.source.retained_bytes() + self.schema.retained_bytes()
    }
}

struct Entry {
    parsed: Arc<Parsed>,
    bytes: usize,
    last_use: u64,
}

#[derive(Default)]
struct Entries {
    by_key: HashMap<u64, Entry>,
    keys_by_last_use: BTreeMap<u64, u64>,
    uses: u64,
    bytes: usize,
}

impl Entries {
    fn remove(&mut self, key: u64) -> Option<Entry> {
        let entry = self.by_key.remove(&key)?;
        self.keys_by_last_use.remove(&entry.last_use);
        self.bytes -= entry.bytes;
        Some(entry)
    }

    fn insert(&mut self, parsed: Arc<Parsed>, bytes: usize) {
        self.uses += 1;
        self.bytes += bytes;
        let (key, last_use) = (parsed.key, self.uses);
        self.keys_by_last_use.insert(last_use, key);
        self.by_key.insert(
            key,
            Entry {
                parsed,
                bytes,
                last_use,
            },
        );
    }
}

pub(crate) struct Cache {
    pub(crate) bytes_max: usize,
    entries: Mutex<Entries>,
}

impl Cache {
    pub(crate) fn new(bytes_max: usize) -> Cache {
        let entries = Mutex::default();
        Cache { bytes_max, entries }
    }

    /// The caller must not hold the result while it waits.
    pub(crate) fn get(&self, source: &Source) -> Option<Held<'_>> {
        let key = source.cache_key();
        let mut entries = self.entries.lock().unpoisoned();
        let Entry { parsed, bytes, .. } = entries.remove(key)?;
        entries.insert(parsed.clone(), bytes);
        drop(entries);
        (parsed.source == *source).then(|| self.hold(parsed))
    }

    /// Parses the schema unless it is cached, as part of a job. The caller charges the result.
    pub(crate) fn load(&self, source: &Source) -> Result<Held<'_>> {
        if let Some(held) = self.get(source) {
            return Ok(held);
        }
        let before = charged();
        let (schema, parsing_bytes) = temporarily(|| (source.parse_stored(), charged() - before));
        // The parser may have skipped a part for lack of memory.
        charge(0).map_err(ApiError::invalid_schema)?;
        let parsed = Arc::new(Parsed {
            key: source.cache_key(),
            source: source.clone(),
            schema: schema?,
            parsing_bytes,
        });
        self.store(&parsed);
        Ok(self.hold(parsed))
    }

    fn hold(&self, parsed: Arc<Parsed>) -> Held<'_> {
        Held {
            cache: self,
            schema_bytes: parsed.schema.retained_bytes(),
            parsed,
        }
    }

    fn store(&self, parsed: &Arc<Parsed>) {
        // Declared first, so that the schemas are freed outside the lock.
        let mut evicted = Vec::new();
        let mut entries = self.entries.lock().unpoisoned();
        evicted.extend(entries.remove(parsed.key));
        let bytes = parsed.retained_bytes();
        if bytes <= self.bytes_max {
            entries.insert(parsed.clone(), bytes);
        }
        while entries.bytes > self.bytes_max
            && let Some((_, oldest)) = entries.keys_by_last_use.pop_first()
        {
            evicted.extend(entries.remove(oldest));
        }
    }
}

/// A schema that is in use. Afterwards, the cache counts the patterns that the use has compiled.
pub(crate) struct Held<'a> {
    cache: &'a Cache,
    pub(crate) parsed: Arc<Parsed>,
    schema_bytes: usize,
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        if self.parsed.schema.retained_bytes() != self.schema_bytes {
            self.cache.store(&self.parsed);
        }
    }
}

#[cfg(test)]
mod tests {
    use drave_schema::{Import, SchemaType};

    use super::*;

    #[test]
    fn the_cache_is_bounded_with_its_compiled_patterns_and_keeps_recently_used_entries() {
        let text = |number: usize| format!(r#"{{"pattern":"^.{{1,2000}}$|{number}"}}"#);
        let source = |number| Source::new(SchemaType::Json, &text(number), Vec::new());
        let cache = Cache::new(1 << 20);
        let first = cache.load(&source(0)).unwrap().parsed.clone();
        let counts = allocation_counter::measure(|| {
            for number in 1..100 {
                assert!(Arc::ptr_eq(&cache.load(&source(0)).unwrap().parsed, &first));
                let held = cache.load(&source(number)).unwrap();
                held.parsed.schema.encode_unambiguous("\"a\"").unwrap();
            }
        });
        let allocated = counts.bytes_current as usize;
        assert!((cache.bytes_max * 3 / 4..=cache.bytes_max).contains(&allocated));
        assert!(cache.get(&source(1)).is_none() && cache.get(&source(99)).is_some());

        let import = Import {
            name: "other".to_owned(),
            text: "{}".to_owned(),
        };
        let changed = Source::new(SchemaType::Json, &text(0), vec![import]);
        assert!(cache.get(&changed).is_none());
    }
}
