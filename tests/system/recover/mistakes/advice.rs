//! Reads the advice in the output of commands and in exit messages, as an operator would.

use std::fs;

use crate::cluster::Node;

/// What an exit message tells the operator to do.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum WayBack {
    Quarantine,
    Rename,
    /// `drave recover restore`, with the reports of all brokers.
    Restore,
    /// `drave recover`, with the reports of all brokers.
    Recover,
    /// The command that was omitted or interrupted on this broker.
    Repeat,
}

/// Returns the least disruptive way back that a message names. A link to the manual is not one.
pub(super) fn way_back(message: &str) -> Option<WayBack> {
    let ways = [
        ("recover quarantine", WayBack::Quarantine),
        ("rename the", WayBack::Rename),
        ("recover restore", WayBack::Restore),
        ("recover report", WayBack::Recover),
        ("recover` with", WayBack::Recover),
        ("the same command", WayBack::Repeat),
        ("run it again", WayBack::Repeat),
    ];
    let message = message.to_lowercase();
    let named = ways.into_iter().find(|(words, _)| message.contains(words));
    named.map(|(_, way)| way)
}

/// Whether `drave recover` says to keep the broker stopped until other brokers have run it too.
pub(super) fn says_to_wait(printed: &str) -> bool {
    (printed.lines()).any(|line| line.starts_with("done") && line.contains(" after "))
}

pub(super) fn log(node: &Node) -> String {
    fs::read_to_string(node.log()).unwrap()
}

pub(super) fn last_line(node: &Node) -> String {
    log(node).lines().last().unwrap_or_default().to_owned()
}

/// The first message with which a broker has rejected its data directory without a way back.
pub(super) fn dead_end(node: &Node) -> Option<String> {
    let log = log(node);
    let exits = log
        .lines()
        .filter(|it| it.contains("error: data directory"));
    // Replaced disks can form a cluster of their own, which no recovery has fenced. A locked
    // directory is not fenced either.
    let mut fenced = exits
        .filter(|it| !it.contains("belongs to another cluster"))
        .filter(|it| !it.contains("is in use by a running process"));
    fenced.find(|it| way_back(it).is_none()).map(str::to_owned)
}
