//! Converts a `server.properties` file into the TOML file that configures the same broker.

use std::path::Path;

use super::load::assemble;
use super::report::{ConfigError, Report};
use super::sources::{self, Entry};
use super::{Overrides, SETTINGS};

/// Returns the TOML text, whose comments list what was left out, and the same findings as a report.
pub fn convert(path: &Path) -> Result<(String, Report), ConfigError> {
    let entries = sources::properties_file(path).map_err(ConfigError::new)?;
    // Placeholders can refer to variables, but the result must not depend on drave's variables.
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .filter(|(name, _)| !name.starts_with("DRAVE_"));
    let overrides = Overrides {
        variables: variables.collect(),
        ..Overrides::default()
    };
    let draft = assemble(entries, &overrides);
    let mut report = draft.report;
    let mut applied: Vec<_> = draft.applied.into_iter().collect();
    let position = |key: &str| SETTINGS.iter().position(|setting| setting.key == key);
    applied.sort_by_key(|(key, _)| position(key).unwrap_or(usize::MAX));

    let mut lines = vec![format!(
        "# Converted from {}.",
        printable(&path.to_string_lossy())
    )];
    for (key, entry) in applied {
        // Validation refuses a URL with a password, and the output must not contain the password
        // either.
        let has_password = match &*key {
            "remote.log.storage.url" | "remote.log.storage.endpoint" => {
                entry.value.contains(['@', '?'])
            }
            key => key.ends_with(".url") && entry.value.contains('@'),
        };
        if sources::is_secret(&key) || has_password {
            let text = "is left out, because its value is secret: copy it into the new file";
            report.warnings.push(entry.message(text));
        } else {
            lines.push(line(&key, &entry));
        }
    }
    for (heading, items) in [
        (
            "Left out, because they have no effect in drave",
            &report.irrelevant,
        ),
        ("Warnings", &report.warnings),
        ("Errors", &report.errors),
    ] {
        if !items.is_empty() {
            lines.push(format!("\n# {heading}:"));
            lines.extend(items.iter().map(|item| format!("# - {}", printable(item))));
        }
    }
    if !report.errors.is_empty() {
        // A broker refuses this unknown key, so it cannot start with a converted file that may lack
        // a security setting.
        lines.push("unresolved_errors = \"remove this line when the errors are fixed\"".to_owned());
    }
    Ok((lines.join("\n") + "\n", report))
}

/// Keys with dots are quoted: TOML would read `log` and `log.retention.ms` as a value and a table.
fn line(key: &str, entry: &Entry) -> String {
    let quoted = |text: &str| toml::Value::from(text).to_string();
    let value = entry.value.as_str();
    let is_number = value.parse::<i64>().is_ok_and(|it| it.to_string() == value);
    let value = if is_number || value.parse::<bool>().is_ok() {
        value.to_owned()
    } else {
        quoted(value)
    };
    if key
        .chars()
        .all(|it| it.is_ascii_alphanumeric() || it == '_')
    {
        format!("{key} = {value}")
    } else {
        format!("{} = {value}", quoted(key))
    }
}

/// Makes text safe for a TOML comment, which a line break would end.
fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}
