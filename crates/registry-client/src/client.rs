//! The requests of the REST API.
//!
//! A missing subject, version or schema is an error, which [`optional`] converts to `None`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use drave_primitives::CollectTree;
use drave_schema::SchemaId;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{Method, Request};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::error::{ApiError, NoResponse, TooLarge, optional};
use crate::model::{ALIAS, COMPATIBILITY_LEVEL, Config, Definition, Verdict, Version};
use crate::transport::{Listing, Transport};

const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";
const ACCEPTED_TYPES: &str = "application/vnd.schemaregistry.v1+json, application/json";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const PAGE_LENGTH: usize = 1_000;
/// A shorter list of versions is assumed to be complete, which saves a request for each subject.
const VERSIONS_PAGED_FROM: usize = 100;
/// Consecutive pages without a new entry, after which a listing fails.
const STALLED_PAGES_MAX: usize = 20;
const LISTING_LENGTH_MAX: usize = 2_000_000;

/// Whether a read includes soft-deleted versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deleted {
    /// They count as missing.
    Hidden,
    /// They are included.
    Shown,
}

impl Deleted {
    fn query(self) -> &'static str {
        match self {
            Deleted::Hidden => "deleted=false",
            Deleted::Shown => "deleted=true",
        }
    }
}

/// The two steps of a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    /// Hides versions. Their schemas can still be read by id.
    Soft,
    /// Removes versions that are soft-deleted.
    Permanent,
}

/// A client for one registry.
#[derive(Clone)]
pub struct Client {
    pub(crate) transport: Arc<dyn Transport>,
    retry_timeout: Duration,
}

#[derive(Deserialize)]
struct Registered {
    id: u32,
}

#[derive(Deserialize)]
struct ImportVerdict {
    is_importable: bool,
}

#[derive(Deserialize)]
struct ModeResponse {
    mode: String,
}

impl Client {
    /// Creates a client that sends each request once.
    pub fn new(transport: Arc<dyn Transport>) -> Client {
        Client {
            transport,
            retry_timeout: Duration::ZERO,
        }
    }

    /// Repeats a request for this long while the registry reports that it is unavailable.
    #[must_use]
    pub fn with_retries(self, retry_timeout: Duration) -> Client {
        Client {
            retry_timeout,
            ..self
        }
    }

    /// The subjects, sorted. An empty `prefix` selects all.
    pub async fn subjects(&self, prefix: &str, deleted: Deleted) -> anyhow::Result<Vec<String>> {
        let mut path = format!("/subjects?{}", deleted.query());
        if !prefix.is_empty() {
            path += &format!("&subjectPrefix={}", escape(prefix)?);
        }
        let subjects = self.list::<String, String, ()>(&path, key_only).await?;
        // Some registries ignore the parameter.
        let subjects = subjects.into_keys();
        Ok(subjects.filter(|it| it.starts_with(prefix)).collect())
    }

    /// The subjects in the registry's order, in one request. Only for a transport without a limit
    /// on the size of a response.
    pub async fn subjects_unpaginated(&self) -> anyhow::Result<Vec<String>> {
        self.get("/subjects").await
    }

    /// The version numbers of a subject, sorted.
    pub async fn versions(&self, subject: &str, deleted: Deleted) -> anyhow::Result<Vec<i32>> {
        let subject = escape(subject)?;
        let path = format!("/subjects/{subject}/versions?{}", deleted.query());
        let mut versions: Vec<i32> = self.get(&path).await?;
        if versions.len() >= VERSIONS_PAGED_FROM {
            let all = self.list::<i32, i32, ()>(&path, key_only).await?;
            versions = all.into_keys().collect();
        }
        versions.sort_unstable();
        Ok(versions)
    }

    /// A version of a subject. `None` selects the latest.
    pub async fn version(
        &self,
        subject: &str,
        version: Option<i32>,
        deleted: Deleted,
    ) -> anyhow::Result<Version> {
        let subject = escape(subject)?;
        let version = version.map_or_else(|| "latest".to_owned(), |it| it.to_string());
        let path = format!("/subjects/{subject}/versions/{version}?{}", deleted.query());
        self.get(&path).await
    }

    /// The schema with this id.
    pub async fn schema(&self, id: SchemaId) -> anyhow::Result<Definition> {
        let path = format!("/{}", id.path());
        self.get(&path).await
    }

    /// The subject of each version that has this schema, including soft-deleted versions.
    pub(crate) async fn subjects_of(&self, id: SchemaId) -> anyhow::Result<Vec<String>> {
        #[derive(Deserialize)]
        struct Use {
            subject: String,
        }
        let path = format!("/{}/versions?deleted=true", id.path());
        let uses: Vec<Use> = self.get(&path).await?;
        Ok(uses.into_iter().map(|it| it.subject).collect())
    }

