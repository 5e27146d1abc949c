//! The value of `--key-separator`. A shell passes `'\t'` as two characters.

use std::sync::LazyLock;

use regex::{Captures, Regex};

/// Replaces `\t`, `\n`, `\r`, `\0`, `\\`, `\xHH` up to 7F, and `\uHHHH`. Any other backslash is literal.
pub(super) fn unescape(text: &str) -> String {
    #[expect(clippy::unwrap_used, reason = "the pattern is a valid constant")]
    static ESCAPE: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"\\(?:[tnr0\\]|x[0-7][[:xdigit:]]|u[[:xdigit:]]{4})").unwrap()
    });
    let separator = ESCAPE.replace_all(text, |found: &Captures<'_>| match &found[0] {
        r"\t" => "\t".to_owned(),
        r"\n" => "\n".to_owned(),
        r"\r" => "\r".to_owned(),
        r"\0" => "\0".to_owned(),
        r"\\" => r"\".to_owned(),
        escape => (u32::from_str_radix(&escape[2..], 16).ok())
            .and_then(char::from_u32)
            .map_or_else(|| escape.to_owned(), String::from),
    });
    separator.into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_escapes_are_replaced() {
        assert_eq!(unescape(r"\t\0\x1f\u00e9\\t"), "\t\0\x1fé\\t");
        for literal in [":", r"\", r"\|", r"\xff", r"\ud800"] {
            assert_eq!(unescape(literal), literal);
        }
    }
}
