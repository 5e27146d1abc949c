//! Parses everything that matches one character: literals, escapes and classes.

use super::properties::POSIX;
use super::{DEPTH_MAX, Parser};
use crate::pattern::characters::{fold_case, negate_if, span};
use crate::pattern::syntax::Dialect::{Java, Re2};
use crate::pattern::syntax::InvalidPattern::{Malformed, TooLarge, Unsupported};
use crate::pattern::syntax::Result;

const VERTICAL_SPACE: &str = r"[\n-\r\x85\u2028\u2029]";
/// Letters whose other case in Java is not that of Unicode's simple case folding.
const IRREGULAR_CASE: &str = "[\u{130}\u{131}\u{3f4}\u{1e9e}\u{2126}\u{212a}\u{212b}]";

enum Item {
    Character(char),
    Class(String),
}

impl Parser<'_> {
    /// Reads an atom that matches one character, and returns its class.
    pub(super) fn character(&mut self, depth: usize) -> Result<String> {
        if self.eat("[") {
            self.class(depth)
        } else if self.eat(".") {
            Ok(if self.has('s') {
                r"[\x00-\x{10ffff}]".to_owned()
            } else {
                negate_if(true, self.line_breaks())
            })
        } else if self.dialect == Java && self.eat(r"\R") {
            self.out.undecidable.insert(r"\r\n");
            Ok(VERTICAL_SPACE.to_owned())
        } else {
            match self.item()? {
                Item::Character(it) => self.range(it, it),
                Item::Class(class) => Ok(class),
            }
        }
    }

    /// Reads a class after its `[`.
    fn class(&mut self, depth: usize) -> Result<String> {
        if depth > DEPTH_MAX {
            return Err(TooLarge);
        }
        let (start, is_negated, is_java) = (self.rest, self.eat("^"), self.dialect == Java);
        let (mut items, mut is_intersection) = (String::new(), false);
        let (mut starts_operand, mut open_operands) = (false, 0);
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
                (is_intersection, starts_operand) = (true, true);
            } else if (is_intersection || self.has('x')) && self.eat("&") {
                return Err(Unsupported("an unescaped & in a class after && or (?x)"));
            } else {
                // Java reads `[a&&[b]c&&d]` as `[a&&[b][c&&d]]`.
                if std::mem::take(&mut starts_operand) {
                    items += "[";
                    open_operands += 1;
                }
                items += &self.class_member()?;
            }
        }
        items += &"]".repeat(open_operands);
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

    pub(super) fn range(&mut self, low: char, high: char) -> Result<String> {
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
}
