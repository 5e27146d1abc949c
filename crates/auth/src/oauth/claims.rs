//! Checks the registered claims of a JWT (RFC 7519): validity period, issuer and audience.

use std::time::Duration;

use drave_config::Config;
use serde_json::{Map, Value};
use tracing::warn;

use super::token::Refused;

/// The claims that the broker requires of every token.
pub(super) struct Expected {
    /// `None` only if the operator has opted out of the check.
    issuer: Option<String>,
    /// A token must list one of these audiences. `None` only if the operator disabled the check.
    audiences: Option<Vec<String>>,
    clock_skew_s: f64,
}

impl Expected {
    /// An expected value overrides the opt-out. If neither is set, every token is rejected.
    pub(super) fn of(config: &Config) -> Expected {
        let required = |claim: &str, value: &Option<String>, is_optional: bool| {
            if value.is_none() && is_optional {
                warn!(claim, "a claim of OAuth tokens is not verified");
                return None;
            }
            Some(value.clone().unwrap_or_default())
        };
        let audiences = required(
            "aud",
            &config.sasl_oauthbearer_expected_audience,
            config.sasl_oauthbearer_allow_unverified_audience,
        );
        let split = |list: String| list.split(',').map(|it| it.trim().to_owned()).collect();
        Expected {
            issuer: required(
                "iss",
                &config.sasl_oauthbearer_expected_issuer,
                config.sasl_oauthbearer_allow_unverified_issuer,
            ),
            audiences: audiences.map(split),
            clock_skew_s: config.sasl_oauthbearer_clock_skew_seconds.into(),
        }
    }

    /// Returns the time until the token expires.
    pub(super) fn check(
        &self,
        claims: &Map<String, Value>,
        now_s: u64,
    ) -> Result<Duration, Refused> {
        let invalid = |name: &str| Refused::Claim(name.to_owned());
        let present = |name: &str| claims.get(name).filter(|value| !value.is_null());
        let seconds_until = |name: &str| {
            let time = present(name).and_then(Value::as_f64);
            Ok::<_, Refused>(time.ok_or_else(|| invalid(name))? - now_s as f64)
        };
        let lifetime_s = seconds_until("exp")?;
        if lifetime_s < -self.clock_skew_s {
            return Err(Refused::Expired);
        }
        if present("nbf").is_some() && seconds_until("nbf")? > self.clock_skew_s {
            return Err(Refused::NotYetValid);
        }
        if let Some(expected) = &self.issuer {
            let issuer = present("iss").ok_or_else(|| invalid("iss"))?;
            if !is_one_of(issuer, std::slice::from_ref(expected)) {
                return Err(Refused::Issuer(issuer.to_string()));
            }
        }
        if let Some(expected) = &self.audiences {
            let audience = present("aud").ok_or_else(|| invalid("aud"))?;
            let named = (audience.as_array()).map_or(std::slice::from_ref(audience), Vec::as_slice);
            if !named.iter().any(|it| is_one_of(it, expected)) {
                return Err(Refused::Audience(audience.to_string()));
            }
        }
        Ok(Duration::from_secs(lifetime_s as u64))
    }
}

/// An empty string never matches, so a stray comma in a setting allows nothing.
fn is_one_of(value: &Value, expected: &[String]) -> bool {
    let value = value.as_str().filter(|value| !value.is_empty());
    value.is_some_and(|value| expected.iter().any(|it| it == value))
}
