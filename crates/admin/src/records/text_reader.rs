//! Decodes a stream as [`drave_primitives::text`] decodes a file.
//!
//! `encoding_rs_io` does not fit: it blocks, and it replaces malformed input without an error.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use drave_primitives::text::TextError;
use encoding_rs::{Decoder, DecoderResult, UTF_8};
use tokio::io::{AsyncBufRead, AsyncRead, ReadBuf};

/// Reads a stream as UTF-8. Returns all text before a malformed sequence, and then an error.
///
/// The buffer of each read must hold the longest character, which has 4 bytes.
pub(super) struct TextReader<R> {
    input: R,
    decoder: Decoder,
    /// The line of the next character.
    line: u64,
    state: State,
}

#[derive(Clone, Copy)]
enum State {
    Decoding,
    Ended,
    Malformed,
}

impl<R> TextReader<R> {
    pub(super) fn new(input: R) -> TextReader<R> {
        TextReader {
            input,
            decoder: UTF_8.new_decoder(),
            line: 1,
            state: State::Decoding,
        }
    }

    fn error(&self) -> io::Error {
        let error = TextError::Malformed {
            line: self.line,
            encoding: self.decoder.encoding().name(),
        };
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

impl<R: AsyncBufRead + Unpin> AsyncRead for TextReader<R> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            match this.state {
                State::Decoding => {}
                State::Ended => return Poll::Ready(Ok(())),
                State::Malformed => return Poll::Ready(Err(this.error())),
            }
            let bytes = ready!(Pin::new(&mut this.input).poll_fill_buf(context))?;
            let is_last = bytes.is_empty();
            let text = buffer.initialize_unfilled();
            let (result, read, written) = this
                .decoder
                .decode_to_utf8_without_replacement(bytes, text, is_last);
            Pin::new(&mut this.input).consume(read);
            this.state = match result {
                DecoderResult::Malformed(..) => State::Malformed,
                DecoderResult::InputEmpty if is_last => State::Ended,
                DecoderResult::InputEmpty | DecoderResult::OutputFull => State::Decoding,
            };
            if written > 0 {
                this.line += line_breaks(&text[..written]);
                buffer.advance(written);
                return Poll::Ready(Ok(()));
            }
        }
    }
}

/// The number of LF characters in UTF-8 text.
pub(super) fn line_breaks(text: &[u8]) -> u64 {
    text.iter().filter(|byte| **byte == b'\n').count() as u64
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, BufReader};

    use super::*;

    /// Decodes bytes that arrive in chunks. Returns the text, and the error that followed it.
    async fn read(bytes: &[u8], chunk_bytes: usize) -> (String, Option<String>) {
        let mut reader = TextReader::new(BufReader::with_capacity(chunk_bytes, bytes));
        let mut text = Vec::new();
        let mut buffer = [0; 16];
        let error = loop {
            match reader.read(&mut buffer).await {
                Ok(0) => break None,
                Ok(length) => text.extend_from_slice(&buffer[..length]),
                Err(error) => break Some(error.to_string()),
            }
        };
        (String::from_utf8(text).unwrap(), error)
    }

    #[tokio::test]
    async fn the_text_is_the_same_for_every_encoding_and_chunk_size() {
        let text = "{\"a\": \"é😀\"}\r\n".repeat(10);
        let marked = format!("\u{feff}{text}");
        for bytes in [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ] {
            for chunk_bytes in [1, 3, 1_000] {
                assert_eq!(read(&bytes, chunk_bytes).await, (text.clone(), None));
            }
        }
    }

    #[tokio::test]
    async fn malformed_input_fails_with_its_line_after_the_text_before_it() {
        for (bytes, expected) in [
            (&b"a\nb\xe9\nc\n"[..], "line 2 is not valid UTF-8"),
            (b"a\nb\xc3", "line 2 is not valid UTF-8"),
            (b"\xff\xfea\0\n\0b\0c", "line 2 is not valid UTF-16LE"),
        ] {
            for chunk_bytes in [1, 1_000] {
                let (text, error) = read(bytes, chunk_bytes).await;
                assert_eq!(text, "a\nb");
                assert!(error.unwrap().starts_with(expected), "{bytes:?}");
            }
        }
    }
}
