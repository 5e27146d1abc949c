//! `ssl.principal.mapping.rules`: maps the subject of a client certificate to a principal name.
//!
//! The rules have Kafka's syntax and are separated by commas. `DEFAULT` uses the subject unchanged.
//! `RULE:PATTERN/REPLACEMENT/` rewrites a subject that `PATTERN` matches in full, and a trailing
//! `L` or `U` converts the result to lower or upper case.

use std::ops::Range;
use std::sync::LazyLock;

use drave_base::pattern::{JavaPattern, Undecidable};
use regex::Regex;

/// Matches one rule and its trailing separator.
#[expect(clippy::unwrap_used, reason = "the pattern is a valid constant")]
static RULE: LazyLock<Regex> = LazyLock::new(|| {
    let rule = r"\A\s*(?:DEFAULT|RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?))?\s*(?:,|\z)";
    Regex::new(rule).unwrap()
});

/// The rules of `ssl.principal.mapping.rules`. The first rule that matches a subject applies.
#[derive(Debug)]
pub struct PrincipalRules {
    text: String,
    rules: Vec<Rule>,
}

impl PartialEq for PrincipalRules {
    fn eq(&self, other: &PrincipalRules) -> bool {
        self.text == other.text
    }
}

impl Eq for PrincipalRules {}

#[derive(Debug)]
enum Rule {
    Default,
    Rewrite(Box<Rewrite>),
}

/// A pattern and its replacement, in Java's syntax.
#[derive(Debug)]
pub(crate) struct Rewrite {
    pattern: JavaPattern,
    replacement: Vec<Piece>,
    case: Case,
}

/// A part of a replacement.
#[derive(Debug)]
enum Piece {
    Character(char),
    Group(usize),
}

#[derive(Debug)]
pub(crate) enum Case {
    Kept,
    Lower,
    Upper,
}

impl Case {
    /// Reads the letter at the end of a rule.
    pub(crate) fn of(suffix: &str) -> Case {
        match suffix {
            "L" => Case::Lower,
            "U" => Case::Upper,
            _ => Case::Kept,
        }
    }

    pub(crate) fn apply(&self, name: String) -> String {
        match self {
            Case::Kept => name,
            Case::Lower => name.to_lowercase(),
            Case::Upper => name.to_uppercase(),
        }
    }
}

/// Why a text is not a valid value of `ssl.principal.mapping.rules`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RulesError {
    /// A rule has invalid syntax. The value is the text starting at that rule.
    #[error("`{0}` does not begin with DEFAULT or RULE:PATTERN/REPLACEMENT/[LU], and a comma")]
    Syntax(String),
    /// The pattern or the replacement of a rule is invalid.
    #[error("`{rule}`: {reason}")]
    Rewrite {
        /// The rule as it was written.
        rule: String,
        /// The problem with its pattern or replacement.
        reason: String,
    },
    /// The text contains no rule.
    #[error("at least one rule is required, or no client could connect")]
    Empty,
}

impl PrincipalRules {
    /// Parses the setting. The error quotes the invalid rule.
    pub fn parse(text: &str) -> Result<PrincipalRules, RulesError> {
        let (mut rules, mut rest) = (Vec::new(), text.trim());
        while !rest.is_empty() {
            let found = RULE
                .captures(rest)
                .ok_or_else(|| RulesError::Syntax(rest.to_owned()))?;
            let shown = found[0].trim().trim_end_matches(',');
            if let (Some(pattern), Some(replacement)) = (found.get(1), found.get(2)) {
                let case = Case::of(&found[3]);
                let rewrite = Rewrite::parse(pattern.as_str(), replacement.as_str(), case);
                let rewrite = rewrite.map_err(|reason| RulesError::Rewrite {
                    rule: shown.to_owned(),
                    reason,
                })?;
                rules.push(Rule::Rewrite(Box::new(rewrite)));
            } else if !shown.is_empty() {
                rules.push(Rule::Default);
            }
            rest = &rest[found[0].len()..];
        }
        if rules.is_empty() {
            return Err(RulesError::Empty);
        }
        Ok(PrincipalRules {
            text: text.to_owned(),
            rules,
        })
    }

    /// Maps a subject to a principal name. `None` if no rule matches: the client is refused.
    pub fn apply(&self, subject: &str) -> Option<String> {
        let name = self.rules.iter().find_map(|rule| match rule {
            Rule::Default => Some(Ok(subject.to_owned())),
            Rule::Rewrite(rewrite) => rewrite.apply(subject).transpose(),
        });
        // An undecidable rule refuses the client, because a later rule could grant another name.
        name?.ok()
    }
}

