//! Compares the stable interfaces of docs/STABILITY.md with the lists in `tests/interfaces/`.
//!
//! A removal or a rename fails. An addition fails until `DRAVE_UPDATE_INTERFACES=1` has added it to
//! its list. That switch never removes a line.

mod routes;

use std::collections::BTreeSet;

use drave::SERIES;
use drave::config::dynamic::BROKER_CONFIGS;
use drave::config::{Class, KAFKA_SETTINGS, SETTINGS};
use drave::topic_configs::TOPIC_CONFIGS;
use drave_metadata::state::group_configs::GROUP_CONFIGS;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

type Lines = BTreeSet<String>;

fn stored(kind: &str) -> Lines {
    let text = std::fs::read_to_string(format!("{ROOT}/tests/interfaces/{kind}.txt")).unwrap();
    text.lines().map(str::to_owned).collect()
}

fn text<'a>(lines: impl Iterator<Item = &'a String>) -> String {
    lines.map(|line| format!("{line}\n")).collect()
}

fn assert_matches_list(kind: &str, current: &Lines) {
    let path = format!("tests/interfaces/{kind}.txt");
    let mut stored = stored(kind);
    if std::env::var_os("DRAVE_UPDATE_INTERFACES").is_some() {
        stored.extend(current.iter().cloned());
        std::fs::write(format!("{ROOT}/{path}"), text(stored.iter())).unwrap();
    }
    let removed = text(stored.difference(current));
    assert!(
        removed.is_empty(),
        "these {kind} were removed or renamed:\n{removed}docs/STABILITY.md promises that the \
         documented interfaces of the previous release keep working. A break needs a gain for \
         users, and an upgrade step in CHANGELOG.md. In that case, or if the previous release does \
         not document them, delete their lines from {path}. Former names are not kept as aliases."
    );
    let added = text(current.difference(&stored));
    assert!(
        added.is_empty(),
        "{path} lacks these {kind}:\n{added}Users can rely on them once a release documents them. \
         To add them, run this test with DRAVE_UPDATE_INTERFACES=1."
    );
}

/// Lists a command and its subcommands under every name, including those of other Kafka tools.
fn list_command(name: &str, command: &clap::Command, lines: &mut Lines) {
    lines.insert(name.to_owned());
    for argument in command.get_arguments() {
        let id = argument.get_id().as_str();
        // `drave recover` accepts all flags of `drave server`, but hides most of them.
        let is_repeated = argument.is_hide_set() && SETTINGS.iter().any(|it| it.key == id);
        if is_repeated || argument.get_long() == Some("help") {
            continue;
        }
        let long = argument.get_long().into_iter();
        let long = long.chain(argument.get_all_aliases().unwrap_or_default());
        let short = argument.get_short().into_iter();
        let short = short.chain(argument.get_all_short_aliases().unwrap_or_default());
        let position = argument.get_index().map(|index| format!("<{index}>"));
        let spellings = (long.map(|it| format!("--{it}")))
            .chain(short.map(|it| format!("-{it}")))
            .chain(position);
        for spelling in spellings {
            lines.insert(format!("{name} {spelling}"));
            for value in argument.get_possible_values() {
                let words = value.get_name_and_aliases();
                lines.extend(words.map(|word| format!("{name} {spelling} {word}")));
            }
        }
        let variable = argument.get_env();
        lines.extend(variable.map(|it| format!("variable {}", it.display())));
    }
    for inner in command.get_subcommands() {
        if inner.get_name() != "help" {
            for word in inner.get_all_aliases().chain([inner.get_name()]) {
                list_command(&format!("{name} {word}"), inner, lines);
            }
        }
    }
}

#[test]
fn the_commands_and_flags_match_their_stored_list() {
    let mut command = drave::cli::command_line().propagate_version(false);
    // Copies the global flags to the subcommands, and numbers the positional arguments.
    command.build();
    let mut lines = Lines::new();
    list_command("drave", &command, &mut lines);
    assert_matches_list("commands", &lines);
}

#[test]
fn the_settings_match_their_stored_list() {
    let mut lines = Lines::new();
    lines.extend(SETTINGS.iter().map(|it| format!("broker {}", it.key)));
    let honoured = (KAFKA_SETTINGS.iter())
        .filter(|row| matches!(row.class, Class::Renamed(_) | Class::Checked(_)));
    for pattern in honoured.flat_map(|row| row.patterns.split_whitespace()) {
        let name = pattern.split_once('=').map_or(pattern, |(name, _)| name);
        lines.insert(format!("broker {name}"));
    }
    let dynamic = TOPIC_CONFIGS.iter().chain(&*BROKER_CONFIGS);
    let dynamic = dynamic.map(|it| it.broker_name).filter(|it| !it.is_empty());
    lines.extend(dynamic.map(|name| format!("dynamic {name}")));
    lines.extend(TOPIC_CONFIGS.iter().map(|it| format!("topic {}", it.name)));
    lines.extend(GROUP_CONFIGS.iter().map(|it| format!("group {}", it.name)));
    assert_matches_list("settings", &lines);
}

#[test]
fn the_metrics_match_their_stored_list() {
    let mut lines = Lines::new();
    for series in SERIES.iter() {
        let name = series.sample_name();
        lines.insert(format!("{name} {}", series.kind.as_str()));
        lines.extend(series.labels.iter().map(|it| format!("{name} label {it}")));
    }
    assert_matches_list("metrics", &lines);
}

#[test]
fn the_http_routes_match_their_stored_list() {
    assert_matches_list("routes", &routes::served(&stored("routes")));
}
