//! Compares both dialects with the results of `tests/patterns/Oracle.java`, which describes the
//! format. `tests/patterns/oracle` replaces the stored sample with more cases.

use std::collections::BTreeMap;
use std::ops::Range;

use super::*;

fn decode(field: &str) -> String {
    let mut parts = field.split('%');
    let mut text = parts.next().unwrap().to_owned();
    for part in parts {
        text.extend(char::from_u32(u32::from_str_radix(&part[..5], 16).unwrap()));
        text += &part[5..];
    }
    text
}

fn java_agrees(pattern: &JavaPattern, name: &str, expected: &str) -> Result<bool, Undecidable> {
    let mut expected = expected.split(';');
    let agrees = |groups: &[Range<usize>], expected: &str| {
        let (start, texts) = expected.split_once(',').unwrap();
        start.parse() == Ok(name[..groups[0].start].chars().count())
            && texts
                .split(',')
                .map(decode)
                .eq(groups.iter().map(|it| &name[it.clone()]))
    };
    Ok(pattern.matches(name)? == (expected.next() == Some("1"))
        && pattern
            .find(name, usize::MAX)?
            .iter()
            .all(|groups| expected.next().is_some_and(|it| agrees(groups, it)))
        && expected.next().is_none())
}

/// Returns the kind of outcome, or a description of the difference.
fn compare(dialect: &str, text: &str, results: &[&str]) -> Result<String, String> {
    let java = (dialect == "java")
        .then(|| JavaPattern::parse(text))
        .transpose();
    let re2 = (dialect == "re2")
        .then(|| Pattern::parse_re2(text))
        .transpose();
    let (java, re2) = match (java.and_then(|java| Ok((java, re2?))), results) {
        (Err(_), []) => return Ok("both refuse".to_owned()),
        (Ok(_), []) => return Ok("only drave accepts".to_owned()),
        (Err(InvalidPattern::Malformed(reason)), _) => return Err(reason.to_owned()),
        (Err(error), _) => return Ok(error.to_string()),
        (Ok(parsed), _) => parsed,
    };
    if java.is_some() && parser::parse(text, Dialect::Java).is_err() {
        return Err("read in the fallback syntax".to_owned());
    }
    let stored = re2
        .as_ref()
        .and_then(|_| Pattern::parse_rust(text).zip(Pattern::parse(text).ok()));
    let mut outcome = "equal";
    for result in results.chunks(2) {
        let name = decode(result[0]);
        let is_topic = name
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
        if let Some((old, new)) = &stored
            && is_topic
            && old.matches(&name) != new.matches(&name)
        {
            return Err(format!("a stored subscription changes for {name:?}"));
        }
        let agrees = match &java {
            Some(java) => java_agrees(java, &name, result[1]),
            None => Ok(re2.as_ref().unwrap().matches(&name) == (result[1] == "1")),
        };
        match agrees {
            Ok(true) => {}
            Ok(false) => return Err(format!("{name:?} should give {}", result[1])),
            Err(Undecidable) => outcome = "equal, except for an undecidable name",
        }
    }
    Ok(outcome.to_owned())
}

#[test]
fn patterns_match_as_in_re2j_and_java() {
    let cases = match std::env::var("DRAVE_PATTERN_CASES") {
        Ok(path) => std::fs::read_to_string(path).unwrap(),
        Err(_) => include_str!("sample.tsv").to_owned(),
    };
    let (mut outcomes, mut differences) = (BTreeMap::new(), Vec::new());
    for line in cases.lines() {
        let fields: Vec<&str> = line.split('\t').collect();
        let (dialect, text) = (fields[0], fields[1]);
        match compare(dialect, &decode(text), &fields[2..]) {
            Ok(outcome) => *outcomes.entry(format!("{dialect}: {outcome}")).or_insert(0) += 1,
            Err(difference) => differences.push(format!("{dialect} {text}: {difference}")),
        }
    }
    println!("{outcomes:#?}");
    let equal = outcomes["java: equal"] + outcomes["re2: equal"];
    assert!(equal > cases.lines().count() / 2, "too many refusals");
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
