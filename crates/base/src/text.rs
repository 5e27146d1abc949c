//! Decodes text files as editors and shells save them: UTF-8 with or without a byte order mark, or
//! UTF-16, which PowerShell writes.

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

/// Number of leading bytes that identify an encoding.
const HEAD_BYTES: usize = 3;
const READ_BYTES: usize = 64 << 10;

/// A line that is not UTF-8.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "line {line} is not UTF-8: save the file in that encoding, or convert it with `iconv -f WINDOWS-1252 -t UTF-8`"
)]
pub struct NotUtf8 {
    /// Line number, counted from 1.
    pub line: usize,
}

impl NotUtf8 {
    /// Finds the first line of `text` that is not UTF-8.
    pub fn find(text: &[u8]) -> Option<NotUtf8> {
        let valid = std::str::from_utf8(text).err()?.valid_up_to();
        let line = 1 + text[..valid].iter().filter(|byte| **byte == b'\n').count();
        Some(NotUtf8 { line })
    }
}

/// Reads a text file. The error identifies the first line that cannot be decoded.
pub fn read_file(path: &Path) -> io::Result<String> {
    String::from_utf8(to_utf8(&std::fs::read(path)?)).map_err(|error| {
        let found = NotUtf8::find(error.as_bytes());
        found.map_or_else(|| io::ErrorKind::InvalidData.into(), io::Error::other)
    })
}

/// Removes a byte order mark and converts UTF-16. Other bytes are returned unchanged.
pub fn to_utf8(bytes: &[u8]) -> Vec<u8> {
    let mut decoder = Decoder::new(Marks::AndGuess);
    let mut text = Vec::with_capacity(bytes.len());
    decoder.push(bytes, &mut text);
    decoder.finish(&mut text);
    text
}

/// How the encoding is detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marks {
    /// Uses only the byte order mark.
    Only,
    /// Also infers UTF-16 from the first character, which must be ASCII.
    AndGuess,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    /// UTF-8, or binary data.
    Bytes,
    LittleEndian,
    BigEndian,
}

/// Returns the encoding that the first bytes indicate, and the length of the byte order mark.
fn encoding_of(head: &[u8], marks: Marks) -> (Encoding, usize) {
    match head {
        [0xef, 0xbb, 0xbf, ..] => (Encoding::Bytes, 3),
        [0xff, 0xfe, ..] => (Encoding::LittleEndian, 2),
        [0xfe, 0xff, ..] => (Encoding::BigEndian, 2),
        [letter, 0, ..] if *letter > 0 && marks == Marks::AndGuess => (Encoding::LittleEndian, 0),
        [0, letter, ..] if *letter > 0 && marks == Marks::AndGuess => (Encoding::BigEndian, 0),
        _ => (Encoding::Bytes, 0),
    }
}

/// Converts text to UTF-8 incrementally.
struct Decoder {
    marks: Marks,
    encoding: Option<Encoding>,
    /// Trailing bytes that cannot be decoded without more input.
    rest: Vec<u8>,
}

impl Decoder {
    fn new(marks: Marks) -> Decoder {
        Decoder {
            marks,
            encoding: None,
            rest: Vec::new(),
        }
    }

    /// Decodes `bytes` and appends the result to `text`.
    fn push(&mut self, bytes: &[u8], text: &mut Vec<u8>) {
        if self.encoding == Some(Encoding::Bytes) {
            return text.extend_from_slice(bytes);
        }
        self.rest.extend_from_slice(bytes);
        if self.rest.len() >= HEAD_BYTES {
            self.decode(false, text);
        }
    }

    /// Appends the remaining bytes at the end of the input.
    fn finish(&mut self, text: &mut Vec<u8>) {
        self.decode(true, text);
    }

    fn decode(&mut self, is_last: bool, text: &mut Vec<u8>) {
        let mut rest = std::mem::take(&mut self.rest);
        let encoding = *self.encoding.get_or_insert_with(|| {
            let (encoding, mark) = encoding_of(&rest, self.marks);
            rest.drain(..mark);
            encoding
        });
        let unit = match encoding {
            Encoding::Bytes => return text.append(&mut rest),
            Encoding::LittleEndian => u16::from_le_bytes,
            Encoding::BigEndian => u16::from_be_bytes,
        };
        let (pairs, _) = rest.as_chunks::<2>();
        let mut units: Vec<u16> = pairs.iter().map(|pair| unit(*pair)).collect();
        // Keep a high surrogate until its low surrogate arrives.
        if !is_last
            && units
                .last()
                .is_some_and(|last| (0xd800..0xdc00).contains(last))
        {
            units.pop();
        }
        for letter in char::decode_utf16(units.iter().copied()) {
            match letter {
                Ok(letter) => text.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes()),
                // Emit invalid UTF-8, so that the caller reports the error.
                Err(_) => text.push(0xff),
            }
        }
        rest.drain(..units.len() * 2);
        if is_last && !rest.is_empty() {
            text.push(0xff);
        }
        self.rest = rest;
    }
}

