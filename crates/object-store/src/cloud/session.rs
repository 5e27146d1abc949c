//! The calls to a bucket with one set of credentials, and their retries.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use drave_base::limits::REMOTE_TEXT_BYTES_MAX;
use hyper::{Method, StatusCode};
use object_store::client::{HttpRequest, HttpRequestBody};
use object_store::list::PaginatedListOptions;

use super::failure::Failure;
use super::http::{Http, Response};
use super::providers::{Account, Setup};
use crate::{Listed, PROBE_KEY, StoreError};

/// Maximum number of attempts per call.
const ATTEMPTS_MAX: u32 = 4;
/// The longest pause before the first retry. It triples for each further retry.
const BACKOFF: Duration = Duration::from_millis(100);
const KEYS_PER_PAGE: usize = 1000;
/// The first attempts of a read are abandoned after stalling for these fractions of the deadline.
/// The rest of the deadline is left for a store that is slow for all requests.
const STALL_FRACTIONS: [u32; 2] = [16, 8];
const STALL_MIN: Duration = Duration::from_secs(1);

pub(super) struct Session {
    account: Arc<Account>,
    http: Http,
    prefix: String,
    timeout: Duration,
}

/// The attempts of one call. All calls are idempotent.
struct Attempts {
    failed: u32,
    deadline: Instant,
}

impl Attempts {
    /// Waits until the next attempt is due, or returns the error if the call cannot be retried.
    async fn retry(&mut self, failure: Failure) -> Result<(), StoreError> {
        let pause = (BACKOFF * 3u32.pow(self.failed)).mul_f64(rand::random_range(0.5..1.0));
        self.failed += 1;
        if !failure.is_transient
            || self.failed == ATTEMPTS_MAX
            || Instant::now() + pause >= self.deadline
        {
            return Err(failure.error);
        }
        tokio::time::sleep(pause).await;
        Ok(())
    }
}

impl Session {
    pub(super) fn new(setup: &Setup<'_>) -> Result<Session, StoreError> {
        Ok(Session {
            account: Arc::new(setup.account()?),
            http: setup.http.clone(),
            prefix: setup.bucket.prefix.clone(),
            timeout: Duration::from_millis(setup.config.remote_log_storage_timeout_ms.into()),
        })
    }

    pub(super) async fn put(
        &self,
        key: &str,
        parts: Vec<Bytes>,
        crc: Option<u32>,
    ) -> Result<(), StoreError> {
        let (account, name) = (self.account.clone(), self.name(key));
        let request = self
            .http
            .threads
            .run(move || account.upload(&name, parts, crc))
            .await?;
        self.call(key, request, &[REMOTE_TEXT_BYTES_MAX], None)
            .await
            .map(drop)
    }

    pub(super) async fn get(&self, key: &str, bytes_max: usize) -> Result<Bytes, StoreError> {
        let response = self
            .call(key, self.request(Method::GET, key), &[bytes_max], None)
            .await?;
        response
            .body()
            .cloned()
            .ok_or_else(|| StoreError::WrongSize(key.to_owned()))
    }

    pub(super) async fn get_parts(
        &self,
        key: &str,
        start: u64,
        lengths: &[usize],
    ) -> Result<Vec<Bytes>, StoreError> {
        let range = start..start + lengths.iter().sum::<usize>() as u64;
        if range.is_empty() {
            return Ok(vec![Bytes::new(); lengths.len()]);
        }
        let request = (self.account.request(Method::GET, &self.name(key)))
            .header("range", format!("bytes={}-{}", range.start, range.end - 1))
            .body(HttpRequestBody::empty());
        Ok(self.call(key, request, lengths, Some(&range)).await?.parts)
    }

    pub(super) async fn size(&self, key: &str) -> Result<u64, StoreError> {
        let response = self
            .call(key, self.request(Method::HEAD, key), &[0], None)
            .await?;
        let size = response
            .header("content-length")
            .and_then(|it| it.parse().ok());
        size.ok_or_else(|| StoreError::Unavailable(format!("the response for {key} has no size")))
    }

    pub(super) async fn delete(&self, key: &str) -> Result<(), StoreError> {
        self.call(
            key,
            self.request(Method::DELETE, key),
            &[REMOTE_TEXT_BYTES_MAX],
            None,
        )
        .await
        .map(drop)
    }