    /// The version of a subject that has this schema.
    pub async fn look_up(&self, subject: &str, schema: &Definition) -> anyhow::Result<Version> {
        let path = format!("/subjects/{}", escape(subject)?);
        let body = serde_json::to_value(schema)?;
        parse(&self.send(Method::POST, &path, Some(body)).await?)
    }

    /// Adds a version, unless the subject already has the schema. Returns the schema id.
    pub async fn register(&self, subject: &str, schema: &Definition) -> anyhow::Result<u32> {
        let path = format!("/subjects/{}/versions", escape(subject)?);
        let body = serde_json::to_value(schema)?;
        let response = self.send(Method::POST, &path, Some(body)).await?;
        Ok(parse::<Registered>(&response)?.id)
    }

    /// Registers a version with its id and number, in IMPORT mode. Returns the id that it got.
    pub(crate) async fn import(&self, version: &Version) -> anyhow::Result<u32> {
        let subject = escape(&version.subject)?;
        // Other registries ignore this parameter.
        let path = format!("/subjects/{subject}/versions?allowUnparsable=true");
        let body = import_body(version)?;
        let response = self.send(Method::POST, &path, Some(body)).await?;
        Ok(parse::<Registered>(&response)?.id)
    }

    /// Whether an import could give a version its id. Only drave has this resource.
    pub(crate) async fn is_importable(&self, version: &Version) -> anyhow::Result<bool> {
        let path = format!("/drave/ids/{}", version.id);
        let body = import_body(version)?;
        let response = self.send(Method::POST, &path, Some(body)).await?;
        Ok(parse::<ImportVerdict>(&response)?.is_importable)
    }

    /// The ids that have or had a schema. Only drave has this resource.
    pub(crate) async fn taken_ids(&self) -> anyhow::Result<BTreeSet<u32>> {
        let ids = self.list::<u32, u32, ()>("/drave/ids", key_only).await?;
        Ok(ids.into_keys().collect_tree())
    }

    /// The subjects that have their own config, even without versions. Only drave has this
    /// resource.
    pub(crate) async fn configured_subjects(&self) -> anyhow::Result<Vec<String>> {
        let path = "/drave/configured-subjects";
        let subjects = self.list::<String, String, ()>(path, key_only).await?;
        Ok(subjects.into_keys().collect())
    }

    /// Checks a schema as a registration would: against the versions that the level selects.
    pub async fn check(&self, subject: &str, schema: &Definition) -> anyhow::Result<Verdict> {
        let subject = escape(subject)?;
        let path = format!("/compatibility/subjects/{subject}/versions?verbose=true");
        let body = serde_json::to_value(schema)?;
        parse(&self.send(Method::POST, &path, Some(body)).await?)
    }

    /// Deletes a version, or with `None` all versions of a subject.
    pub async fn delete(
        &self,
        subject: &str,
        version: Option<i32>,
        deletion: Deletion,
    ) -> anyhow::Result<()> {
        let mut path = format!("/subjects/{}", escape(subject)?);
        if let Some(version) = version {
            path += &format!("/versions/{version}");
        }
        if deletion == Deletion::Permanent {
            path += "?permanent=true";
        }
        self.send(Method::DELETE, &path, None).await.map(drop)
    }

    /// A subject's own config, if it has one, or with `None` the global config.
    pub async fn config(&self, subject: Option<&str>) -> anyhow::Result<Option<Config>> {
        let path = scoped("config", subject)?;
        Ok(optional(self.get::<Config>(&path).await)?.map(without_nulls))
    }

    /// Fails if the subject is an alias, because the registry would then change the alias's target.
    pub async fn check_not_alias(&self, subject: &str) -> anyhow::Result<()> {
        let config = self.config(Some(subject)).await?.unwrap_or_default();
        let other = config.get(ALIAS).and_then(Value::as_str).unwrap_or("");
        ensure!(
            other.is_empty(),
            "subject {subject} is an alias, so the change would apply to {other}: remove the \
             alias from its config first"
        );
        Ok(())
    }

    /// The config that applies to a subject.
    pub async fn effective_config(&self, subject: &str) -> anyhow::Result<Config> {
        let path = format!("/config/{}?defaultToGlobal=true", escape(subject)?);
        match optional(self.get::<Config>(&path).await)? {
            Some(config) => Ok(without_nulls(config)),
            None => Ok(self.config(None).await?.unwrap_or_default()),
        }
    }

