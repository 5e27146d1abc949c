//! Patterns of `java.util.regex`, from settings.
//!
//! The `regex` crate cannot run them: it has no possessive quantifiers, and its repeated groups
//! capture different text. A principal rule would then map a client to another user than in Kafka.

mod matcher;
mod program;

use std::collections::BTreeMap;
use std::ops::Range;

use regex::{Regex, RegexSet};

use self::matcher::Matcher;
use self::program::{Instruction, compile};
use super::anchored;
use super::parser::parse;
use super::syntax::{Anchor, Dialect, InvalidPattern};

/// A pattern of `java.util.regex`.
#[derive(Debug)]
pub struct JavaPattern {
    engine: Engine,
    group_count: usize,
    group_names: BTreeMap<String, usize>,
    undecidable: RegexSet,
}

#[derive(Debug)]
enum Engine {
    /// The last instruction requires the end of the name.
    Java(Vec<Instruction>),
    Rust {
        anywhere: Regex,
        whole: Regex,
    },
}

/// Java's result for this name is unknown, for example because matching takes too many steps. The
/// caller must refuse the name, and not treat it as a mismatch.
#[derive(Debug, PartialEq, Eq)]
pub struct Undecidable;

impl JavaPattern {
    /// Compiles a pattern. Only one that Java refuses is read in the syntax of the `regex` crate.
    pub fn parse(text: &str) -> Result<JavaPattern, InvalidPattern> {
        let (tree, summary) = match parse(text, Dialect::Java) {
            Err(error @ InvalidPattern::Malformed(_)) => {
                return Self::parse_rust(text).ok_or(error);
            }
            other => other?,
        };
        let mut program = compile(&tree)?;
        program.push(Instruction::Anchor(Anchor::End));
        Ok(JavaPattern {
            engine: Engine::Java(program),
            group_count: summary.group_count,
            group_names: summary.group_names,
            undecidable: RegexSet::new(summary.undecidable).expect("valid constants"),
        })
    }

    fn parse_rust(text: &str) -> Option<JavaPattern> {
        let (anywhere, whole) = (Regex::new(text).ok()?, anchored(text).build().ok()?);
        Some(JavaPattern {
            group_count: anywhere.captures_len() - 1,
            engine: Engine::Rust { anywhere, whole },
            group_names: BTreeMap::new(),
            undecidable: RegexSet::empty(),
        })
    }

    /// Whether the pattern matches all of `name`.
    pub fn matches(&self, name: &str) -> Result<bool, Undecidable> {
        Ok(match &self.engine {
            Engine::Java(program) => self.matcher(name)?.matches(program)?,
            Engine::Rust { whole, .. } => whole.is_match(name),
        })
    }

    /// The first `count` matches of Java's `find`, each as the ranges of its groups from group 0.
    /// An unmatched group is empty. An empty match can follow a match: `.*` matches twice.
    pub fn find(&self, name: &str, count: usize) -> Result<Vec<Vec<Range<usize>>>, Undecidable> {
        let (mut matcher, mut found, mut from) = (self.matcher(name)?, Vec::new(), 0);
        while found.len() < count {
            let groups = match &self.engine {
                Engine::Java(program) => matcher.find(&program[..program.len() - 1], from)?,
                Engine::Rust { anywhere, .. } => {
                    let start = (from..=name.len()).find(|it| name.is_char_boundary(*it));
                    let groups = start.and_then(|it| anywhere.captures_at(name, it));
                    groups.map(|it| {
                        it.iter()
                            .map(|it| it.map_or(0..0, |it| it.range()))
                            .collect()
                    })
                }
            };
            let Some(groups) = groups else { break };
            from = groups[0].end + usize::from(groups[0].is_empty());
            found.push(groups);
        }
        Ok(found)
    }

    fn matcher<'a>(&self, name: &'a str) -> Result<Matcher<'a>, Undecidable> {
        if self.undecidable.is_match(name) {
            return Err(Undecidable);
        }
        Ok(Matcher::new(name, self.group_count))
    }

    /// The number of capture groups, without group 0.
    pub fn group_count(&self) -> usize {
        self.group_count
    }

    /// The number of the group `(?<name>…)`.
    pub fn group_named(&self, name: &str) -> Option<usize> {
        self.group_names.get(name).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, name: &str) -> Result<bool, Undecidable> {
        JavaPattern::parse(pattern).unwrap().matches(name)
    }

    #[test]
    fn deep_nesting_and_large_counts_are_refused() {
        let counts = ["(){4294967295,}", "((a{999}){999}){999}"].map(str::to_owned);
        for pattern in ["(", "["]
            .map(|it| it.repeat(100_000))
            .iter()
            .chain(&counts)
        {
            assert_eq!(
                JavaPattern::parse(pattern).unwrap_err(),
                InvalidPattern::TooLarge
            );
        }
        let deepest = "(".repeat(249) + "a" + &")?+".repeat(249);
        assert_eq!(matches(&deepest, "a"), Ok(true));
    }

    #[test]
    fn an_operand_without_brackets_includes_later_intersections() {
        assert_eq!(matches("[a&&[a]b&&c]", "a"), Ok(true));
        assert_eq!(matches("[a&&[a][b]&&c]", "a"), Ok(false));
    }

    #[test]
    fn ambiguous_patterns_decide_long_names() {
        for pattern in [
            "((a+)+)+b",
            "(a|aa)*b",
            ".*.*.*.*b",
            "(a*?)*b",
            "((?:(a)a)*a?)*b",
        ] {
            assert_eq!(matches(pattern, &"a".repeat(4_000)), Ok(false), "{pattern}");
        }
    }

    #[test]
    fn too_many_steps_are_not_a_mismatch() {
        assert_eq!(
            matches(".*(?>.*a*+b)", &"a".repeat(4_000)),
            Err(Undecidable)
        );
    }
}
