//! `drave schema config`: the config and the mode of a subject or of the registry.

use clap::Args;
use drave_registry_client::{ApiError, COMPATIBILITY_LEVEL, Client, Config};
use serde::Serialize;
use serde_json::{Value, json};

use super::Common;
use crate::output::print_list;

const LEVELS: [&str; 7] = [
    "BACKWARD",
    "BACKWARD_TRANSITIVE",
    "FORWARD",
    "FORWARD_TRANSITIVE",
    "FULL",
    "FULL_TRANSITIVE",
    "NONE",
];
const MODES: [&str; 2] = ["READWRITE", "READONLY"];

/// Arguments of `drave schema config`.
#[derive(Args)]
pub struct ConfigArgs {
    /// The subject [default: the global config]
    subject: Option<String>,
    /// Set the compatibility level
    #[arg(long, value_name = "LEVEL", value_parser = LEVELS, ignore_case = true)]
    compatibility: Option<String>,
    /// Set the mode
    #[arg(long, value_name = "MODE", value_parser = MODES, ignore_case = true)]
    mode: Option<String>,
    /// Remove the subject's own config and mode, so that the global ones apply
    #[arg(long, requires = "subject", conflicts_with_all = ["compatibility", "mode"])]
    reset: bool,
    #[command(flatten)]
    common: Common,
}

#[derive(Serialize)]
struct Setting {
    name: String,
    value: Value,
    /// `subject` or `global`.
    source: &'static str,
}

pub(super) async fn run(args: ConfigArgs) -> anyhow::Result<()> {
    let (client, subject) = (args.common.client().await?, args.subject.as_deref());
    if let Some(subject) = subject.filter(|_| args.reset) {
        client.delete_mode(subject).await?;
        client.delete_config(Some(subject)).await?;
    }
    // A config can change only while the mode allows writes.
    let mode = args.mode.as_deref().map(str::to_ascii_uppercase);
    if let Some(mode) = mode.as_deref().filter(|it| *it == "READWRITE") {
        client.set_mode(subject, mode).await?;
    }
    if let Some(level) = &args.compatibility {
        let field = (
            COMPATIBILITY_LEVEL.to_owned(),
            json!(level.to_ascii_uppercase()),
        );
        let config = Config::from_iter([field]);
        client.set_config(subject, &config).await?;
    }
    if let Some(mode) = mode.as_deref().filter(|it| *it == "READONLY") {
        client.set_mode(subject, mode).await?;
    }
    let settings = settings(&client, subject).await?;
    let header = ["NAME", "VALUE", "SOURCE"];
    print_list(args.common.output, &settings, &header, |it| {
        let value = match &it.value {
            Value::String(text) => text.clone(),
            value => value.to_string(),
        };
        vec![it.name.clone(), value, it.source.to_owned()]
    })
}

async fn settings(client: &Client, subject: Option<&str>) -> anyhow::Result<Vec<Setting>> {
    let (mut own, mut effective) = (Config::new(), Config::new());
    if let Some(name) = subject {
        own = client.config(subject).await?.unwrap_or_default();
        own.extend(mode_field(client, subject).await?);
        effective = client.effective_config(name).await?;
    } else {
        effective.extend(client.config(None).await?.unwrap_or_default());
    }
    effective.extend(mode_field(client, None).await?);
    effective.extend(own.clone());
    let setting = |(name, value): (String, Value)| Setting {
        source: if own.contains_key(&name) {
            "subject"
        } else {
            "global"
        },
        name,
        value,
    };
    Ok(effective.into_iter().map(setting).collect())
}

async fn mode_field(
    client: &Client,
    subject: Option<&str>,
) -> anyhow::Result<Option<(String, Value)>> {
    let mode = match client.mode(subject).await {
        Err(error) if may_omit_mode(&error, subject) => None,
        mode => mode?,
    };
    Ok(mode.map(|it| ("mode".to_owned(), Value::String(it))))
}

/// Not every registry has modes, and not every user may read the global one. If a subject's mode
/// were omitted after a 403, the global mode would appear to apply.
fn may_omit_mode(error: &anyhow::Error, subject: Option<&str>) -> bool {
    match ApiError::of(error).map(|it| it.status.as_u16()) {
        Some(404 | 405 | 501) => true,
        Some(403) => subject.is_none(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::*;

    #[test]
    fn mode_lookup_errors_are_ignored_only_for_404_or_a_global_403() {
        for (status, subject, expected) in [
            (StatusCode::NOT_FOUND, Some("a"), true),
            (StatusCode::FORBIDDEN, None, true),
            (StatusCode::FORBIDDEN, Some("a"), false),
            (StatusCode::SERVICE_UNAVAILABLE, None, false),
            (StatusCode::SERVICE_UNAVAILABLE, Some("a"), false),
        ] {
            let error = anyhow::Error::new(ApiError {
                status,
                code: 0,
                message: String::new(),
            });
            assert_eq!(may_omit_mode(&error, subject), expected, "{status}");
        }
        assert!(!may_omit_mode(&anyhow::anyhow!("timed out"), None));
    }
}