    /// Sets these fields of a config, and keeps the others.
    pub async fn set_config(&self, subject: Option<&str>, config: &Config) -> anyhow::Result<()> {
        let path = scoped("config", subject)?;
        let mut config = config.clone();
        if let Some(level) = config.remove(COMPATIBILITY_LEVEL) {
            config.insert("compatibility".to_owned(), level);
        }
        let body = Value::Object(config);
        self.send(Method::PUT, &path, Some(body)).await.map(drop)
    }

    /// Removes a subject's config, if it has one, or with `None` resets the global config.
    pub async fn delete_config(&self, subject: Option<&str>) -> anyhow::Result<()> {
        let path = scoped("config", subject)?;
        optional(self.send(Method::DELETE, &path, None).await).map(drop)
    }

    /// A subject's own mode, if it has one, or with `None` the global mode.
    pub async fn mode(&self, subject: Option<&str>) -> anyhow::Result<Option<String>> {
        let path = scoped("mode", subject)?;
        let response: Option<ModeResponse> = optional(self.get(&path).await)?;
        Ok(response.map(|it| it.mode))
    }

    /// Sets a mode, even IMPORT where there are schemas.
    pub async fn set_mode(&self, subject: Option<&str>, mode: &str) -> anyhow::Result<()> {
        let path = format!("{}?force=true", scoped("mode", subject)?);
        let body = json!({ "mode": mode });
        self.send(Method::PUT, &path, Some(body)).await.map(drop)
    }

    /// Removes a subject's mode, if it has one.
    pub async fn delete_mode(&self, subject: &str) -> anyhow::Result<()> {
        let path = scoped("mode", Some(subject))?;
        optional(self.send(Method::DELETE, &path, None).await).map(drop)
    }

    /// Reads all pages of a listing. `split` returns an entry's identity, and the part of it to
    /// keep.
    ///
    /// A page can be shorter than requested, and a concurrent deletion shifts the entries behind
    /// it. So each page must start with a known entry, and only a page without a second entry ends
    /// the listing. This returns every entry that exists throughout the call.
    pub(crate) async fn list<T: DeserializeOwned, K: Ord + Clone, V>(
        &self,
        path: &str,
        split: fn(T) -> (K, V),
    ) -> anyhow::Result<BTreeMap<K, V>> {
        let mut found: BTreeMap<K, V> = BTreeMap::new();
        let mut first: Option<K> = None;
        let separator = if path.contains('?') { '&' } else { '?' };
        let (mut offset, mut step, mut stalled) = (0_usize, 0_usize, 0_usize);
        loop {
            stalled += 1;
            ensure!(
                stalled <= STALLED_PAGES_MAX && found.len() <= LISTING_LENGTH_MAX,
                "the schema registry's listing is too long, or has no stable order"
            );
            let path = format!("{path}{separator}offset={offset}&limit={PAGE_LENGTH}");
            let body = self.exchange(Method::GET, &path, None, Some(Listing));
            let body = body.await?;
            let page: Vec<(K, V)> = parse::<Vec<T>>(&body)?.into_iter().map(split).collect();
            let head = page.first().map(|(key, _)| key.clone());
            if offset > 0 && !head.as_ref().is_some_and(|key| found.contains_key(key)) {
                offset = offset.saturating_sub(step);
                continue;
            }
            let (length, known) = (page.len(), found.len());
            found.extend(page);
            let is_unpaginated = length > PAGE_LENGTH || (offset > 0 && head == first);
            if is_unpaginated || length <= 1 {
                return Ok(found);
            }
            if offset == 0 {
                first = head;
            }
            if found.len() > known {
                stalled = 0;
            }
            step = length - 1;
            offset += step;
        }
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        parse(&self.send(Method::GET, path, None).await?)
    }

    async fn send(&self, method: Method, path: &str, body: Option<Value>) -> anyhow::Result<Bytes> {
        self.exchange(method, path, body, None).await
    }

