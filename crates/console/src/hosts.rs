//! Refuses forged requests ([`drave_http::http_server::hosts`]), and adds security headers to
//! every response.

use std::sync::atomic::{AtomicU64, Ordering};

use axum::extract::{Extension, Request, State};
use axum::http::header::{CONTENT_SECURITY_POLICY, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use drave_http::http_server::Caller;
use drave_http::http_server::hosts::{self, Forged};

use super::Console;

/// The Content Security Policy: the page may load only its own files, and no inline code.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Counts refused requests.
#[derive(Default)]
pub struct RejectedRequests {
    origin: AtomicU64,
    host: AtomicU64,
}

impl RejectedRequests {
    /// Returns the number of requests refused for their `Origin` header and for their `Host`
    /// header.
    pub fn counts(&self) -> (u64, u64) {
        let count = |of: &AtomicU64| of.load(Ordering::Relaxed);
        (count(&self.origin), count(&self.host))
    }
}

pub(crate) async fn check(
    State(console): State<Console>,
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Response {
    let checked = hosts::check(&console.broker, &caller, request.headers());
    let mut response = match checked {
        Ok(()) => next.run(request).await,
        Err(forged) => {
            let count = match forged {
                Forged::Origin => &console.forged.origin,
                Forged::Host => &console.forged.host,
            };
            count.fetch_add(1, Ordering::Relaxed);
            (StatusCode::FORBIDDEN, format!("{forged}\n")).into_response()
        }
    };
    let headers = response.headers_mut();
    for (name, value) in [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}
