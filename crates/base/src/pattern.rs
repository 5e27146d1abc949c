//! Regular expressions with which clients filter names. Matching takes linear time for any pattern.

use regex::{Regex, RegexBuilder};

use crate::limits::{PATTERN_BYTES_MAX, PATTERN_LENGTH_MAX};

/// A pattern for a whole name. An empty one matches every name, as in Kafka.
pub struct Pattern(Option<Regex>);

/// The pattern is malformed, or too large.
#[derive(Debug, PartialEq, Eq)]
pub struct InvalidPattern;

impl Pattern {
    /// Compiles a regular expression, within limits on its length and its compiled size.
    pub fn parse(text: &str) -> Result<Pattern, InvalidPattern> {
        if text.is_empty() {
            return Ok(Pattern(None));
        }
        if text.len() > PATTERN_LENGTH_MAX {
            return Err(InvalidPattern);
        }
        let compile = |text: &str| {
            let compiled = RegexBuilder::new(text)
                .size_limit(PATTERN_BYTES_MAX)
                .build();
            compiled.map_err(|_| InvalidPattern)
        };
        // Compile without anchors first: wrapping "a)(b" would make it valid.
        compile(text)?;
        compile(&format!(r"\A(?:{text})\z")).map(|whole| Pattern(Some(whole)))
    }

    /// Whether the pattern matches all of `name`, not only a substring.
    pub fn matches(&self, name: &str) -> bool {
        self.0.as_ref().is_none_or(|whole| whole.is_match(name))
    }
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
            assert_eq!(
                Pattern::parse(pattern).err(),
                Some(InvalidPattern),
                "{pattern}"
            );
        }
    }
}