    /// Returns the body of a successful response.
    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
        listing: Option<Listing>,
    ) -> anyhow::Result<Bytes> {
        let body = body.map(|it| Bytes::from(it.to_string()));
        let start = Instant::now();
        loop {
            let request = new_request(&method, path, body.clone(), listing)?;
            let response = match self.transport.send(request).await {
                Ok(response) => response,
                Err(error) if error.is::<TooLarge>() => return Err(error),
                Err(error) => return Err(NoResponse(format!("{error:#}")).into()),
            };
            let status = response.status();
            if status.is_success() {
                return Ok(response.into_body());
            }
            // A failed request may have been applied, and a second deletion would then be refused.
            let is_retriable = match status.as_u16() {
                429 => true,
                502..=504 => method != Method::DELETE,
                _ => false,
            };
            if !is_retriable || start.elapsed() + RETRY_PAUSE > self.retry_timeout {
                return Err(ApiError::new(status, response.body()).into());
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

fn new_request(
    method: &Method,
    path: &str,
    body: Option<Bytes>,
    listing: Option<Listing>,
) -> anyhow::Result<Request<Bytes>> {
    let mut request = Request::builder().method(method.clone()).uri(path);
    request = request.header(ACCEPT, ACCEPTED_TYPES);
    if method != Method::GET {
        request = request.header(CONTENT_TYPE, MEDIA_TYPE);
    }
    if let Some(listing) = listing {
        request = request.extension(listing);
    }
    Ok(request.body(body.unwrap_or_default())?)
}

fn import_body(version: &Version) -> anyhow::Result<Value> {
    let mut body = serde_json::to_value(&version.definition)?;
    body["id"] = json!(version.id);
    body["version"] = json!(version.version);
    if let Some(guid) = &version.guid {
        body["guid"] = json!(guid);
    }
    Ok(body)
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> anyhow::Result<T> {
    serde_json::from_slice(body).context("unexpected response from the schema registry")
}

fn without_nulls(mut config: Config) -> Config {
    config.retain(|_, value| !value.is_null());
    config
}

fn key_only<K>(key: K) -> (K, ()) {
    (key, ())
}

/// A path with one of the excluded names would address another resource.
pub(crate) fn is_addressable(subject: &str) -> bool {
    !matches!(subject, "" | "." | "..")
}

/// Percent-encodes a subject.
fn escape(subject: &str) -> anyhow::Result<String> {
    ensure!(is_addressable(subject), "invalid subject name `{subject}`");
    Ok(utf8_percent_encode(subject, ESCAPED).to_string())
}

fn scoped(resource: &str, subject: Option<&str>) -> anyhow::Result<String> {
    Ok(match subject {
        Some(subject) => format!("/{resource}/{}", escape(subject)?),
        None => format!("/{resource}"),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::testing::{mock, parameter, response};

    fn names(count: usize) -> Vec<String> {
        (0..count).map(|number| format!("s{number:04}")).collect()
    }

    #[tokio::test]
    async fn a_listing_is_complete_if_the_registry_caps_the_page_size_or_ignores_pagination() {
        for count in [0, 1, 2, 7, 8, PAGE_LENGTH, PAGE_LENGTH + 1] {
            let short = mock(move |request| {
                let page = names(count).into_iter().skip(parameter(request, "offset"));
                response(200, json!(page.take(7).collect::<Vec<_>>()))
            });
            let whole = mock(move |_| response(200, json!(names(count))));
            for client in [short, whole] {
                let listed = client.subjects("", Deleted::Hidden).await.unwrap();
                assert_eq!(listed, names(count));
            }
        }
    }

    #[tokio::test]
    async fn a_deletion_between_page_requests_does_not_skip_other_entries() {
        let requests = AtomicUsize::new(0);
        let client = mock(move |request| {
            let deleted = 3 * requests.fetch_add(1, Ordering::Relaxed).min(2);
            let offset = deleted + parameter(request, "offset");
            let page = names(50).into_iter().skip(offset).take(10);
            response(200, json!(page.collect::<Vec<_>>()))
        });
        let listed = client.subjects("", Deleted::Hidden).await.unwrap();
        assert_eq!(listed, names(50));
    }

    #[tokio::test]
    async fn only_the_registrys_own_404_means_that_a_config_is_absent() {
        let absent = mock(|_| response(404, json!({ "error_code": 40408, "message": "none" })));
        assert_eq!(absent.config(Some("a")).await.unwrap(), None);
        let proxy = mock(|_| response(404, json!("no such page")));
        assert!(proxy.config(Some("a")).await.is_err());
    }

    #[tokio::test]
    async fn an_empty_subject_does_not_address_the_global_config() {
        let client = mock(|_| response(200, json!({})));
        assert!(client.delete_config(Some("")).await.is_err());
    }

    #[tokio::test]
    async fn an_unavailable_registry_is_retried_except_for_deletions() {
        let requests = AtomicUsize::new(0);
        let client = mock(move |_| match requests.fetch_add(1, Ordering::Relaxed) {
            0 | 1 => response(503, json!({})),
            _ => response(200, json!([1])),
        });
        let client = client.with_retries(Duration::from_secs(60));
        assert!(client.delete("a", None, Deletion::Soft).await.is_err());
        assert_eq!(client.versions("a", Deleted::Hidden).await.unwrap(), [1]);
    }
}