impl Rewrite {
    pub(crate) fn parse(pattern: &str, replacement: &str, case: Case) -> Result<Rewrite, String> {
        let pattern = JavaPattern::parse(pattern).map_err(|error| error.to_string())?;
        Ok(Rewrite {
            replacement: pieces(replacement, &pattern)?,
            pattern,
            case,
        })
    }

    fn apply(&self, subject: &str) -> Result<Option<String>, Undecidable> {
        if !self.matches(subject)? {
            return Ok(None);
        }
        Ok(Some(self.case.apply(self.replace(subject, usize::MAX)?)))
    }

    /// Whether the pattern matches the whole subject.
    pub(crate) fn matches(&self, subject: &str) -> Result<bool, Undecidable> {
        self.pattern.matches(subject)
    }

    /// Replaces the first `count` matches.
    pub(crate) fn replace(&self, subject: &str, count: usize) -> Result<String, Undecidable> {
        let (mut name, mut copied) = (String::new(), 0);
        for groups in self.pattern.find(subject, count)? {
            name.push_str(&subject[copied..groups[0].start]);
            self.expand(subject, &groups, &mut name);
            copied = groups[0].end;
        }
        Ok(name + &subject[copied..])
    }

    fn expand(&self, subject: &str, groups: &[Range<usize>], name: &mut String) {
        for piece in &self.replacement {
            match piece {
                Piece::Character(character) => name.push(*character),
                Piece::Group(number) => name.push_str(&subject[groups[*number].clone()]),
            }
        }
    }
}

