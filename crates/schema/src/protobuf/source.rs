//! Parses the text of a `.proto` file.
//!
//! `protox-parse` parses the declarations. It does not know editions, loses the spelling of option
//! values, and refuses some options, import paths and reserved names that Confluent's registry
//! accepts. This module therefore reads those statements first, and leaves the option `o = INDEX`
//! in their place. The library gets an edition as proto3, whose grammar is the same for the rest.

use prost::Message;

use super::ast::{File, ImportKind, Key, OPTION_DEPTH_MAX, Range, Reserved, Setting, Syntax};
use super::ast::{Value, Visibility};
use super::descriptor::FileProto;
use super::error::invalid;
use super::from_descriptor::{self, Extracted, Source};
use super::scalar::parse_integer;
use super::tokens::{self, Position, Token, is_in_word, is_string, is_word};
use crate::Error;
use crate::budget::Budget;

pub(super) fn parse(text: &str) -> Result<File, Error> {
    let tokens = tokens::tokenize(text)?;
    let mut cursor = Cursor(&tokens);
    let mut rewriter = Rewriter::default();
    let syntax = cursor.syntax()?;
    if let Syntax::Proto3 | Syntax::Edition(_) = syntax {
        rewriter.write(tokens[0].position, "syntax='proto3';");
    }
    rewriter.rewrite(&mut cursor)?;
    let mut parsed = protox_parse::parse("", &rewriter.text).map_err(|error| {
        let Some(before) = error.span().and_then(|it| rewriter.text.get(..it.start)) else {
            return invalid(error);
        };
        let mut position = Position::default();
        position.advance(before);
        position.error(error)
    })?;
    parsed.source_code_info = None;
    let parsed = FileProto::decode(&parsed.encode_to_vec()[..]).map_err(invalid)?;
    let file = from_descriptor::read(parsed, Source::Text(&rewriter.extracted))?;
    Ok(File {
        syntax,
        imports: rewriter.imports,
        ..file
    })
}

/// Builds the text for the library. Tokens keep their positions, for its error messages.
#[derive(Default)]
struct Rewriter {
    text: String,
    end: Position,
    imports: Vec<(ImportKind, String)>,
    extracted: Vec<Extracted>,
}

impl Rewriter {
    fn rewrite(&mut self, cursor: &mut Cursor<'_>) -> Result<(), Error> {
        // The library copies the name after `extend` into each field of the block. `blocks` holds
        // the length of that name for each open block, or 0.
        let (mut blocks, budget) = (Vec::new(), Budget::protobuf());
        let mut extendee_bytes = None;
        while !cursor.peek(0).is_empty() {
            let position = cursor.0[0].position;
            let starts_statement = self.text.is_empty() || self.text.ends_with([';', '{', '}']);
            if starts_statement && self.extract_statement(cursor, &mut blocks)? {
                continue;
            }
            if cursor.peek(0) == "[" {
                let index = self.extract(cursor.options(Cursor::option_list)?);
                self.write(position, &format!("[o={index}]"));
                continue;
            }
            // The library accepts options only after a range that has an end.
            if let ["extensions" | ",", number, "["] = [0, 1, 2].map(|ahead| cursor.peek(ahead)) {
                self.write(position, &format!("{} {number} to", cursor.take()));
                continue;
            }
            let token = cursor.take();
            match token {
                "extend" if starts_statement => extendee_bytes = Some(0),
                "{" => blocks.push(extendee_bytes.take().unwrap_or(0)),
                "}" => _ = blocks.pop(),
                "=" => budget.spend(4 * blocks.last().unwrap_or(&0))?,
                ";" => extendee_bytes = None,
                _ => extendee_bytes = extendee_bytes.map(|bytes| bytes + token.len()),
            }
            self.write(position, token);
        }
        Ok(())
    }

    /// Returns false if the library parses the next statement.
    fn extract_statement(
        &mut self,
        cursor: &mut Cursor<'_>,
        blocks: &mut Vec<usize>,
    ) -> Result<bool, Error> {
        let position = cursor.0[0].position;
        let statement = match [0, 1, 2, 3].map(|ahead| cursor.peek(ahead)) {
            ["import", ..] if blocks.is_empty() => {
                self.imports.push(cursor.import()?);
                return Ok(true);
            }
            // An enum value can have any name.
            [_, "=", ..] => return Ok(false),
            ["option", ..] => cursor.options(Cursor::option_statement)?,
            ["reserved", _, next, _] if next != "=" => Extracted::Reserved(cursor.reserved()?),
            [keyword @ ("export" | "local"), "message" | "enum", _, "{"] => {
                cursor.take();
                for _ in 0..3 {
                    self.write(cursor.0[0].position, cursor.take());
                }
                blocks.push(0);
                Extracted::Visibility(match keyword {
                    "export" => Visibility::Export,
                    _ => Visibility::Local,
                })
            }
            _ => return Ok(false),
        };
        let index = self.extract(statement);
        self.write(position, &format!("option o={index};"));
        Ok(true)
    }

