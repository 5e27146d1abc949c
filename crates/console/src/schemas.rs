//! Decodes Avro, Protobuf and JSON Schema records to JSON, with a schema registry.
//!
//! The built-in registry applies each user's ACLs. All users share the schemas of an external one.
//!
//! A failure becomes a reason that is shown beside the raw bytes.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use drave_broker::broker::Broker;
use drave_config::Config;
use drave_config::memory::Memory;
use drave_http::http_server::Caller;
use drave_http::schema_registry;
use drave_primitives::text;
use drave_registry_client::{
    Client, Decoded, Decoder, DecoderLimits, Field, FieldDecoder, Framed, HttpTransport, Parse,
    Problem, basic_authorization,
};
use drave_schema::Notation::Plain;
use drave_schema::SchemaId;
use serde::Serialize;
use tokio::runtime::Handle;

use crate::Console;
use crate::limits::{CONSOLE_RECORD_BYTES_MAX, CONSOLE_SCHEMAS_MAX};

/// The memory for the schemas of an external registry, and again for indenting schemas.
pub(crate) fn parsed_bytes_max(config: &Config) -> usize {
    Memory::of(config).parsed_schemas / 16
}

/// Parses the schemas of an external registry within the built-in registry's memory.
pub(crate) fn parser(broker: &Broker) -> Parse {
    let registry = broker.registry.clone();
    Box::new(move |kind, text, imports| {
        let registry = registry.clone();
        Box::pin(async move { Ok(registry.parse(kind, &text, imports).await?) })
    })
}

pub(crate) fn limits(config: &Config) -> DecoderLimits {
    DecoderLimits {
        record_bytes: CONSOLE_RECORD_BYTES_MAX,
        schemas: CONSOLE_SCHEMAS_MAX,
        schema_bytes: parsed_bytes_max(config),
        lookups: 100,
        references: 100,
        load_timeout: Duration::from_secs(5),
    }
}

/// The schema of a key or value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct WriterSchema {
    /// `None` if the header with the id is malformed.
    #[serde(flatten)]
    id: Option<SchemaId>,
    /// Why the key or value is not decoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) problem: Option<String>,
}

/// A key or value as JSON, if it can be decoded.
pub(crate) struct Read {
    pub(crate) json: Option<Bytes>,
    pub(crate) by: WriterSchema,
}

/// The source of schemas for decoding records.
#[derive(Clone, Default)]
pub(crate) enum Schemas {
    /// Records are not decoded.
    #[default]
    Absent,
    External(Arc<FieldDecoder>),
    BuiltIn(Arc<BuiltIn>),
}

/// The built-in registry, for one request.
pub(crate) struct BuiltIn {
    decoder: schema_registry::Decoder,
}

impl BuiltIn {
    async fn decode(
        &self,
        field: Field<'_>,
        header: Option<&[u8]>,
        bytes: &[u8],
    ) -> Option<Decoded> {
        let too_large = |id| {
            let json = Err(Problem::new("the data is too large to decode"));
            Some(Decoded { id, json })
        };
        match Framed::of(header, bytes)? {
            // Binary data that looks like a schema id must not wait for an unavailable registry.
            Ok(it) if header.is_none() && !self.decoder.accepts(field, it.id, bytes) => {
                return self.decoder.unrelated(field, it.id);
            }
            Ok(it) if it.payload.len() > CONSOLE_RECORD_BYTES_MAX => return too_large(Some(it.id)),
            _ => {}
        }
        let decoded = self.decoder.decode(field, header, bytes).await?;
        match &decoded.json {
            Ok(json) if json.len() > CONSOLE_RECORD_BYTES_MAX => too_large(decoded.id),
            _ => Some(decoded),
        }
    }
}

impl Console {
    /// Returns the schemas for one request of the caller.
    pub(crate) fn schemas(&self, caller: &Caller) -> Schemas {
        if matches!(self.external_schemas, Schemas::External(_)) {
            return self.external_schemas.clone();
        }
        if self.broker.registry.statistics().schemas == 0 {
            return Schemas::Absent;
        }
        Schemas::BuiltIn(Arc::new(BuiltIn {
            decoder: schema_registry::Decoder::new(&self.broker, caller, Plain),
        }))
    }
}

