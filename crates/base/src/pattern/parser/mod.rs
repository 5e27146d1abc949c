//! Parses the structure of a pattern of RE2/J or `java.util.regex`: groups, flags, quantifiers and
//! anchors. `tests/patterns/oracle` checks the result.

mod classes;
mod properties;

use std::collections::BTreeSet;

use super::characters::code_point;
use super::syntax::Dialect::{Java, Re2};
use super::syntax::InvalidPattern::{Malformed, TooLarge, Unsupported};
use super::syntax::{
    Anchor, Dialect, Greed, Group, Isolation, LineBreaks, Node, Quantifier, Result, Summary,
};

/// The same limit as in the `regex` crate.
const DEPTH_MAX: usize = 250;
const RE2_COUNT_MAX: u32 = 1000;

pub(super) fn parse(text: &str, dialect: Dialect) -> Result<(Node, Summary)> {
    let unquoted = (dialect == Java).then(|| unquote(text));
    let mut parser = Parser {
        rest: unquoted.as_deref().unwrap_or(text),
        dialect,
        flags: BTreeSet::new(),
        out: Summary::default(),
    };
    let tree = parser.alternatives(0)?;
    if !parser.rest.is_empty() {
        return Err(Malformed("unopened group"));
    }
    Ok((tree, parser.out))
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

struct Parser<'a> {
    rest: &'a str,
    dialect: Dialect,
    flags: BTreeSet<char>,
    out: Summary,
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
            let breaks = self.line_breaks();
            self.take(usize::MAX, |it| *it != '\0' && !breaks.contains(*it));
        }
    }

    fn line_breaks(&self) -> LineBreaks {
        if self.dialect == Re2 || self.has('d') {
            "\n"
        } else {
            "\n\r\u{85}\u{2028}\u{2029}"
        }
    }

    fn alternatives(&mut self, depth: usize) -> Result<Node> {
        if depth > DEPTH_MAX {
            return Err(TooLarge);
        }
        let mut nodes = vec![self.sequence(depth)?];
        while self.eat("|") {
            nodes.push(self.sequence(depth)?);
        }
        Ok(if nodes.len() == 1 {
            nodes.remove(0)
        } else {
            Node::Alternatives(nodes)
        })
    }

    fn sequence(&mut self, depth: usize) -> Result<Node> {
        let (mut nodes, mut can_repeat) = (Vec::new(), false);
        loop {
            self.skip_comments();
            if self.rest.is_empty() || self.rest.starts_with(['|', ')']) {
                return Ok(Node::Sequence(nodes));
            }
            let is_counted = self.rest.starts_with('{');
            if let Some((min, max)) = self.counts()? {
                let atom = match nodes.pop_if(|_| can_repeat) {
                    Some(atom) => atom,
                    // Java repeats the empty string.
                    None if is_counted && self.dialect == Java => Node::Sequence(Vec::new()),
                    None => return Err(Malformed("a quantifier has nothing to repeat")),
                };
                let greed = self.greed();
                nodes.push(Node::Repeat(Quantifier { min, max, greed }, atom.into()));
                can_repeat = false;
            } else {
                let atoms = self.atoms(depth)?;
                // In RE2, a quantifier after `(?i)` applies to the atom before it.
                can_repeat = !atoms.is_empty() || self.dialect == Re2;
                nodes.extend(atoms);
            }
        }
    }

    /// Reads the minimum and maximum of a quantifier, if one follows.
    fn counts(&mut self) -> Result<Option<(u32, Option<u32>)>> {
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

    fn greed(&mut self) -> Greed {
        self.skip_comments();
        if self.eat("?") {
            Greed::Lazy
        } else if self.dialect == Java && self.eat("+") {
            Greed::Possessive
        } else {
            Greed::Greedy
        }
    }

    /// Reads one atom, except that `(?i)` has none, and that `\Q…\E` can have any number.
    fn atoms(&mut self, depth: usize) -> Result<Vec<Node>> {
        if let Some(anchor) = self.anchor()? {
            Ok(vec![Node::Anchor(anchor)])
        } else if self.eat("(") {
            self.group(depth).map(Vec::from_iter)
        } else if self.eat(r"\Q") {
            let quoted = take_quoted(&mut self.rest).chars();
            quoted
                .map(|it| self.range(it, it).map(Node::Class))
                .collect()
        } else {
            Ok(vec![Node::Class(self.character(depth)?)])
        }
    }

    fn anchor(&mut self) -> Result<Option<Anchor>> {
        let (is_java, is_multiline) = (self.dialect == Java, self.has('m'));
        if is_java && self.eat(r"\b{g}") {
            return Err(Unsupported(r"the grapheme boundary \b{g}"));
        }
        let signs = ["^", "$", r"\A", r"\z", r"\Z", r"\b", r"\B"];
        let Some(sign) = signs.into_iter().find(|it| self.eat(it)) else {
            return Ok(None);
        };
        Ok(Some(match sign {
            "^" if is_multiline => Anchor::LineStart(self.line_breaks()),
            "$" if is_multiline => Anchor::LineEnd(self.line_breaks()),
            "$" | r"\Z" if is_java => Anchor::LastLineEnd(self.line_breaks()),
            r"\Z" => return Err(Malformed("invalid escape")),
            "^" | r"\A" => Anchor::Start,
            "$" | r"\z" => Anchor::End,
            _ => {
                let (is_negated, is_unicode) = (sign == r"\B", self.has('U'));
                self.out
                    .undecidable
                    .extend((!is_unicode).then_some(r"\p{Mn}"));
                // Java also finds `\B` between the halves of a surrogate pair.
                self.out
                    .undecidable
                    .extend(is_negated.then_some(r"[^\x00-\uffff]"));
                Anchor::WordBoundary {
                    is_negated,
                    is_unicode,
                }
            }
        }))
    }

    /// Reads a group after its `(`. Returns `None` if the group only sets flags.
    fn group(&mut self, depth: usize) -> Result<Option<Node>> {
        let outer_flags = self.flags.clone();
        let Some(kind) = self.group_kind()? else {
            return Ok(None);
        };
        let inner = self.alternatives(depth + 1)?;
        if !self.eat(")") {
            return Err(Malformed("unclosed group"));
        }
        self.flags = outer_flags;
        Ok(Some(Node::Group(kind, inner.into())))
    }

    fn group_kind(&mut self) -> Result<Option<Group>> {
        self.skip_comments();
        for (sign, isolation, name) in [
            ("?>", Isolation::Atomic, "an atomic group"),
            ("?=", Isolation::Lookahead, "lookahead"),
            ("?!", Isolation::NegativeLookahead, "lookahead"),
        ] {
            if self.eat(sign) {
                return match self.dialect {
                    Java => Ok(Some(Group::Isolated(isolation))),
                    Re2 => Err(Unsupported(name)),
                };
            }
        }
        if self.eat("?<=") || self.eat("?<!") {
            return Err(Unsupported("lookbehind"));
        } else if self.eat("?<") || (self.dialect == Re2 && self.eat("?P<")) {
            self.group_name()?;
        } else if self.eat("?") {
            return Ok((self.read_flags()? == ':').then_some(Group::Plain));
        }
        self.out.group_count += 1;
        Ok(Some(Group::Capture(self.out.group_count)))
    }

    fn group_name(&mut self) -> Result<()> {
        let (name, is_re2) = (self.until(">")?, self.dialect == Re2);
        let is_valid = name.starts_with(|it: char| is_re2 || it.is_ascii_alphabetic())
            && name
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || (is_re2 && it == '_'));
        let number = self.out.group_count + 1;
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
}
