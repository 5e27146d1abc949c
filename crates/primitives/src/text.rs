//! Decodes every text file that drave reads: as UTF-8, or as UTF-16 if a byte order mark says so.
//!
//! No other encoding is guessed, and no character is replaced, because the text can be a password.

use std::borrow::Cow;
use std::path::Path;
use std::{fs, io};

use encoding_rs::UTF_8;

/// Why bytes are not text. Lines are counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// A byte sequence is malformed.
    #[error("line {line} is not valid {encoding}: save the file as UTF-8")]
    Malformed {
        /// The line of the sequence.
        line: u64,
        /// The name of the encoding that the text was read in.
        encoding: &'static str,
    },
    /// The text contains NUL.
    #[error(
        "line {line} has a NUL character, as in binary data or in UTF-16 without a byte order \
         mark: save the file as UTF-8"
    )]
    Nul {
        /// The line of the character.
        line: u64,
    },
}

/// Decodes the content of a text file, without its byte order mark.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, TextError> {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    if text.contains('\0') {
        let line = first_line_with(&text, '\0');
        return Err(TextError::Nul { line });
    }
    if is_malformed {
        return Err(TextError::Malformed {
            line: first_line_with(&text, char::REPLACEMENT_CHARACTER),
            encoding: encoding.name(),
        });
    }
    Ok(text)
}

/// Reads and decodes a text file. As with [`fs::read`], the caller adds the path to an error.
pub fn read_file(path: &Path) -> io::Result<String> {
    match decode(&fs::read(path)?) {
        Ok(text) => Ok(text.into_owned()),
        Err(error) => Err(io::Error::new(io::ErrorKind::InvalidData, error)),
    }
}

fn first_line_with(text: &str, character: char) -> u64 {
    let before = text.lines().take_while(|line| !line.contains(character));
    before.count() as u64 + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "a=1\r\nb=é😀\u{fffd}\r\n";

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn a_byte_order_mark_selects_the_encoding_and_is_removed() {
        let marked = format!("\u{feff}{TEXT}");
        for bytes in [
            TEXT.as_bytes(),
            marked.as_bytes(),
            &utf16(&marked, u16::to_le_bytes),
            &utf16(&marked, u16::to_be_bytes),
        ] {
            assert_eq!(decode(bytes).unwrap(), TEXT);
        }
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn malformed_input_is_refused_with_its_line() {
        for (bytes, line, encoding) in [
            (&b"a\r\n\r\npassword=p\xe4ss\r\n"[..], 3, "UTF-8"),
            (b"\xef\xbb\xbf\xe4", 1, "UTF-8"),
            (b"\xff\xfea\0\n\0b", 2, "UTF-16LE"),
            (b"\xfe\xff\xd8\x3d\0a", 1, "UTF-16BE"),
        ] {
            assert_eq!(decode(bytes), Err(TextError::Malformed { line, encoding }));
        }
    }

    #[test]
    fn utf16_without_a_mark_and_binary_data_are_refused() {
        for bytes in [
            utf16(TEXT, u16::to_le_bytes),
            utf16(TEXT, u16::to_be_bytes),
            b"\xfe\xed\xfe\xed\0\0\0\x02".to_vec(),
        ] {
            assert_eq!(decode(&bytes), Err(TextError::Nul { line: 1 }));
        }
    }
}
