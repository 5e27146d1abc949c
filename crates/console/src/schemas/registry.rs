//! A cached client for the REST API of Confluent Schema Registry, which Apicurio, Karapace and
//! Redpanda implement too.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use axum::http::{HeaderValue, Uri};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use drave_base::http_client::Site;
use drave_base::limits::CONSOLE_SCHEMAS_MAX;
use drave_base::text;
use drave_config::Config;
use drave_storage::Unpoisoned;
use serde::Deserialize;
use tokio::sync::oneshot;

use super::Schema;
use super::avro::Avro;
use super::id::SchemaId;
use super::protobuf::Protobuf;

const MEDIA_TYPES: &str = "application/vnd.schemaregistry.v1+json, application/json";
/// How long a failure is cached. A schema never changes, so it is cached until it is evicted.
const FAILURE_TTL: Duration = Duration::from_secs(30);
/// Any bytes can look like a schema id, so lookups per [`FAILURE_TTL`] are limited.
const LOOKUPS_MAX: usize = 100;
const REFERENCES_MAX: usize = 100;
/// Time limit for loading a schema and all its references.
const LOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// Stack size for the recursive parsers. `avro` and `protobuf` limit the nesting depth first.
const PARSER_STACK_BYTES: usize = 64 << 20;

pub(super) struct Registry {
    site: Site,
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    schemas: HashMap<SchemaId, Arc<Schema>>,
    failures: HashMap<SchemaId, String>,
    lookups: usize,
    /// Set after a lookup times out, so that a page of records does not wait for each schema.
    is_unresponsive: bool,
    /// When everything but `schemas` was last reset.
    since: Option<Instant>,
}

impl Cache {
    /// Returns the cached schema or error, or `None` if the caller should query the registry.
    fn get(&mut self, id: SchemaId) -> anyhow::Result<Option<Arc<Schema>>> {
        if let Some(schema) = self.schemas.get(&id) {
            return Ok(Some(schema.clone()));
        }
        if self
            .since
            .is_none_or(|since| since.elapsed() >= FAILURE_TTL)
        {
            *self = Cache {
                schemas: std::mem::take(&mut self.schemas),
                since: Some(Instant::now()),
                ..Cache::default()
            };
        }
        if let Some(failure) = self.failures.get(&id) {
            bail!("{failure}");
        }
        ensure!(
            !self.is_unresponsive,
            "the schema registry does not respond"
        );
        ensure!(
            self.lookups < LOOKUPS_MAX,
            "too many schema lookups: try again in 30 seconds"
        );
        self.lookups += 1;
        Ok(None)
    }
}

/// The registry's description of a schema.
#[derive(Deserialize)]
struct Description {
    schema: String,
    #[serde(rename = "schemaType")]
    kind: Option<String>,
    references: Option<Vec<Reference>>,
}

#[derive(Deserialize)]
struct Reference {
    /// The name by which the referencing schema imports this schema.
    name: String,
    subject: String,
    version: i32,
}

impl Registry {
    /// Returns `None` if no registry is configured.
    pub(super) fn of(config: &Config) -> anyhow::Result<Option<Registry>> {
        const NAME: &str = "console.schema.registry.url";
        let Some(url) = &config.console_schema_registry_url else {
            return Ok(None);
        };
        let uri: Uri = url.parse().context(NAME)?;
        let truststore = &config.console_schema_registry_ssl_truststore_location;
        let mut site = Site::new(uri, truststore.as_deref(), MEDIA_TYPES).context(NAME)?;
        if let Some(file) = &config.console_schema_registry_user_info_file {
            let path = Path::new(file);
            drave_auth::files::check_private(path)?;
            let user = text::read_file(path).with_context(|| file.to_owned())?;
            let user = user.trim_end_matches(['\r', '\n']);
            ensure!(user.contains(':'), "{file} must contain NAME:PASSWORD");
            let basic = format!("Basic {}", BASE64_STANDARD.encode(user));
            let mut basic = HeaderValue::from_str(&basic)?;
            basic.set_sensitive(true);
            site.authorization = Some(basic);
        }
        let cache = Mutex::default();
        Ok(Some(Registry { site, cache }))
    }

