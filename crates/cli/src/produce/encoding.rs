//! `--key-subject` and `--value-subject`: the schemas with which `drave produce` encodes JSON.

use anyhow::{Context, ensure};
use clap::{ArgGroup, Args, value_parser};
use drave_admin::records::Encoder;
use drave_registry_client::{Client, Deleted};
use drave_schema::Notation;
use serde_json::Value;

use crate::Connect;
use crate::notation::NotationArg;
use crate::registry_connect::RegistryConnect;
use crate::schema::with_hint;

#[derive(Args)]
#[command(group(ArgGroup::new("subjects").args(["key_subject", "value_subject"]).multiple(true)))]
pub(super) struct EncodingArgs {
    /// Encode each value from JSON with a schema of this subject, as Confluent's serializers do
    #[arg(long, value_name = "SUBJECT", conflicts_with = "tombstones")]
    pub(super) value_subject: Option<String>,
    /// The version of --value-subject [default: the latest]
    #[arg(long, value_name = "N", requires = "value_subject")]
    #[arg(value_parser = value_parser!(i32).range(1..))]
    value_version: Option<i32>,
    /// The Protobuf message of --value-subject [default: the first]
    #[arg(long, value_name = "NAME", requires = "value_subject")]
    value_message: Option<String>,
    /// Encode each key from JSON with a schema of this subject
    #[arg(long, value_name = "SUBJECT")]
    pub(super) key_subject: Option<String>,
    /// The version of --key-subject [default: the latest]
    #[arg(long, value_name = "N", requires = "key_subject")]
    #[arg(value_parser = value_parser!(i32).range(1..))]
    key_version: Option<i32>,
    /// The Protobuf message of --key-subject [default: the first]
    #[arg(long, value_name = "NAME", requires = "key_subject")]
    key_message: Option<String>,
    /// The notation of Avro and Protobuf data in the input. Without this option, a record that the
    /// notations read differently is refused, and so is an Avro timestamp in the wrong unit
    #[arg(long, value_enum, requires = "subjects")]
    notation: Option<NotationArg>,
    #[command(flatten)]
    registry: RegistryConnect,
}

impl EncodingArgs {
    /// Returns the encoders of the key and of the value.
    pub(super) async fn load(&self, connect: &Connect) -> anyhow::Result<[Option<Encoder>; 2]> {
        let mut encoders = [None, None];
        if self.key_subject.is_none() && self.value_subject.is_none() {
            return Ok(encoders);
        }
        let client = self.registry.client(connect).await?;
        let notation = self.notation.map(Notation::from);
        let sides = [
            (&self.key_subject, self.key_version, &self.key_message),
            (&self.value_subject, self.value_version, &self.value_message),
        ];
        for (encoder, (subject, version, message)) in encoders.iter_mut().zip(sides) {
            if let Some(subject) = subject {
                let loaded = load(&client, subject, version, message.clone(), notation).await;
                *encoder = Some(loaded.with_context(|| format!("subject {subject}"))?);
            }
        }
        Ok(encoders)
    }
}

async fn load(
    client: &Client,
    subject: &str,
    version: Option<i32>,
    message: Option<String>,
    notation: Option<Notation>,
) -> anyhow::Result<Encoder> {
    let found = client.version(subject, version, Deleted::Hidden).await;
    let found = with_hint(client, subject, found).await?;
    let rules = rule_types(found.definition.rule_set.as_ref());
    ensure!(
        rules.is_empty(),
        "the schema has rules ({}), which only Confluent's serializers can apply",
        rules.join(", ")
    );
    Ok(Encoder {
        id: found.id,
        schema: client.parse(&found.definition).await?,
        message,
        notation,
    })
}

/// The types of the rules that a serializer would apply.
fn rule_types(rule_set: Option<&Value>) -> Vec<&str> {
    let mut types = Vec::new();
    for list in ["domainRules", "encodingRules"] {
        let rules = rule_set.and_then(|it| it[list].as_array());
        for rule in rules.into_iter().flatten() {
            if rule["disabled"] != true && rule["mode"] != "READ" {
                types.push(rule["type"].as_str().unwrap_or_default());
            }
        }
    }
    types
}
