//! Requests access tokens with the client credentials grant (RFC 6749, section 4.4).
//!
//! The creator of a mirror chooses the URL, so errors include only the status code of a response,
//! never its content.

use std::time::Duration;

use anyhow::{Context, bail};
use axum::body::Body;
use axum::http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use axum::http::uri::Authority;
use axum::http::{Request, StatusCode, Uri};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use drave_base::http_client::{self, Transport};
use drave_client::ClientError;
use drave_tls::{Connector, Trust, Truststore};
use kafka_protocol::ResponseError;
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(5);
/// The lifetime that is assumed for a token whose lifetime is unknown.
const LIFETIME_DEFAULT_S: u64 = 60;
const LIFETIME_MAX_S: u64 = 24 * 60 * 60;

pub(super) struct TokenEndpoint {
    authority: Authority,
    uri: Uri,
    transport: Transport,
    authorization: String,
    form: String,
}

/// Encodes a value as `application/x-www-form-urlencoded`.
pub(super) fn form_encoded(text: &str) -> String {
    let encode = |byte: u8| match byte {
        b' ' => "+".to_owned(),
        _ if byte.is_ascii_alphanumeric() || b"*-._".contains(&byte) => char::from(byte).into(),
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(encode).collect()
}

impl TokenEndpoint {
    pub(super) fn new(
        url: &str,
        truststore: Option<&Truststore>,
        authorization: String,
        scope: &str,
    ) -> anyhow::Result<TokenEndpoint> {
        const EXPECTED: &str = "expected https://HOST/PATH or http://HOST/PATH, without a user";
        let uri: Uri = url.parse().ok().context(EXPECTED)?;
        let is_valid = |it: &&Authority| {
            !it.as_str().contains('@') && (it.as_str() == it.host() || it.port_u16().is_some())
        };
        let authority = uri.authority().filter(is_valid).context(EXPECTED)?.clone();
        let trust = match (uri.scheme_str(), truststore) {
            (Some("http"), _) => None,
            (Some("https"), Some(truststore)) => Some(Trust::load(truststore, None)?),
            (Some("https"), None) => Some(Trust::system()),
            _ => bail!(EXPECTED),
        };
        let mut form = "grant_type=client_credentials".to_owned();
        if !scope.is_empty() {
            form.extend(["&scope=", &form_encoded(scope)]);
        }
        Ok(TokenEndpoint {
            authority,
            uri,
            transport: Transport::new(trust.map(Connector::trusting))?,
            authorization,
            form,
        })
    }

    /// Returns a new token and its lifetime.
    pub(super) async fn request(&self) -> Result<(String, Duration), ClientError> {
        let about = || format!("OAuth token endpoint {}", self.authority);
        let unavailable = |reason| ClientError::Unreachable {
            address: about(),
            reason,
            tls: None,
        };
        let refused = |message| ClientError::Refused {
            about: about(),
            topic: None,
            code: ResponseError::SaslAuthenticationFailed.code(),
            message: Some(message),
        };
        let response = tokio::time::timeout(TIMEOUT, self.post()).await;
        let response = response.map_err(|_| unavailable("timed out".to_owned()))?;
        let (status, body) = response.map_err(|error| unavailable(error.to_string()))?;
        match status.as_u16() {
            200 | 201 => {
                parse(&body).ok_or_else(|| refused("the response has no access_token".to_owned()))
            }
            408 | 429 | 500.. => Err(unavailable(format!("HTTP status {status}"))),
            _ => Err(refused(format!(
                "HTTP status {status}: check the URL, client id, client secret and scope"
            ))),
        }
    }

    async fn post(&self) -> anyhow::Result<(StatusCode, Vec<u8>)> {
        let request = Request::post(&self.uri)
            .header(ACCEPT, "application/json")
            .header(AUTHORIZATION, &self.authorization)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(Body::from(self.form.clone()))?;
        http_client::exchange(&self.transport, request).await
    }
}

fn parse(body: &[u8]) -> Option<(String, Duration)> {
    let response: Value = serde_json::from_slice(body).ok()?;
    let token = response["access_token"].as_str()?.trim();
    if token.is_empty() || !token.bytes().all(|it| it.is_ascii_graphic()) {
        return None;
    }
    // Some providers send the number as a string.
    let stated = &response["expires_in"];
    let stated = stated.as_u64().or_else(|| stated.as_str()?.parse().ok());
    let seconds = stated.into_iter().chain(seconds_until_exp(token)).min();
    let seconds = seconds
        .unwrap_or(LIFETIME_DEFAULT_S)
        .clamp(1, LIFETIME_MAX_S);
    Some((token.to_owned(), Duration::from_secs(seconds)))
}

fn seconds_until_exp(jwt: &str) -> Option<u64> {
    let claims = BASE64_URL_SAFE_NO_PAD.decode(jwt.split('.').nth(1)?).ok()?;
    let claims: Value = serde_json::from_slice(&claims).ok()?;
    claims["exp"]
        .as_u64()?
        .checked_sub(jsonwebtoken::get_current_timestamp())
}
