//! Decoding and encoding.

use proptest::prelude::*;
use serde_json::json;

use super::{assert_limited, parse, record, schema, union};
use crate::Notation::{Plain, Standard};
use crate::avro::Avro;
use crate::{Error, Notation, Strictness};

const ORDER: &str = r#"{"type":"record","name":"Order","namespace":"shop","fields":[
    {"name":"id","type":"long"},
    {"name":"note","type":["null","string"],"default":null},
    {"name":"items","type":{"type":"array","items":{"type":"record","name":"Item","fields":[
        {"name":"name","type":"string"},{"name":"price","type":"double","default":1.5}]}}},
    {"name":"gift","type":["null","Item"],"default":null},
    {"name":"state","type":{"type":"enum","name":"State","symbols":["NEW","PAID"]},"default":"PAID"},
    {"name":"tags","type":{"type":"map","values":"int"},"default":{"eu":-7}}]}"#;
const ORDER_JSON: &str = r#"{"id":5,"note":"a","items":[{"name":"tea","price":1.5}],"gift":{"name":"bow","price":2.0},"state":"PAID","tags":{"eu":-7}}"#;
const ORDER_BYTES: &[u8] = b"\x0a\x02\x02a\x02\x06tea\0\0\0\0\0\0\xf8\x3f\0\
    \x02\x06bow\0\0\0\0\0\0\0\x40\x02\x02\x04eu\x0d\0";
const PRICE: &str = r#"{"type":"bytes","logicalType":"decimal","precision":38,"scale":2}"#;

fn decode(text: &str, bytes: &[u8]) -> Result<String, Error> {
    schema(text).decode(bytes, Plain)
}

fn encode_in(notation: Option<Notation>, text: &str, json: &str) -> Result<Vec<u8>, Error> {
    Ok(schema(text).encode(json, None, notation)?.payload)
}

fn encode(text: &str, json: &str) -> Vec<u8> {
    encode_in(None, text, json).unwrap()
}

fn refusal(text: &str, json: &str) -> String {
    encode_in(None, text, json).unwrap_err().to_string()
}

#[test]
fn record_fields_are_shown_in_schema_order() {
    assert_eq!(decode(ORDER, ORDER_BYTES).unwrap(), ORDER_JSON);
    let problem = |bytes: &[u8]| decode(ORDER, bytes).unwrap_err().to_string();
    let truncated = problem(&ORDER_BYTES[..12]);
    assert_eq!(truncated, "/items[0]/price: the data is truncated");
    assert!(problem(&[ORDER_BYTES, &[0]].concat()).starts_with("the value ends after"));
    // A block with a negative count also has a size.
    let numbers = r#"{"type":"array","items":"int"}"#;
    assert_eq!(decode(numbers, &[3, 4, 2, 4, 2, 6, 0]).unwrap(), "[1,2,3]");
}

#[test]
fn plain_json_and_avro_json_encode_to_the_same_bytes() {
    for json in [
        ORDER_JSON,
        r#"{"gift":{"price":2,"name":"bow"},"items":[{"name":"tea"}],"note":"a","id":5}"#,
        r#"{"id":5,"note":{"string":"a"},"items":[{"name":"tea"}],"gift":{"shop.Item":{"name":"bow","price":2}}}"#,
        r#"{"id":5,"note":"a","items":[{"name":"tea"}],"gift":{"Item":{"name":"bow","price":2}}}"#,
    ] {
        assert_eq!(encode(ORDER, json), ORDER_BYTES, "{json}");
    }
}

