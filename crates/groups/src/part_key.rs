//! The keys of a coordinator's checkpoint parts: a tag for the kind of part, followed by the id of
//! the stored object.

use bytes::Bytes;
use drave_raft::FormatError;

/// Encodes the key of a part. Tags are persisted: never reuse one.
pub(crate) fn encode(tag: u8, id: &str) -> Bytes {
    [&[tag], id.as_bytes()].concat().into()
}

/// Returns the id of a part with this tag.
pub(crate) fn decode(tag: u8, key: &[u8]) -> Result<String, FormatError> {
    let id = match key.split_first() {
        Some((found, id)) if *found == tag => id.to_vec(),
        Some((found, _)) => return Err(FormatError::Tag(*found)),
        None => {
            return Err(FormatError::Malformed(
                "a checkpoint part has an empty key".to_owned(),
            ));
        }
    };
    let malformed =
        |_| FormatError::Malformed("the id of a checkpoint part is not valid UTF-8".to_owned());
    String::from_utf8(id).map_err(malformed)
}
