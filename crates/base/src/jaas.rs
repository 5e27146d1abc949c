//! The value of `sasl.jaas.config`: `CLASS FLAG NAME=VALUE…;`, once for each login module.
//!
//! Kafka reads it with Java's `StreamTokenizer`, and this module follows the same rules. A value is
//! a bare word or is enclosed in single or double quotes, with C-style escapes. Outside quotes, `/`
//! starts a comment. Any token can be part of a password, so errors and `Debug` output contain
//! none.

use std::collections::BTreeMap;
use std::fmt;
use std::iter::Peekable;
use std::str::Chars;

const CONTROL_FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];

/// One entry of a JAAS configuration.
#[derive(Clone, PartialEq, Eq)]
pub struct LoginModule {
    /// For example `org.apache.kafka.common.security.plain.PlainLoginModule`.
    pub class: String,
    /// The module's options. If an option is repeated, the last value wins.
    pub options: BTreeMap<String, String>,
}

impl fmt::Debug for LoginModule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LoginModule({})", self.class)
    }
}

/// Why a JAAS configuration cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// The entry does not start with a class name.
    #[error("the login module is missing: the format is `CLASS required NAME=\"VALUE\" …;`")]
    LoginModule,
    /// The control flag after the class name is missing or unknown.
    #[error("the login module must be followed by required, requisite, sufficient or optional")]
    ControlFlag,
    /// An option is not of the form `NAME=VALUE`.
    #[error(
        "option {position} is not NAME=\"VALUE\": quote each value, and escape a quote inside it \
         as \\\" (in a properties file as \\\\\")"
    )]
    Option {
        /// Position of the option in its login module, counted from 1.
        position: usize,
    },
    /// A quoted value has no closing quote.
    #[error("a quote is not closed")]
    Quote,
    /// The entry does not end with a semicolon.
    #[error(
        "the final semicolon is missing: check that each continued line ends with a backslash, \
         and that values with a slash are quoted"
    )]
    Semicolon,
}

enum Token {
    Word(String),
    Quoted(String),
    Symbol(char),
}

impl Token {
    fn into_text(self) -> Option<String> {
        match self {
            Token::Word(text) | Token::Quoted(text) => Some(text),
            Token::Symbol(_) => None,
        }
    }
}

/// Returns at least one login module.
///
/// Two things that Kafka 4.4 refuses are accepted, because they are unambiguous: a bare value that
/// is not a Java identifier, such as `1234`, and a missing final semicolon after a quoted value.
/// A quote that is still open at the end of a line is refused, while Kafka closes it there.
pub fn parse(text: &str) -> Result<Vec<LoginModule>, ParseError> {
    let mut tokens = tokenize(text)?;
    if matches!(tokens.last(), Some(Token::Quoted(_))) {
        tokens.push(Token::Symbol(';'));
    }
    let mut tokens = tokens.into_iter().peekable();
    let mut modules = vec![login_module(&mut tokens)?];
    while tokens.peek().is_some() {
        modules.push(login_module(&mut tokens)?);
    }
    Ok(modules)
}

/// Quotes an option's value so that both Kafka and [`parse`] read it back unchanged.
pub fn quote(value: &str) -> String {
    let escaped = value.replace('\\', "\\\\").replace('"', "\\\"");
    format!("\"{}\"", escaped.replace('\n', "\\n").replace('\r', "\\r"))
}

/// The path in the option `keyTab`, which Java also accepts as a `file:` URL.
pub fn keytab_path(option: &str) -> &str {
    let prefixes = ["file://", "file:", "FILE:"];
    let path = prefixes.iter().find_map(|it| option.strip_prefix(it));
    path.unwrap_or(option)
}

fn login_module(tokens: &mut impl Iterator<Item = Token>) -> Result<LoginModule, ParseError> {
    let class = tokens.next().and_then(Token::into_text);
    let class = class.ok_or(ParseError::LoginModule)?;
    let flag = tokens.next().and_then(Token::into_text);
    if !flag.is_some_and(|flag| CONTROL_FLAGS.contains(&&*flag.to_lowercase())) {
        return Err(ParseError::ControlFlag);
    }
    let mut options = BTreeMap::new();
    let mut position = 0;
    loop {
        position += 1;
        let name = match tokens.next().ok_or(ParseError::Semicolon)? {
            Token::Symbol(';') => return Ok(LoginModule { class, options }),
            name => name.into_text(),
        };
        match (
            name,
            tokens.next(),
            tokens.next().and_then(Token::into_text),
        ) {
            (Some(name), Some(Token::Symbol('=')), Some(value)) => options.insert(name, value),
            _ => return Err(ParseError::Option { position }),
        };
    }
}

