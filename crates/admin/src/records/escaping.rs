//! Keeps the control characters of records from reaching a terminal.

use std::borrow::Cow;

/// Whether control characters are escaped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Escaping {
    /// Output to a file or pipe, which gets the bytes unchanged.
    Off,
    /// Output to a terminal, which would interpret control characters.
    On,
}

impl Escaping {
    /// Appends bytes, escaped if necessary.
    pub(super) fn push(self, output: &mut Vec<u8>, bytes: &[u8]) {
        match self {
            Escaping::Off => output.extend_from_slice(bytes),
            Escaping::On => output.extend_from_slice(&escape_controls(bytes)),
        }
    }
}

/// Escapes control characters and invalid UTF-8, as in `\x1b`.
fn escape_controls(bytes: &[u8]) -> Cow<'_, [u8]> {
    let is_printable = |letter: char| !letter.is_control() || matches!(letter, '\t' | '\n');
    match std::str::from_utf8(bytes) {
        Ok(text) if text.chars().all(is_printable) => bytes.into(),
        _ => bytes.escape_ascii().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_for_a_terminal() {
        assert_eq!(
            &*escape_controls("žluť\tok".as_bytes()),
            "žluť\tok".as_bytes()
        );
        assert_eq!(&*escape_controls(b"\x1b[2J"), br"\x1b[2J");
        assert_eq!(&*escape_controls(&[0xff, b'a']), br"\xffa");
    }
}