    pub(super) async fn find(&self, id: SchemaId) -> anyhow::Result<Arc<Schema>> {
        if let Some(schema) = self.cache.lock().unpoisoned().get(id)? {
            return Ok(schema);
        }
        let loaded = tokio::time::timeout(LOAD_TIMEOUT, self.load(id)).await;
        let mut cache = self.cache.lock().unpoisoned();
        cache.is_unresponsive |= loaded.is_err();
        let loaded =
            loaded.unwrap_or_else(|_| Err(anyhow!("the schema registry does not respond")));
        if cache.schemas.len() >= CONSOLE_SCHEMAS_MAX {
            cache.schemas.clear();
        }
        match &loaded {
            Ok(schema) => drop(cache.schemas.insert(id, schema.clone())),
            Err(error) => drop(cache.failures.insert(id, format!("{error:#}"))),
        }
        loaded
    }

    async fn load(&self, id: SchemaId) -> anyhow::Result<Arc<Schema>> {
        let described = self.get(&id.path()).await;
        let Description {
            schema,
            kind,
            references,
        } = described.context("cannot fetch the schema")?;
        let references = self.references(references.unwrap_or_default());
        let schema = match kind.as_deref() {
            None | Some("AVRO") => {
                let references: Vec<_> = references.await?.into_values().collect();
                Schema::Avro(isolated(move || Avro::parse(&schema, &references)).await?)
            }
            Some("PROTOBUF") => {
                let references = references.await?;
                Schema::Protobuf(isolated(move || Protobuf::parse(&schema, references)).await?)
            }
            Some("JSON") => Schema::Json,
            Some(other) => bail!("schema type {other} is not supported"),
        };
        Ok(Arc::new(schema))
    }

    /// Fetches the referenced schemas transitively, and returns them by name.
    async fn references(
        &self,
        mut pending: Vec<Reference>,
    ) -> anyhow::Result<BTreeMap<String, String>> {
        let mut schemas = BTreeMap::new();
        while let Some(Reference {
            name,
            subject,
            version,
        }) = pending.pop()
        {
            if schemas.contains_key(&name) {
                continue;
            }
            ensure!(
                schemas.len() < REFERENCES_MAX,
                "the schema has too many references"
            );
            // Include soft-deleted schemas, because existing records can still use them.
            let path = format!(
                "subjects/{}/versions/{version}?deleted=true",
                escaped(&subject)
            );
            let described = self.get(&path).await;
            let described = described.with_context(|| format!("cannot fetch reference {name}"))?;
            pending.extend(described.references.unwrap_or_default());
            schemas.insert(name, described.schema);
        }
        Ok(schemas)
    }

    async fn get(&self, path: &str) -> anyhow::Result<Description> {
        Ok(serde_json::from_slice(&self.site.get(path).await?)?)
    }
}

/// Runs a parser on its own thread, which has a large stack and may panic.
async fn isolated<T: Send + 'static>(
    parse: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let (sender, receiver) = oneshot::channel();
    let thread = std::thread::Builder::new().name("schema-parser".to_owned());
    (thread.stack_size(PARSER_STACK_BYTES)).spawn(move || drop(sender.send(parse())))?;
    let parsed = receiver
        .await
        .unwrap_or_else(|_| Err(anyhow!("the parser failed")));
    parsed.context("cannot parse the schema")
}

