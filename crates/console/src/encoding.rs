//! Encodes the key and the value of a new record with schemas, as Confluent's serializers do.
//!
//! The registry and the notation are those of [`super::schemas`], so that a displayed value can be
//! produced again.

use anyhow::{Context, ensure};
use axum::http::StatusCode;
use bytes::Bytes;
use drave_admin::inspect::json_fields::JsonFields;
use drave_admin::inspect::json_record::Content;
use drave_broker::broker::Broker;
use drave_http::http_server::Caller;
use drave_http::schema_registry;
use drave_registry_client::{Client, Deleted, KEY_HEADER, VALUE_HEADER};
use drave_schema::Notation::Plain;
use drave_schema::limits::within;
use serde::Deserialize;
use tokio::task::block_in_place;
use tokio::time::timeout;

use super::Console;
use super::error::ApiError;
use super::schemas::{Schemas, limits};

/// The subjects whose latest versions encode a record.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Subjects {
    key_subject: Option<String>,
    value_subject: Option<String>,
}

/// Replaces the JSON of the key and of the value with their encodings. Null stays null.
pub(crate) async fn encode(
    console: &Console,
    caller: &Caller,
    subjects: Subjects,
    record: &mut JsonFields,
) -> Result<(), ApiError> {
    let broker = &console.broker;
    let built_in = schema_registry::client(broker, caller, "HTTP");
    let client = match &console.external_schemas {
        Schemas::External(decoder) => decoder.unchecked.client(),
        Schemas::BuiltIn(_) | Schemas::Absent => &built_in,
    };
    for (header, subject, content) in [
        (KEY_HEADER, subjects.key_subject, &mut record.key),
        (VALUE_HEADER, subjects.value_subject, &mut record.value),
    ] {
        let (Some(subject), Some(content)) = (subject, content.as_mut()) else {
            continue;
        };
        let failed = format!("cannot encode the record with subject {subject}");
        if record.headers.0.iter().any(|(name, _)| name == header) {
            let reason =
                format!("{failed}: remove the header {header}, which overrides the schema");
            return Err(ApiError::bad(reason));
        }
        let _permit = console.searches.acquire().await;
        let json = Bytes::from(content.clone());
        let encoding = Box::pin(with_subject(broker, client, &subject, &json));
        let Ok(encoded) = timeout(limits(&broker.config).load_timeout, encoding).await else {
            return Err(ApiError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("{failed}: the schema registry does not respond"),
            ));
        };
        let encoded = encoded.context(failed).map_err(ApiError::of_registry)?;
        *content = Content::from(&encoded);
    }
    Ok(())
}

async fn with_subject(
    broker: &Broker,
    client: &Client,
    subject: &str,
    json: &[u8],
) -> anyhow::Result<Bytes> {
    let json = std::str::from_utf8(json).context("the JSON is not UTF-8")?;
    let limits = limits(&broker.config);
    let bytes_max = limits.schema_bytes;
    let version = client.version(subject, None, Deleted::Hidden).await?;
    let definition = &version.definition;
    // A rule can require encryption.
    ensure!(
        definition.rule_set.is_none(),
        "the schema has rules, which only Confluent's serializers can apply"
    );
    let imports = client.imports(&definition.references, limits.references, bytes_max / 4);
    let imports = imports.await?;
    let schema = (broker.registry).parse(definition.schema_type, &definition.schema, imports);
    let schema = schema.await?;
    let too_large =
        format!("more than {bytes_max} bytes of memory are needed: use `drave produce`");
    ensure!(schema.retained_bytes() <= bytes_max, "{too_large}");
    let encoded = block_in_place(|| within(bytes_max, || schema.encode(json, None, Some(Plain))));
    let payload = encoded.context(too_large)??.payload;
    let framed = [&[0_u8][..], &version.id.to_be_bytes(), &payload].concat();
    Ok(Bytes::from(framed))
}
