//! The file of `reset-offsets --export` and `--from-file`: lines of TOPIC,PARTITION,OFFSET, as
//! `kafka-consumer-groups --export` writes them for one group.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use drave_admin::operate::group_offsets::{Offsets, ResetLine};
use drave_primitives::text;

use crate::output::print_line;

const HEADER: &str = "TOPIC,PARTITION,OFFSET";

pub(super) fn print(lines: &[ResetLine]) -> anyhow::Result<()> {
    for line in lines {
        print_line(&format!("{},{},{}", line.topic, line.partition, line.after))?;
    }
    Ok(())
}

pub(super) fn read(file: &Path) -> anyhow::Result<Offsets> {
    let name = file.display();
    let text = text::read_file(file).with_context(|| format!("can't read {name}"))?;
    parse(&text).with_context(|| name.to_string())
}

fn parse(text: &str) -> anyhow::Result<Offsets> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut offsets = Offsets::new();
    for (number, line) in (1_u64..).zip(text.lines()) {
        let fields = fields(line);
        let is_comment = fields.first().is_none_or(|it| it.starts_with('#'));
        if is_comment || fields.join(",").eq_ignore_ascii_case(HEADER) {
            continue;
        }
        let entry = entry(&fields).with_context(|| format!("line {number} is not {HEADER}"));
        let (topic, partition, offset) = entry?;
        let of_topic = offsets.entry(topic.to_owned()).or_default();
        ensure!(
            of_topic
                .insert(partition, offset)
                .is_none_or(|it| it == offset),
            "line {number} has a second offset for {topic}-{partition}: remove one of them"
        );
    }
    ensure!(!offsets.is_empty(), "the file has no offsets");
    Ok(offsets)
}

/// Spreadsheets quote fields, and append empty ones.
fn fields(line: &str) -> Vec<&str> {
    let fields = line.split(',');
    let mut fields: Vec<&str> = fields.map(|it| it.trim().trim_matches('"')).collect();
    while fields.last() == Some(&"") {
        fields.pop();
    }
    fields
}

fn entry<'a>(fields: &[&'a str]) -> anyhow::Result<(&'a str, i32, i64)> {
    let &[topic, partition, offset] = fields else {
        bail!(
            "expected 3 fields with commas between them, but found {}",
            fields.len()
        );
    };
    ensure!(!topic.is_empty(), "the topic is empty");
    let number = |text: &str| {
        let number = text.parse::<i64>().ok().filter(|it| *it >= 0);
        number.with_context(|| format!("expected a number with only digits, but found `{text}`"))
    };
    let partition = i32::try_from(number(partition)?).context("the partition is too large")?;
    Ok((topic, partition, number(offset)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_from_a_spreadsheet_has_the_same_offsets() {
        for text in [
            "a,1,20",
            "a,0,5\ra,1,20\r",
            "Topic,Partition,Offset\r\n\"a\",1,20,\r\n,,,\r\n",
            "# before the upgrade\na, 1, 20\n\n",
        ] {
            assert_eq!(parse(text).unwrap()["a"][&1], 20, "{text}");
        }
    }

    #[test]
    fn another_separator_is_refused_with_the_expected_one() {
        for text in ["a;1;20", "a\t1\t20", "a 1 20"] {
            let error = format!("{:#}", parse(text).unwrap_err());
            assert!(error.contains("with commas between them"), "{error}");
        }
    }

    #[test]
    fn an_ambiguous_or_empty_file_is_refused() {
        for (text, expected) in [
            ("a,0,1\na,0,2", "line 2 has a second offset for a-0"),
            ("topic,offset,partition\na,1,0", "line 1 is not"),
            ("a;1,234", "line 1 is not"),
            ("a,0,1.234", "line 1 is not"),
            ("a,-1,0", "line 1 is not"),
            ("\n", "the file has no offsets"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }
}
