//! Splits a stream of JSON text into objects, without parsing them. serde_json cannot do that,
//! because it cannot resume an incomplete value.
//!
//! The caller decides what may separate two objects: it inspects the [gap](Splitter::gap), and
//! skips the part that it accepts.

use bytes::{Buf, Bytes, BytesMut};

/// Splits JSON text into objects. Each byte is scanned once.
#[derive(Default)]
pub struct Splitter {
    buffer: BytesMut,
    /// The length of the part of `buffer` that belongs to the current object.
    scanned: usize,
    /// The number of open braces.
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Splitter {
    /// Appends the next part of the stream.
    pub fn push(&mut self, chunk: &[u8]) {
        self.buffer.extend_from_slice(chunk);
    }

    /// The bytes that were neither returned nor skipped yet.
    pub fn buffered(&self) -> &[u8] {
        &self.buffer
    }

    /// The buffered bytes, unless they begin or continue an object.
    pub fn gap(&self) -> Option<&[u8]> {
        let is_gap = self.depth == 0 && !self.buffer.starts_with(b"{");
        is_gap.then_some(&self.buffer[..])
    }

    /// Removes the first bytes of the gap.
    pub fn skip(&mut self, length: usize) {
        self.buffer.advance(length);
    }

    /// Frees the space of the objects that were returned.
    pub fn shrink(&mut self) {
        self.buffer = BytesMut::from(&self.buffer[..]);
    }

    /// Frees the start of an incomplete object. [`Splitter::next_object`] returns only its rest.
    pub fn discard(&mut self) {
        self.buffer.advance(std::mem::take(&mut self.scanned));
        self.shrink();
    }

    /// Returns the next object, which may be malformed. Returns `None` if the object is not
    /// complete yet, or if a gap precedes it.
    pub fn next_object(&mut self) -> Option<Bytes> {
        if self.gap().is_some() {
            return None;
        }
        while let Some(&byte) = self.buffer.get(self.scanned) {
            self.scanned += 1;
            match (self.is_in_string, byte) {
                (true, _) if self.is_escaped => self.is_escaped = false,
                (true, b'\\') => self.is_escaped = true,
                (_, b'"') => self.is_in_string = !self.is_in_string,
                (false, b'{') => self.depth += 1,
                (false, b'}') => self.depth -= 1,
                _ => {}
            }
            if self.depth == 0 {
                let length = std::mem::take(&mut self.scanned);
                return Some(self.buffer.split_to(length).freeze());
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_is_returned_only_after_its_gap_was_skipped() {
        let mut splitter = Splitter::default();
        splitter.push(b"{},{}");
        assert_eq!(splitter.next_object().unwrap(), "{}");
        assert_eq!(splitter.next_object(), None);
        assert_eq!(splitter.gap().unwrap(), b",{}");
        splitter.skip(1);
        assert_eq!(splitter.next_object().unwrap(), "{}");
    }

    #[test]
    fn the_end_of_an_object_is_found_after_its_start_was_discarded() {
        let mut splitter = Splitter::default();
        splitter.push(br#"{"a":"\"#);
        assert_eq!(splitter.next_object(), None);
        splitter.discard();
        assert_eq!(splitter.buffered(), b"");
        splitter.push(br#""}"}{"#);
        assert_eq!(splitter.next_object().unwrap(), r#""}"}"#);
    }
}