    /// Returns a page of a listing, and the token of the next page.
    pub(super) async fn page(
        &self,
        folder: &str,
        token: Option<String>,
    ) -> Result<(Vec<Listed>, Option<String>), StoreError> {
        let prefix = self.name(format!("{folder}/").trim_start_matches('/'));
        let options = PaginatedListOptions {
            max_keys: Some(KEYS_PER_PAGE),
            page_token: token,
            ..Default::default()
        };
        let mut attempts = self.attempts();
        let page = loop {
            match self
                .account
                .lister()
                .list_paginated(Some(&prefix), options.clone())
                .await
            {
                Ok(page) => break page,
                Err(error) => attempts.retry(error.into()).await?,
            }
        };
        let next = page.page_token.filter(|it| !it.is_empty());
        if next.is_some() && next == options.page_token {
            return Err(StoreError::Unavailable(
                "the listing repeats a page".to_owned(),
            ));
        }
        let objects = page.result.objects.iter().filter_map(|object| {
            let key = object
                .location
                .as_ref()
                .strip_prefix(&self.prefix)?
                .to_owned();
            Some(Listed {
                key,
                bytes: object.size,
            })
        });
        Ok((objects.collect(), next))
    }

    /// Checks the permissions to list and read, and optionally those to write and delete.
    pub(super) async fn probe(&self, writes: bool) -> Result<(), StoreError> {
        // Another broker's probe may delete the object concurrently.
        let allowed = |outcome| match outcome {
            Err(StoreError::NotFound(_)) => Ok(()),
            outcome => outcome,
        };
        let calls = async {
            self.page(PROBE_KEY, None).await?;
            if writes {
                self.put(PROBE_KEY, Vec::new(), None).await?;
                allowed(self.delete(PROBE_KEY).await)?;
            }
            allowed(self.size(PROBE_KEY).await.map(drop))
        };
        let outcome = tokio::time::timeout(self.timeout, calls).await;
        outcome.unwrap_or(Err(StoreError::TimedOut(self.timeout)))
    }

    fn name(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }

    fn request(&self, method: Method, key: &str) -> hyper::http::Result<HttpRequest> {
        self.account
            .request(method, &self.name(key))
            .body(HttpRequestBody::empty())
    }

    fn attempts(&self) -> Attempts {
        Attempts {
            failed: 0,
            deadline: Instant::now() + self.timeout,
        }
    }

    async fn call(
        &self,
        key: &str,
        request: hyper::http::Result<HttpRequest>,
        lengths_max: &[usize],
        range: Option<&Range<u64>>,
    ) -> Result<Response, StoreError> {
        let request =
            request.map_err(|error| StoreError::Invalid(format!("object {key}: {error}")))?;
        let mut attempts = self.attempts();
        loop {
            let stall_max = match STALL_FRACTIONS.get(attempts.failed as usize) {
                Some(fraction) if request.method().is_safe() => {
                    (self.timeout / *fraction).max(STALL_MIN)
                }
                _ => Duration::MAX,
            };
            let attempt = self.attempt(key, request.clone(), lengths_max, stall_max);
            let outcome = match (attempt.await, range) {
                (Ok(response), Some(range)) => {
                    check_range(key, range, &response).map(|()| response)
                }
                (outcome, _) => outcome,
            };
            match outcome {
                Ok(response) => return Ok(response),
                Err(failure) => attempts.retry(failure).await?,
            }
        }
    }

    async fn attempt(
        &self,
        key: &str,
        mut request: HttpRequest,
        lengths_max: &[usize],
        stall_max: Duration,
    ) -> Result<Response, Failure> {
        let is_upload = [Method::PUT, Method::POST].contains(request.method());
        self.account.authorize(&mut request).await?;
        let response = self.http.send(request, lengths_max, stall_max).await?;
        if response.status.is_success() {
            return Ok(response);
        }
        match (response.status.as_u16(), response.code()) {
            (404, Some("NoSuchKey" | "BlobNotFound")) => {
                Err(StoreError::NotFound(key.to_owned()).into())
            }
            (404, None) if !is_upload => {
                // A 404 without an error code (as for HEAD) may mean a wrong bucket or server.
                self.page(PROBE_KEY, None).await?;
                Err(StoreError::NotFound(key.to_owned()).into())
            }
            (416, _) => Err(StoreError::WrongSize(key.to_owned()).into()),
            _ => Err(response.failure()),
        }
    }
}

/// Distinguishes an object that is too short from an invalid response.
fn check_range(key: &str, range: &Range<u64>, response: &Response) -> Result<(), Failure> {
    let start_and_size = || -> Option<(u64, u64)> {
        if response.status != StatusCode::PARTIAL_CONTENT {
            return Some((0, response.header("content-length")?.parse().ok()?));
        }
        let (start, rest) = response
            .header("content-range")?
            .strip_prefix("bytes ")?
            .split_once('-')?;
        Some((start.parse().ok()?, rest.split_once('/')?.1.parse().ok()?))
    };
    let length: u64 = response.parts.iter().map(|it| it.len() as u64).sum();
    match start_and_size() {
        Some((_, size)) if size < range.end => Err(StoreError::WrongSize(key.to_owned()).into()),
        Some((start, _)) if start == range.start && length == range.end - start => Ok(()),
        _ => Err(Failure::transient(format!(
            "the response for {key} is not the requested range"
        ))),
    }
}
