//! Authentication and authorization on the HTTP listeners. Only the broker's readiness is always
//! public.
//!
//! If Kafka clients authenticate with a password, HTTP clients use HTTP Basic. If Kafka clients
//! need a certificate, HTTP clients need one too. The schema registry also accepts bearer tokens.

use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use axum::http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use drave_auth::authorizer::{Authorizer, Permissions, Resource};
use drave_auth::sasl::{self, SessionCredential};
use drave_auth::tls::Tls;
use drave_base::log_message_rate;
use drave_broker::broker::Broker;
use drave_broker::handlers::is_password;
use drave_config::AuthorizerMode;
use drave_metadata::state::acls::Operation;
use tracing::warn;

use super::connection::Client;
use super::login_cache::{LoginAttempt, LoginCache};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// The user is missing or unknown, or the password is wrong.
    Unknown,
    /// The bearer token is invalid, or the broker has no identity provider.
    InvalidToken,
    /// The client presented no certificate.
    Uncertified,
    /// The ACLs deny the request.
    Denied,
    /// The broker does not know the cluster's users and ACLs yet.
    Starting,
    /// The password or token was sent over the network without TLS.
    Unencrypted,
}

impl Refused {
    /// Builds the response. `setting` selects the listener's security protocol, and `body` formats
    /// the reason.
    pub(crate) fn respond(
        self,
        setting: &str,
        body: impl FnOnce(StatusCode, &str) -> Response,
    ) -> Response {
        let unencrypted = format!(
            "passwords are accepted only over TLS or from loopback: enable TLS with {setting}"
        );
        let (status, reason) = match self {
            Refused::Unknown => (
                StatusCode::UNAUTHORIZED,
                "authentication required: provide a valid username and password",
            ),
            Refused::InvalidToken => (StatusCode::UNAUTHORIZED, "the bearer token is not valid"),
            Refused::Uncertified => (
                StatusCode::UNAUTHORIZED,
                "a client certificate is required, as on the Kafka listener",
            ),
            Refused::Starting => (
                StatusCode::SERVICE_UNAVAILABLE,
                "the broker has not loaded the cluster's ACLs yet",
            ),
            Refused::Denied => (
                StatusCode::FORBIDDEN,
                "not authorized: the user needs an ACL that allows describe on the cluster",
            ),
            Refused::Unencrypted => (StatusCode::FORBIDDEN, unencrypted.as_str()),
        };
        let mut response = body(status, reason);
        let challenge = match self {
            Refused::Unknown => "Basic realm=\"drave\"",
            Refused::InvalidToken => "Bearer realm=\"drave\", error=\"invalid_token\"",
            _ => return response,
        };
        let headers = response.headers_mut();
        headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
        response
    }
}

impl IntoResponse for Refused {
    fn into_response(self) -> Response {
        self.respond("http.security.protocol", |status, reason| {
            (status, format!("{reason}\n")).into_response()
        })
    }
}

/// The principal of an HTTP request, and its permissions.
#[derive(Clone, Debug)]
pub struct Caller {
    /// Includes the principal type, as in ACLs: `User:alice`.
    pub principal: Arc<str>,
    /// The source address of the connection.
    pub address: IpAddr,
    /// Whether the principal has authenticated.
    pub is_known: bool,
    /// The principal's permissions from that address.
    pub permissions: Permissions,
    /// The credential whose deletion revokes the authentication.
    pub basis: Option<SessionCredential>,
}

type Authentication = Pin<Box<dyn Future<Output = Result<Caller, Refused>> + Send>>;
/// Authenticates a caller that connects from the given address.
type Authenticator = Arc<dyn Fn(PresentedCredentials, IpAddr) -> Authentication + Send + Sync>;

/// The credentials that a caller presents.
enum PresentedCredentials {
    Password(String, String),
    /// A JWT from the identity provider.
    Token(String),
    /// The principal name from a client certificate.
    Certificate(Arc<str>),
}

/// The TLS and authentication settings of an HTTP listener.
#[derive(Clone, Default)]
pub struct Access {
    pub(crate) tls: Option<Arc<Tls>>,
    /// `None` if authentication is not required.
    authenticator: Option<Authenticator>,
    /// Decides whether clients that have not authenticated get the metrics and the health details.
    /// `None` allows them.
    anonymous_acls: Option<Arc<Authorizer>>,
    by_certificate: bool,
    accepts_tokens: bool,
}