fn tokenize(text: &str) -> Result<Vec<Token>, ParseError> {
    let mut tokens = Vec::new();
    let mut letters = text.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '\0'..=' ' => {}
            '/' => skip_comment(&mut letters),
            '"' | '\'' => {
                let text = quoted(&mut letters, letter).ok_or(ParseError::Quote)?;
                tokens.push(Token::Quoted(text));
            }
            _ if is_in_word(letter) => {
                let rest = std::iter::from_fn(|| letters.next_if(|next| is_in_word(*next)));
                tokens.push(Token::Word([letter].into_iter().chain(rest).collect()));
            }
            _ => tokens.push(Token::Symbol(letter)),
        }
    }
    Ok(tokens)
}

fn is_in_word(letter: char) -> bool {
    !matches!(letter, '\0'..=' ' | '/' | '"' | '\'' | ';' | '=' | '\u{81}'..='\u{9f}')
}

/// Skips a comment after its slash: up to `*/` after `/*`, and otherwise the rest of the line.
fn skip_comment(letters: &mut Peekable<Chars<'_>>) {
    if letters.next_if_eq(&'*').is_none() {
        letters.find(|letter| matches!(letter, '\n' | '\r'));
        return;
    }
    while let Some(letter) = letters.next() {
        if letter == '*' && letters.next_if_eq(&'/').is_some() {
            return;
        }
    }
}

/// Reads up to the closing quote, which must be on the same line.
fn quoted(letters: &mut Peekable<Chars<'_>>, quote: char) -> Option<String> {
    let mut text = String::new();
    loop {
        match letters.next()? {
            '\n' | '\r' => return None,
            '\\' => text.push(escaped(letters)?),
            letter if letter == quote => return Some(text),
            letter => text.push(letter),
        }
    }
}

/// Decodes the escape sequence after a backslash.
fn escaped(letters: &mut Peekable<Chars<'_>>) -> Option<char> {
    Some(match letters.next()? {
        'a' => '\x07',
        'b' => '\x08',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        // An octal escape goes up to \377.
        first @ '0'..='7' => {
            let more = std::iter::from_fn(|| letters.next_if(|next| next.is_digit(8)));
            let more = more.take(if first <= '3' { 2 } else { 1 });
            let digits = [first].into_iter().chain(more);
            char::from(digits.fold(0, |code, digit| code * 8 + (digit as u8 - b'0')))
        }
        other => other,
    })
}

#[cfg(test)]
mod tests {
    use drave_corpus::{self as corpus, fuzz};
    use proptest::prelude::*;

    use super::*;

    fn password(options: &str) -> Result<String, ParseError> {
        let modules = parse(&format!("a.B required {options}"))?;
        Ok(modules[0].options["password"].clone())
    }

    #[test]
    fn option_values_are_parsed_as_in_kafka() {
        for (options, expected) in [
            (r#"password="a b;c=d/e'f";"#, "a b;c=d/e'f"),
            (r#"password = 'a"b' ;"#, "a\"b"),
            ("password=12-pä$s*\\n;", "12-pä$s*\\n"),
            (r#"password="";"#, ""),
            (r#"password="\"\\\t\q\101\477\0";"#, "\"\\\tqA'7\0"),
            (r#"password="old" "password"="new";"#, "new"),
            (r#"user="password='x'" password="y";"#, "y"),
            ("/* password=a */ password=b // password=c\n;", "b"),
            (r#"password="no semicolon""#, "no semicolon"),
        ] {
            assert_eq!(password(options).as_deref(), Ok(expected), "{options}");
        }
    }

    #[test]
    fn every_login_module_is_returned() {
        let modules = parse("a.B REQUIRED x=secret;\nc.D optional;").unwrap();
        assert_eq!(
            format!("{modules:?}"),
            "[LoginModule(a.B), LoginModule(c.D)]"
        );
    }

    #[test]
    fn a_malformed_configuration_is_refused() {
        for (text, expected) in [
            ("", ParseError::LoginModule),
            ("a.B required;;", ParseError::LoginModule),
            ("a.B password=x;", ParseError::ControlFlag),
            ("a.B required", ParseError::Semicolon),
            ("a.B required password=ab/cd;", ParseError::Semicolon),
            (r#"a.B required password="ab"cd";"#, ParseError::Quote),
            ("a.B required x=a b;", ParseError::Option { position: 2 }),
            ("a.B required x=;", ParseError::Option { position: 1 }),
        ] {
            assert_eq!(parse(text), Err(expected), "{text}");
        }
    }

    #[test]
    fn mutated_input_causes_no_panic() {
        let good = [br#"a.B required /* c */ x="\377\"" y='z'; // d"#.to_vec()];
        fuzz("JAAS", &good, 5_000, |bytes| {
            drop(parse(&String::from_utf8_lossy(bytes)));
        });
    }

    proptest! {
        #![proptest_config(corpus::config(200))]

        #[test]
        fn a_quoted_value_round_trips(value in r#"[ \\\n\r"'/;n1ä]{0,8}"#) {
            prop_assert_eq!(password(&format!("password={};", quote(&value))), Ok(value));
        }
    }
}