/// Percent-encodes one segment of a path.
fn escaped(name: &str) -> String {
    let bytes = name.bytes().map(|byte| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => {
            char::from(byte).to_string()
        }
        _ => format!("%{byte:02X}"),
    });
    bytes.collect()
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::extract::Path;
    use axum::http::{HeaderMap, StatusCode};
    use axum::routing::get;
    use serde_json::{Value, json};
    use tokio::net::TcpListener;

    use super::super::Schemas;
    use super::*;

    const GUID: &str = "61616161-6161-6161-6161-616161616161";

    async fn respond(Path(path): Path<String>, headers: HeaderMap) -> Result<String, StatusCode> {
        if headers.get("authorization").is_none() {
            return Err(StatusCode::UNAUTHORIZED);
        }
        let item = r#"{"type":"record","name":"Item","fields":[{"name":"n","type":"int"}]}"#;
        let cart = r#"{"type":"record","name":"Cart","fields":[{"name":"item","type":"Item"}]}"#;
        let proto = "message A {} message B { optional int32 n = 1; }";
        let described: Value = match path.as_str() {
            "schemas/ids/7" => json!({ "schema": cart, "references": [
                { "name": "Item", "subject": "a/item", "version": 2 }
            ] }),
            "subjects/a/item/versions/2" => json!({ "schema": item, "references": null }),
            "schemas/ids/8" => json!({ "schema": "{}", "schemaType": "JSON" }),
            path if path == format!("schemas/guids/{GUID}") => {
                json!({ "schema": proto, "schemaType": "PROTOBUF" })
            }
            _ => return Err(StatusCode::NOT_FOUND),
        };
        Ok(described.to_string())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn records_are_decoded_with_the_schema_that_they_name() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = Config {
            console_schema_registry_url: Some(format!("http://{}", listener.local_addr().unwrap())),
            ..Config::default()
        };
        let router = Router::new().route("/{*path}", get(respond));
        let serving = tokio::spawn(async { axum::serve(listener, router).await });
        let read = |schemas: &Schemas, header: Option<&[u8]>, bytes: &[u8]| {
            tokio::task::block_in_place(|| schemas.read(header, bytes))
        };
        let refused = read(&Schemas::of(&config).unwrap(), None, b"\0\0\0\0\x07\x06").unwrap();
        assert!(refused.json.is_none() && refused.by.problem.unwrap().contains("401"));

        let mut registry = Registry::of(&config).unwrap().unwrap();
        registry.site.authorization = Some(HeaderValue::from_static("Basic YTpi"));
        let schemas = Schemas(Some(Arc::new(registry)));
        let guid = Some(&b"\x01aaaaaaaaaaaaaaaa\x02\x02"[..]);
        for (header, bytes, json, by) in [
            (
                None,
                &b"\0\0\0\0\x07\x06"[..],
                r#"{"item":{"n":3}}"#,
                json!({ "id": 7 }),
            ),
            (None, b"\0\0\0\0\x08[1]", "[1]", json!({ "id": 8 })),
            (
                Some(&b"\0\0\0\0\x08"[..]),
                b"[1]",
                "[1]",
                json!({ "id": 8 }),
            ),
            (guid, b"\x08\x05", r#"{"n":5}"#, json!({ "guid": GUID })),
            (guid, b"", "{}", json!({ "guid": GUID })),
        ] {
            let read = read(&schemas, header, bytes).unwrap();
            assert_eq!(json!(read.by), by);
            assert_eq!(read.json.unwrap(), json);
        }
        for (header, bytes, reason) in [
            (None, &b"\0\0\0\0\x09\x06"[..], "404"),
            (None, b"\0\0\0\0\x08[1", "does not match"),
            (Some(&b"\x01short"[..]), b"[1]", "header is malformed"),
        ] {
            let read = read(&schemas, header, bytes).unwrap();
            assert!(read.json.is_none() && json!(read.by).to_string().contains(reason));
        }
        assert!(read(&schemas, None, b"plain text").is_none());
        assert!(read(&schemas, None, &42_u64.to_be_bytes()).is_none());
        serving.abort();
    }

    #[tokio::test]
    async fn a_parser_panic_is_returned_as_an_error() {
        let error = isolated::<()>(|| panic!("on purpose")).await.unwrap_err();
        assert_eq!(
            format!("{error:#}"),
            "cannot parse the schema: the parser failed"
        );
    }

    #[test]
    fn a_subject_is_percent_encoded_as_one_path_segment() {
        assert_eq!(escaped("a/b c-ü.1"), "a%2Fb%20c-%C3%BC.1");
    }
}
