//! Encoding, which validates, and decoding.

use proptest::prelude::*;
use serde_json::json;

use super::{in_2020, parse, refusal};
use crate::Notation::Plain;
use crate::decimal::Decimal;

#[test]
fn each_keyword_is_enforced_and_violations_report_the_path_and_reason() {
    let tagged = |tag, size| json!({"properties": {"kind": {"const": tag}, "size": size}});
    let shapes = [
        tagged("dot", json!(false)),
        tagged("box", json!({"minimum": 1})),
    ];
    #[rustfmt::skip]
    let cases = [
        (json!({"type": "integer"}), "7.0", "7.5", "/: expected integer, found number"),
        (json!({"enum": [{"a": 1, "b": 2}]}), r#"{"b":2.0,"a":1}"#, "{}", "/: expected one of"),
        (json!({"multipleOf": 0.01}), "19.99", "19.999", "/: expected a multiple of 0.01"),
        (json!({"maximum": 1e19}), "1e19", "10000000000000000001", "/: the value violates maximum"),
        (json!({"maxLength": 1}), r#""😀""#, r#""ab""#, "/: the value violates maxLength 1"),
        (json!({"pattern": "^\\d[\\w-.]$"}), r#""1-""#, r#""٣-""#, "/: the string does not match"),
        (json!({"pattern": "^.\\B[+--]|[]"}), r#""é,""#, r#""\r,""#, "/: the string does not match"),
        (json!({"pattern": "^.{1,2000}$"}), r#""a""#, r#""""#, "/: the string does not match"),
        (json!({"items": {"required": ["id"]}}), "[]", "[1,{}]", "/1: the required property"),
        (json!({"uniqueItems": true}), "[1,true]", "[1,1.0]", "/: item 1 repeats"),
        (json!({"contains": {"const": 1}, "maxContains": 1}), "[1,2]", "[1,1]", "/: 2 items match"),
        (json!({"propertyNames": {"maxLength": 1}}), r#"{"a":1}"#, r#"{"ab":1}"#, "/: the name"),
        (json!({"dependentRequired": {"a": ["b"]}}), "{}", r#"{"a":1}"#, "/: the required"),
        (json!({"not": {"type": "null"}}), "1", "null", "/: the value matches the schema in"),
        (json!({"if": {"minimum": 5}, "then": {"const": 9}}), "4", "5", "/: expected one of [9]"),
        (json!({"oneOf": [{"minimum": 1}, {"maximum": 2}]}), "3", "2", "/: the value matches more"),
        (json!({"anyOf": [{"type": "null"}, false]}), "null", "1", "/: the value matches none"),
        (json!({"oneOf": shapes}), r#"{"kind":"box"}"#, r#"{"kind":"box","size":0}"#, "/size: the"),
        (
            json!({"patternProperties": {"^x": {}}, "additionalProperties": false}),
            r#"{"x1":1}"#, r#"{"y/":1}"#, "/y~1: the schema allows no value here",
        ),
        (
            json!({"anyOf": shapes, "unevaluatedProperties": false}),
            r#"{"kind":"dot"}"#, r#"{"kind":"dot","hue":1}"#, "/hue: the schema allows no value",
        ),
        (
            json!({"allOf": [{"prefixItems": [{}]}], "unevaluatedItems": {"type": "null"}}),
            "[1,null]", "[1,2]", "/1: expected null",
        ),
    ];
    for (schema, valid, invalid, expected) in cases {
        let parsed = parse(&in_2020(schema.clone()));
        assert_eq!(refusal(&parsed, valid), None, "{schema}");
        let error = refusal(&parsed, invalid).unwrap_or_default();
        assert!(error.starts_with(expected), "{schema}: {error}");
    }
}

#[test]
fn encoding_writes_the_validated_value_with_all_digits() {
    let schema = parse(&json!({"properties": {"n": {"type": "number"}}}));
    let encoded = schema.encode(
        r#"{"z": 1, "n": "text", "n": 0.30000000000000000001}"#,
        None,
        None,
    );
    assert_eq!(
        encoded.map(|it| it.payload),
        Ok(br#"{"z":1,"n":0.30000000000000000001}"#.to_vec())
    );
}

#[test]
fn validation_fails_if_a_pattern_is_unsupported() {
    for schema in [
        json!({"pattern": "(?=a)"}),
        json!({"not": {"pattern": "(?=a)"}}),
    ] {
        let error = refusal(&parse(&schema), r#""a""#).unwrap_or_default();
        assert!(error.contains("cannot be checked: look-around"), "{error}");
    }
}

#[test]
fn decoding_returns_any_json_unchanged() {
    let schema = parse(&json!({"type": "string"}));
    assert_eq!(
        schema.decode(b"[1.50, 2]", Plain).as_deref(),
        Ok("[1.50, 2]")
    );
    for payload in [&b""[..], b"{", b"1 2", b"\"\xff\""] {
        assert!(schema.decode(payload, Plain).is_err());
    }
}

proptest! {
    #[test]
    fn decimal_comparison_and_divisibility_match_integer_arithmetic(a in -300..300i64, b in 1..300i64, m in 0..4u32, n in 0..4u32) {
        let x = Decimal::parse(&format!("{a}e{}", i64::from(m) - 3));
        let y = Decimal::parse(&format!("{b}.0e{}", i64::from(n) - 3));
        let (a, b) = (a * 10i64.pow(m), b * 10i64.pow(n));
        prop_assert_eq!(x.cmp(&y), a.cmp(&b));
        prop_assert_eq!(x.is_multiple_of(&y), Ok(a % b == 0));
        prop_assert_eq!(x.is_integer(), a % 1000 == 0);
        prop_assert_eq!(Decimal::parse(&x.to_string()), x);
    }
}
