//! SASL OAUTHBEARER (RFC 7628): a client authenticates with a JWT from an identity provider.
//!
//! The JWT library only verifies signatures. All other checks are here and in the submodules:
//! `token` parses the JWT, `key` and `keys` select the key, and `claims` validates the claims.

mod claims;
mod key;
mod keys;
mod source;
mod token;

use std::sync::Arc;
use std::time::Duration;

use drave_config::Config;
use drave_metadata::state::roles;
use jsonwebtoken::get_current_timestamp;
use serde_json::{Map, Value};

use self::claims::Expected;
use self::keys::Keys;
use self::token::{Refused, Token};
use super::accounts::ADMIN;
use super::sasl::{ClientIdentity, Roles};
use super::scram::unescape;

/// A session lasts at least this long, so that the client has time to re-authenticate.
const LIFETIME_MIN: Duration = Duration::from_secs(2);
/// Maximum session lifetime. Clients convert it to nanoseconds, and some of them overflow.
const LIFETIME_MAX: Duration = Duration::from_secs(365 * 86_400);
/// The response to a refused token, the same as Kafka's.
pub const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;

/// The identity provider whose tokens the broker accepts.
pub struct Provider {
    keys: Arc<Keys>,
    expected: Expected,
    /// The claim with the user's name.
    name_claim: String,
    /// The claim with the user's roles.
    roles_claim: Option<String>,
}

impl Provider {
    /// Returns `None` if no provider is configured.
    pub async fn load(config: &Config) -> anyhow::Result<Option<Provider>> {
        let Some(url) = &config.sasl_oauthbearer_jwks_endpoint_url else {
            return Ok(None);
        };
        Ok(Some(Provider {
            expected: Expected::of(config),
            keys: Keys::load(url, config).await?,
            name_claim: config.sasl_oauthbearer_sub_claim_name.clone(),
            roles_claim: config.sasl_oauthbearer_roles_claim_name.clone(),
        }))
    }

    /// Fails if [`Provider::load`] would, but does not use the network.
    pub async fn check_settings(config: &Config) -> anyhow::Result<()> {
        match &config.sasl_oauthbearer_jwks_endpoint_url {
            Some(url) => Keys::check_source(url, config).await,
            None => Ok(()),
        }
    }

    /// Keeps the keys up to date.
    pub fn watch(
        &self,
        retries: Arc<drave_raft::Retries>,
    ) -> impl Future<Output = ()> + Send + use<> {
        self.keys.clone().watch(retries)
    }

    /// Authenticates a client's message. Returns the user and the lifetime of the session.
    pub async fn check(&self, message: &[u8]) -> Result<(ClientIdentity, Duration), Refused> {
        let (acts_as, token) = parse(message).ok_or(Refused::MalformedMessage)?;
        let (proof, lifetime) = self.check_token(token).await?;
        if acts_as.is_some_and(|acts_as| *acts_as != *proof.user) {
            return Err(Refused::AuthorizationId);
        }
        Ok((proof, lifetime))
    }

    /// Validates a JWT. Returns the user and the token's remaining lifetime.
    pub async fn check_token(&self, token: &str) -> Result<(ClientIdentity, Duration), Refused> {
        let token = Token::parse(token)?;
        self.keys.verify(&token).await?;
        let claims = token.claims()?;
        let lifetime = self.expected.check(&claims, get_current_timestamp())?;
        let name = claims.get(&self.name_claim).and_then(Value::as_str);
        // Trim as Java does. Trimming Unicode spaces too would give two users one principal.
        let name = name.map(|name| name.trim_matches(|it: char| it <= ' '));
        let name = name.filter(|name| !name.trim().is_empty());
        let name = name.ok_or_else(|| Refused::Claim(self.name_claim.clone()))?;
        if name == ADMIN {
            return Err(Refused::Admin);
        }
        let roles = self.roles_claim.as_deref();
        let roles = roles.and_then(|path| claim(&claims, path));
        let proof = ClientIdentity {
            roles: roles.map_or_else(Roles::default, read_roles),
            ..ClientIdentity::of(name)
        };
        Ok((proof, lifetime.clamp(LIFETIME_MIN, LIFETIME_MAX)))
    }
}

/// Finds a claim by its name, or by a dotted path such as `realm_access.roles`.
fn claim<'a>(claims: &'a Map<String, Value>, path: &str) -> Option<&'a Value> {
    claims.get(path).or_else(|| {
        let (outer, rest) = path.split_once('.')?;
        claim(claims.get(outer)?.as_object()?, rest)
    })
}

/// Returns the principals of the roles in a claim: an array of names, or space-separated names.
fn read_roles(claim: &Value) -> Roles {
    let names: Vec<&str> = match claim {
        Value::Array(names) => names.iter().filter_map(Value::as_str).collect(),
        Value::String(names) => names.split_ascii_whitespace().collect(),
        _ => Vec::new(),
    };
    let names = names.into_iter().filter(|name| !name.is_empty());
    names.map(roles::principal).collect()
}

/// Returns the authorization id, if any, and the token. The message is `n,a=NAME,` followed by
/// pairs `KEY=VALUE` that end with \x01, one of which is `auth=Bearer TOKEN`.
fn parse(message: &[u8]) -> Option<(Option<String>, &str)> {
    let message = std::str::from_utf8(message).ok()?;
    let (header, pairs) = message.strip_suffix("\x01\x01")?.split_once('\x01')?;
    let acts_as = match header.strip_prefix("n,")?.strip_suffix(',')? {
        "" => None,
        acts_as => Some(unescape(acts_as.strip_prefix("a=")?)?),
    };
    let mut pairs = pairs.split('\x01');
    let (scheme, token) = pairs
        .find_map(|pair| pair.strip_prefix("auth="))?
        .split_once(' ')?;
    let is_bearer = scheme.eq_ignore_ascii_case("bearer");
    is_bearer.then(|| (acts_as, token.trim()))
}

#[cfg(test)]
mod tests;
