//! The regular expressions of a schema. Each is compiled when it is first needed.
//!
//! Matching takes linear time, so lookaround and backreferences are not supported. A schema may
//! contain them, but no value can be checked against them.

use std::collections::HashMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use regex::{Regex, RegexBuilder};
use regex_syntax::ast::ErrorKind;

use super::text::quote;
use crate::Error;
use crate::budget::Budget;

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
            // The class for a dot is a third larger than the library's, but is no slower to match.
            let allowance = usize::from(pattern.contains('.')) * size * 2 / 5;
            crate::limits::charge(2 * (cost + allowance))?;
            if self.programs_size.fetch_add(cost, Ordering::Relaxed) > PROGRAMS_SIZE_MAX {
                let problem = "the schema has too many or too large patterns";
                return Err(Error::Limit(problem.to_owned()));
            }
            match builder.size_limit(size + allowance).build() {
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
    let folded_classes = if sets_flag(pattern, 'i') {
        pattern.matches(['[', '\\']).count()
    } else {
        0
    };
    256 * pattern.len() + (128 << 10) * folded_classes
}

fn sets_flag(pattern: &str, flag: char) -> bool {
    let mut groups = pattern.split("(?").skip(1);
    groups.any(|group| (group.chars().take_while(char::is_ascii_alphabetic)).any(|it| it == flag))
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
    let (mut out, mut rest, mut previous) = (String::new(), pattern, "");
    let (mut in_class, mut can_start_range, mut ends_range) = (false, false, false);
    let dot_is_any = sets_flag(pattern, 's');
    while !rest.is_empty() {
        let (token, tail) = rest.split_at(token_length(rest, in_class));
        let is_set = |it: &str| ["\\d", "\\D", "\\w", "\\W", "\\s", "\\S"].contains(&it);
        let touches_set = is_set(previous) || tail.get(..2).is_some_and(is_set);
        let is_range = token == "-" && can_start_range && !tail.starts_with(']');
        let character = escaped_character(token).map(|it| format!(r"\x{{{it:x}}}"));
        out.push_str(match (token, in_class) {
            ("\\d", _) => "[0-9]",
            ("\\D", _) => "[^0-9]",
            ("\\w", _) => "[0-9A-Za-z_]",
            ("\\W", _) => "[^0-9A-Za-z_]",
            ("\\s", _) => r"[\t-\r\p{Z}\x{feff}]",
            ("\\S", _) => r"[^\t-\r\p{Z}\x{feff}]",
            ("\\b", false) => r"(?-u:\b)",
            ("\\B", false) => r"(?-u:\B)",
            ("\\b", true) => r"\x08",
            (".", false) if !dot_is_any => r"[^\n\r\x{2028}\x{2029}]",
            ("[]", false) => r"[a&&b]",
            ("[^]", false) => "(?s:.)",
            ("{", false) => r"\{",
            ("[", true) => r"\[",
            ("&", true) => r"\&",
            ("~", true) => r"\~",
            ("-", true) if !is_range || touches_set => r"\x2d",
            _ => character.as_deref().unwrap_or(token),
        });
        can_start_range = in_class && token != "]" && !is_range && !ends_range;
        in_class = matches!(token, "[" | "[^") || (in_class && token != "]");
        (rest, previous, ends_range) = (tail, token, is_range);
    }
    out
}

/// The code point of an escape that the `regex` crate lacks.
fn escaped_character(token: &str) -> Option<u32> {
    let escape = token.strip_prefix('\\')?;
    match escape.as_bytes() {
        [b'0'] => Some(0),
        [b'c', letter] => Some(u32::from(letter % 32)),
        [b'<' | b'>' | 0x80.., ..] => escape.chars().next().map(u32::from),
        _ => surrogate_pair(token).map(u32::from),
    }
}

/// Reads a pair of escapes such as `\uD83D\uDE00`, which JSON has too.
fn surrogate_pair(text: &str) -> Option<char> {
    let pair = text.get(..12).filter(|it| it.starts_with("\\u"))?;
    serde_json::from_str(&format!("\"{pair}\"")).ok()
}

/// A token is a character, an escape, an empty class, `[^`, or a quantifier in braces.
fn token_length(text: &str, in_class: bool) -> usize {
    let braces = |text: &str, is_content: fn(char) -> bool| {
        let tail = text.strip_prefix('{')?.trim_start_matches(is_content);
        Some(text.len() - tail.strip_prefix('}')?.len())
    };
    match text.as_bytes() {
        _ if surrogate_pair(text).is_some() => 12,
        [b'\\', b'p' | b'P' | b'u' | b'x', b'{', ..] => {
            let is_name = |it: char| it.is_ascii_alphanumeric() || "_=".contains(it);
            2 + braces(&text[2..], is_name).unwrap_or(0)
        }
        [b'\\', b'u', ..] if text.is_char_boundary(6) => 6,
        [b'\\', b'x', ..] if text.is_char_boundary(4) => 4,
        [b'\\', b'c', b'A'..=b'Z' | b'a'..=b'z', ..] => 3,
        [b'\\', ..] => text.ceil_char_boundary(2),
        [b'{', b'0'..=b'9', ..] if !in_class => {
            braces(text, |it| it.is_ascii_digit() || it == ',').unwrap_or(1)
        }
        [b'[', b'^', b']', ..] if !in_class => 3,
        [b'[', b'^' | b']', ..] if !in_class => 2,
        _ => text.ceil_char_boundary(1),
    }
}
