//! The names that rpk, kcat and Kafka's tools use for drave's commands and options.

use std::ffi::OsString;

use clap::Command;

/// A command, one of its long options, and that option's short name and aliases.
const OPTIONS: &[(&str, &str, char, &[&str])] = &[
    ("up", "nodes", 'n', &[]),
    ("topic create", "partitions", 'p', &[]),
    ("topic create", "replication-factor", 'r', &["replicas"]),
    ("topic create", "config", 'c', &[]),
    ("topic alter", "partitions", 'p', &[]),
    ("topic alter", "config", 'c', &[]),
    ("topic reassign", "partitions", 'p', &[]),
    ("topic reassign", "replication-factor", 'r', &[]),
    ("topic trim", "partitions", 'p', &[]),
    ("topic trim", "before-offset", 'o', &["offset"]),
    ("produce", "partition", 'p', &[]),
    ("produce", "key", 'k', &[]),
    ("produce", "header", 'H', &[]),
    ("consume", "partition", 'p', &[]),
    ("consume", "from", 'o', &["offset"]),
    ("consume", "max-messages", 'n', &["num"]),
    ("consume", "group", 'g', &[]),
    ("cluster config", "config", 'c', &[]),
];

/// The spellings of `--bootstrap` that may precede the command. `--brokers` may not, because it has
/// another meaning in `topic reassign`.
const LEADING: [&str; 3] = ["-b", "--bootstrap", "--bootstrap-server"];

/// Adds the aliases to all subcommands.
pub(super) fn add(command: Command) -> Command {
    add_below(command, "")
}

fn add_below(command: Command, parent: &str) -> Command {
    command.mut_subcommands(|command| {
        let path = format!("{parent} {}", command.get_name());
        let path = path.trim_start();
        let command = add_below(add_to_options(command, path), path);
        if command.get_name() == "list" {
            command.visible_alias("ls")
        } else {
            command
        }
    })
}

fn add_to_options(command: Command, path: &str) -> Command {
    // `topic reassign --brokers` takes broker ids.
    let has_brokers = command
        .get_arguments()
        .any(|arg| arg.get_long() == Some("brokers"));
    command.mut_args(|arg| {
        let long = arg.get_long().unwrap_or_default();
        let row = OPTIONS.iter().find(|row| row.0 == path && row.1 == long);
        let (short, aliases): (char, &[&'static str]) = match row {
            Some(row) => (row.2, row.3),
            None if long != "bootstrap" => return arg,
            None if has_brokers => ('b', &["bootstrap-server"]),
            None => ('b', &["bootstrap-server", "brokers"]),
        };
        arg.short(short).visible_aliases(aliases.iter().copied())
    })
}

/// Moves a `--bootstrap` that precedes the command's name behind that name. It is not a global
/// option, because commands such as `server` do not take it.
pub(super) fn move_bootstrap(
    root: &Command,
    arguments: impl Iterator<Item = OsString>,
) -> Vec<OsString> {
    let mut rest = arguments.peekable();
    let (mut kept, mut moved) = (Vec::from_iter(rest.next()), Vec::new());
    let mut command = root;
    while command.has_subcommands()
        && let Some(word) = rest.peek().and_then(|it| it.to_str())
    {
        let (name, length) = word.split_once('=').map_or((word, 2), |it| (it.0, 1));
        if let Some(inner) = command.find_subcommand(word) {
            command = inner;
            kept.extend(rest.next());
        } else if LEADING.contains(&name) {
            moved.extend(rest.by_ref().take(length));
        } else if name == "--profile" {
            kept.extend(rest.by_ref().take(length));
        } else {
            break;
        }
    }
    kept.into_iter().chain(moved).chain(rest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leading_bootstrap_option_is_moved_behind_the_command() {
        let root = crate::cli::command_line();
        for (typed, expected) in [
            ("-b h:1 topic ls x", "topic ls -b h:1 x"),
            ("topic --bootstrap=h:1 list", "topic list --bootstrap=h:1"),
            (
                "-b h:1 --profile topic consume -- -b",
                "--profile topic consume -b h:1 -- -b",
            ),
            ("topic list x -b h:1", "topic list x -b h:1"),
            ("-b h:1 unknown", "-b h:1 unknown"),
            ("-b", "-b"),
        ] {
            let words = ["drave"].into_iter().chain(typed.split(' '));
            let moved = move_bootstrap(&root, words.map(OsString::from));
            assert_eq!(moved[1..], Vec::from_iter(expected.split(' ')));
        }
    }

    #[test]
    fn every_alias_refers_to_an_existing_option() {
        let root = crate::cli::command_line();
        for (path, long, short, _) in OPTIONS {
            let mut command = &root;
            for name in path.split(' ') {
                command = command.find_subcommand(name).unwrap();
            }
            let arg = command
                .get_arguments()
                .find(|arg| arg.get_long() == Some(*long));
            assert_eq!(arg.unwrap().get_short(), Some(*short), "{path} --{long}");
        }
    }
}
