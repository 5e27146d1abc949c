//! Regular expressions in Kafka's two dialects: RE2 in requests, and Java's in settings.
//!
//! Up to version 0.5.0, every pattern had the syntax of the `regex` crate. Groups, mirrors and
//! settings can still contain such patterns, so that syntax is the fallback. No replicated state
//! machine may parse a pattern when it applies a command, because versions would disagree.

mod characters;
mod java;
#[cfg(test)]
mod oracle_tests;
mod parser;
mod re2;
mod syntax;

use regex::{Regex, RegexBuilder};

pub use self::java::{JavaPattern, Undecidable};
pub use self::syntax::InvalidPattern;
use self::syntax::{Dialect, Summary};
use crate::limits::{PATTERN_BYTES_MAX, PATTERN_LENGTH_MAX};

/// A pattern for a whole name, which matches in linear time. An empty one matches every name, as in
/// Kafka.
pub struct Pattern(Option<Regex>);

impl Pattern {
    /// Compiles a subscription: as RE2, unless it uses syntax that only the `regex` crate has.
    pub fn parse(text: &str) -> Result<Pattern, InvalidPattern> {
        match Pattern::translate(text) {
            Ok((_, summary)) if summary.has_rust_operator => Pattern::parse_mirror(text),
            re2 => (re2.and_then(|(it, _)| Pattern::compile(text, &it)))
                .or_else(|error| Pattern::parse_rust(text).ok_or(error)),
        }
    }

    /// Compiles a filter that is never stored, as RE2.
    pub fn parse_re2(text: &str) -> Result<Pattern, InvalidPattern> {
        Pattern::compile(text, &Pattern::translate(text)?.0)
    }

    /// Compiles a mirror's pattern: as RE2 only if the `regex` crate refuses it. With RE2's `\w`,
    /// an existing mirror would stop copying the offsets of groups whose ids are not ASCII.
    pub fn parse_mirror(text: &str) -> Result<Pattern, InvalidPattern> {
        Pattern::parse_rust(text).map_or_else(|| Pattern::parse_re2(text), Ok)
    }

    fn parse_rust(text: &str) -> Option<Pattern> {
        // Parse without anchors first: wrapping "a)(b" would make it valid.
        let is_valid = text.len() <= PATTERN_LENGTH_MAX && regex_syntax::parse(text).is_ok();
        is_valid.then(|| Pattern::compile(text, text).ok())?
    }

    fn translate(text: &str) -> Result<(String, Summary), InvalidPattern> {
        if text.len() > PATTERN_LENGTH_MAX {
            return Err(InvalidPattern::TooLarge);
        }
        let (tree, summary) = parser::parse(text, Dialect::Re2)?;
        Ok((re2::translate(&tree), summary))
    }

    fn compile(original: &str, translated: &str) -> Result<Pattern, InvalidPattern> {
        let build = || anchored(translated).size_limit(PATTERN_BYTES_MAX).build();
        let whole = (!original.is_empty()).then(build).transpose();
        whole.map(Pattern).map_err(|_| InvalidPattern::TooLarge)
    }

    /// Whether the pattern matches all of `name`, not only a substring.
    pub fn matches(&self, name: &str) -> bool {
        self.0.as_ref().is_none_or(|whole| whole.is_match(name))
    }
}

fn anchored(text: &str) -> RegexBuilder {
    RegexBuilder::new(&format!(r"\A(?:{text})\z"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_whole_names() {
        for (pattern, name, matches) in [
            ("", "payments", true),
            ("pay", "payments", false),
            ("pay.*", "payments", true),
            ("pay|payments", "payments", true),
            ("(?i)PAYMENTS", "payments", true),
            ("payments", "payments\n", false),
        ] {
            let parsed = Pattern::parse(pattern).unwrap();
            assert_eq!(parsed.matches(name), matches, "{pattern} {name}");
        }
    }

    #[test]
    fn malformed_and_oversized_patterns_are_refused() {
        let long = "a".repeat(PATTERN_LENGTH_MAX + 1);
        for pattern in ["(", "a)(b", "(?=a)", r"(.)\1", r"(\pL{100}){100}", &long] {
            assert!(Pattern::parse(pattern).is_err(), "{pattern}");
        }
    }

    #[test]
    fn subscriptions_accept_the_syntax_of_re2() {
        let topic = "shop.0f8fad5b-d9cb-469f-a165-70867728950e";
        let teams = [r"shop\.\w+-\w+-.+"; 12].join("|");
        for pattern in [
            r"\Qshop.\E.*",
            r"[\w-.]+",
            r"[\w.-]{1,249}",
            r".{1,249}",
            r"\w+\.\w{8}-\w{4}-\w{4}-\w{4}-\w{12}",
            &teams,
        ] {
            assert!(Pattern::parse(pattern).unwrap().matches(topic), "{pattern}");
        }
    }

    #[test]
    fn stored_subscriptions_keep_their_meaning() {
        for pattern in [
            "(?x) a b",
            "[a-z&&[^x]]+",
            r"[\w--x]+",
            "[[a][b]]+",
            r"\<ab\>",
            "ab{1, 2}",
            "ab++",
        ] {
            let parsed = Pattern::parse(pattern).unwrap();
            assert!(parsed.matches("ab") && !parsed.matches("ax"), "{pattern}");
        }
    }

    #[test]
    fn only_mirrors_have_unicode_word_characters() {
        assert!(Pattern::parse_mirror(r"\w+").unwrap().matches("büro"));
        assert!(Pattern::parse_mirror(r"\Qa.\E").unwrap().matches("a."));
        assert!(!Pattern::parse_re2(r"\w+").unwrap().matches("büro"));
    }

    #[test]
    fn deep_nesting_does_not_overflow_the_stack() {
        for pattern in ["(".repeat(4_000), "a".to_owned() + &"*(?)".repeat(1_000)] {
            assert_eq!(
                Pattern::parse_re2(&pattern).err(),
                Some(InvalidPattern::TooLarge)
            );
        }
    }
}
