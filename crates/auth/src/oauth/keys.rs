//! The cached key set of an identity provider (JWKS, RFC 7517).
//!
//! The set is fetched periodically, and when no cached key verifies a token. Any client can trigger
//! such a fetch, so only one runs at a time and fetches are [`FETCH_PAUSE`] apart. A failed fetch
//! keeps the cached keys. A successful fetch replaces them, even if the new set is empty.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use arc_swap::ArcSwap;
use drave_base::log_message_rate;
use drave_config::Config;
use drave_primitives::text;
use drave_raft::Retries;
use serde::Deserialize;
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::Instant;
use tracing::{info, warn};

use super::key::{Key, Unusable};
use super::source::Source;
use super::token::{Refused, Token};
use crate::files;

/// Minimum pause between two fetches that are triggered by tokens.
pub(super) const FETCH_PAUSE: Duration = Duration::from_secs(1);
/// A failed periodic fetch is retried after this time, so that a withdrawn key does not linger.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Bounds the CPU time that one token can cost when it matches many keys.
const VERIFICATIONS_MAX: usize = 16;

#[derive(Default, PartialEq, Eq)]
struct KeySet {
    keys: Vec<Key>,
    /// The `kid` of each key that cannot be used, with the reason.
    skipped: Vec<(String, Unusable)>,
}

impl KeySet {
    fn parse(json: &[u8]) -> anyhow::Result<KeySet> {
        #[derive(Deserialize)]
        struct Jwks {
            keys: Vec<Value>,
        }
        let json = text::decode(json).context("not a JWKS")?;
        let jwks: Jwks = serde_json::from_str(&json)
            .context("not a JWKS: use the jwks_uri of the provider's OpenID configuration")?;
        let mut set = KeySet::default();
        for jwk in &jwks.keys {
            match Key::parse(jwk) {
                Ok(key) => set.keys.push(key),
                Err(reason) => set.skipped.push((jwk["kid"].to_string(), reason)),
            }
        }
        Ok(set)
    }

    fn verify(&self, token: &Token<'_>) -> Result<(), Refused> {
        let selected = || self.keys.iter().filter(|key| token.key.selects(&key.name));
        let allowed = || selected().filter(|key| key.allows(token));
        selected().next().ok_or(Refused::UnknownKey)?;
        allowed().next().ok_or(Refused::Algorithm)?;
        let is_signed = (allowed().take(VERIFICATIONS_MAX)).any(|key| key.has_signed(token));
        is_signed.then_some(()).ok_or(Refused::Signature)
    }
}

pub(super) struct Keys {
    url: String,
    source: Source,
    refresh_interval: Duration,
    cached: ArcSwap<KeySet>,
    /// The earliest time at which a token may trigger a fetch. Locked during every fetch.
    pub(super) next_fetch: Arc<Mutex<Instant>>,
}

impl Keys {
    pub(super) async fn load(url: &str, config: &Config) -> anyhow::Result<Arc<Keys>> {
        let truststore = &config.sasl_oauthbearer_jwks_endpoint_ssl_truststore_location;
        let source = Source::of(url, truststore.as_deref());
        let refresh_ms = config.sasl_oauthbearer_jwks_endpoint_refresh_ms;
        let keys = Keys {
            url: url.to_owned(),
            source: source.context("sasl.oauthbearer.jwks.endpoint.url")?,
            refresh_interval: Duration::from_millis(refresh_ms),
            cached: ArcSwap::default(),
            next_fetch: Arc::new(Mutex::new(Instant::now())),
        };
        match (keys.fetch().await, &keys.source) {
            (Err(error), Source::File(_)) => return Err(error),
            (Ok(()), Source::File(_)) if keys.cached.load().keys.is_empty() => {
                bail!("{url} has no public key that can verify a token")
            }
            // Start anyway to serve non-OAuth clients. The next token triggers another fetch.
            (Err(error), Source::Https(_)) => warn!("no token can be verified yet: {error:#}"),
            (Ok(()), _) => {}
        }
        Ok(Arc::new(keys))
    }

    /// Like [`Keys::load`], without fetching keys from a server.
    pub(super) async fn check_source(url: &str, config: &Config) -> anyhow::Result<()> {
        let truststore = &config.sasl_oauthbearer_jwks_endpoint_ssl_truststore_location;
        if matches!(Source::of(url, truststore.as_deref()), Ok(Source::Https(_))) {
            return Ok(());
        }
        Keys::load(url, config).await.map(drop)
    }

    /// Verifies a token's signature. A failure may mean that the provider has rotated its keys,
    /// with or without a new `kid`.
    pub(super) async fn verify(self: &Arc<Self>, token: &Token<'_>) -> Result<(), Refused> {
        let tried = self.cached.load_full();
        let Err(refused) = tried.verify(token) else {
            return Ok(());
        };
        let next_fetch = self.next_fetch.clone().lock_owned().await;
        if Instant::now() >= *next_fetch {
            // In its own task, so that a client cannot cancel the fetch by disconnecting.
            drop(tokio::spawn(self.clone().refresh_on_demand(next_fetch)).await);
        } else {
            drop(next_fetch);
        }
        let cached = self.cached.load_full();
        if Arc::ptr_eq(&cached, &tried) {
            return Err(refused);
        }
        cached.verify(token)
    }

    /// Refreshes the keys whenever their file changes, or periodically.
    pub(super) async fn watch(self: Arc<Self>, retries: Arc<Retries>) {
        const TASK: &str = "the refresh of the JWKS";
        let Source::File(file) = &self.source else {
            loop {
                tokio::time::sleep(self.refresh_interval).await;
                while !self.refresh().await {
                    retries.failed(TASK, None, &"see the broker's log");
                    tokio::time::sleep(RETRY_PAUSE.min(self.refresh_interval)).await;
                }
                retries.succeeded(TASK, None);
            }
        };
        let (files, runtime) = (vec![file.clone()], Handle::current());
        let reread = move || _ = runtime.block_on(self.refresh());
        files::follow(files, files::CHECK_INTERVAL, reread).await;
    }

    /// Returns whether the fetch succeeded.
    pub(super) async fn refresh(&self) -> bool {
        let _fetching = self.next_fetch.lock().await;
        self.fetch().await.inspect_err(log_failure).is_ok()
    }

    async fn refresh_on_demand(self: Arc<Self>, mut next_fetch: OwnedMutexGuard<Instant>) {
        if let Err(error) = self.fetch().await {
            log_failure(&error);
        }
        *next_fetch = Instant::now() + FETCH_PAUSE;
    }

    async fn fetch(&self) -> anyhow::Result<()> {
        let set = (self.source.read().await).and_then(|json| KeySet::parse(&json));
        let set = set.with_context(|| self.url.clone())?;
        if set.keys.is_empty() && log_message_rate::pass("JWKS empty").is_some() {
            warn!(
                url = self.url,
                "the JWKS has no usable key, so every token is refused"
            );
        }
        if set != **self.cached.load() {
            for (kid, reason) in set.skipped.iter().filter(|it| it.1 != Unusable::Purpose) {
                warn!(%kid, %reason, "skipped a key of the JWKS");
            }
            info!(keys = set.keys.len(), "loaded the JWKS");
            self.cached.store(Arc::new(set));
        }
        Ok(())
    }
}

fn log_failure(error: &anyhow::Error) {
    if let Some(suppressed) = log_message_rate::pass("JWKS refresh failed") {
        warn!(
            suppressed,
            "cannot refresh the JWKS, keeping the cached keys: {error:#}"
        );
    }
}
