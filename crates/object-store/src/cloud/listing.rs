//! Checks and corrects a page of a listing before the `object_store` library parses it.
//!
//! The library takes any page without a continuation token for the last one. It rejects a whole
//! page if one key is not a normalized path, such as `a//b`, and lists `a/` as `a`. Only other
//! programs write such keys.

use bytes::Bytes;
use object_store::path::Path;

use crate::StoreError;

/// The root element of each listing format, the tag before a key, and the tag before the token.
const FORMATS: [(&str, &str, &str); 2] = [
    ("<ListBucketResult", "<Key>", "<NextContinuationToken>"),
    ("<EnumerationResults", "<Name>", "<NextMarker>"),
];
/// The replacement for a masked key. It is outside every folder.
const MASK: &str = "-";

/// Refuses a truncated page that cannot be continued, and masks the keys that are not normalized
/// paths. Returns other responses unchanged.
pub(super) fn prepare(body: Bytes) -> Result<Bytes, StoreError> {
    let text = String::from_utf8_lossy(&body);
    let Some((_, tag, token)) = FORMATS.into_iter().find(|it| text.contains(it.0)) else {
        return Ok(body);
    };
    let is_truncated = ["true", "1"].contains(&&*content(&text, "<IsTruncated>").to_lowercase());
    if is_truncated && content(&text, token).is_empty() {
        return Err(StoreError::Invalid(
            "a listing is truncated, but has no continuation token: an S3 server must support \
             ListObjectsV2"
                .to_owned(),
        ));
    }
    let mut parts = text.split(tag);
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (key, rest) = part.split_at(part.find('<').unwrap_or(0));
        masked.extend([tag, if needs_masking(key) { MASK } else { key }, rest]);
    }
    Ok(masked.into())
}

/// The text of the first element with this start tag; empty if there is no such element.
fn content<'a>(text: &'a str, tag: &str) -> &'a str {
    let rest = text.split_once(tag).unwrap_or_default().1;
    rest.split_once("</").unwrap_or_default().0.trim()
}

fn needs_masking(key: &str) -> bool {
    let character = |reference: &str| {
        let (number, _) = reference.split_once(';')?;
        let (digits, radix) = number.strip_prefix('x').map_or((number, 10), |it| (it, 16));
        char::from_u32(u32::from_str_radix(digits, radix).ok()?)
    };
    let mut escaped = key.split("&#").skip(1).map(character);
    escaped.any(|it| it.is_none_or(|it| it.is_ascii_control()))
        || !Path::parse(key.trim()).is_ok_and(|path| path.as_ref() == key)
}
