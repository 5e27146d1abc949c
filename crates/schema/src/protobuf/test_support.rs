//! Shortcuts for the tests of this module.

use super::Protobuf;
pub(super) use crate::test_support::{assert_limited, import, summarize};
use crate::{Error, Strictness};

pub(super) fn try_parse(
    text: &str,
    imports: &[(&str, &str)],
    strictness: Strictness,
) -> Result<Protobuf, Error> {
    let imports: Vec<_> = imports.iter().map(|it| import(it.0, it.1)).collect();
    Protobuf::parse(text, &imports, strictness)
}

#[track_caller]
pub(super) fn parse_with(text: &str, imports: &[(&str, &str)]) -> Protobuf {
    try_parse(text, imports, Strictness::New).unwrap()
}

#[track_caller]
pub(super) fn parse(text: &str) -> Protobuf {
    parse_with(text, &[])
}

/// Parses declarations after a proto3 header.
#[track_caller]
pub(super) fn proto3(declarations: &str) -> Protobuf {
    parse(&format!("syntax = 'proto3'; {declarations}"))
}

pub(super) fn serialized(schema: &Protobuf) -> String {
    schema.formatted("serialized").unwrap()
}

/// A length-delimited field.
pub(super) fn field(number: u32, bytes: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    prost::encoding::bytes::encode(number, &bytes.to_vec(), &mut encoded);
    encoded
}
