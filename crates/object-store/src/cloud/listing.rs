//! Prevents objects that other programs wrote from causing a listing to fail.
//!
//! The `object_store` library rejects a whole page if one key is not a normalized path, such as
//! `a//b`. It also lists `a/` as `a`. drave writes no such keys.

use bytes::Bytes;
use object_store::path::Path;

/// The root element of each listing format, and the tag before a key.
const FORMATS: [(&str, &str); 2] = [
    ("<ListBucketResult", "<Key>"),
    ("<EnumerationResults", "<Name>"),
];
/// The replacement for a masked key. It is outside every folder.
const MASK: &str = "-";

/// Masks the keys of a listing that are not normalized paths. Returns other responses unchanged.
pub(super) fn mask_odd_keys(body: Bytes) -> Bytes {
    let text = String::from_utf8_lossy(&body);
    let Some((_, tag)) = FORMATS.into_iter().find(|(root, _)| text.contains(root)) else {
        return body;
    };
    let mut parts = text.split(tag);
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (key, rest) = part.split_at(part.find('<').unwrap_or(0));
        masked.extend([tag, if needs_masking(key) { MASK } else { key }, rest]);
    }
    masked.into()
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
