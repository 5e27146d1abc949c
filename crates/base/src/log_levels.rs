//! Per-module log levels. They are initialized from the setting `log` and can be changed at
//! runtime. Changes last until the broker exits.
//!
//! The levels are global to the process, like the logger.

use std::collections::BTreeMap;
use std::sync::Mutex;

use anyhow::{Context, ensure};
use drave_primitives::{CollectTree, Unpoisoned};
use tracing::{info, warn};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::{LevelFilter, ParseError};

/// The logger name for all modules without their own level.
pub const ROOT: &str = "root";
/// Crates of the broker that log.
const CRATES: [&str; 13] = [
    "drave",
    "drave_auth",
    "drave_broker",
    "drave_console",
    "drave_groups",
    "drave_http",
    "drave_kafka_server",
    "drave_metadata",
    "drave_partition",
    "drave_protocol",
    "drave_raft",
    "drave_storage",
    OPENRAFT,
];
const OPENRAFT: &str = "openraft";

/// Replaces the active filter.
type Reload = Box<dyn Fn(EnvFilter) + Send>;

static LEVELS: Mutex<Option<(Levels, Reload)>> = Mutex::new(None);

#[derive(Clone, Debug, Default, PartialEq)]
struct Levels {
    /// The whole filter if it has span directives, in which case its levels are not parsed.
    spans: String,
    by_module: BTreeMap<String, LevelFilter>,
}

impl Levels {
    fn parse(filter: &str) -> Levels {
        let mut levels = Levels::default();
        if filter.contains('[') {
            levels.spans = filter.to_owned();
            return levels;
        }
        for word in filter.split(',').map(str::trim).filter(|it| !it.is_empty()) {
            let (module, level) = match (word.parse(), word.split_once('=')) {
                (Ok(level), _) => (ROOT, level),
                (_, Some((module, level))) => (module, level.parse().unwrap_or(LevelFilter::TRACE)),
                _ => (word, LevelFilter::TRACE),
            };
            levels.by_module.insert(module.to_owned(), level);
        }
        levels
    }

    /// If two directives name the same module, the later one wins.
    fn filter(&self) -> String {
        let words = self
            .by_module
            .iter()
            .map(|(module, level)| match module.as_str() {
                ROOT => level.to_string(),
                module => format!("{module}={level}"),
            });
        let spans = Some(self.spans.clone()).filter(|it| !it.is_empty());
        spans.into_iter().chain(words).collect::<Vec<_>>().join(",")
    }

    fn of(&self, module: &str) -> LevelFilter {
        let named = self
            .by_module
            .iter()
            .filter(|(name, _)| module.starts_with(name.as_str()))
            .max_by_key(|(name, _)| name.len());
        let level = named
            .map(|(_, level)| level)
            .or_else(|| self.by_module.get(ROOT));
        // A filter without levels logs only errors.
        level.copied().unwrap_or(LevelFilter::ERROR)
    }

    fn all(&self) -> BTreeMap<String, LevelFilter> {
        let names = CRATES.iter().copied().chain([ROOT]);
        let names = names.chain(self.by_module.keys().map(String::as_str));
        names
            .map(|name| (name.to_owned(), self.of(name)))
            .collect_tree()
    }
}

/// Checks the setting `log`. Rejects words that are neither a log level nor a drave module: the
/// filter would treat such a word as a module name and disable all other output.
pub fn check(text: &str) -> anyhow::Result<()> {
    for word in text.split(',').map(str::trim) {
        let is_level = word.parse::<LevelFilter>().is_ok();
        let is_module = ["drave", OPENRAFT].iter().any(|it| word.starts_with(it));
        ensure!(
            is_level || is_module || word.contains(['=', '[']),
            "`{word}` is not a log level: use error, warn, info, debug, trace or off"
        );
    }
    parse_filter(text)
        .map(drop)
        .with_context(|| format!("`{text}` is not a valid log filter"))
}

