//! Tests of schema parsing, and of the canonical, normalized and resolved texts.

use proptest::prelude::*;

use super::{assert_limited, chain, parse, record, schema, union};
use crate::Strictness::{New, Stored};

fn refusal(text: &str) -> String {
    parse(text, &[], New).err().expect(text).to_string()
}

#[test]
fn the_canonical_text_keeps_every_attribute_in_a_fixed_order() {
    let text = r#"{"aliases":["shop.Sale","old.Sale"],"z":1,"doc":"a\u001f\/é\\uface","a":{"y":[],"x":null},
        "name":"shop.Order","type":"record","fields":[
        {"pii":true,"aliases":["key"],"order":"IGNORE","default":0,"type":{"type":"long"},"name":"id"},
        {"name":"at","order":"ascending","type":{"logicalType":"date","type":"int"}},
        {"name":"state","type":{"default":"A","symbols":["A"],"name":"S","namespace":"","type":"enum"}},
        {"name":"next","type":["null","shop.Order"]}]}"#;
    let canonical = concat!(
        r#"{"type":"record","name":"Order","namespace":"shop","doc":"a\u001F/é\\uface","fields":["#,
        r#"{"name":"id","type":"long","default":0,"order":"ignore","aliases":["key"],"pii":true},"#,
        r#"{"name":"at","type":{"type":"int","logicalType":"date"}},{"name":"state","type":"#,
        r#"{"type":"enum","name":"S","namespace":"","symbols":["A"],"default":"A"}},"#,
        r#"{"name":"next","type":["null","Order"]}],"#,
        r#""z":1,"a":{"y":[],"x":null},"aliases":["Sale","old.Sale"]}"#
    );
    assert_eq!(schema(text).canonical(), canonical);
    assert_eq!(schema(canonical).canonical(), canonical);
    assert_eq!(schema(text).record_names(), ["shop.Order"]);
    assert!(schema(r#""int""#).record_names().is_empty());
}

#[test]
fn normalization_sorts_properties_and_aliases() {
    let text =
        r#"{"type":"fixed","name":"F","size":1,"b":{"d":1,"c":2},"a":[2,1],"aliases":["Y","X"]}"#;
    assert_eq!(
        schema(text).normalized(),
        r#"{"type":"fixed","name":"F","size":1,"a":[2,1],"b":{"c":2,"d":1},"aliases":["X","Y"]}"#
    );
}

#[test]
fn numbers_are_exact_and_printed_as_in_java() {
    let text =
        r#"{"type":"int","n":[1.50,1e7,0.00099,-0,5e-324,1e999,123456789012345678901234567890]}"#;
    assert_eq!(
        schema(text).canonical(),
        r#"{"type":"int","n":[1.5,1.0E7,9.9E-4,0,4.9E-324,"Infinity",123456789012345678901234567890]}"#
    );
}

#[test]
fn comments_a_byte_order_mark_and_crlf_are_accepted() {
    let text =
        "\u{feff}// 1 \"\r\n{/* é 2 */\"type\":\"int\",\r\n\"url\":\"//a/*\\\"\",\"n\":3} // end";
    let canonical = r#"{"type":"int","url":"//a/*\"","n":3}"#;
    assert_eq!(schema(text).canonical(), canonical);
    assert!(parse(r#""int""#, &[text], New).is_ok());
    assert!(refusal("/* a\nb */ [\"int\",]").ends_with("line 2 column 13, near \"]\""));
    for malformed in ["\"int\" /*", "# a\n\"int\"", r#"{"type":"int","n":01}"#, ""] {
        assert!(refusal(malformed).starts_with("invalid JSON"));
    }
}

#[test]
fn referenced_types_are_inlined_only_in_the_resolved_format() {
    let id = r#"{"type":"fixed","name":"Id","size":4}"#;
    let item = record("shop.Item", &[("id", id)]);
    let cart = record("shop.Cart", &[("a", r#""Item""#), ("b", r#""shop.Id""#)]);
    // The same definition can arrive through two references.
    let parsed = parse(&cart, &[&item, &item], New).unwrap();
    let named = record("shop.Cart", &[("a", r#""Item""#), ("b", r#""Id""#)]);
    let named = named.replace("shop.Cart", r#"Cart","namespace":"shop"#);
    assert_eq!(parsed.canonical(), named);
    let resolved = named.replace(r#""Item""#, &record("Item", &[("id", id)]));
    assert_eq!(parsed.formatted("resolved").unwrap(), resolved);
    assert_eq!(parsed.formatted("serialized"), None);

    let conflict = parse(&cart, &[&item, &item.replace('4', "5")], New);
    assert_eq!(
        conflict.err().unwrap().to_string(),
        r#"the reference "import1": /id: the type "shop.Id" is already defined"#
    );
    assert!(refusal(&cart).contains(r#""shop.Item" is not defined"#));
}

#[test]
fn errors_name_the_field() {
    let line = record("Line", &[("tags", r#"{"type":"map"}"#)]);
    let lines = format!(r#"{{"type":"array","items":{line}}}"#);
    assert_eq!(
        refusal(&record("Order", &[("lines", &lines)])),
        r#"/lines[]/tags: a map needs the attribute "values""#
    );
}

#[test]
fn stored_schemas_may_break_rules_that_do_not_affect_the_encoding() {
    for text in [
        &record("db-1.Row", &[]),
        &record("Row", &[("first name", r#""int""#)]),
        &record("Row", &[("a", r#""int","order":"up""#)]),
        &record("Row", &[("a", r#""int","aliases":"b""#)]),
        &record("Row", &[("a", r#""float","default":"none""#)]),
        &record("Row", &[("a", &record("b.Inner", &[("up", r#""Row""#)]))]),
        r#"{"type":"enum","name":"E","symbols":["a-b"]}"#,
        r#"{"type":"enum","name":"E","symbols":["A"],"default":"B"}"#,
        r#"{"type":{"type":"int"}}"#,
        r#"["int",{"type":"int","logicalType":"date"}]"#,
    ] {
        refusal(text);
        let canonical = parse(text, &[], Stored).unwrap().canonical();
        let again = parse(&canonical, &[], Stored).unwrap();
        assert_eq!(again.canonical(), canonical);
        assert!(parse(r#""int""#, &[text], New).is_ok(), "{text}");
    }
    schema(&record("Größe", &[("a", r#""int","default":"none""#)]));
    for text in [
        &record("Row", &[("a", r#""int""#), ("a", r#""int""#)]),
        r#"{"type":"fixed","name":"F","size":-1}"#,
        r#"[["int"]]"#,
        r#""Missing""#,
    ] {
        assert!(parse(text, &[], Stored).is_err(), "{text}");
    }
}

#[test]
fn deep_schemas_do_not_overflow_the_stack() {
    assert!(parse(&"[".repeat(100_000), &[], Stored).is_err());
    let open = r#"{"type":"array","items":"#.repeat(126);
    let deepest = format!(r#"{open}"int"{}"#, "}".repeat(126));
    assert_eq!(schema(&deepest).canonical(), deepest);

    let chain = chain(5_000, r#""int""#);
    assert_limited(parse(&chain, &[], New));
    let resolved = parse(r#""R0""#, &[&chain], New).unwrap();
    assert!(resolved.formatted("resolved").unwrap().contains("R5000"));
}

#[test]
fn a_long_namespace_inherited_by_many_types_exceeds_the_size_limit() {
    let types = union((0..1_000).map(|at| record(&format!("R{at}"), &[])));
    let text = record(&format!("{}.R", "n".repeat(100_000)), &[("f", &types)]);
    assert_limited(parse(&text, &[], Stored));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]
    #[test]
    fn malformed_json_is_refused_without_a_panic(text in r#"[\[\]"\\/*é0-2.e,\n -]{0,16}"#) {
        let result = crate::avro::Avro::parse(&text, &[], Stored);
        prop_assert!(result.is_err() || text.contains('['));
    }
}
