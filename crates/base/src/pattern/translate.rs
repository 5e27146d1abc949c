//! Translates the syntax of RE2/J and of `java.util.regex` to that of the `regex` crate.
//!
//! Every literal is written as a code point, and every flag is resolved here, so that no input has
//! a meaning that only the `regex` crate gives it. `tests/patterns/oracle` checks the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use regex::Regex;
use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, HirKind};

use self::Dialect::{Java, Re2};
use self::InvalidPattern::{Malformed, TooLarge, Unsupported};

/// The same limit as in the `regex` crate.
const DEPTH_MAX: usize = 250;
const RE2_COUNT_MAX: u32 = 1000;
const LINE_END: &str = r"[\n\r\x85\u2028\u2029]";
const FINAL_LINE_END: &str = r"[\n\r\x85\u2028\u2029]\z";
const VERTICAL_SPACE: &str = r"[\n-\r\x85\u2028\u2029]";
/// Letters whose other case in Java is not that of Unicode's simple case folding.
const IRREGULAR_CASE: &str = "[\u{130}\u{131}\u{3f4}\u{1e9e}\u{2126}\u{212a}\u{212b}]";
const POSIX: &str =
    "ASCII Alnum Alpha Blank Cntrl Digit Graph Lower Print Punct Space Upper XDigit";
const JAVA_PROPERTIES: &str = "alpha alphabetic assigned cntrl control digit emoji ideographic \
    join_control letter lower lowercase punct punctuation space upper uppercase white_space \
    whitespace";

/// Why a pattern is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPattern {
    /// Kafka refuses the pattern too.
    #[error("{0}")]
    Malformed(&'static str),
    /// The named construct has no equivalent that matches in linear time.
    #[error("{0} is not supported")]
    Unsupported(&'static str),
    /// The pattern exceeds a limit on its length, nesting or compiled size.
    #[error("the pattern is too large")]
    TooLarge,
}

type Result<T> = std::result::Result<T, InvalidPattern>;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Dialect {
    Re2,
    Java,
}

#[derive(Debug, Default)]
pub(super) struct Translation {
    pub(super) text: String,
    /// For each capture group from 1, whether it captures the same text as in Java.
    pub(super) exact_groups: Vec<bool>,
    pub(super) group_names: BTreeMap<String, usize>,
    /// Patterns that find the names for which Java's result could differ.
    pub(super) undecidable: BTreeSet<&'static str>,
    /// Whether RE2 reads an operator of the `regex` crate, such as `&&`, as literal text.
    pub(super) has_rust_operator: bool,
}

pub(super) fn translate(text: &str, dialect: Dialect) -> Result<Translation> {
    let unquoted = (dialect == Java).then(|| unquote(text));
    let mut parser = Parser {
        rest: unquoted.as_deref().unwrap_or(text),
        dialect,
        flags: BTreeSet::new(),
        last_choice: 0,
        last_assertion: 0,
        out: Translation::default(),
    };
    parser.alternatives(0)?;
    if !parser.rest.is_empty() {
        return Err(Malformed("unopened group"));
    }
    Ok(parser.out)
}

/// Replaces `\Q…\E` with escapes. Java does that before parsing, so it also works in a class.
fn unquote(mut rest: &str) -> String {
    let mut text = String::new();
    while let Some((before, after)) = rest.split_once('\\') {
        text += before;
        let mut after = after.chars();
        let escaped = after.next();
        rest = after.as_str();
        if escaped == Some('Q') {
            text.extend(take_quoted(&mut rest).chars().map(code_point));
        } else {
            text.push('\\');
            text.extend(escaped);
        }
    }
    text + rest
}

fn take_quoted<'a>(rest: &mut &'a str) -> &'a str {
    let (quoted, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
    *rest = after;
    quoted
}

fn code_point(character: char) -> String {
    format!(r"\x{{{:x}}}", u32::from(character))
}

fn negate_if(is_negated: bool, class: &str) -> String {
    format!("[{}{class}]", if is_negated { "^" } else { "" })
}