/// Limits openraft to errors unless the filter gives it a level. Its other messages describe
/// routine events of every replica.
pub fn with_defaults(text: &str) -> String {
    let levels = Levels::parse(text);
    if levels.by_module.contains_key(OPENRAFT) || levels.of(ROOT) <= LevelFilter::ERROR {
        return text.to_owned();
    }
    format!("{text},{OPENRAFT}=error")
}

/// Parses the text of a log filter.
pub fn parse_filter(text: &str) -> Result<EnvFilter, ParseError> {
    tracing::parse_filter(text).map(without_false_errors)
}

/// Suppresses the errors that openraft logs for calls that are under way when a replica closes, as
/// at a shutdown, a topic deletion or a reassignment. The callers receive these errors.
fn without_false_errors(filter: EnvFilter) -> EnvFilter {
    let modules = ["stream_append", "raft_inner"].into_iter();
    let directives = modules.map(|module| format!("{OPENRAFT}::raft::{module}=off").parse());
    directives.fold(filter, |filter, directive| {
        filter.add_directive(directive.expect("a valid directive"))
    })
}

/// Records the initial filter and the callback that replaces it.
pub fn start(filter: &str, reload: Reload) {
    *LEVELS.lock().unpoisoned() = Some((Levels::parse(filter), reload));
}

/// Returns the log level of each crate, and of each module that has its own level.
pub fn all() -> BTreeMap<String, LevelFilter> {
    let levels = LEVELS.lock().unpoisoned();
    levels
        .as_ref()
        .map_or_else(BTreeMap::new, |(levels, _)| levels.all())
}

/// Sets the levels of modules listed by [`all`]. `None` removes a module's own level.
pub fn alter(changes: Vec<(String, Option<LevelFilter>)>) {
    let mut levels = LEVELS.lock().unpoisoned();
    let Some((levels, reload)) = levels.as_mut() else {
        return;
    };
    for (module, level) in changes {
        match level {
            Some(level) => levels.by_module.insert(module, level),
            None => levels.by_module.remove(&module),
        };
    }
    let filter = levels.filter();
    // A filter without levels logs only errors.
    match parse_filter(if filter.is_empty() { "error" } else { &filter }) {
        Ok(parsed) => {
            reload(parsed);
            info!(filter, "log levels changed");
        }
        Err(error) => warn!(filter, %error, "cannot change the log levels"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn module_levels_round_trip_through_a_filter() {
        let levels = Levels::parse("info, openraft=error,drave::node=debug,drave_raft");
        assert_eq!(
            levels.filter(),
            "drave::node=debug,drave_raft=trace,openraft=error,info"
        );
        assert_eq!(Levels::parse(&levels.filter()), levels);
        for (module, level) in [
            ("drave::node::start", LevelFilter::DEBUG),
            ("drave::server", LevelFilter::INFO),
            ("drave_raft::node", LevelFilter::TRACE),
            (ROOT, LevelFilter::INFO),
        ] {
            assert_eq!(levels.of(module), level, "{module}");
        }
        assert_eq!(levels.all().len(), CRATES.len() + 2);
        assert_eq!(Levels::parse("").of(ROOT), LevelFilter::ERROR);
    }

    #[test]
    fn a_span_filter_is_kept_and_module_levels_are_appended() {
        let mut levels = Levels::parse("[request{api=1}]=debug,warn");
        levels.by_module.insert(ROOT.to_owned(), LevelFilter::INFO);
        assert_eq!(levels.filter(), "[request{api=1}]=debug,warn,info");
    }

    #[test]
    fn an_unknown_log_level_is_refused() {
        for good in [
            "info",
            "WARN",
            "off",
            "info,drave_raft=debug",
            "drave::node",
            "",
        ] {
            assert!(check(good).is_ok(), "{good}");
        }
        for bad in ["verbose", "info,noisy", "drave=loud"] {
            assert!(check(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_plain_level_does_not_enable_openrafts_messages() {
        assert_eq!(with_defaults("info"), "info,openraft=error");
        for unchanged in ["off", "", "info,openraft=warn"] {
            assert_eq!(with_defaults(unchanged), unchanged);
        }
    }
}
