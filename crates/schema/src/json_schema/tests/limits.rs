//! Large, deep and exponential inputs. Test threads have the 2 MiB of stack that the crate needs.

use serde_json::{Map, Value, json};

use super::{assert_limited, in_2020, parse, parse_with, problems, refusal};
use crate::Notation::Plain;
use crate::limits::{INCOMPATIBILITIES_MAX, JSON_BYTES_MAX};
use crate::{Schema, SchemaType, Strictness};

/// Definitions that each refer to the next.
fn chain(length: usize, link: impl Fn(Value) -> Value, last: Value) -> Value {
    let to = |index: usize| json!({"$ref": format!("#/$defs/{index}")});
    let mut definitions: Map<_, _> = (0..length)
        .map(|it| (it.to_string(), link(to(it + 1))))
        .collect();
    definitions.insert(length.to_string(), last);
    json!({"$ref": "#/$defs/0", "$defs": definitions})
}

#[test]
fn deep_nesting_is_refused() {
    let text = format!("{}true{}", r#"{"not":"#.repeat(50_000), "}".repeat(50_000));
    assert!(Schema::parse(SchemaType::Json, &text, &[], Strictness::Stored).is_err());
    assert!(refusal(&parse(&json!(true)), &"[".repeat(50_000)).is_some());
}

#[test]
fn a_change_at_the_end_of_a_long_chain_of_refs_is_found() {
    let links: [fn(Value) -> Value; 4] = [
        |next| next,
        |next| json!({"properties": {"next": next}}),
        |next| json!({"allOf": [next, next]}),
        |next| json!({"items": {"oneOf": [{"type": "null"}, next]}, "type": "array"}),
    ];
    for link in links {
        let ending_in = |name| chain(800, link, json!({"type": name}));
        assert_eq!(
            problems(&ending_in("integer"), &ending_in("number")),
            [""; 0]
        );
        let found = problems(&ending_in("number"), &ending_in("integer"));
        assert!(found.len() == 1 && found[0].len() < 1_000, "{found:?}");
    }
}

#[test]
fn deeply_nested_validation_does_not_overflow_the_stack() {
    let pattern = format!("{}a{}", "(".repeat(19), ")*".repeat(19));
    let links: [fn(Value) -> Value; 3] = [
        |next| next,
        |next| json!({"anyOf": [next]}),
        |next| json!({"dependencies": {"a": next}}),
    ];
    let nested = format!(r#"{{"a":{}{}}}"#, "[".repeat(125), "]".repeat(125));
    for (link, nodes) in links.into_iter().zip([1, 3, 3]) {
        let last = json!({"pattern": pattern, "not": {"const": {}}});
        let deepest = parse(&chain(690 / nodes, link, last.clone()));
        assert_eq!(refusal(&deepest, r#""a""#), None);
        assert_eq!(refusal(&deepest, &nested), None);
        let too_deep = parse(&chain(800, link, last)).encode(&nested, None, None);
        assert_limited(too_deep);
    }
    let list =
        parse(&json!({"anyOf": [{"type": "null"}, {"additionalProperties": {"$ref": "#"}}]}));
    let record = format!("{}null{}", r#"{"a":"#.repeat(127), "}".repeat(127));
    assert_eq!(refusal(&list, &record), None);
}

#[test]
fn a_schema_that_requires_exponential_work_fails_with_a_limit_error() {
    let link = |next| json!({"oneOf": [{"allOf": [next], "minLength": 1}, {"allOf": [next], "maxLength": 9}]});
    let schema = parse(&chain(50, link, json!({"type": "string"})));
    assert_limited(schema.incompatibilities(&schema));
    assert_limited(schema.encode("1", None, None));
}

#[test]
fn independent_unions_are_compared_without_exponential_work() {
    let either =
        |it| json!({"anyOf": [{"required": [format!("a{it}")]}, {"required": [format!("b{it}")]}]});
    let unions = |count| json!({"allOf": (0..count).map(either).collect::<Vec<_>>()});
    assert_eq!(problems(&unions(60), &unions(59)), [""; 0]);
    assert!(!problems(&unions(59), &unions(60)).is_empty());
}

#[test]
fn long_unions_are_compared_within_the_budget() {
    let event = |tag| json!({"type": "object", "properties": {"tag": {"const": tag}}});
    let events = |from| json!({"oneOf": (from..2_000).map(event).collect::<Vec<_>>()});
    assert_eq!(problems(&events(1), &events(0)), [""; 0]);
    assert!(!problems(&events(0), &events(1)).is_empty());
}

#[test]
fn many_conditionals_are_compared_within_the_budget() {
    let rule = |tag| json!({"if": {"properties": {"tag": {"const": tag}}}, "then": false});
    let rules = |from| json!({"allOf": (from..700).map(rule).collect::<Vec<_>>()});
    assert_eq!(problems(&rules(0), &rules(1)), [""; 0]);
}

#[test]
fn a_recursive_tagged_union_is_validated_within_the_budget() {
    let node = |tag| json!({"properties": {"of": {"$ref": "#"}, "tag": {"const": tag}}});
    let schema = parse(&in_2020(json!({"oneOf": [node(1), node(2), node(3)]})));
    let record = format!(
        r#"{}{{"tag":1}}{}"#,
        r#"{"of":"#.repeat(60),
        r#","tag":3}"#.repeat(60)
    );
    assert_eq!(refusal(&schema, &record), None);
}

#[test]
fn the_list_of_incompatibilities_is_limited() {
    let fields = |name| {
        let fields: Map<_, _> = (0..500)
            .map(|it| (it.to_string(), json!({"type": name})))
            .collect();
        json!({"properties": fields})
    };
    assert_eq!(
        problems(&fields("null"), &fields("string")).len(),
        INCOMPATIBILITIES_MAX
    );
}

#[test]
fn a_long_base_uri_is_not_copied_for_every_subschema() {
    let ids = vec![json!({"$id": "x"}); 10_000];
    let schema = json!({"$id": "a/".repeat(100_000), "allOf": ids});
    assert_limited(parse_with(&schema, &[], Strictness::New));
}

#[test]
fn patterns_that_are_expensive_to_compile_are_refused() {
    let schema = parse(&json!({"pattern": format!("(?i){}", r"[\s\S]".repeat(2_000))}));
    assert_limited(schema.encode(r#""a""#, None, None));
    assert_eq!(
        refusal(&parse(&json!({"pattern": "(?i)^[a-f]+$"})), r#""Ab""#),
        None
    );
}

#[test]
fn oversized_records_are_refused() {
    let (schema, record) = (parse(&json!(true)), "1".repeat(JSON_BYTES_MAX + 1));
    assert_limited(schema.encode(&record, None, None));
    assert_limited(schema.decode(record.as_bytes(), Plain));
}

#[test]
fn a_pattern_can_bound_the_length_of_a_wide_class() {
    for (class, bound) in [
        (r"[\p{L} '-]", 50),
        (r"[\p{L}\p{Z}\p{N}_.:/=+\-@]", 128),
        (r"\S", 2_048),
        (".", 100_000),
    ] {
        let schema = parse(&json!({"pattern": format!("^{class}{{1,{bound}}}$")}));
        let refusal = |length| refusal(&schema, &json!("é".repeat(length)).to_string());
        assert_eq!([1, bound].map(refusal), [None, None]);
        for length in [0, bound + 1] {
            assert!(refusal(length).unwrap().contains("does not match"));
        }
    }
}

#[test]
fn the_size_of_a_pattern_and_the_work_of_a_match_are_limited() {
    let huge = parse(&json!({"pattern": "(a{4000}){4000000000}"}));
    assert!(refusal(&huge, r#""a""#).unwrap().contains("too large"));
    let quadratic = parse(&json!({"pattern": "a{1,20000}b"}));
    assert_limited(quadratic.encode(&json!("a".repeat(20_000)).to_string(), None, None));
}