/// An asynchronous reader that converts a text stream to UTF-8.
pub struct TextReader<R> {
    inner: R,
    decoder: Decoder,
    raw: Box<[u8]>,
    text: Vec<u8>,
    /// Bytes of `text` that have been read.
    read: usize,
    is_eof: bool,
}

impl<R: AsyncRead + Unpin> TextReader<R> {
    /// Wraps `inner`, whose encoding is detected as `marks` specifies.
    pub fn new(inner: R, marks: Marks) -> TextReader<R> {
        TextReader {
            inner,
            decoder: Decoder::new(marks),
            raw: vec![0; READ_BYTES].into(),
            text: Vec::new(),
            read: 0,
            is_eof: false,
        }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for TextReader<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while this.read == this.text.len() && !this.is_eof {
            this.text.clear();
            this.read = 0;
            let mut raw = ReadBuf::new(&mut this.raw);
            ready!(Pin::new(&mut this.inner).poll_read(context, &mut raw))?;
            this.is_eof = raw.filled().is_empty();
            if this.is_eof {
                this.decoder.finish(&mut this.text)
            } else {
                this.decoder.push(raw.filled(), &mut this.text)
            }
        }
        let text = &this.text[this.read..];
        let text = &text[..text.len().min(buffer.remaining())];
        buffer.put_slice(text);
        this.read += text.len();
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    const TEXT: &str = "{\"a\": \"é😀\"}\n";

    fn utf16(unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        TEXT.encode_utf16().flat_map(unit).collect()
    }

    fn decoded(bytes: &[u8], marks: Marks, piece: usize) -> Vec<u8> {
        let mut decoder = Decoder::new(marks);
        let mut text = Vec::new();
        for piece in bytes.chunks(piece) {
            decoder.push(piece, &mut text);
        }
        decoder.finish(&mut text);
        text
    }

    #[test]
    fn every_detectable_encoding_decodes_to_the_same_text() {
        let (little, big) = (utf16(u16::to_le_bytes), utf16(u16::to_be_bytes));
        let marked = [
            [b"\xef\xbb\xbf", TEXT.as_bytes()].concat(),
            [b"\xff\xfe", &little[..]].concat(),
            [b"\xfe\xff", &big[..]].concat(),
            TEXT.as_bytes().to_vec(),
        ];
        for piece in [1, 3, 1_000] {
            for bytes in &marked {
                assert_eq!(decoded(bytes, Marks::Only, piece), TEXT.as_bytes());
            }
            for bytes in [&little, &big] {
                assert_eq!(decoded(bytes, Marks::AndGuess, piece), TEXT.as_bytes());
                assert_eq!(decoded(bytes, Marks::Only, piece), *bytes);
            }
        }
        assert_eq!(decoded(b"", Marks::AndGuess, 1), b"");
        assert_eq!(decoded(b"a", Marks::AndGuess, 1), b"a");
    }

    #[test]
    fn an_incomplete_character_decodes_to_invalid_utf8() {
        for bytes in [
            &b"\xff\xfea\0\x3d\xd8"[..],
            b"\xff\xfea\0b",
            b"\xff\xfea\0\x3d\xd8b\0",
        ] {
            assert!(String::from_utf8(decoded(bytes, Marks::Only, 2)).is_err());
        }
        assert_eq!(NotUtf8::find(b"a\nb\ncaf\xe9\n"), Some(NotUtf8 { line: 3 }));
    }

    #[tokio::test]
    async fn the_reader_decodes_a_long_stream_completely() {
        let long = TEXT.repeat(20_000);
        let bytes: Vec<u8> = long.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let mut read = String::new();
        let mut reader = TextReader::new(&bytes[..], Marks::AndGuess);
        reader.read_to_string(&mut read).await.unwrap();
        assert!(read == long);
    }
}
