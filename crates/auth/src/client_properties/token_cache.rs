//! Shares one access token among a client's connections, and renews it on demand.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use drave_client::{ClientError, TokenSource};
use futures_util::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::token_endpoint::TokenEndpoint;

/// The fraction of a token's lifetime after which it is renewed. This is Kafka's default.
const RENEWAL: f64 = 0.8;
/// After a failed token request, connections reuse its error for this long instead of retrying.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Minimum interval between token requests while the brokers reject every token.
const REJECTED_PAUSE: Duration = Duration::from_secs(30);

pub(super) struct TokenCache {
    endpoint: TokenEndpoint,
    /// Locked for the duration of a token request.
    state: Mutex<State>,
    is_rejected: AtomicBool,
}

#[derive(Default)]
struct State {
    token: Option<Token>,
    failure: Option<(Instant, ClientError)>,
}

struct Token {
    text: String,
    requested: Instant,
    lifetime: Duration,
}

impl TokenCache {
    pub(super) fn new(endpoint: TokenEndpoint) -> TokenCache {
        TokenCache {
            endpoint,
            state: Mutex::default(),
            is_rejected: AtomicBool::new(false),
        }
    }

    fn is_fresh(&self, token: &Token) -> bool {
        let age = token.requested.elapsed();
        age < token.lifetime.mul_f64(RENEWAL)
            && (age < REJECTED_PAUSE || !self.is_rejected.load(Ordering::Relaxed))
    }

    async fn renew(&self, state: &mut State) -> Result<String, ClientError> {
        if let Some((at, error)) = &state.failure
            && at.elapsed() < RETRY_PAUSE
        {
            return Err(error.clone());
        }
        let requested = Instant::now();
        let response = self.endpoint.request().await;
        let (text, lifetime) =
            response.inspect_err(|error| state.failure = Some((Instant::now(), error.clone())))?;
        self.is_rejected.store(false, Ordering::Relaxed);
        state.token = Some(Token {
            text: text.clone(),
            requested,
            lifetime,
        });
        Ok(text)
    }
}

impl TokenSource for TokenCache {
    fn token(&self) -> BoxFuture<'_, Result<String, ClientError>> {
        Box::pin(async move {
            let mut state = self.state.lock().await;
            if let Some(token) = state.token.as_ref().filter(|it| self.is_fresh(it)) {
                return Ok(token.text.clone());
            }
            // If the renewal fails, the old token is used until it expires.
            self.renew(&mut state).await.or_else(|error| {
                let valid =
                    (state.token.as_ref()).filter(|it| it.requested.elapsed() < it.lifetime);
                valid.map(|it| it.text.clone()).ok_or(error)
            })
        })
    }

    fn rejected(&self) {
        self.is_rejected.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
impl TokenCache {
    /// Simulates the passage of time.
    pub(super) async fn advance(&self, time: Duration) {
        let mut state = self.state.lock().await;
        if let Some(token) = &mut state.token {
            token.requested -= time;
        }
        if let Some((at, _)) = &mut state.failure {
            *at -= time;
        }
    }
}
