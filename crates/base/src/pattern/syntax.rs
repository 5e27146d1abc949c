//! The syntax tree of a pattern in either dialect, with all flags resolved.

use std::collections::{BTreeMap, BTreeSet};

/// Why a pattern is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPattern {
    /// Kafka refuses the pattern too.
    #[error("{0}")]
    Malformed(&'static str),
    /// The pattern has the named construct.
    #[error("{0} is not supported")]
    Unsupported(&'static str),
    /// The pattern exceeds a limit on its length, nesting or compiled size.
    #[error("the pattern is too large")]
    TooLarge,
}

pub(super) type Result<T> = std::result::Result<T, InvalidPattern>;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Dialect {
    Re2,
    Java,
}

pub(super) enum Node {
    /// One character of a class, in the syntax of the `regex` crate. Literals are written as code
    /// points, so that no input has a meaning that only that crate gives it.
    Class(String),
    Anchor(Anchor),
    Sequence(Vec<Node>),
    /// At least two alternatives.
    Alternatives(Vec<Node>),
    Group(Group, Box<Node>),
    Repeat(Quantifier, Box<Node>),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Anchor {
    Start,
    End,
    LineStart(LineBreaks),
    LineEnd(LineBreaks),
    /// The end, or the position before a final line break.
    LastLineEnd(LineBreaks),
    WordBoundary {
        is_negated: bool,
        is_unicode: bool,
    },
}

/// The characters that end a line.
pub(super) type LineBreaks = &'static str;

#[derive(Clone, Copy)]
pub(super) enum Group {
    Plain,
    Capture(usize),
    Isolated(Isolation),
}

/// A group into which the rest of the pattern does not backtrack. RE2 has none.
#[derive(Clone, Copy, Debug)]
pub(super) enum Isolation {
    Atomic,
    Lookahead,
    NegativeLookahead,
}

#[derive(Clone, Copy)]
pub(super) struct Quantifier {
    pub(super) min: u32,
    pub(super) max: Option<u32>,
    pub(super) greed: Greed,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Greed {
    Greedy,
    Lazy,
    Possessive,
}

/// Properties of a whole pattern.
#[derive(Default)]
pub(super) struct Summary {
    /// The number of capture groups, without group 0.
    pub(super) group_count: usize,
    pub(super) group_names: BTreeMap<String, usize>,
    /// Patterns that find the names for which Java's result could differ.
    pub(super) undecidable: BTreeSet<&'static str>,
    /// Whether RE2 reads an operator of the `regex` crate, such as `&&`, as literal text.
    pub(super) has_rust_operator: bool,
}