impl Access {
    /// With a `broker`, HTTP clients authenticate as its users, and its ACLs apply.
    pub fn new(tls: Option<Arc<Tls>>, broker: Option<Arc<Broker>>, by_certificate: bool) -> Access {
        let authenticator = broker.map(|broker| -> Authenticator {
            let remembered = Arc::new(LoginCache::default());
            Arc::new(move |proof, address| {
                let (broker, remembered) = (broker.clone(), remembered.clone());
                Box::pin(async move { verify_proof(&broker, &remembered, proof, address).await })
            })
        });
        Access {
            tls,
            authenticator,
            anonymous_acls: None,
            by_certificate,
            accepts_tokens: false,
        }
    }

    /// Requires Describe on the cluster also from clients that have not authenticated.
    pub fn with_anonymous_acls(self, authorizer: Arc<Authorizer>) -> Access {
        Access {
            anonymous_acls: Some(authorizer),
            ..self
        }
    }

    /// Accepts bearer tokens wherever passwords are accepted.
    pub(crate) fn with_tokens(self) -> Access {
        Access {
            accepts_tokens: true,
            ..self
        }
    }

    /// Whether authentication is required.
    pub fn requires_authentication(&self) -> bool {
        self.authenticator.is_some()
    }

    /// Requires the Describe permission on the cluster.
    pub(super) async fn check(&self, headers: &HeaderMap, client: Client) -> Result<(), Refused> {
        let caller = self.caller(headers, client).await?;
        let may = match &self.anonymous_acls {
            // `allows` logs no denial, which every readiness probe would cause.
            Some(authorizer) if !caller.is_known => authorizer
                .permissions_of(caller.principal, caller.address)
                .allows(Operation::Describe, Resource::Cluster),
            _ => caller
                .permissions
                .authorize(Operation::Describe, Resource::Cluster),
        };
        may.then_some(()).ok_or(Refused::Denied)
    }

    /// Authenticates a request. If authentication is off, the principal has all permissions.
    pub(crate) async fn caller(
        &self,
        headers: &HeaderMap,
        client: Client,
    ) -> Result<Caller, Refused> {
        let Client { address, principal } = client;
        let Some(authenticator) = &self.authenticator else {
            return Ok(Caller {
                principal: principal.unwrap_or_else(|| "User:ANONYMOUS".into()),
                address,
                is_known: false,
                permissions: Permissions::unrestricted(),
                basis: None,
            });
        };
        if self.by_certificate {
            let principal = principal.ok_or(Refused::Uncertified)?;
            return authenticator(PresentedCredentials::Certificate(principal), address).await;
        }
        let token = bearer_token(headers).filter(|_| self.accepts_tokens);
        let password =
            || credentials(headers).map(|(user, it)| PresentedCredentials::Password(user, it));
        let proof = token.map(PresentedCredentials::Token).or_else(password);
        let proof = proof.ok_or(Refused::Unknown)?;
        if self.tls.is_none() && !address.to_canonical().is_loopback() {
            return Err(Refused::Unencrypted);
        }
        authenticator(proof, address).await
    }
}

/// The token of RFC 6750.
fn bearer_token(headers: &HeaderMap) -> Option<String> {
    let header = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = header.split_once(' ')?;
    let is_bearer = scheme.eq_ignore_ascii_case("bearer");
    is_bearer.then(|| token.trim().to_owned())
}

/// User and password of HTTP Basic (RFC 7617).
pub(super) fn credentials(headers: &HeaderMap) -> Option<(String, String)> {
    let header = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, encoded) = header.split_once(' ')?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let text = String::from_utf8(decoded).ok()?;
    let (user, password) = text.split_once(':')?;
    let is_basic = scheme.eq_ignore_ascii_case("basic");
    is_basic.then(|| (user.to_owned(), password.to_owned()))
}

async fn verify_proof(
    broker: &Broker,
    remembered: &LoginCache,
    proof: PresentedCredentials,
    address: IpAddr,
) -> Result<Caller, Refused> {
    let (mut basis, mut roles) = (None, Arc::<[String]>::default());
    let principal: Arc<str> = match proof {
        PresentedCredentials::Certificate(principal) => principal,
        PresentedCredentials::Password(user, password) => {
            authenticate(broker, remembered, &user, &password, address).await?;
            basis = Some(SessionCredential::Password(user.as_str().into()));
            format!("User:{user}").into()
        }
        PresentedCredentials::Token(token) => {
            let proven = verify_token(broker, &token, address).await?;
            roles = proven.roles;
            format!("User:{}", proven.user).into()
        }
    };
    let may_lack_acls =
        !broker.metadata.has_caught_up() && broker.authorizer.mode() == AuthorizerMode::Off;
    let permissions = (broker.authorizer).permissions_with_roles(principal.clone(), address, roles);
    if may_lack_acls && !permissions.is_unrestricted() {
        return Err(Refused::Starting);
    }
    Ok(Caller {
        principal,
        address,
        is_known: true,
        permissions,
        basis,
    })
}

