//! Prints results as tables or as JSON.
//!
//! Topic names and other text come from clients, so control characters are escaped.

use std::borrow::Cow;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::{Args, ValueEnum};
use comfy_table::{Table, presets};
pub use drave_admin::inspect::plural::count;
use serde::Serialize;
use serde_json::Value;

/// Option `--output`, for all commands with results.
#[derive(Args, Clone, Copy)]
pub struct OutputArgs {
    /// Output format
    #[arg(long, value_enum, default_value_t = Output::Table, value_name = "KIND")]
    pub(crate) output: Output,
}

/// Output formats.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable tables
    Table,
    /// Machine-readable JSON
    Json,
}

/// Whether messages on standard error are JSON. Set once, by `main`.
static MESSAGES_AS_JSON: AtomicBool = AtomicBool::new(false);

/// Sets the format of messages on standard error.
pub fn set_message_format(output: Output) {
    MESSAGES_AS_JSON.store(output == Output::Json, Ordering::Relaxed);
}

/// Prints a message to standard error: `KIND: TEXT`, or a JSON object with KIND as its key.
pub fn print_message(kind: &str, text: &str) {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let line = if MESSAGES_AS_JSON.load(Ordering::Relaxed) {
        ascii_controls(&serde_json::json!({ kind: text }).to_string()).into_owned()
    } else {
        format!("{kind}: {}", printable(&text))
    };
    // If standard error is closed, the message is lost.
    drop(writeln!(std::io::stderr(), "{line}"));
}

/// Formats an error with its causes. Causes that the error's text already includes are not
/// repeated.
pub fn causes(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if text.is_empty() {
            text = cause;
        } else if !text.ends_with(&cause) {
            text += &format!(": {cause}");
        }
    }
    text
}

/// Escapes control characters.
pub fn printable(text: &str) -> String {
    let escape = |letter: char| {
        if letter.is_control() {
            letter.escape_default().to_string()
        } else {
            letter.to_string()
        }
    };
    text.chars().map(escape).collect()
}

/// A table without borders.
pub fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> Table {
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_header(header.to_vec());
    for row in rows {
        table.add_row(row.iter().map(|cell| printable(cell)));
    }
    if let Some(first) = table.column_mut(0) {
        first.set_padding((0, 2));
    }
    table
}

/// Prints a list: as a table, or as a JSON array.
pub(crate) fn print_list<T: Serialize>(
    output: OutputArgs,
    values: &[T],
    header: &[&str],
    row: impl Fn(&T) -> Vec<String>,
) -> anyhow::Result<()> {
    match output.output {
        Output::Table => print_line(&table(header, values.iter().map(row)).trim_fmt()),
        Output::Json => print_json(values),
    }
}

pub(crate) fn print_json<T: Serialize + ?Sized>(value: &T) -> anyhow::Result<()> {
    let text = serde_json::to_string_pretty(value)?;
    Ok(writeln!(std::io::stdout(), "{}", ascii_controls(&text))?)
}

/// Escapes the control characters that JSON allows in strings, such as U+009B.
pub(crate) fn ascii_controls(json: &str) -> Cow<'_, str> {
    if !json.contains(|letter: char| letter.is_control() && letter != '\n') {
        return json.into();
    }
    let escape = |letter: char| match letter {
        '\n' => letter.to_string(),
        letter if letter.is_control() => format!("\\u{:04x}", u32::from(letter)),
        letter => letter.to_string(),
    };
    json.chars().map(escape).collect::<String>().into()
}

/// Whether the reader of standard output has closed it, as in `drave consume … | head`.
pub fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let io = error.downcast_ref::<std::io::Error>();
    io.is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
}

/// Prints the result of a command, as a sentence or as a JSON value. Ignores a closed pipe, which
/// would otherwise end the command with status 0 before its remaining changes.
pub(crate) fn print_done(output: OutputArgs, sentence: &str, value: Value) -> anyhow::Result<()> {
    let printed = match output.output {
        Output::Table => print_line(sentence),
        Output::Json => print_json(&value),
    };
    match printed {
        Err(error) if is_broken_pipe(&error) => Ok(()),
        printed => printed,
    }
}

/// Prints a line to standard output. Unlike `println!`, returns an error if the reader has
/// closed it.
pub fn print_line(line: &str) -> anyhow::Result<()> {
    let lines: Vec<_> = line.split('\n').map(printable).collect();
    Ok(writeln!(std::io::stdout(), "{}", lines.join("\n"))?)
}

pub(crate) fn commas<T: ToString>(values: &[T]) -> String {
    values
        .iter()
        .map(T::to_string)
        .collect::<Vec<_>>()
        .join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_names_are_escaped() {
        assert_eq!(printable("a\u{1b}[2Jb\nc"), "a\\u{1b}[2Jb\\nc");
        assert_eq!(printable("Grüße"), "Grüße");
        let shown = table(&["GROUP"], [vec!["x\u{1b}]0;\u{7}".to_owned()]]).trim_fmt();
        assert!(!shown.contains(['\u{1b}', '\u{7}']), "{shown}");
    }

    #[test]
    fn a_cause_is_printed_only_once() {
        let missing = std::io::Error::other("no such file");
        let error = anyhow::Error::new(missing).context("config: no such file");
        assert_eq!(
            causes(&error.context("start")),
            "start: config: no such file"
        );
    }

    #[test]
    fn count_uses_the_singular_only_for_1() {
        assert_eq!(
            [count(0, "topic"), count(1, "topic")],
            ["0 topics", "1 topic"]
        );
    }
}