/// Parses a replacement: `$1` or `${name}` is a capture group, and `\` escapes the next character.
fn pieces(replacement: &str, pattern: &JavaPattern) -> Result<Vec<Piece>, String> {
    let groups = pattern.group_count();
    let mut pieces = Vec::new();
    let mut rest = replacement.chars();
    while let Some(character) = rest.next() {
        let digit = |rest: &str| rest.chars().next().and_then(|next| next.to_digit(10));
        let piece = match (character, digit(rest.as_str())) {
            ('\\', _) => Piece::Character(rest.next().unwrap_or(character)),
            ('$', None) => {
                let braced = rest.as_str().strip_prefix('{');
                let (name, after) = braced.and_then(|it| it.split_once('}')).ok_or(
                    "$ must be followed by a group number or {name}, or be escaped with \\",
                )?;
                rest = after.chars();
                let number = pattern.group_named(name);
                Piece::Group(number.ok_or_else(|| format!("the pattern has no group {name}"))?)
            }
            ('$', Some(first)) if first as usize <= groups => {
                let mut number = first as usize;
                rest.next();
                // Consumes further digits while they name an existing capture group.
                while let Some(next) = digit(rest.as_str())
                    && number * 10 + next as usize <= groups
                {
                    number = number * 10 + next as usize;
                    rest.next();
                }
                Piece::Group(number)
            }
            ('$', Some(first)) if groups == 0 => {
                return Err(format!("the pattern has no group {first}"));
            }
            _ => Piece::Character(character),
        };
        pieces.push(piece);
    }
    Ok(pieces)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALICE: &str = "CN=Alice,OU=Billing,O=Example,C=NL";

    /// The expected names come from `SslPrincipalMapper` of Kafka 4.4.0.
    #[test]
    fn principal_names_match_those_of_kafka() {
        for (rules, subject, expected) in [
            ("DEFAULT", ALICE, Some(ALICE)),
            (",DEFAULT,", ALICE, Some(ALICE)),
            (
                "RULE:^CN=(.*?),OU=(.*?),O=(.*?),C=(.*?)$/$1@$2/L",
                ALICE,
                Some("alice@billing"),
            ),
            (
                "RULE:^CN=(.*?),OU=(.*?),O=(.*?),C=(.*?)$/$1@$2/U,DEFAULT",
                ALICE,
                Some("ALICE@BILLING"),
            ),
            ("RULE:^CN=(.*?),OU=Sales.*$/$1/,DEFAULT", ALICE, Some(ALICE)),
            ("RULE:^CN=(.*?),OU=Sales.*$/$1/", ALICE, None),
            ("RULE:CN=Alice/x/", ALICE, None),
            ("RULE:.*/x/", ALICE, Some("xx")),
            ("RULE:.*/x/", "", Some("x")),
            ("RULE:^.*$/x/", ALICE, Some("x")),
            ("RULE:[A-Z]|.+/x/", ALICE, Some("xxx")),
            ("RULE:x*.*/-/", "CN=a", Some("--")),
            (
                "RULE:^CN=(.*?),(.*)$/$12$3$0x/",
                "CN=a,O=b",
                Some("a2$3CN=a,O=bx"),
            ),
            ("RULE:^CN=(.*?),(.*)$/$5/", ALICE, Some("$5")),
            (r"RULE:^CN=(.*?),.*$/\$1\a\\/", ALICE, Some(r"$1a\")),
            (r"RULE:^CN=a\/b$/x\/y/", "CN=a/b", Some("x/y")),
            (
                "RULE:^cn=a,o=b$/x/  ,  RULE:^CN=a,O=b$/y/U",
                "CN=a,O=b",
                Some("Y"),
            ),
            ("RULE:^CN=(.+?)(,.*)?$/$1$2/", "CN=a", Some("a")),
            ("RULE:^CN=(.*)$/$1/U", "CN=straße", Some("STRASSE")),
        ] {
            let name = PrincipalRules::parse(rules).unwrap().apply(subject);
            assert_eq!(name.as_deref(), expected, "{rules} of {subject}");
        }
    }

    fn mapped(rules: &str, subject: &str) -> Option<String> {
        PrincipalRules::parse(rules).unwrap().apply(subject)
    }

    #[test]
    fn patterns_have_the_meaning_of_java() {
        assert_eq!(mapped(r"RULE:CN=(\w+)/$1/", "CN=jürgen"), None);
        assert_eq!(mapped("RULE:(?i)cn=kim/admin/", "CN=\u{212a}im"), None);
        assert_eq!(
            mapped(r"RULE:(?U)CN=(\w+)/$1/", "CN=jürgen").unwrap(),
            "jürgen"
        );
        assert_eq!(mapped("RULE:.*a|.*b/x/", "ab").unwrap(), "xx");
        assert_eq!(mapped("RULE:.*+a/x/", "ba"), None);
        assert_eq!(mapped("RULE:b(a*)+/x$1/", "baa").unwrap(), "x");
        assert_eq!(mapped("RULE:(?:(.)+?-)+/$1/", "ab-cd-").unwrap(), "d");
        assert_eq!(mapped(r"RULE:(?:(\w)*-)+/$1/", "ab-cd-").unwrap(), "b");
        assert_eq!(mapped("RULE:CN=(?!admin)(.*)/$1/", "CN=admin"), None);
    }

    #[test]
    fn a_replacement_can_name_a_group() {
        assert_eq!(
            mapped("RULE:CN=(?<cn>.*?),.*/${cn}1/", ALICE).unwrap(),
            "Alice1"
        );
    }

    #[test]
    fn rules_of_earlier_versions_keep_working() {
        for pattern in [
            r"CN=(?P<cn>\p{Latin}+),.*",
            "CN=([^,]++),.*+",
            "CN=([^,]+)(.*)*",
            r"CN=(\w++)\W.*",
            r"CN=((?:[^,\\]|\\.)++),.*",
            "CN=([^,]+)(,?.*?)+$",
            "(?:CN|=|^){2}([^,]+).*",
            r"(?xmiu) ^cn= (\w+) \b .* $",
        ] {
            assert_eq!(
                mapped(&format!("RULE:{pattern}/$1/"), ALICE).unwrap(),
                "Alice"
            );
        }
    }

    #[test]
    fn an_undecidable_subject_does_not_reach_the_next_rule() {
        assert_eq!(mapped(r"RULE:CN=a\R/guest/,DEFAULT", "CN=a\r\n"), None);
    }

    #[test]
    fn an_error_quotes_the_invalid_rule() {
        for (rules, cause) in [
            ("", "at least one rule"),
            ("default", "`default`"),
            ("DEFAULTS", "`DEFAULTS`"),
            ("DEFAULT,RULE:a/b", "`RULE:a/b`"),
            ("RULE:a/b/c", "`RULE:a/b/c`"),
            ("RULE:a/b/L/U", "`RULE:a/b/L/U`"),
            ("RULE:.+/a/L DEFAULT", "`RULE:.+/a/L DEFAULT`"),
            ("RULE:(/x/,DEFAULT", "`RULE:(/x/`: unclosed group"),
            (r"RULE:(a)\1/x/", "backreference"),
            ("RULE:(?<a>.)/${b}/", "no group b"),
            ("RULE:(?<=a)/x/", "lookbehind"),
            ("RULE:^CN=.*$/$1/", "no group 1"),
            ("RULE:^CN=(.*)$/$x/", "followed by a group number"),
        ] {
            let error = PrincipalRules::parse(rules).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