/// Validates a token as SASL OAUTHBEARER does.
async fn verify_token(
    broker: &Broker,
    token: &str,
    address: IpAddr,
) -> Result<sasl::ClientIdentity, Refused> {
    const MECHANISM: &str = "HTTP Bearer";
    let reason = match &broker.token_provider {
        None => "no identity provider is configured".to_owned(),
        Some(provider) => match provider.check_token(token).await {
            Ok((proven, _)) => {
                let principal = format!("User:{}", proven.user);
                (broker.audit).login(Some(&principal), address, MECHANISM, None);
                return Ok(proven);
            }
            Err(refused) => refused.to_string(),
        },
    };
    (broker.audit).login(None, address, MECHANISM, Some(&reason));
    if let Some(withheld) = log_message_rate::pass("login refused") {
        warn!(client = %address, mechanism = MECHANISM, reason, withheld, "authentication failed");
    }
    tokio::time::sleep(broker.accounts.failures.pause(address, Instant::now())).await;
    Err(Refused::InvalidToken)
}

/// Verifies a password, unless a recent success is cached.
async fn authenticate(
    broker: &Broker,
    remembered: &LoginCache,
    user: &str,
    password: &str,
    address: IpAddr,
) -> Result<(), Refused> {
    let attempt = LoginAttempt {
        user,
        password,
        address,
    };
    let credentials = broker.metadata.image().clients.users.get(user).cloned();
    if remembered.has(attempt, &credentials, Instant::now()) {
        return Ok(());
    }
    let is_right = is_password(broker, user, password.into()).await;
    let is_right = is_right.ok_or(Refused::Starting)?;
    let wrong = (!is_right).then_some("wrong user or password");
    (broker.audit).login(Some(&format!("User:{user}")), address, "HTTP Basic", wrong);
    if !is_right {
        let failures = &broker.accounts.failures;
        tokio::time::sleep(failures.pause(address, Instant::now())).await;
        return Err(Refused::Unknown);
    }
    remembered.note(attempt, credentials, Instant::now());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(value: &str) -> HeaderMap {
        [(AUTHORIZATION, value.parse().unwrap())]
            .into_iter()
            .collect()
    }

    #[test]
    fn only_valid_basic_headers_yield_credentials() {
        let read = |value| credentials(&headers(value));
        let pair = |user: &str, password: &str| Some((user.to_owned(), password.to_owned()));
        assert_eq!(read("Basic YWxpY2U6YTpi"), pair("alice", "a:b"));
        assert_eq!(read("basic YWxpY2U6"), pair("alice", ""));
        for bad in [
            "Bearer YWxpY2U6YTpi",
            "Basic YWxpY2U=",
            "Basic ?",
            "Basic",
            "",
        ] {
            assert_eq!(read(bad), None, "{bad}");
        }
    }

    #[tokio::test]
    async fn a_password_over_an_unencrypted_network_is_rejected() {
        let authenticator: Authenticator = Arc::new(|proof, address| {
            let is_alice =
                matches!(proof, PresentedCredentials::Password(user, _) if user == "alice");
            let known = if is_alice {
                Ok(Caller {
                    principal: "User:alice".into(),
                    address,
                    is_known: true,
                    permissions: Permissions::unrestricted(),
                    basis: None,
                })
            } else {
                Err(Refused::Unknown)
            };
            Box::pin(std::future::ready(known))
        });
        let access = Access {
            tls: None,
            authenticator: Some(authenticator),
            anonymous_acls: None,
            by_certificate: false,
            accepts_tokens: true,
        };
        let (here, there) = ([127, 0, 0, 1], [10, 0, 0, 1]);
        let at = |address: [u8; 4]| Client {
            address: address.into(),
            principal: None,
        };
        let alice = headers("Basic YWxpY2U6YTpi");
        assert_eq!(access.check(&alice, at(here)).await, Ok(()));
        assert_eq!(
            access.check(&alice, at(there)).await,
            Err(Refused::Unencrypted)
        );
        assert_eq!(
            access.check(&headers("Bearer a.b.c"), at(there)).await,
            Err(Refused::Unencrypted)
        );
        let anonymous = HeaderMap::new();
        assert_eq!(
            access.check(&anonymous, at(there)).await,
            Err(Refused::Unknown)
        );
        assert_eq!(Access::default().check(&anonymous, at(there)).await, Ok(()));
    }
}