impl Schemas {
    /// Returns the external registry, if one is configured.
    pub(crate) fn of(config: &Config, parse: Parse) -> anyhow::Result<Schemas> {
        let decoder = external_registry(config)?
            .map(|client| Decoder::new(client, limits(config), Plain).with_parser(parse))
            .map(FieldDecoder::new);
        Ok(decoder.map_or(Schemas::Absent, |it| Schemas::External(Arc::new(it))))
    }

    /// Decodes a key or value, given its schema id header. Returns `None` if the data has no schema
    /// id. Blocks while a schema is fetched.
    pub(crate) fn read(
        &self,
        field: Field<'_>,
        header: Option<&[u8]>,
        bytes: &[u8],
    ) -> Option<Read> {
        let decoded = match self {
            Schemas::External(it) => Handle::current().block_on(it.decode(field, header, bytes))?,
            Schemas::BuiltIn(it) => Handle::current().block_on(it.decode(field, header, bytes))?,
            Schemas::Absent => return None,
        };
        let by = WriterSchema {
            id: decoded.id,
            problem: decoded.json.as_ref().err().map(ToString::to_string),
        };
        let json = decoded.json.ok().map(Bytes::from);
        Some(Read { json, by })
    }
}

/// Returns `None` if `console.schema.registry.url` is not set.
fn external_registry(config: &Config) -> anyhow::Result<Option<Client>> {
    let Some(url) = &config.console_schema_registry_url else {
        return Ok(None);
    };
    let mut authorization = None;
    if let Some(file) = &config.console_schema_registry_user_info_file {
        let path = Path::new(file);
        drave_auth::files::check_private(path)?;
        let user = text::read_file(path).with_context(|| file.to_owned())?;
        authorization = Some(basic_authorization(&user).with_context(|| file.to_owned())?);
    }
    let truststore = &config.console_schema_registry_ssl_truststore_location;
    let transport = HttpTransport::new(url, truststore.as_deref(), authorization);
    let transport = transport.context("console.schema.registry.url")?;
    Ok(Some(Client::new(Arc::new(transport))))
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::http::{HeaderMap, StatusCode};
    use axum::routing::get;
    use drave_schema::{Schema, Strictness};
    use serde_json::json;
    use tokio::net::TcpListener;

    use super::*;

    async fn respond(headers: HeaderMap) -> Result<String, StatusCode> {
        match headers.get("authorization") {
            Some(user) if user == "Basic YTpi" => Ok(json!({ "schema": "\"int\"" }).to_string()),
            _ => Err(StatusCode::UNAUTHORIZED),
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn records_are_decoded_with_the_configured_registry_and_user() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut config = Config {
            console_schema_registry_url: Some(format!("http://{}", listener.local_addr().unwrap())),
            ..Config::default()
        };
        let router = Router::new().route("/schemas/ids/7", get(respond));
        let versions = async || r#"[{"subject":"t-value","version":1}]"#;
        let router = router.route("/schemas/ids/7/versions", get(versions));
        let serving = tokio::spawn(async { axum::serve(listener, router).await });
        let read = |config: &Config| {
            let parse: Parse = Box::new(|kind, text, imports| {
                Box::pin(
                    async move { Ok(Schema::parse(kind, &text, &imports, Strictness::Stored)?) },
                )
            });
            let schemas = Schemas::of(config, parse).unwrap();
            let read = || schemas.read(Field::Value("t"), None, b"\0\0\0\0\x07\x06");
            tokio::task::block_in_place(read).unwrap()
        };
        let refused = read(&config);
        assert!(refused.json.is_none() && refused.by.problem.unwrap().contains("401"));

        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "a:b\r\n").unwrap();
        config.console_schema_registry_user_info_file = Some(file.path().display().to_string());
        let decoded = read(&config);
        assert_eq!(json!(decoded.by), json!({ "id": 7 }));
        assert_eq!(decoded.json.unwrap(), "3");
        serving.abort();
    }
}
