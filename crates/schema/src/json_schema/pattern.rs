//! The regular expressions of a schema. Each is compiled when it is first needed.
//!
//! Matching takes linear time, so lookaround and backreferences are not supported. A schema may
//! contain them, but no value can be checked against them.

use std::collections::HashMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use regex::{Regex, RegexBuilder};
use regex_syntax::ast::ErrorKind;

use super::budget::Budget;
use super::text::quote;
use crate::Error;

/// The program size limits to try when compiling a pattern. The smallest sufficient limit is the
/// estimated cost of a match.
const PROGRAM_SIZES: [usize; 4] = [4 << 10, 32 << 10, 256 << 10, 2 << 20];
/// Limits the memory and the compilation time of all patterns of a schema.
const PROGRAMS_SIZE_MAX: usize = 64 << 20;
const PATTERN_LENGTH_MAX: usize = 16 << 10;
const MATCH_CACHE_SIZE: usize = 32 << 10;
const NESTING_MAX: u32 = 40;

#[derive(Default)]
pub(super) struct Patterns {
    programs: HashMap<String, OnceLock<Result<Program, Error>>>,
    programs_size: AtomicUsize,
}

struct Program {
    regex: Regex,
    size: usize,
}

impl Patterns {
    pub(super) fn add(&mut self, pattern: &str) {
        self.programs.entry(pattern.to_owned()).or_default();
    }

    /// Fails with [`Error::Invalid`] if the pattern, which must have been added, is not supported.
    pub(super) fn matches(
        &self,
        pattern: &str,
        text: &str,
        budget: &Budget,
    ) -> Result<bool, Error> {
        budget.spend_on(pattern, 1)?;
        let program = self.programs[pattern].get_or_init(|| self.compile(pattern));
        let program = program.as_ref().map_err(Error::clone)?;
        budget.spend(text.len().saturating_mul(program.size / PROGRAM_SIZES[0]) / 8)?;
        Ok(program.regex.is_match(text))
    }

    fn compile(&self, pattern: &str) -> Result<Program, Error> {
        let unsupported = |why: &str| {
            Error::Invalid(format!(
                "the pattern {} cannot be checked: {why}",
                quote(pattern)
            ))
        };
        if pattern.len() > PATTERN_LENGTH_MAX {
            return Err(unsupported("it is too long"));
        }
        let mut builder = RegexBuilder::new(&translate(pattern));
        builder
            .nest_limit(NESTING_MAX)
            .dfa_size_limit(MATCH_CACHE_SIZE);
        for size in PROGRAM_SIZES {
            let cost = size + MATCH_CACHE_SIZE + parsing_cost(pattern);
            crate::limits::charge(2 * cost)?;
            if self.programs_size.fetch_add(cost, Ordering::Relaxed) > PROGRAMS_SIZE_MAX {
                let problem = "the schema has too many or too large patterns";
                return Err(Error::Limit(problem.to_owned()));
            }
            match builder.size_limit(size).build() {
                Ok(regex) => return Ok(Program { regex, size }),
                Err(regex::Error::CompiledTooBig(_)) => {}
                Err(error) => {
                    // The earlier lines quote the translated pattern.
                    let error = error.to_string();
                    let why = error.lines().last().unwrap_or_default();
                    return Err(unsupported(why.trim_start_matches("error: ")));
                }
            }
        }
        Err(unsupported("it is too large"))
    }
}

/// Estimates the parsing work that is done before the size limit applies, in equivalent bytes of a
/// compiled program. A class such as `\p{L}` takes kilobytes, and ignoring case in a wide class
/// takes milliseconds.
fn parsing_cost(pattern: &str) -> usize {
    let sets_flag = |group: &str| {
        group
            .chars()
            .take_while(char::is_ascii_alphabetic)
            .any(|it| it == 'i')
    };
    let ignores_case = pattern.split("(?").skip(1).any(sets_flag);
    let folded_classes = if ignores_case {
        pattern.matches(['[', '\\']).count()
    } else {
        0
    };
    256 * pattern.len() + (128 << 10) * folded_classes
}

/// Finds the errors that make a pattern invalid in every dialect.
pub(super) fn syntax_error(pattern: &str) -> Option<ErrorKind> {
    if pattern.len() > PATTERN_LENGTH_MAX {
        return None;
    }
    let mut parser = regex_syntax::ast::parse::Parser::new();
    let error = parser.parse(&translate(pattern)).err()?;
    let is_malformed = matches!(
        error.kind(),
        ErrorKind::ClassRangeInvalid
            | ErrorKind::ClassUnclosed
            | ErrorKind::GroupUnclosed
            | ErrorKind::GroupUnopened
            | ErrorKind::RepetitionCountInvalid
            | ErrorKind::RepetitionMissing
    );
    is_malformed.then(|| error.kind().clone())
}

/// Rewrites ECMA-262's syntax where the `regex` crate gives it another meaning.
fn translate(pattern: &str) -> String {
    let (mut out, mut rest) = (String::new(), pattern);
    let (mut in_class, mut follows_set) = (false, false);
    while !rest.is_empty() {
        let (token, tail) = rest.split_at(token_length(rest, in_class));
        let is_set = |it: &str| ["\\d", "\\D", "\\w", "\\W", "\\s", "\\S"].contains(&it);
        let precedes_set = tail.get(..2).is_some_and(is_set);
        out.push_str(match (token, in_class) {
            ("\\d", _) => "[0-9]",
            ("\\D", _) => "[^0-9]",
            ("\\w", _) => "[0-9A-Za-z_]",
            ("\\W", _) => "[^0-9A-Za-z_]",
            ("\\s", _) => r"[\t-\r\p{Z}\x{feff}]",
            ("\\S", _) => r"[^\t-\r\p{Z}\x{feff}]",
            ("\\b", false) => r"(?-u:\b)",
            ("\\b", true) => r"\x08",
            ("\\0", _) => r"\x00",
            ("\\<", _) => "<",
            ("\\>", _) => ">",
            ("[^]", false) => "(?s:.)",
            ("{", false) => r"\{",
            ("[", true) => r"\[",
            ("&", true) => r"\&",
            ("~", true) => r"\~",
            ("-", true) if follows_set || precedes_set || out.ends_with('-') => r"\-",
            _ => token,
        });
        follows_set = is_set(token);
        in_class = if in_class { token != "]" } else { token == "[" };
        rest = tail;
    }
    out
}

/// A token is a character, an escape, `[^]`, or a quantifier in braces.
fn token_length(text: &str, in_class: bool) -> usize {
    let braces = |text: &str, is_content: fn(char) -> bool| {
        let tail = text.strip_prefix('{')?.trim_start_matches(is_content);
        Some(text.len() - tail.strip_prefix('}')?.len())
    };
    let mut chars = text.chars();
    match (chars.next(), chars.next()) {
        (Some('\\'), Some('p' | 'P' | 'u' | 'x')) => {
            let is_name = |it: char| it.is_ascii_alphanumeric() || "_=".contains(it);
            2 + braces(&text[2..], is_name).unwrap_or(0)
        }
        (Some('\\'), Some(escaped)) => 1 + escaped.len_utf8(),
        (Some('{'), Some('0'..='9')) if !in_class => {
            braces(text, |it| it.is_ascii_digit() || it == ',').unwrap_or(1)
        }
        _ if !in_class && text.starts_with("[^]") => 3,
        (first, _) => first.map_or(0, char::len_utf8),
    }
}
