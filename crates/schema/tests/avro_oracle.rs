//! Checks the results of Java Avro that `tests/registry/avro-oracle` has written.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use drave_schema::Notation::Plain;
use drave_schema::{Error, Import, Schema, SchemaType, Strictness};
use serde::Deserialize;
use serde_json::Value;

const DIFFERENCES_SHOWN_MAX: usize = 5;

#[derive(Deserialize)]
struct Pair {
    schemas: [Expected; 2],
    /// Whether each schema can read the other.
    reads: Option<[bool; 2]>,
}

#[derive(Deserialize)]
struct Expected {
    /// The references, and then the schema.
    texts: Vec<String>,
    error: Option<String>,
    canonical: Option<String>,
    resolved: Option<String>,
    /// A record in the binary encoding, as base64.
    binary: Option<String>,
    /// The same record in Avro's JSON encoding.
    json: Option<String>,
}

/// The number of comparisons and of differences, by topic.
#[derive(Default)]
struct Tally(BTreeMap<&'static str, (usize, usize)>);

impl Tally {
    fn check(&mut self, topic: &'static str, is_equal: bool, details: impl FnOnce() -> String) {
        let (comparisons, differences) = self.0.entry(topic).or_default();
        *comparisons += 1;
        *differences += usize::from(!is_equal);
        if !is_equal && *differences <= DIFFERENCES_SHOWN_MAX {
            println!("{topic}: {}\n", details());
        }
    }
}

fn parse(text: &str, references: &[String], strictness: Strictness) -> Result<Schema, Error> {
    let import = |text: &String| Import {
        name: "reference".to_owned(),
        text: text.clone(),
    };
    let imports: Vec<Import> = references.iter().map(import).collect();
    Schema::parse(SchemaType::Avro, text, &imports, strictness)
}

/// Decoded JSON does not name a union's branch, so the float 5.0 can return as the decimal 5.
fn is_same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b))
        }
        (Value::Object(a), Value::Object(b)) => {
            a.keys().eq(b.keys()) && a.values().zip(b.values()).all(|(a, b)| is_same(a, b))
        }
        _ if a.is_f64() != b.is_f64() => a.as_f64() == b.as_f64(),
        _ => a == b,
    }
}

fn check_schema(java: &Expected, tally: &mut Tally) -> Option<Schema> {
    let (text, references) = java.texts.split_last().expect("a schema");
    let all = java.texts.join("\n");
    let parsed = parse(text, references, Strictness::New);
    if let Some(error) = &java.error {
        tally.check("refused", parsed.is_err(), || format!("{all}\n{error}"));
        return None;
    }
    let error = parsed.as_ref().err();
    tally.check("accepted", error.is_none(), || format!("{all}\n{error:?}"));
    let schema = parsed.ok()?;
    let canonical = schema.canonical();
    for (topic, found, expected) in [
        ("canonical", Some(canonical.clone()), &java.canonical),
        ("resolved", schema.formatted("resolved"), &java.resolved),
    ] {
        let details = || format!("{all}\ndrave: {found:?}\nJava:  {expected:?}");
        tally.check(topic, found == *expected, details);
    }
    let stored = parse(&canonical, references, Strictness::Stored).map(|it| it.canonical());
    let details = || format!("{all}\n{canonical}\n{stored:?}");
    tally.check("stored", stored.as_ref() == Ok(&canonical), details);

    if let Some(binary) = &java.binary {
        let binary = STANDARD.decode(binary).expect("base64");
        let decoded = schema.decode(&binary, Plain);
        let encoded = (decoded.clone()).and_then(|it| schema.encode(&it, None, None));
        let again = encoded.and_then(|it| schema.decode(&it.payload, Plain));
        let details = || format!("{all}\n{decoded:?}\n{again:?}");
        let tree = |json: &Result<String, Error>| serde_json::from_str(json.as_ref().ok()?).ok();
        let trees = tree(&decoded).zip(tree(&again));
        tally.check(
            "round trip",
            trees.is_some_and(|(a, b)| is_same(&a, &b)),
            details,
        );
        if let Some(json) = &java.json {
            let encoded = schema.encode(json, None, None).map(|it| it.payload);
            let details = || format!("{all}\n{json}\ndrave: {encoded:?}\nJava:  {binary:?}");
            tally.check("JSON encoding", encoded.as_ref() == Ok(&binary), details);
        }
    }
    Some(schema)
}

#[test]
fn parsing_and_compatibility_results_match_java_avro() {
    let path = std::env::var("DRAVE_AVRO_CASES").expect("run tests/registry/avro-oracle");
    let mut tally = Tally::default();
    for line in std::fs::read_to_string(path).unwrap().lines() {
        let Pair { schemas, reads } = serde_json::from_str(line).unwrap();
        let parsed = schemas.each_ref().map(|it| check_schema(it, &mut tally));
        let ([Some(first), Some(second)], Some(reads)) = (parsed, reads) else {
            continue;
        };
        for (at, (reader, writer)) in [(&first, &second), (&second, &first)].iter().enumerate() {
            let found = reader.incompatibilities(writer).unwrap();
            let topic = ["incompatible", "compatible"][usize::from(reads[at])];
            tally.check(topic, found.is_empty() == reads[at], || {
                let [reader, writer] = [at, 1 - at].map(|it| schemas[it].texts.join("\n"));
                format!("\nreader: {reader}\nwriter: {writer}\n{found:?}")
            });
        }
    }
    for (topic, (comparisons, differences)) in &tally.0 {
        println!("{topic}: {differences} differences in {comparisons} comparisons");
    }
    assert!(tally.0.values().all(|(_, differences)| *differences == 0));
    let (yes, no) = (tally.0["compatible"].0, tally.0["incompatible"].0);
    assert!(yes.min(no) * 3 >= yes + no, "the verdicts are unbalanced");
}
