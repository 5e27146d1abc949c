//! The reasons why a broker rejects produce requests, for `drave cluster health`.
//!
//! Sent as a tagged field of DescribeClusterResponse, which other clients ignore. Format: one byte
//! [`FORMAT`], then one line of text per reason.

use bytes::Bytes;

/// Tag in DescribeClusterResponse; see [`super::replica_progress::TAG`].
pub const TAG: i32 = 7_285;
const FORMAT: u8 = 1;

/// Encodes the field's content.
pub fn encode(refusals: &[String]) -> Bytes {
    let mut bytes = vec![FORMAT];
    bytes.extend_from_slice(refusals.join("\n").as_bytes());
    bytes.into()
}

/// Decodes the field's content; no reasons for an unknown format.
pub fn decode(bytes: &[u8]) -> Vec<String> {
    let text = bytes
        .strip_prefix(&[FORMAT])
        .and_then(|text| str::from_utf8(text).ok());
    text.unwrap_or_default()
        .lines()
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn its_bytes_are_fixed() {
        let refusals = ["full".to_owned(), "2 down".to_owned()];
        assert_eq!(encode(&refusals)[..], *b"\x01full\n2 down");
        assert_eq!(decode(b"\x01full\n2 down"), refusals);
        assert!(decode(&encode(&[])).is_empty());
        assert!(decode(b"\x02full").is_empty() && decode(b"").is_empty());
    }
}