#[test]
fn encoding_errors_name_the_field() {
    let missing = refusal(ORDER, "{}");
    assert_eq!(missing, "/id: the field is missing and has no default");
    for (field, expected) in [
        (r#""id":1.5"#, "/id: expected long, found 1.5"),
        (r#""nte":1"#, "/nte: shop.Order has no such field"),
        (
            r#""note":1"#,
            "/note: expected one of [null, string], found 1",
        ),
        (
            r#""items":[{"name":"a"},7]"#,
            "/items[1]: expected shop.Item, found 7",
        ),
        (
            r#""gift":{"name":1}"#,
            "/gift/name: expected string, found 1",
        ),
        (
            r#""gift":{"shop.Item":{"name":1}}"#,
            "/gift/name: expected string, found 1",
        ),
        (
            r#""state":"X""#,
            r#"/state: "X" is not a symbol of shop.State"#,
        ),
        (
            r#""tags":{"a":2147483648}"#,
            "/tags/a: expected int, found 2147483648",
        ),
    ] {
        let json = format!(r#"{{"id":1,"items":[],{field}}}"#);
        assert_eq!(refusal(ORDER, &json), expected);
    }
    assert_eq!(
        refusal(&record("R", &[("n", r#""int","default":"x""#)]), "{}"),
        r#"/n: the schema's default is unusable: expected int, found "x""#
    );
}

#[test]
fn an_unwrapped_union_value_selects_the_best_matching_branch() {
    let text =
        r#"["float","double","bytes","int","long","string",{"type":"map","values":"string"}]"#;
    for (json, branch) in [
        ("1", 3),
        ("4000000000", 4),
        ("1.0", 1),
        (r#""NaN""#, 5),
        (r#"{"base64":"/w=="}"#, 2),
        (r#"{"float":1}"#, 0),
        (r#"{"float":"a"}"#, 6),
    ] {
        assert_eq!(encode(text, json)[0], branch * 2, "{json}");
    }
    let default = record("R", &[("f", r#"["float","int"],"default":0"#)]);
    assert_eq!(encode(&default, "{}"), [0; 5]);
}

#[test]
fn strings_for_bytes_fields_are_utf8_in_plain_json_and_latin1_in_avro_json() {
    let fields = [
        ("b", r#""bytes","default":"ÿ""#),
        ("u", r#"["null","int"]"#),
    ];
    let text = record("R", &fields);
    assert_eq!(encode(&text, r#"{"b":"ÿ","u":1}"#), b"\x04\xc3\xbf\x02\x02");
    let both = r#"{"b":"ÿ","u":{"int":1}}"#;
    assert!(refusal(&text, both).contains("--notation"));
    let standard = encode_in(Some(Standard), &text, both);
    assert_eq!(standard.unwrap(), b"\x02\xff\x02\x02");
    assert_eq!(encode(&text, r#"{"u":1}"#), b"\x02\xff\x02\x02");
    let fixed = r#"{"type":"fixed","name":"F","size":2}"#;
    assert_eq!(encode(fixed, r#""ÿ""#), b"\xc3\xbf");
    assert_eq!(encode(fixed, r#""ÿa""#), b"\xffa");
    assert_eq!(refusal(fixed, r#""a""#), "expected 2 bytes, found 1");
}

#[test]
fn a_decimal_string_is_never_guessed_from_other_fields() {
    let text = &record("R", &[("d", PRICE), ("u", r#"["null","int"]"#)]);
    let line = |decimal: &str, union: &str| format!(r#"{{"d":"{decimal}","u":{union}}}"#);
    let (bytes, wrapped) = (b"\x04\x04\xe2\x02\x02", r#"{"int":1}"#);
    let both = line("12.50", wrapped);
    assert_eq!(
        refusal(text, &both),
        "/d: plain JSON and Avro's JSON encoding read \"12.50\" differently; \
         pass --notation plain or --notation standard"
    );
    assert_eq!(encode_in(Some(Plain), text, &both).unwrap(), bytes);
    for mistyped in [
        "12,5", "£12.50", "n/a", "", r"12.50\r", r"\t12.50", r"1\u0000", "½",
    ] {
        assert!(refusal(text, &line(mistyped, wrapped)).contains("--notation standard"));
    }
    // Only one notation reads each of these.
    for (json, other) in [
        (line("12.50", "1"), Standard),
        (line(r"\u0004â", wrapped), Plain),
    ] {
        assert_eq!(encode(text, &json), bytes);
        assert!(encode_in(Some(other), text, &json).is_err());
    }
}

#[test]
fn a_union_value_is_wrapped_if_it_could_be_read_as_another_branch() {
    let event = |name| record(name, &[("id", r#""int""#)]);
    let map = r#"{"type":"map","values":"int"}"#;
    let text = &format!(
        r#"["null","int","long","string","bytes",{map},{},{}]"#,
        event("A"),
        event("B")
    );
    for (standard, plain) in [
        ("null", None),
        (r#"{"int":5}"#, Some("5")),
        (r#"{"long":5}"#, None),
        (r#"{"long":4000000000}"#, Some("4000000000")),
        (r#"{"bytes":"a"}"#, None),
        (r#"{"bytes":"ÿ"}"#, Some(r#"{"base64":"/w=="}"#)),
        (r#"{"map":{"id":7}}"#, None),
        (r#"{"map":{"int":7}}"#, None),
        (r#"{"map":{"other":7}}"#, Some(r#"{"other":7}"#)),
        (r#"{"A":{"id":7}}"#, None),
        (r#"{"B":{"id":7}}"#, None),
    ] {
        let bytes = encode_in(Some(Standard), text, standard).unwrap();
        assert_eq!(schema(text).decode(&bytes, Standard).unwrap(), standard);
        let plain = plain.unwrap_or(standard);
        assert_eq!(decode(text, &bytes).unwrap(), plain);
        assert_eq!(encode(text, plain), bytes);
    }
    let tie = r#"the value fits both A and B; name one, as in {"A":…}"#;
    assert_eq!(refusal(text, r#"{"id":7}"#), tie);
    let maps = format!(r#"{{"type":"map","values":{map}}}"#);
    let outer = union([record("R", &[("f", text)]), maps]);
    assert_eq!(refusal(&outer, r#"{"f":{"id":7}}"#), format!("/f: {tie}"));
}

#[test]
fn top_level_bytes_have_no_length_prefix() {
    for text in [r#""bytes""#, r#"{"type":"bytes"}"#] {
        for (bytes, json) in [(&b"tea"[..], r#""tea""#), (b"\xff", r#"{"base64":"/w=="}"#)] {
            assert_eq!(decode(text, bytes).unwrap(), json);
            assert_eq!(encode(text, json), bytes);
        }
    }
    assert_eq!(decode(PRICE, &[2, 0x31]).unwrap(), "5.61");
    assert_eq!(encode(PRICE, "5.61"), [2, 0x31]);
}

#[test]
fn decimals_use_the_schema_scale_and_are_never_rounded() {
    assert_eq!(decode(PRICE, &[0x04, 0xd2]).unwrap(), "12.34");
    assert_eq!(decode(PRICE, &[0xff]).unwrap(), "-0.01");
    for json in ["12.34", "12.3400", "1234e-2", r#""\u0004Ò""#] {
        assert_eq!(encode(PRICE, json), [0x04, 0xd2], "{json}");
    }
    assert_eq!(encode(PRICE, "-1.28"), [0x80]);
    assert_eq!(encode(PRICE, "1.28"), [0, 0x80]);
    assert_eq!(encode(PRICE, "-0.0"), [0]);
    for json in ["0.001", "1e36", "1e999999999", r#""12,5""#] {
        assert!(refusal(PRICE, json).contains("decimal"), "{json}");
    }
    let fixed = r#"{"type":"fixed","name":"F","size":3,"logicalType":"decimal","precision":6}"#;
    assert_eq!(encode(fixed, "-2"), [0xff, 0xff, 0xfe]);
    assert_eq!(decode(fixed, &[0, 0, 7]).unwrap(), "7");
}

#[test]
fn wide_decimals_are_numbers_up_to_the_limit() {
    let wide = r#"{"type":"bytes","logicalType":"decimal","precision":2000,"scale":1000}"#;
    let widest = format!("-0.{}", "9".repeat(1_000));
    assert_eq!(decode(wide, &encode(wide, &widest)).unwrap(), widest);
    for bytes in [&[0x7f; 416][..], &[0x7f; 100_000], &[]] {
        let json = decode(wide, bytes).unwrap();
        assert!(json.contains("base64") && encode(wide, &json) == bytes);
    }
}

#[test]
fn floats_keep_their_shortest_form_and_special_values() {
    for json in ["0.1", "-0.0", r#""NaN""#, r#""inf""#, r#""-inf""#] {
        for text in [r#""float""#, r#""double""#] {
            assert_eq!(decode(text, &encode(text, json)).unwrap(), json);
        }
    }
    assert_eq!(refusal(r#""float""#, "1e39"), "expected float, found 1e39");
}

#[test]
fn references_are_resolved_and_size_and_depth_are_limited() {
    let item = record("shop.Item", &[("n", r#""int""#)]);
    let cart = record("shop.Cart", &[("item", r#""shop.Item""#)]);
    let cart = parse(&cart, &[&item], Strictness::Stored).unwrap();
    assert_eq!(cart.decode(&[6], Plain).unwrap(), r#"{"item":{"n":3}}"#);

    // 2^62 zero-length items, and infinitely nested lists.
    let nothings = r#"{"type":"array","items":"null"}"#;
    let many = [&[0xfe][..], &[0xff; 7], &[0x7e]].concat();
    assert_limited(decode(nothings, &many));
    let list = &record("L", &[("next", r#"["null","L"]"#)]);
    let three = r#"{"next":{"next":{"next":null}}}"#;
    assert_eq!(decode(list, &[2, 2, 0]).unwrap(), three);
    assert_limited(decode(list, &[2; 1_000]));
}

#[test]
fn encoding_is_limited_in_depth_size_and_work() {
    let endless = record("R", &[("r", r#""R","default":{}"#)]);
    assert_limited(encode_in(None, &endless, "{}"));
    let huge =
        r#"{"type":"fixed","name":"F","size":2000000000,"logicalType":"decimal","precision":1}"#;
    assert_limited(encode_in(None, huge, "1"));

    // Both records fit at every level, except at the last.
    let field = "f".repeat(5_000);
    let twins = union(["A", "B"].map(|name| record(name, &[(&field, r#"["A","B"]"#)])));
    let json = format!(
        "{}1{}",
        format!(r#"{{"{field}":"#).repeat(30),
        "}".repeat(30)
    );
    assert_limited(encode_in(None, &twins, &json));
}

#[test]
fn a_stored_schema_may_have_nonstandard_names_and_invalid_defaults() {
    let text = r#"{"type":"record","name":"注文","namespace":"db-1.läden","fields":[
        {"name":"größe","type":{"type":"enum","name":"Größe","symbols":["groß"]}},
        {"name":"default","type":"db-1.läden.Größe","default":7}]}"#;
    let json = parse(text, &[], Strictness::Stored)
        .unwrap()
        .decode(&[0, 0], Plain);
    assert_eq!(json.unwrap(), r#"{"größe":"groß","default":"groß"}"#);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]
    #[test]
    fn encoded_records_are_decoded(
        id: i64,
        note: Option<String>,
        names in prop::collection::vec(".{0,5}", 0..5),
    ) {
        let items: Vec<_> = names.iter().map(|name| json!({"name": name, "price": 0.5})).collect();
        let order = json!({
            "id": id, "note": note, "items": items, "gift": null, "state": "NEW", "tags": {},
        });
        let decoded = decode(ORDER, &encode(ORDER, &order.to_string())).unwrap();
        prop_assert_eq!(serde_json::from_str::<serde_json::Value>(&decoded).unwrap(), order);
    }

    #[test]
    fn decimals_of_38_digits_are_exact(text in r"-?[1-9][0-9]{0,35}\.[0-9]{2}") {
        prop_assert_eq!(decode(PRICE, &encode(PRICE, &text)).unwrap(), text);
    }

    #[test]
    fn arbitrary_bytes_are_decoded_or_rejected(bytes: Vec<u8>) {
        drop(Avro::parse(ORDER, &[], Strictness::New).unwrap().decode(&bytes, Plain));
    }
}

#[test]
fn a_sender_without_a_notation_cannot_give_a_decimal_as_legible_text() {
    let price = schema(PRICE);
    for text in [
        "123.45", "7", "-1", "1e3", "12,5", " 12\n", "£5", "MDk=", "n/a", "",
    ] {
        let error = price.encode_unambiguous(&format!("{text:?}")).unwrap_err();
        assert!(error.to_string().contains("send a JSON number"), "{error}");
    }
    for json in ["10.73", r#""\u00041""#, r#"{"base64":"BDE="}"#] {
        assert_eq!(price.encode_unambiguous(json).unwrap(), b"\x041");
    }
    let fixed = r#"{"type":"fixed","name":"F","size":2,"logicalType":"decimal","precision":4}"#;
    let optional = schema(&format!(r#"["null",{fixed}]"#));
    assert!(optional.encode_unambiguous(r#"{"F":"12"}"#).is_err());
    // The specification defines a default as bytes.
    let defaulted = schema(&record("R", &[("d", &format!(r#"{PRICE},"default":"0""#))]));
    assert_eq!(defaulted.encode_unambiguous("{}").unwrap(), b"\x020");
}
