//! The reports of a stream that its client has not read yet.
//!
//! Most clients send their whole body before they read. The reports are nearly equal lines, so
//! they wait in compressed blocks.

use std::collections::VecDeque;
use std::io::Read;

use bytes::Bytes;
use flate2::Compression;
use flate2::bufread::{DeflateDecoder, DeflateEncoder};

const BLOCK_BYTES: usize = 32 << 10;

/// A queue of lines.
#[derive(Default)]
pub(super) struct UnsentReports {
    oldest: Bytes,
    compressed: VecDeque<Box<[u8]>>,
    compressed_bytes: usize,
    newest: Vec<u8>,
}

fn read_all(mut from: impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    from.read_to_end(&mut bytes)
        .expect("the block is in memory");
    bytes
}

impl UnsentReports {
    pub(super) fn bytes(&self) -> usize {
        self.oldest.len() + self.compressed_bytes + self.newest.len()
    }

    pub(super) fn push(&mut self, json: &[u8]) {
        self.newest.extend_from_slice(json);
        self.newest.extend_from_slice(b"\r\n");
        if self.newest.len() >= BLOCK_BYTES {
            let block = read_all(DeflateEncoder::new(&self.newest[..], Compression::fast()));
            self.newest.clear();
            self.compressed_bytes += block.len();
            self.compressed.push_back(block.into());
        }
    }

    pub(super) fn pop(&mut self) -> Option<Bytes> {
        if self.oldest.is_empty() {
            self.oldest = Bytes::from(match self.compressed.pop_front() {
                Some(block) => {
                    self.compressed_bytes -= block.len();
                    read_all(DeflateDecoder::new(&block[..]))
                }
                None => std::mem::take(&mut self.newest),
            });
        }
        let end = self.oldest.iter().position(|it| *it == b'\n')?;
        Some(self.oldest.split_to(end + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_keep_their_order_in_a_tenth_of_their_size() {
        let line = |it: u32| {
            let cluster = r#""cluster_id":"MkU3OEVBNTcwNTJENDM2Qk","topic_name":"orders""#;
            format!(r#"{{"error_code":200,{cluster},"partition_id":0,"offset":{it}}}"#)
        };
        let (mut reports, mut read) = (UnsentReports::default(), Vec::new());
        for number in 0..20_000 {
            reports.push(line(number).as_bytes());
            if number % 100 == 0 {
                read.extend(reports.pop());
            }
        }
        assert!(
            reports.bytes() < 2_000 * line(0).len(),
            "{}",
            reports.bytes()
        );
        read.extend(std::iter::from_fn(|| reports.pop()));
        assert!(read.into_iter().eq((0..20_000).map(|it| line(it) + "\r\n")));
        assert_eq!(reports.bytes(), 0);
    }
}