    fn extract(&mut self, statement: Extracted) -> usize {
        self.extracted.push(statement);
        self.extracted.len() - 1
    }

    fn write(&mut self, position: Position, token: &str) {
        let start = self.text.len();
        let lines = position.line.saturating_sub(self.end.line);
        let column = if lines == 0 { self.end.column } else { 0 };
        self.text.extend(std::iter::repeat_n('\n', lines));
        let spaces = position.column.saturating_sub(column);
        self.text.extend(std::iter::repeat_n(' ', spaces));
        if self.text.ends_with(is_in_word) && token.starts_with(is_in_word) {
            self.text.push(' ');
        }
        self.text.push_str(token);
        self.end.advance(&self.text[start..]);
    }
}

/// The remaining tokens. The empty token at the end is never consumed.
struct Cursor<'a>(&'a [Token<'a>]);

impl<'a> Cursor<'a> {
    fn peek(&self, ahead: usize) -> &'a str {
        self.0.get(ahead).map_or("", |token| token.text)
    }

    fn take(&mut self) -> &'a str {
        let text = self.peek(0);
        if !text.is_empty() {
            self.0 = &self.0[1..];
        }
        text
    }

    fn skip(&mut self, token: &str) -> bool {
        self.peek(0) == token && !self.take().is_empty()
    }

    fn unexpected(&self, expected: &str) -> Error {
        let Token { text, position } = self.0[0];
        match text {
            "" => position.error(format_args!("expected {expected}, but reached end of file")),
            _ => position.error(format_args!("expected {expected}, but found '{text}'")),
        }
    }

    fn expect(&mut self, token: &str) -> Result<(), Error> {
        if self.skip(token) {
            return Ok(());
        }
        Err(self.unexpected(&format!("'{token}'")))
    }

    /// Reads a number or an identifier, with its sign.
    fn word(&mut self, expected: &str) -> Result<String, Error> {
        let sign = if self.skip("-") { "-" } else { "" };
        if !self
            .peek(0)
            .contains(|it: char| it.is_ascii_alphanumeric() || it == '_')
            || !is_word(self.peek(0))
        {
            return Err(self.unexpected(expected));
        }
        Ok([sign, self.take()].concat())
    }

    /// Reads adjacent string literals as one.
    fn string(&mut self) -> Result<Vec<u8>, Error> {
        if !is_string(self.peek(0)) {
            return Err(self.unexpected("a string"));
        }
        let mut content = Vec::new();
        while is_string(self.peek(0)) {
            let literal = self.take();
            content.extend(tokens::unescape(&literal[1..literal.len() - 1]));
        }
        Ok(content)
    }

    fn utf8_string(&mut self) -> Result<String, Error> {
        let position = self.0[0].position;
        String::from_utf8(self.string()?).map_err(|_| position.error("the string is not UTF-8"))
    }

    fn syntax(&mut self) -> Result<Syntax, Error> {
        if !matches!(self.peek(0), "syntax" | "edition") {
            return Ok(Syntax::Unstated);
        }
        let keyword = self.take();
        self.expect("=")?;
        let position = self.0[0].position;
        let name = self.utf8_string()?;
        self.expect(";")?;
        match (keyword, name.as_str()) {
            ("edition", _) => Ok(Syntax::Edition(name)),
            (_, "proto2") => Ok(Syntax::Proto2),
            (_, "proto3") => Ok(Syntax::Proto3),
            _ => Err(position.error(format_args!("the syntax '{name}' is not supported"))),
        }
    }

    fn import(&mut self) -> Result<(ImportKind, String), Error> {
        self.expect("import")?;
        let kind = match self.peek(0) {
            "public" => ImportKind::Public,
            "weak" => ImportKind::Weak,
            "option" => ImportKind::Option,
            _ => ImportKind::Plain,
        };
        if kind != ImportKind::Plain {
            self.take();
        }
        let path = self.utf8_string()?;
        self.expect(";")?;
        Ok((kind, path))
    }

    fn reserved(&mut self) -> Result<Vec<Reserved>, Error> {
        self.expect("reserved")?;
        let mut items = Vec::new();
        loop {
            items.push(if is_string(self.peek(0)) {
                Reserved::Name(self.utf8_string()?)
            } else if tokens::is_identifier(self.peek(0)) {
                Reserved::Name(self.take().to_owned())
            } else {
                let first = self.int32()?;
                let last = if !self.skip("to") {
                    first
                } else if self.skip("max") {
                    i32::MAX
                } else {
                    self.int32()?
                };
                Reserved::Numbers(Range { first, last })
            });
            if !self.skip(",") {
                return self.expect(";").map(|()| items);
            }
        }
    }

    fn int32(&mut self) -> Result<i32, Error> {
        let position = self.0[0].position;
        let word = self.word("an integer")?;
        let number = parse_integer(&word).and_then(|it| i32::try_from(it).ok());
        number.ok_or_else(|| position.error(format_args!("'{word}' is not a 32-bit integer")))
    }

    fn options(
        &mut self,
        read: fn(&mut Self) -> Result<Vec<Setting>, Error>,
    ) -> Result<Extracted, Error> {
        let before = self.0;
        let settings = read(self)?;
        let tokens = &before[..before.len() - self.0.len()];
        let bytes = tokens.iter().map(|it| it.text.len() + size_of::<Value>());
        let bytes = bytes.sum();
        Ok(Extracted::Options { settings, bytes })
    }

    fn option_statement(&mut self) -> Result<Vec<Setting>, Error> {
        self.expect("option")?;
        let setting = self.setting()?;
        self.expect(";")?;
        Ok(vec![setting])
    }

    fn option_list(&mut self) -> Result<Vec<Setting>, Error> {
        self.expect("[")?;
        self.list(Cursor::setting)
    }

    /// Reads comma-separated items and the closing square bracket.
    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Result<T, Error>) -> Result<Vec<T>, Error> {
        let mut items = Vec::new();
        while !self.skip("]") {
            items.push(item(self)?);
            if !self.skip(",") && self.peek(0) != "]" {
                return Err(self.unexpected("',' or ']'"));
            }
        }
        Ok(items)
    }

    fn setting(&mut self) -> Result<Setting, Error> {
        let (position, mut path) = (self.0[0].position, String::new());
        while is_word(self.peek(0)) || matches!(self.peek(0), "(" | ")") {
            self.join(&mut path)?;
        }
        let Some(name) = option_name(&path) else {
            return Err(position.error(format_args!("'{path}' is not an option name")));
        };
        self.expect("=")?;
        let value = self.value(name.len() - 1)?;
        Ok(Setting { name, value })
    }

    /// Appends the next token to a dotted name, which can have whitespace around its dots.
    fn join(&mut self, name: &mut String) -> Result<(), Error> {
        let is_letter = |it: char| it.is_ascii_alphanumeric() || it == '_';
        if name.ends_with(is_letter) && self.peek(0).starts_with(is_letter) {
            return Err(self.unexpected("the end of the option name"));
        }
        name.push_str(self.take());
        Ok(())
    }

    /// `depth` is the number of messages around the value.
    fn value(&mut self, depth: usize) -> Result<Value, Error> {
        if self.skip("[") {
            return self.list(|cursor| cursor.element(depth)).map(Value::List);
        }
        self.element(depth)
    }

    fn element(&mut self, depth: usize) -> Result<Value, Error> {
        if depth >= OPTION_DEPTH_MAX {
            let problem = "the option is too deeply nested".to_owned();
            return Err(self.0[0].position.locate(Error::Limit(problem)));
        }
        let end = match self.peek(0) {
            "{" => "}",
            "<" => ">",
            token if is_string(token) => return self.string().map(Value::Text),
            _ => return self.word("a value").map(Value::Word),
        };
        self.take();
        let mut entries = Vec::new();
        while !self.skip(end) {
            let key = self.key()?;
            if !self.skip(":") && !matches!(self.peek(0), "{" | "<" | "[") {
                return Err(self.unexpected("':'"));
            }
            entries.push((key, self.value(depth + 1)?));
            _ = self.skip(",") || self.skip(";");
        }
        Ok(Value::Message(entries))
    }

    /// Reads a field name, or an extension name or type URL in square brackets.
    fn key(&mut self) -> Result<Key, Error> {
        if !self.skip("[") {
            return self.word("a field name").map(Key::Field);
        }
        let mut name = String::new();
        while is_word(self.peek(0)) || self.peek(0) == "/" {
            self.join(&mut name)?;
        }
        if name.is_empty() || name.contains("//") {
            return Err(self.unexpected("an extension name"));
        }
        self.expect("]")?;
        Ok(Key::Extension(name))
    }
}

/// Splits a name such as `(my.rules).string.min_len`.
fn option_name(mut rest: &str) -> Option<Vec<Key>> {
    let mut keys = Vec::new();
    loop {
        if let Some(inside) = rest.strip_prefix('(') {
            let (name, after) = inside.split_once(')')?;
            let mut parts = name.strip_prefix('.').unwrap_or(name).split('.');
            parts.all(tokens::is_identifier).then_some(())?;
            keys.push(Key::Extension(name.to_owned()));
            rest = after;
        } else {
            let (name, after) = rest.split_at(rest.find('.').unwrap_or(rest.len()));
            keys.push(tokens::is_identifier(name).then(|| Key::Field(name.to_owned()))?);
            rest = after;
        }
        if rest.is_empty() {
            return Some(keys);
        }
        rest = rest.strip_prefix('.')?;
    }
}
