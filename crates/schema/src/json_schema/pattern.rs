//! The regular expressions of a schema. Each is compiled when it is first needed.
//!
//! Matching takes linear time, so lookaround and backreferences are not supported. A schema may
//! contain them, but no value can be checked against them.

use std::collections::HashMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use regex_syntax::ParserBuilder;
use regex_syntax::ast::ErrorKind;

use super::automaton::Automaton;
use super::text::quote;
use crate::Error;
use crate::budget::Budget;
use crate::heap::{Heap, heap_of_fields};
use crate::limits::{charge, temporarily};

/// Limits the memory of all patterns of a schema.
const COMPILED_BYTES_MAX: usize = 24 << 20;
/// Limits the time for parsing all patterns of a schema; see [`parsing_cost`].
const PARSING_COST_MAX: usize = 64 << 20;
/// The memory of the syntax trees for each byte of a translated pattern.
const TREE_BYTES_PER_BYTE: usize = 256;
const PATTERN_LENGTH_MAX: usize = 16 << 10;
const NESTING_MAX: u32 = 40;

#[derive(Default)]
pub(super) struct Patterns {
    slots: HashMap<String, Slot>,
    /// The totals of the filled slots.
    compiled_bytes: AtomicUsize,
    parsing_cost: AtomicUsize,
}

/// A compiled pattern, or the reason why it is not supported.
#[derive(Default)]
struct Slot(OnceLock<Result<Automaton, Error>>);

impl Heap for Slot {
    fn heap_bytes(&self) -> usize {
        self.0.get().map_or(0, |compiled| match compiled {
            Ok(automaton) => automaton.heap_bytes(),
            Err(Error::Invalid(reason) | Error::Limit(reason)) => reason.heap_bytes(),
        })
    }
}

heap_of_fields! { Patterns { slots; compiled_bytes, parsing_cost } }

impl Patterns {
    pub(super) fn add(&mut self, pattern: &str) {
        self.slots.entry(pattern.to_owned()).or_default();
    }

    pub(super) fn compiled_bytes(&self) -> usize {
        self.compiled_bytes.load(Ordering::Relaxed)
    }

    /// Fails with [`Error::Invalid`] if the pattern, which must have been added, is not supported.
    pub(super) fn matches(
        &self,
        pattern: &str,
        text: &str,
        budget: &Budget,
    ) -> Result<bool, Error> {
        budget.spend_on(pattern, 1)?;
        let slot = &self.slots[pattern];
        if slot.0.get().is_none() {
            self.fill(slot, pattern)?;
        }
        let automaton = slot.0.wait().as_ref().map_err(Error::clone)?;
        automaton.matches(text, budget)
    }

    /// Leaves the slot empty at a limit, because another caller may have more memory.
    fn fill(&self, slot: &Slot, pattern: &str) -> Result<(), Error> {
        if pattern.len() > PATTERN_LENGTH_MAX {
            return Err(unsupported(pattern, "it is too long"));
        }
        let cost = parsing_cost(pattern);
        if self.parsing_cost.load(Ordering::Relaxed) + cost > PARSING_COST_MAX
            || self.compiled_bytes() > COMPILED_BYTES_MAX
        {
            let problem = "the schema has too many or too large patterns";
            return Err(Error::Limit(problem.to_owned()));
        }
        let compiled = temporarily(|| charge(cost).and_then(|()| compile(pattern)));
        charge(0)?;
        if slot.0.set(compiled).is_ok() {
            self.parsing_cost.fetch_add(cost, Ordering::Relaxed);
            (self.compiled_bytes).fetch_add(slot.heap_bytes(), Ordering::Relaxed);
        }
        charge(slot.heap_bytes())
    }
}

fn compile(pattern: &str) -> Result<Automaton, Error> {
    let translated = translate(pattern);
    charge(TREE_BYTES_PER_BYTE * translated.len())?;
    let mut parser = ParserBuilder::new().nest_limit(NESTING_MAX).build();
    let tree = parser.parse(&translated).map_err(|error| {
        // The earlier lines quote the translated pattern.
        let error = error.to_string();
        let why = error.lines().last().unwrap_or_default();
        unsupported(pattern, why.trim_start_matches("error: "))
    })?;
    Automaton::new(&tree).map_err(|why| unsupported(pattern, &why.to_string()))
}

fn unsupported(pattern: &str, why: &str) -> Error {
    let pattern = quote(pattern);
    Error::Invalid(format!("the pattern {pattern} cannot be checked: {why}"))
}

/// Estimates the work of parsing, in bytes. A class such as `\p{L}` takes kilobytes, and ignoring
/// case in a wide class takes milliseconds.
fn parsing_cost(pattern: &str) -> usize {
    let folded_classes = if sets_flag(pattern, 'i') {
        pattern.matches(['[', '\\']).count()
    } else {
        0
    };
    let properties = pattern.matches(r"\p").count() + pattern.matches(r"\P").count();
    256 * pattern.len() + (32 << 10) * properties + (128 << 10) * folded_classes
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
