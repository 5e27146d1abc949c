//! A partially assembled configuration: the values so far, their sources, and the errors and
//! warnings.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use drave_base::units::{self, Unit};

use super::classify::{Classification, classify, has_no_effect};
use super::report::Report;
use super::sources::{Entry, Source};
use super::{Config, TopicDefaults, canonical, find};

#[derive(Default)]
pub(crate) struct Draft {
    pub config: Config,
    pub report: Report,
    /// The entries in effect, by drave's name of the setting.
    pub applied: BTreeMap<String, Entry>,
    /// The settings whose value was refused. Checks that depend on them are skipped.
    pub invalid: BTreeSet<&'static str>,
    /// The settings of Kafka that are interpreted together with others, by name.
    checked: BTreeMap<&'static str, Entry>,
    /// The root of the file system, which tests replace.
    root: PathBuf,
}

impl Draft {
    /// Applies the entries to the default configuration.
    pub(crate) fn new(mut entries: Vec<Entry>, root: PathBuf) -> Draft {
        let mut draft = Draft {
            root,
            ..Draft::default()
        };
        // As in Kafka, `log.dirs` overrides `log.dir`.
        entries.sort_by_key(|it| {
            if is_log_dir(it) {
                (Source::Properties, false, it.source)
            } else {
                (it.source, true, it.source)
            }
        });
        let mut settings = BTreeMap::new();
        let (mut topic_defaults, mut of_plugins) = (Vec::new(), Vec::new());
        let mut seen: BTreeMap<(Source, String), Entry> = BTreeMap::new();
        for mut entry in entries {
            entry.value = units::plain(&entry.key, &entry.value);
            let class = classify(&entry);
            let key = (entry.source, canonical(&entry.key).to_lowercase());
            // `choose` refuses a contradiction in the other settings.
            if matches!(
                class,
                Classification::TopicDefault
                    | Classification::OfListener
                    | Classification::Checked(_)
            ) && let Some(earlier) = seen.insert(key, entry.clone())
                && earlier.value != entry.value
            {
                draft.refuse(&entry, &contradiction(&earlier, &entry));
            }
            if matches!(
                class,
                Classification::Setting(_) | Classification::TopicDefault
            ) && let Some(caveat) = crate::dynamic::caveat(&entry.key, &entry.value)
            {
                draft.warn(&entry, &caveat);
            }
            match class {
                Classification::Setting(setting) => draft.choose(&mut settings, setting.key, entry),
                Classification::TopicDefault => topic_defaults.push(entry),
                Classification::OfListener => draft.apply_to_listener(entry),
                Classification::Checked(name) => drop(draft.checked.insert(name, entry)),
                Classification::Irrelevant => draft.report.irrelevant.push(entry.name().to_owned()),
                Classification::TieringPlugin => of_plugins.push(entry),
                Classification::Unset => {}
                Classification::Warning(message) => draft.report.warnings.push(message),
                Classification::Error(message) => draft.report.errors.push(message),
            }
        }
        for (key, entry) in settings {
            draft.apply(key, entry);
        }
        draft.apply_topic_defaults(&topic_defaults);
        draft.check_tiering_plugins(&of_plugins);
        draft
    }

    fn check_tiering_plugins(&mut self, entries: &[Entry]) {
        let config = &self.config;
        let has_url = config.remote_log_storage_url.is_some();
        let is_enabled = config.remote_log_storage_system_enable.unwrap_or(has_url);
        for entry in entries {
            if is_enabled {
                let text = "is not supported: tiered storage is built in. Remove the setting, and \
                            name the bucket in remote.log.storage.url";
                self.refuse(entry, text);
            } else {
                self.report.irrelevant.push(entry.name().to_owned());
            }
        }
    }

    /// Keeps the entry with the highest precedence. Entries arrive in ascending precedence.
    fn choose(
        &mut self,
        chosen: &mut BTreeMap<&'static str, Entry>,
        key: &'static str,
        entry: Entry,
    ) {
        if let Some(earlier) = chosen.get(key)
            && earlier.source == entry.source
            && earlier.value != entry.value
            // Earlier versions preferred `log.dir`, so that directory may contain the data.
            && (!is_log_dir(earlier) || self.has_data(Path::new(&earlier.value)))
        {
            self.refuse(&entry, &contradiction(earlier, &entry));
        }
        chosen.insert(key, entry);
    }