/// When an expression tries to match the empty string, among its possible matches.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Empty {
    Never,
    Last,
    Early,
}

impl Empty {
    fn followed_by(self, next: Option<Atom>) -> Empty {
        match (self, next.map_or(Empty::Last, |it| it.empty)) {
            (Empty::Never, _) | (_, Empty::Never) => Empty::Never,
            (first, second) => first.max(second),
        }
    }
}

/// The operand of a quantifier.
#[derive(Clone, Copy)]
struct Atom {
    /// Its position in the translation.
    start: usize,
    groups_before: usize,
    empty: Empty,
}

enum Item {
    Character(char),
    Class(String),
}

struct Parser<'a> {
    rest: &'a str,
    dialect: Dialect,
    flags: BTreeSet<char>,
    /// The position in the translation of the last `|` or quantifier with a variable count.
    last_choice: usize,
    /// The position in the translation after the last anchor or word boundary.
    last_assertion: usize,
    out: Translation,
}

impl<'a> Parser<'a> {
    fn eat(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn next(&mut self) -> Result<char> {
        let next = self.take(1, |_| true).chars().next();
        next.ok_or(Malformed("unexpected end of the pattern"))
    }

    fn take(&mut self, count_max: usize, accepts: impl Fn(&char) -> bool) -> &'a str {
        let taken = self.rest.chars().take(count_max).take_while(accepts);
        let (taken, rest) = self.rest.split_at(taken.map(char::len_utf8).sum());
        self.rest = rest;
        taken
    }

