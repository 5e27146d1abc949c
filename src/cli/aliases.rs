//! The names that rpk, kcat and Kafka's tools use for drave's commands and options.

use clap::Command;

/// A command, one of its long options, and that option's short name and aliases.
const OPTIONS: &[(&str, &str, char, &[&str])] = &[
    ("up", "nodes", 'n', &[]),
    ("topic create", "partitions", 'p', &[]),
    ("topic create", "replication-factor", 'r', &["replicas"]),
    ("topic alter", "partitions", 'p', &[]),
    ("topic reassign", "partitions", 'p', &[]),
    ("topic reassign", "replication-factor", 'r', &[]),
    ("topic trim", "partitions", 'p', &[]),
    ("topic trim", "before-offset", 'o', &["offset"]),
    ("produce", "partition", 'p', &[]),
    ("consume", "partition", 'p', &[]),
    ("consume", "from", 'o', &["offset"]),
    ("consume", "max-messages", 'n', &["num"]),
    ("consume", "group", 'g', &[]),
];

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

#[cfg(test)]
mod tests {
    use super::*;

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