    /// Applies an entry to a setting from the table of settings.
    pub(crate) fn apply(&mut self, key: &'static str, entry: Entry) {
        let setting = find(key).expect("the key is in SETTINGS");
        if let Err(reason) = setting.set(&mut self.config, &entry.value) {
            let or_unit = Unit::of_key(key).map(|it| format!(", or {}", it.examples()));
            let reason = reason.0 + &or_unit.unwrap_or_default();
            self.report.errors.push(entry.invalid(key, &reason));
            self.invalid.insert(key);
        }
        self.applied.insert(key.to_owned(), entry);
    }

    /// Sets a value that is derived from other settings.
    pub(crate) fn derive(&mut self, key: &'static str, value: impl ToString) {
        let entry = Entry {
            key: key.to_owned(),
            value: value.to_string(),
            source: Source::Derived,
            origin: "configuration".to_owned(),
        };
        self.apply(key, entry);
    }

    fn apply_to_listener(&mut self, entry: Entry) {
        if let Some(Err(reason)) = self.config.per_listener.set(&entry.key, &entry.value) {
            self.report.errors.push(entry.invalid(&entry.key, &reason));
        }
        self.applied.insert(entry.key.clone(), entry);
    }

    /// Applies the topic defaults. Within a precedence layer the finest time unit wins, as in
    /// Kafka. Kafka's images append variables to the properties file, so the two form one layer.
    fn apply_topic_defaults(&mut self, entries: &[Entry]) {
        let layer = |entry: &Entry| (entry.source.is_kafkas(), entry.source == Source::Toml);
        for entries in entries.chunk_by(|a, b| layer(a) == layer(b)) {
            let mut defaults = TopicDefaults::default();
            for entry in entries {
                if let Some(Err(reason)) = defaults.set(&entry.key, &entry.value) {
                    let key = entry.key.replace('_', ".");
                    self.report.errors.push(entry.invalid(&key, &reason.0));
                } else if has_no_effect(&entry.key) {
                    self.report.irrelevant.push(entry.name().to_owned());
                }
                self.applied.insert(entry.key.clone(), entry.clone());
            }
            self.config.topic_defaults.override_by(defaults);
        }
    }

    /// Whether a setting was given or derived.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.applied.contains_key(key)
    }

    /// The entry of a setting of the class `Checked`.
    pub(crate) fn checked(&self, name: &str) -> Option<Entry> {
        self.checked.get(name).cloned()
    }

    pub(crate) fn refuse(&mut self, entry: &Entry, text: &str) {
        self.report.errors.push(entry.message(text));
    }

    pub(crate) fn warn(&mut self, entry: &Entry, text: &str) {
        self.report.warnings.push(entry.message(text));
    }

    /// Resolves a configured path against the file system root.
    pub(crate) fn resolve(&self, path: &Path) -> PathBuf {
        (path.strip_prefix("/")).map_or_else(|_| path.to_owned(), |rest| self.root.join(rest))
    }

    /// Whether a directory contains files other than those of a freshly formatted volume.
    pub(crate) fn has_data(&self, directory: &Path) -> bool {
        let files = std::fs::read_dir(self.resolve(directory));
        let mut names = files
            .into_iter()
            .flatten()
            .flatten()
            .map(|it| it.file_name());
        names.any(|name| name != "lost+found" && !name.as_encoded_bytes().starts_with(b"."))
    }
}

/// Names `earlier` in a message about `entry`. TOML has several notations for the same key.
fn contradiction(earlier: &Entry, entry: &Entry) -> String {
    let other = if earlier.name() == entry.name() {
        "the same key in another notation (dotted, quoted or in a table)"
    } else {
        earlier.name()
    };
    format!("contradicts {other}: remove one of them")
}

fn is_log_dir(entry: &Entry) -> bool {
    canonical(&entry.key) == "log_dir"
}