    fn until(&mut self, end: &str) -> Result<&'a str> {
        let (taken, rest) = self
            .rest
            .split_once(end)
            .ok_or(Malformed("unclosed name or escape"))?;
        self.rest = rest;
        Ok(taken)
    }

    fn has(&self, flag: char) -> bool {
        self.flags.contains(&flag)
    }

    fn skip_comments(&mut self) {
        while self.has('x') {
            self.take(usize::MAX, |it| matches!(it, ' ' | '\t'..='\r'));
            if !self.eat("#") {
                break;
            }
            let ends = if self.has('d') {
                "\0\n"
            } else {
                "\0\n\r\u{85}\u{2028}\u{2029}"
            };
            self.take(usize::MAX, |it| !ends.contains(*it));
        }
    }

    fn alternatives(&mut self, depth: usize) -> Result<Empty> {
        if depth > DEPTH_MAX {
            return Err(TooLarge);
        }
        let mut empty = self.sequence(depth)?;
        if self.dialect == Java && self.rest.starts_with('|') {
            // Never matches. Without it, the `regex` crate rewrites `.*a|.*b` as `.*[ab]`, which
            // prefers a different match.
            self.out.text += r"|\z\x00";
        }
        while self.eat("|") {
            self.last_choice = self.out.text.len();
            self.out.text.push('|');
            let next = self.sequence(depth)?;
            empty = if empty == Empty::Never {
                next
            } else {
                Empty::Early
            };
        }
        Ok(empty)
    }

    fn sequence(&mut self, depth: usize) -> Result<Empty> {
        let (mut before, mut last, mut is_repeated) = (Empty::Last, None, false);
        loop {
            self.skip_comments();
            if self.rest.is_empty() || self.rest.starts_with(['|', ')']) {
                return Ok(before.followed_by(last));
            }
            let is_counted = self.rest.starts_with('{');
            if let Some(counts) = self.quantifier()? {
                match &mut last {
                    Some(atom) if !is_repeated => self.repeat(atom, counts)?,
                    // Java repeats the empty string.
                    _ if is_counted && self.dialect == Java => {
                        self.skip_comments();
                        self.take(1, |it| matches!(it, '?' | '+'));
                    }
                    _ => return Err(Malformed("a quantifier has nothing to repeat")),
                }
                is_repeated = true;
                continue;
            }
            let (start, groups_before) = (self.out.text.len(), self.out.exact_groups.len());
            let atom = self.atom(depth)?.map(|empty| Atom {
                start,
                groups_before,
                empty,
            });
            // In RE2, a quantifier after `(?i)` applies to the atom before it.
            if atom.is_some() || self.dialect == Java {
                (before, last) = (before.followed_by(last), atom);
            }
            is_repeated = false;
        }
    }

    /// Reads the minimum and maximum of a quantifier, if one follows.
    fn quantifier(&mut self) -> Result<Option<(u32, Option<u32>)>> {
        for (sign, min, max) in [("*", 0, None), ("+", 1, None), ("?", 0, Some(1))] {
            if self.eat(sign) {
                return Ok(Some((min, max)));
            }
        }
        let start = self.rest;
        if !self.eat("{") {
            return Ok(None);
        }
        let min = self.count();
        let max = if self.eat(",") { self.count() } else { min };
        let invalid = Malformed("invalid repetition count");
        match (min.filter(|_| self.eat("}")), self.dialect) {
            (Some(min), Re2) if max.unwrap_or(min) > RE2_COUNT_MAX => Err(invalid),
            (Some(min), _) if max.is_none_or(|max| min <= max) => Ok(Some((min, max))),
            (None, Re2) => {
                self.rest = start;
                self.out.has_rust_operator = true;
                Ok(None)
            }
            _ => Err(invalid),
        }
    }

    fn count(&mut self) -> Option<u32> {
        if self.dialect == Re2 && self.eat("0") {
            return Some(0);
        }
        self.skip_comments();
        let digits = self.take(usize::MAX, char::is_ascii_digit);
        self.skip_comments();
        (!digits.is_empty()).then(|| digits.parse().unwrap_or(u32::MAX))
    }

    fn repeat(&mut self, atom: &mut Atom, (min, max): (u32, Option<u32>)) -> Result<()> {
        self.skip_comments();
        let is_lazy = self.eat("?");
        if self.dialect == Java {
            if !is_lazy && self.eat("+") && !self.never_backtracks(*atom) {
                return Err(Unsupported("a possessive quantifier in this position"));
            }
            // When Java backtracks over a group of fixed length, the inner groups keep their text.
            if self.last_choice <= atom.start && (min, max) != (0, Some(1)) {
                let own = usize::from(!self.out.text[atom.start..].starts_with("(?"));
                let inner = self.out.exact_groups.get_mut(atom.groups_before + own..);
                inner.unwrap_or_default().fill(false);
            }
            // Java ends a loop at an empty iteration, which the `regex` crate skips instead.
            if max.is_none_or(|max| max > 1) {
                let groups = &mut self.out.exact_groups[atom.groups_before..];
                match atom.empty {
                    Empty::Never => {}
                    Empty::Last
                        if min > 1 && self.last_assertion.min(self.last_choice) > atom.start =>
                    {
                        return Err(Unsupported(
                            "a count on a group that can match only an anchor",
                        ));
                    }
                    Empty::Last => groups.fill(false),
                    Empty::Early => {
                        return Err(Unsupported("repeating a group that prefers an empty match"));
                    }
                }
            }
        }
        if max != Some(min) {
            self.last_choice = self.out.text.len();
        }
        if min == 0 || atom.empty != Empty::Never {
            atom.empty = atom
                .empty
                .max(if is_lazy { Empty::Early } else { Empty::Last });
        }
        let max = max.map(|it| it.to_string()).unwrap_or_default();
        self.out.text += &format!("{{{min},{max}}}{}", if is_lazy { "?" } else { "" });
        Ok(())
    }

    /// Whether a possessive quantifier equals a greedy one: it repeats a class, and is followed by
    /// the end of the pattern or by a required separator outside that class, as in `([^,]++),`.
    fn never_backtracks(&self, atom: Atom) -> bool {
        let class = &self.out.text[atom.start..];
        let rest = self.rest.trim_start_matches(')');
        let is_separated = |separator| {
            rest.strip_prefix(separator).is_some_and(|it| {
                !it.starts_with(['*', '?', '{', '#']) && !it.starts_with(char::is_whitespace)
            }) && Regex::new(class).is_ok_and(|it| !it.is_match(separator))
        };
        class.starts_with('[')
            && (matches!(rest, "" | "$") || [",", "@", "=", "-", "_"].into_iter().any(is_separated))
    }

    /// Returns `None` if the input adds nothing to match, as `(?i)` does.
    fn atom(&mut self, depth: usize) -> Result<Option<Empty>> {
        if let Some(assertion) = self.assertion()? {
            self.out.text += assertion;
            self.last_assertion = self.out.text.len();
            return Ok(Some(Empty::Last));
        }
        let text = if self.eat("(") {
            return self.group(depth);
        } else if self.eat(r"\Q") {
            let quoted = take_quoted(&mut self.rest).chars();
            quoted.map(|it| self.range(it, it)).collect::<Result<_>>()?
        } else if self.eat("[") {
            self.class(depth)?
        } else if self.eat(".") {
            match self.dialect {
                _ if self.has('s') => r"[\x00-\x{10ffff}]".to_owned(),
                Java if !self.has('d') => negate_if(true, LINE_END),
                _ => r"[^\n]".to_owned(),
            }
        } else if self.dialect == Java && self.eat(r"\R") {
            self.out.undecidable.insert(r"\r\n");
            VERTICAL_SPACE.to_owned()
        } else {
            match self.item()? {
                Item::Character(it) => self.range(it, it)?,
                Item::Class(class) => class,
            }
        };
        self.out.text += &text;
        Ok((!text.is_empty()).then_some(Empty::Never))
    }

    fn assertion(&mut self) -> Result<Option<&'static str>> {
        let (is_java, is_multiline) = (self.dialect == Java, self.has('m'));
        if is_java && self.eat(r"\b{g}") {
            return Err(Unsupported(r"the grapheme boundary \b{g}"));
        }
        let signs = ["^", "$", r"\A", r"\z", r"\Z", r"\b", r"\B"];
        let Some(sign) = signs.into_iter().find(|it| self.eat(it)) else {
            return Ok(None);
        };
        let (text, undecidable): (_, &[_]) = match sign {
            r"\Z" if !is_java => return Err(Malformed("invalid escape")),
            "^" if is_multiline => ("(?m:^)", &[LINE_END, r"\A\z"]),
            "$" if is_multiline => ("(?m:$)", &[LINE_END]),
            // In Java, these also match before a final line terminator, which needs look-ahead.
            "$" | r"\Z" => (r"\z", &[FINAL_LINE_END]),
            r"\b" if !self.has('U') => (r"(?-u:\b)", &[r"\p{Mn}"]),
            // In a search, the `regex` crate would also try this inside a UTF-8 sequence.
            r"\B" if !self.has('U') => (r"(?-u:\B)", &["[[:^ascii:]]"]),
            _ => (sign, &[]),
        };
        self.out.undecidable.extend(undecidable);
        Ok(Some(text))
    }

    fn group(&mut self, depth: usize) -> Result<Option<Empty>> {
        self.skip_comments();
        let outer_flags = self.flags.clone();
        if ["?=", "?!", "?<=", "?<!"].iter().any(|it| self.eat(it)) {
            return Err(Unsupported("look-around"));
        } else if self.eat("?>") {
            return Err(Unsupported("an atomic group"));
        }
        let is_named = self.eat("?<") || (self.dialect == Re2 && self.eat("?P<"));
        if is_named {
            self.group_name()?;
        }
        let captures = is_named || !self.eat("?");
        if !captures && self.read_flags()? == ')' {
            return Ok(None);
        }
        if captures && self.dialect == Java {
            self.out.exact_groups.push(true);
            self.out.text += "(";
        } else {
            self.out.text += "(?:";
        }
        let empty = self.alternatives(depth + 1)?;
        if !self.eat(")") {
            return Err(Malformed("unclosed group"));
        }
        self.out.text += ")";
        self.flags = outer_flags;
        Ok(Some(empty))
    }

    fn group_name(&mut self) -> Result<()> {
        let (name, is_re2) = (self.until(">")?, self.dialect == Re2);
        let is_valid = name.starts_with(|it: char| is_re2 || it.is_ascii_alphabetic())
            && name
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || (is_re2 && it == '_'));
        let number = self.out.exact_groups.len() + 1;
        if !is_valid
            || self
                .out
                .group_names
                .insert(name.to_owned(), number)
                .is_some()
        {
            return Err(Malformed("invalid or duplicate group name"));
        }
        Ok(())
    }

    /// Applies the flags after `(?`, and returns the `:` or `)` that ends them.
    fn read_flags(&mut self) -> Result<char> {
        let mut is_set = true;
        loop {
            self.skip_comments();
            let flags: &[char] = match (self.next()?, self.dialect) {
                (end @ (':' | ')'), _) => return Ok(end),
                ('-', dialect)
                    if is_set && (dialect == Java || !self.rest.starts_with([':', ')'])) =>
                {
                    is_set = false;
                    &[]
                }
                // Swaps greedy and lazy, which does not affect whether a name matches.
                ('U', Re2) => &[],
                ('i', Re2) => &['i', 'u'],
                ('U', Java) => &['U', 'u'],
                ('c', Java) => return Err(Unsupported("the flag (?c)")),
                (flag @ ('i' | 'm' | 's'), _) | (flag @ ('d' | 'u' | 'x'), Java) => &[flag],
                _ => return Err(Malformed("invalid flag")),
            };
            self.flags.retain(|it| !flags.contains(it));
            self.flags.extend(flags.iter().filter(|_| is_set));
        }
    }

    /// Reads a class after its `[`.
    fn class(&mut self, depth: usize) -> Result<String> {
        if depth > DEPTH_MAX {
            return Err(TooLarge);
        }
        let (start, is_negated, is_java) = (self.rest, self.eat("^"), self.dialect == Java);
        let (mut items, mut is_intersection) = (String::new(), false);
        loop {
            self.skip_comments();
            if self.rest.is_empty() {
                return Err(Malformed("unclosed character class"));
            } else if !items.is_empty() && self.eat("]") {
                break;
            } else if is_java && self.eat("[") {
                items += &self.class(depth + 1)?;
            } else if is_java && self.eat("&&") {
                self.skip_comments();
                if items.is_empty() || self.rest.starts_with([']', '&']) {
                    return Err(Unsupported("&& without an operand"));
                }
                items += "&&";
                is_intersection = true;
            } else if (is_intersection || self.has('x')) && self.eat("&") {
                return Err(Unsupported("an unescaped & in a class after && or (?x)"));
            } else {
                items += &self.class_member()?;
            }
        }
        let source = &start[..start.len() - self.rest.len()];
        self.out.has_rust_operator |= ["&&", "--", "~~", "]-"]
            .iter()
            .any(|it| source.contains(it));
        Ok(negate_if(is_negated, &items))
    }

    fn class_member(&mut self) -> Result<String> {
        let is_java = self.dialect == Java;
        if self.rest.starts_with("[:") && self.rest.contains(":]") && self.eat("[:") {
            let (is_negated, name) = (self.eat("^"), self.until(":]")?);
            if name != "word" && !POSIX.split(' ').any(|it| it.to_lowercase() == name) {
                return Err(Malformed("unknown POSIX class"));
            }
            return self.named_class(is_negated, &format!("[[:{name}:]]"));
        }
        self.out.has_rust_operator |= self.rest.starts_with('[');
        let low = if self.rest.starts_with(r"\v-") {
            self.range_end()?
        } else {
            self.item()?
        };
        let low = match low {
            Item::Character(low) => low,
            Item::Class(class) => return Ok(class),
        };
        self.skip_comments();
        if self.rest.starts_with("-]") || (is_java && self.rest.starts_with("-[")) || !self.eat("-")
        {
            return self.range(low, low);
        }
        self.skip_comments();
        match self.range_end()? {
            Item::Character(high) if low <= high => self.range(low, high),
            _ => Err(Malformed("invalid character range")),
        }
    }

    /// At either end of a range, Java's `\v` is a character instead of a class.
    fn range_end(&mut self) -> Result<Item> {
        if self.eat(r"\v") {
            Ok(Item::Character('\x0b'))
        } else {
            self.item()
        }
    }

    fn range(&mut self, low: char, high: char) -> Result<String> {
        let mut class = span(low, high);
        if self.has('i') && self.has('u') {
            let is_irregular = |it: char| !it.is_ascii() && IRREGULAR_CASE.contains(it);
            if self.dialect == Java && (is_irregular(low) || is_irregular(high)) {
                return Err(Unsupported(
                    "(?iu) with a letter of irregular case, such as İ,",
                ));
            }
            self.out.undecidable.insert(IRREGULAR_CASE);
            return fold_case(&format!("[{class}]"));
        } else if self.has('i') {
            let letters = (low..=high.min('z')).filter(char::is_ascii_alphabetic);
            class.extend(letters.flat_map(|it| [it.to_ascii_lowercase(), it.to_ascii_uppercase()]));
        }
        Ok(format!("[{class}]"))
    }

    fn named_class(&self, is_negated: bool, class: &str) -> Result<String> {
        if self.dialect == Re2 && self.has('i') {
            return Ok(negate_if(is_negated, &fold_case(class)?));
        }
        Ok(negate_if(is_negated, class))
    }

    /// Reads a character or an escape.
    fn item(&mut self) -> Result<Item> {
        if !self.eat("\\") {
            return self.next().map(Item::Character);
        }
        let letter = self.next()?;
        let mut is_negated = letter.is_ascii_uppercase();
        let class = match (letter.to_ascii_lowercase(), self.dialect) {
            (class @ ('d' | 's' | 'w'), Java) if self.has('U') => &format!(r"\{class}"),
            ('d', _) => "[0-9]",
            ('w', _) => "[[:word:]]",
            ('s', Re2) => r"[\t\n\f\r ]",
            ('s', Java) => r"[\t-\r ]",
            ('h', Java) => r"[\t\p{Zs}\u180e]",
            ('v', Java) => VERTICAL_SPACE,
            ('p', _) => {
                self.skip_comments();
                let name = if self.eat("{") {
                    is_negated ^= self.dialect == Re2 && self.eat("^");
                    self.until("}")?
                } else {
                    self.take(1, |_| true)
                };
                &self.property(name)?
            }
            _ => return self.escaped(letter).map(Item::Character),
        };
        self.named_class(is_negated, class).map(Item::Class)
    }

    fn escaped(&mut self, letter: char) -> Result<char> {
        let is_octal = |it: &char| it.is_digit(8);
        let number = |digits: &str, radix| {
            u32::from_str_radix(digits, radix)
                .ok()
                .filter(|_| !digits.starts_with('+'))
        };
        let code = match (letter, self.dialect) {
            ('a', _) => Some(7),
            ('t', _) => Some(9),
            ('n', _) => Some(10),
            ('v', _) => Some(11),
            ('f', _) => Some(12),
            ('r', _) => Some(13),
            ('e', Java) => Some(27),
            ('c', Java) => Some(u32::from(self.next()?) ^ 64),
            ('x', _) if self.eat("{") => number(self.until("}")?, 16),
            ('x', _) | ('u', Java) => {
                let length = if letter == 'x' { 2 } else { 4 };
                let digits = self.take(length, char::is_ascii_hexdigit);
                number(digits, 16).filter(|_| digits.len() == length)
            }
            ('0', Java) => {
                let length = 2 + usize::from(self.rest.starts_with(['0', '1', '2', '3']));
                number(self.take(length, is_octal), 8)
            }
            ('0'..='7', Re2) if letter == '0' || self.rest.starts_with(|it| is_octal(&it)) => {
                number(&format!("{letter}{}", self.take(2, is_octal)), 8)
            }
            ('1'..='9' | 'k', _) => return Err(Unsupported("a backreference")),
            ('G' | 'N' | 'X', Java) => return Err(Unsupported(r"the escape \G, \N or \X")),
            _ => (!letter.is_ascii_alphanumeric()).then_some(letter.into()),
        };
        self.out.has_rust_operator |= matches!(letter, '<' | '>');
        let code = code.filter(|it| *it <= char::MAX.into());
        char::from_u32(code.ok_or(Malformed("invalid escape"))?)
            .ok_or(Unsupported("a surrogate code point"))
    }

    /// Translates the name in `\p{…}`.
    fn property(&self, name: &str) -> Result<String> {
        let known = |key: &str, name: &str| {
            let class = format!(r"\p{{{key}{name}}}");
            let is_name = !name.starts_with("Is")
                && name.chars().all(|it| it.is_ascii_alphabetic() || it == '_');
            (is_name && regex_syntax::parse(&class).is_ok()).then_some(class)
        };
        let category = |name: &str| match name.as_bytes() {
            b"Lu" | b"Ll" | b"Lt" if self.dialect == Java && self.has('i') => known("gc=", "LC"),
            [b'A'..=b'Z'] | [b'A'..=b'Z', b'a'..=b'z'] | b"LC" => known("gc=", name),
            _ => None,
        };
        let binary = |name: &str| match name.to_lowercase().as_str() {
            "lower" | "lowercase" | "upper" | "uppercase" if self.has('i') => known("", "Cased"),
            name => known("", JAVA_PROPERTIES.split(' ').find(|it| *it == name)?),
        };
        let unknown = Malformed(r"unknown name in \p{…}");
        if self.dialect == Re2 {
            return match name {
                "Any" => Ok(r"\p{Any}".to_owned()),
                "C" => Ok(r"[\pC--\p{Cn}]".to_owned()),
                _ => category(name).or_else(|| known("sc=", name)).ok_or(unknown),
            };
        }
        let is_posix = POSIX.split(' ').any(|it| it == name);
        let class = if let Some((key, value)) = name.split_once('=') {
            match key.to_lowercase().as_str() {
                "gc" | "general_category" => Some(category(value).ok_or(unknown)?),
                "sc" | "script" => known("sc=", value),
                "blk" | "block" => None,
                _ => return Err(unknown),
            }
        } else if let Some(name) = name.strip_prefix("Is") {
            binary(name)
                .or_else(|| category(name))
                .or_else(|| known("sc=", name))
        } else if is_posix && self.has('U') && name != "ASCII" {
            binary(name)
        } else if matches!(name, "Lower" | "Upper") && self.has('i') {
            Some("[[:alpha:]]".to_owned())
        } else if is_posix {
            Some(format!("[[:{}:]]", name.to_lowercase()))
        } else if ["In", "java", "all", "L1", "LD", "Cs"]
            .iter()
            .any(|it| name.starts_with(it))
        {
            None
        } else {
            Some(category(name).ok_or(unknown)?)
        };
        class.ok_or(Unsupported(r"this Unicode block or property in \p{…}"))
    }
}

fn span(low: char, high: char) -> String {
    format!("{}-{}", code_point(low), code_point(high))
}

fn characters_of(class: &str) -> Result<ClassUnicode> {
    let parsed = regex_syntax::parse(class).map_err(|_| TooLarge)?;
    Ok(match parsed.into_kind() {
        HirKind::Class(Class::Unicode(characters)) => characters,
        HirKind::Literal(it) => ClassUnicode::new(
            String::from_utf8_lossy(&it.0)
                .chars()
                .map(|it| ClassUnicodeRange::new(it, it)),
        ),
        _ => ClassUnicode::empty(),
    })
}

/// Adds the other cases of each letter to a class. A flag cannot apply to only a part of a class.
fn fold_case(class: &str) -> Result<String> {
    static CASED: LazyLock<Result<ClassUnicode>> = LazyLock::new(|| characters_of(r"\p{Cased}"));
    // Folding visits each code point, so it gets only those that have a case.
    let (original, mut added) = (characters_of(class)?, CASED.clone()?);
    added.intersect(&original);
    added.case_fold_simple();
    added.difference(&original);
    let added: String = added.iter().map(|it| span(it.start(), it.end())).collect();
    Ok(format!("[{class}{added}]"))
}
