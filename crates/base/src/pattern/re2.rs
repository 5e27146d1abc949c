//! Writes the syntax tree of an RE2 pattern in the syntax of the `regex` crate.
//!
//! Callers only test whether a whole name matches, so captures and greed are omitted.

use super::syntax::{Anchor, Node};

pub(super) fn translate(node: &Node) -> String {
    match node {
        Node::Class(class) => class.clone(),
        Node::Anchor(anchor) => String::from(match anchor {
            Anchor::Start => r"\A",
            Anchor::End | Anchor::LastLineEnd(_) => r"\z",
            Anchor::LineStart(_) => "(?m:^)",
            Anchor::LineEnd(_) => "(?m:$)",
            Anchor::WordBoundary { is_negated, .. } if *is_negated => r"(?-u:\B)",
            Anchor::WordBoundary { .. } => r"(?-u:\b)",
        }),
        Node::Sequence(nodes) => nodes.iter().map(translate).collect(),
        Node::Alternatives(nodes) => Vec::from_iter(nodes.iter().map(translate)).join("|"),
        Node::Group(_, inner) => format!("(?:{})", translate(inner)),
        Node::Repeat(counts, atom) => {
            let max = counts.max.map(|it| it.to_string()).unwrap_or_default();
            format!("{}{{{},{max}}}", translate(atom), counts.min)
        }
    }
}
