//! Kafka's configuration providers, which keep secrets out of a properties file.
//!
//! `${NAME:KEY}` and `${NAME:PATH:KEY}` are replaced if `config.providers` lists `NAME`. The three
//! providers that ship with Kafka are supported. Kafka keeps a placeholder that it cannot resolve;
//! here that is an error, so that the placeholder is not sent as a password.

use std::collections::BTreeMap;
use std::path::Path;

use drave_primitives::text;
use regex::Regex;

use crate::java_properties;
use crate::pattern::{InvalidPattern, JavaPattern};

const PACKAGE: &str = "org.apache.kafka.common.config.provider.";

/// Why a placeholder cannot be resolved. Never contains a resolved value.
#[derive(Debug, thiserror::Error)]
#[error("config provider `{provider}`: {reason}")]
pub struct Unresolved {
    provider: String,
    reason: Reason,
}

#[derive(Debug, thiserror::Error)]
enum Reason {
    #[error(
        "its class must be {PACKAGE}EnvVarConfigProvider, FileConfigProvider or \
         DirectoryConfigProvider"
    )]
    Class,
    #[error("{0} is not supported: remove it")]
    Parameter(String),
    #[error("its parameter {0} does not allow this placeholder")]
    NotAllowed(String),
    #[error("its parameter {0} is invalid: {1}")]
    Pattern(String, InvalidPattern),
    #[error("the environment variable {0} is not set")]
    Variable(String),
    #[error("{0}: {1}")]
    File(String, std::io::Error),
    #[error("{0} has no key {1}")]
    Key(String, String),
}

/// Replaces the placeholders in `value`. `settings` declares the providers, and `variable` reads
/// the environment.
pub fn resolve(
    settings: &BTreeMap<String, String>,
    value: &str,
    variable: &impl Fn(&str) -> Option<String>,
) -> Result<String, Unresolved> {
    let Some(providers) = settings.get("config.providers") else {
        return Ok(value.to_owned());
    };
    let placeholder = Regex::new(r"\$\{([^}:]*):(?:([^}:]*):)?([^}]*)\}").expect("a valid pattern");
    let (mut resolved, mut copied) = (String::new(), 0);
    for found in placeholder.captures_iter(value) {
        let (provider, key) = (&found[1], &found[3]);
        if !providers.split(',').any(|listed| listed.trim() == provider) {
            continue;
        }
        let path = found.get(2).map_or("", |path| path.as_str());
        let secret = look_up(settings, provider, path, key, variable);
        let whole = found.get_match();
        resolved += &value[copied..whole.start()];
        resolved += &secret.map_err(|reason| Unresolved {
            provider: provider.to_owned(),
            reason,
        })?;
        copied = whole.end();
    }
    Ok(resolved + &value[copied..])
}

fn look_up(
    settings: &BTreeMap<String, String>,
    provider: &str,
    path: &str,
    key: &str,
    variable: &impl Fn(&str) -> Option<String>,
) -> Result<String, Reason> {
    // Environment variables keep neither the case nor the separators of a provider's name.
    let dotted = |text: &str| text.to_lowercase().replace(['_', '-'], ".");
    let prefix = dotted(&format!("config.providers.{provider}."));
    let mut class = None;
    for (name, value) in settings {
        let is_allowed = match dotted(name).strip_prefix(&prefix) {
            Some("class") => {
                class = Some(value);
                true
            }
            Some("param.allowlist.pattern") => {
                let pattern = JavaPattern::parse(value.trim());
                let pattern = pattern.map_err(|error| Reason::Pattern(name.clone(), error))?;
                pattern.matches(key) == Ok(true)
            }
            Some("param.allowed.paths") => {
                let file = Path::new(path).join(key);
                let is_below = |it: &str| {
                    it.starts_with('/') && Path::new(path).starts_with(it) && file.starts_with(it)
                };
                !file.iter().any(|it| it == "..") && value.split(',').map(str::trim).any(is_below)
            }
            Some(other) if other.starts_with("param.") => {
                return Err(Reason::Parameter(name.clone()));
            }
            _ => true,
        };
        if !is_allowed {
            return Err(Reason::NotAllowed(name.clone()));
        }
    }
    match class.and_then(|class| class.trim().strip_prefix(PACKAGE)) {
        Some("EnvVarConfigProvider") => variable(key).ok_or_else(|| Reason::Variable(key.into())),
        Some("FileConfigProvider") => {
            let properties = text::read_file(Path::new(path))
                .and_then(|text| java_properties::parse(&text).map_err(std::io::Error::other));
            let properties = properties.map_err(|error| Reason::File(path.into(), error))?;
            let found = properties.into_iter().rfind(|it| it.key == key);
            let value = found.map(|property| property.value);
            value.ok_or_else(|| Reason::Key(path.into(), key.into()))
        }
        Some("DirectoryConfigProvider") => {
            let file = Path::new(path).join(key);
            text::read_file(&file).map_err(|error| Reason::File(file.display().to_string(), error))
        }
        _ => Err(Reason::Class),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(value: &str, extra: &[(&str, &str)]) -> Result<String, String> {
        let mut settings =
            BTreeMap::from([("config.providers".into(), "env, file,dir,vault".into())]);
        for (name, class) in [("env", "EnvVar"), ("file", "File"), ("dir", "Directory")] {
            let class = format!("{PACKAGE}{class}ConfigProvider");
            settings.insert(format!("config.providers.{name}.class"), class);
        }
        settings.extend(extra.iter().map(|(k, v)| (k.to_string(), v.to_string())));
        let variable = |name: &str| (name == "SECRET").then(|| "from env".to_owned());
        resolve(&settings, value, &variable).map_err(|error| error.to_string())
    }

    #[test]
    fn placeholders_of_listed_providers_are_replaced() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("a"), "k=old\nk: new").unwrap();
        std::fs::write(directory.path().join("b"), "whole").unwrap();
        let path = directory.path().display();
        let value = format!("${{env:SECRET}}, ${{file:{path}/a:k}}, ${{dir:{path}:b}}, ${{y:z}}");
        assert_eq!(
            resolved(
                &value,
                &[
                    ("config.providers.env.param.allowlist.pattern", "S.*"),
                    (
                        "config.providers.dir.param.allowed.paths",
                        &format!("/a, {path}")
                    )
                ]
            )
            .unwrap(),
            "from env, new, whole, ${y:z}"
        );
    }

    #[test]
    fn the_allowlist_is_a_java_pattern() {
        let key = "config.providers.env.param.allowlist.pattern";
        let with = |pattern| resolved("${env:SECRET}", &[(key, pattern)]);
        assert_eq!(with(r"\QSEC\E\p{Alnum}+").unwrap(), "from env");
        assert!(with(".*(?<!A)").unwrap_err().contains("lookbehind"));
    }

    #[test]
    fn a_placeholder_that_cannot_be_resolved_is_an_error() {
        let allowlist = [("config.providers.env.param.allowlist.pattern", "A.*")];
        let paths = [("config.providers.dir.param.allowed.paths", "/a")];
        for (value, extra, reason) in [
            ("${env:OTHER}", &[][..], "variable OTHER is not set"),
            ("${dir:/ab:k}", &paths, "allowed.paths"),
            ("${dir:/a:../k}", &paths, "allowed.paths"),
            ("${vault:a:b}", &[], "`vault`: its class must be"),
            ("${file:/no/such/file:k}", &[], "/no/such/file"),
            ("${env:SECRET}", &allowlist, "allowlist.pattern"),
        ] {
            let error = resolved(value, extra).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
