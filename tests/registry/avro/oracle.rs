//! Checks the cases that `tests/registry/avro-oracle` has written, and writes drave's answers.

use std::collections::BTreeMap;
use std::path::PathBuf;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use drave_schema::Notation::{Plain, Standard};
use drave_schema::{Error, Import, Schema, SchemaType, Strictness};
use serde::Deserialize;
use serde_json::json;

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
    standard: Option<String>,
    /// The same record in the plain notation.
    plain: Option<String>,
}

struct Tally {
    oracle: &'static str,
    /// The number of comparisons and of differences, by topic.
    topics: BTreeMap<String, (usize, usize)>,
    /// The number of records that need `--notation`, by topic.
    refusals: BTreeMap<String, usize>,
    /// One line for each record, which the oracle reads back.
    answers: String,
}

impl Tally {
    fn new(oracle: &'static str) -> Tally {
        Tally {
            oracle,
            topics: BTreeMap::new(),
            refusals: BTreeMap::new(),
            answers: String::new(),
        }
    }

    fn path(&self, suffix: &str) -> PathBuf {
        let folder = std::env::var("DRAVE_AVRO_CASES").expect("run tests/registry/avro-oracle");
        PathBuf::from(folder).join(format!("{}{suffix}.jsonl", self.oracle))
    }

    fn cases(&self) -> String {
        std::fs::read_to_string(self.path("")).expect("the cases")
    }

    fn finish(&self) {
        std::fs::write(self.path("-answers"), &self.answers).expect("a writable folder");
        for (topic, (comparisons, differences)) in &self.topics {
            let refused = self.refusals.get(topic).copied().unwrap_or_default();
            println!(
                "{} {topic}: {differences} differences in {comparisons} comparisons, {refused} \
                 need --notation",
                self.oracle
            );
            assert!(refused * 4 < *comparisons, "too many refusals");
        }
        assert!(
            self.topics
                .values()
                .all(|(_, differences)| *differences == 0)
        );
    }

    fn check(&mut self, topic: &str, is_equal: bool, details: impl FnOnce() -> String) {
        let (comparisons, differences) = self.topics.entry(topic.to_owned()).or_default();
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

/// Every JSON form of a record must encode to the oracle's bytes. If no notation is selected and
/// the two disagree, a refusal that names the flag is also correct.
fn check_record(schema: &Schema, case: &Expected, tally: &mut Tally) {
    let Some(base64) = &case.binary else { return };
    let binary = STANDARD.decode(base64).expect("base64");
    let encode = |json: &str, notation| schema.encode(json, None, notation).map(|it| it.payload);
    let [plain, standard] = [Plain, Standard].map(|notation| {
        (schema.decode(&binary, notation)).unwrap_or_else(|it| panic!("{:?}: {it}", case.texts))
    });
    for (source, notation, json) in [
        ("oracle's plain", Plain, case.plain.as_ref()),
        ("oracle's standard", Standard, case.standard.as_ref()),
        ("drave's plain", Plain, Some(&plain)),
        ("drave's standard", Standard, Some(&standard)),
    ] {
        let Some(json) = json else { continue };
        for (flag, notation) in [("with", Some(notation)), ("without", None)] {
            let topic = format!("{source} {flag} the flag");
            let encoded = encode(json, notation);
            let is_refused = notation.is_none()
                && encode(json, Some(Plain)) != encode(json, Some(Standard))
                && (encoded.as_ref()).is_err_and(|it| it.to_string().contains("--notation"));
            *tally.refusals.entry(topic.clone()).or_default() += usize::from(is_refused);
            tally.check(
                &topic,
                is_refused || encoded.as_ref() == Ok(&binary),
                || format!("{}\n{json}\n{encoded:?}\n{binary:?}", case.texts.join("\n")),
            );
        }
    }
    let encoded = STANDARD.encode(encode(&plain, Some(Plain)).unwrap_or_default());
    let answer = json!({
        "texts": case.texts, "binary": base64, "plain": plain, "standard": standard,
        "encoded": encoded, "original": case.standard,
    });
    tally.answers += &format!("{answer}\n");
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
    check_record(&schema, java, tally);
    Some(schema)
}

#[test]
fn records_match_the_python_serializers() {
    let mut tally = Tally::new("python");
    for line in tally.cases().lines() {
        let case: Expected = serde_json::from_str(line).unwrap();
        let schema = parse(&case.texts[0], &[], Strictness::New).unwrap();
        check_record(&schema, &case, &mut tally);
    }
    tally.finish();
}

#[test]
fn schemas_verdicts_and_records_match_java_avro() {
    let mut tally = Tally::new("java");
    for line in tally.cases().lines() {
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
    tally.finish();
    let (yes, no) = (tally.topics["compatible"].0, tally.topics["incompatible"].0);
    assert!(yes.min(no) * 3 >= yes + no, "the verdicts are unbalanced");
}
