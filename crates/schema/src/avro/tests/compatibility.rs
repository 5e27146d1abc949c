//! Tests of compatibility results, their explanations, and the work limit.

use super::{assert_limited, chain, parse, record, schema, summarize, union};
use crate::Strictness;
use crate::limits::INCOMPATIBILITIES_MAX;

const INT: &str = r#""int""#;
const LONG: &str = r#""long""#;

/// The error type and path of each incompatibility.
fn problems(reader: &str, writer: &str) -> Vec<String> {
    let [reader, writer] = [reader, writer].map(|it| parse(it, &[], Strictness::Stored).unwrap());
    summarize(reader.incompatibilities(&writer))
}

#[track_caller]
fn assert_reads(reader: &str, writer: &str) {
    assert_eq!(problems(reader, writer), [""; 0]);
}

#[test]
fn numeric_types_can_be_promoted_and_string_and_bytes_are_interchangeable() {
    let numbers = [INT, LONG, r#""float""#, r#""double""#];
    for (read, reader) in numbers.iter().enumerate() {
        for (written, writer) in numbers.iter().enumerate() {
            assert_eq!(problems(reader, writer).is_empty(), read >= written);
        }
    }
    assert_reads(r#""bytes""#, r#""string""#);
    assert_reads(r#""string""#, r#""bytes""#);
    assert_reads(r#"{"type":"int","logicalType":"date"}"#, INT);
}

#[test]
fn every_problem_is_listed_with_its_field_path() {
    let order = |number: &str, size: u8, extra: &[(&str, &str)]| {
        let line = record("Line", &[&[("count", number)], extra].concat());
        let lines = format!(r#"{{"type":"array","items":["null",{line}]}}"#);
        let totals = format!(r#"{{"type":"map","values":{number}}}"#);
        let hash = format!(r#"{{"type":"fixed","name":"Hash","size":{size}}}"#);
        let fields = [("lines", &*lines), ("totals", &totals), ("hash", &hash)];
        record("Order", &fields)
    };
    let extra = [("tax", INT), ("note", r#""string","default":"""#)];
    let (reader, writer) = (order(INT, 4, &extra), order(LONG, 8, &[]));
    let expected = [
        "MISSING_UNION_BRANCH /lines[]",
        "TYPE_MISMATCH /lines[]/count",
        "READER_FIELD_MISSING_DEFAULT_VALUE /lines[]/tax",
        "TYPE_MISMATCH /totals{}",
        "FIXED_SIZE_MISMATCH /hash",
    ];
    assert_eq!(problems(&reader, &writer), expected);
    let found = schema(&reader).incompatibilities(&schema(&writer));
    assert_eq!(
        found.unwrap()[1].to_string(),
        "/lines[]/count: the reader's int cannot read the writer's long"
    );
}

#[test]
fn the_readers_aliases_rename_types_and_fields() {
    let old = record("a.Old", &[("x", INT)]);
    let new = record("b.New", &[("y", r#""int","aliases":["x","y"]"#)]);
    assert_eq!(problems(&new, &old), ["NAME_MISMATCH /"]);
    let aliased = new.replacen('{', r#"{"aliases":["a.Old"],"#, 1);
    assert_reads(&aliased, &old);
    assert_reads(&format!("[{aliased}]"), &old);
    assert_eq!(problems(&old, &aliased).len(), 2);
    assert_reads(&old.replace("a.Old", "c.Old"), &old);
    let both = record("b.New", &[("x", INT), ("y", INT)]);
    assert_eq!(problems(&new, &both), ["AMBIGUOUS_FIELD_ALIAS /y"]);
}

#[test]
fn an_enum_default_replaces_unknown_symbols_but_not_a_missing_field() {
    let writer = r#"{"type":"enum","name":"E","symbols":["A","B"]}"#;
    let without = r#"{"type":"enum","name":"E","symbols":["A"]}"#;
    let with = r#"{"type":"enum","name":"E","symbols":["A"],"default":"A"}"#;
    assert_eq!(problems(without, writer), ["MISSING_ENUM_SYMBOLS /"]);
    assert_reads(with, writer);
    let added = problems(&record("R", &[("e", with)]), &record("R", &[]));
    assert_eq!(added, ["READER_FIELD_MISSING_DEFAULT_VALUE /e"]);
}

#[test]
fn a_default_of_the_wrong_type_does_not_replace_a_missing_field() {
    for (field, is_valid) in [
        (r#""int","default":"none""#, false),
        (r#""string","default":null"#, false),
        (r#"["null","int"],"default":"null""#, false),
        (r#""R","default":{}"#, false),
        (r#"["null","int"],"default":1"#, true),
        (r#""float","default":"NaN""#, true),
    ] {
        let reader = record("R", &[("f", field)]);
        let found = problems(&reader, &record("R", &[]));
        assert_eq!(found.is_empty(), is_valid, "{field}");
        assert_reads(&reader, &reader);
    }
}

#[test]
fn each_writer_union_branch_must_match_a_reader_branch() {
    assert_reads(r#"["null","long"]"#, INT);
    assert_reads(LONG, r#"["int","long"]"#);
    assert_eq!(problems(INT, r#"["int","null"]"#), ["TYPE_MISMATCH /"]);
    let reader = union([record("a.R", &[("f", INT)]), record("b.R", &[("f", LONG)])]);
    assert_reads(&reader, &record("a.R", &[("f", LONG)]));
}

/// Java accepts this change. While it tries to read B as A, it concludes that Link is readable, and
/// it keeps that conclusion after the attempt fails.
#[test]
fn a_branch_that_is_removed_inside_a_cycle_is_detected() {
    let holder = |name, link: &str| record(name, &[("link", link)]);
    let link = |to: &str| record("Link", &[("to", to)]);
    let reader = |to| union([holder("A", &link(to)), holder("B", r#""Link""#)]);
    let writer = holder("B", &link(r#"["null","B"]"#));
    assert_reads(&reader(r#"["null","A","B"]"#), &writer);
    assert_eq!(
        problems(&reader(r#"["null","A"]"#), &writer),
        ["MISSING_UNION_BRANCH /", "MISSING_UNION_BRANCH /link/to"]
    );
}

#[test]
fn a_long_type_chain_is_compared_and_the_reported_incompatibilities_are_limited() {
    let (narrow, wide) = (chain(5_000, INT), chain(5_000, LONG));
    assert_reads(&wide, &narrow);
    let found = problems(&narrow, &wide);
    assert_eq!(found.len(), INCOMPATIBILITIES_MAX);
    assert!(found[1].starts_with("TYPE_MISMATCH /…/f/f/") && found[1].len() < 200);
}

#[test]
fn a_comparison_with_quadratic_work_is_refused() {
    let field = "f".repeat(2_000);
    let namesakes = |kind| union((0..400).map(|at| record(&format!("n{at}.R"), &[(&field, kind)])));
    let found = schema(&namesakes(INT)).incompatibilities(&schema(&namesakes(LONG)));
    assert_limited(found);
}
