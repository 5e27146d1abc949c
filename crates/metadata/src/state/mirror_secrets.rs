//! The rule that a mirror's secrets leave a machine only over TLS.
//!
//! It applies to the operator's request, to the replication of the metadata, and to the mirror's
//! connections to its source. One client property lifts it for all three.

use std::collections::BTreeMap;

use drave_raft::HostPort;

use super::mirrors::Credentials;

/// The client property with which an operator accepts that secrets are sent unencrypted.
pub const ALLOW_CLEARTEXT: &str = "drave.allow.cleartext.credentials";

/// The endings of the client properties that hold a password, a token or a private key.
const SECRET_ENDINGS: [&str; 7] = [
    "basic.auth.user.info",
    "bearer.auth.token",
    "client.secret",
    "password",
    "sasl.jaas.config",
    "ssl.key.pem",
    "ssl.keystore.key",
];

/// Whether client properties set [`ALLOW_CLEARTEXT`].
pub fn allows_cleartext(properties: &BTreeMap<String, String>) -> bool {
    let value = properties.get(ALLOW_CLEARTEXT);
    value.is_some_and(|it| it.trim().eq_ignore_ascii_case("true"))
}

/// Whether the credentials themselves may be sent only over TLS or loopback.
pub fn need_encryption(Credentials(properties): &Credentials) -> bool {
    let mut names = properties.keys();
    let has_secret = names.any(|name| SECRET_ENDINGS.iter().any(|it| name.ends_with(it)));
    has_secret && !allows_cleartext(properties)
}

/// Whether `HOST:PORT` names the local machine. Host names are not resolved.
pub fn is_loopback(address: &str) -> bool {
    let address = address.trim().parse::<HostPort>();
    address.is_ok_and(|it| it.is_loopback())
}

/// Formats the remedy for a refusal, with the exception as its last alternative.
pub fn remedy(alternatives: &str) -> String {
    format!(
        "{alternatives}, or accept the risk with {ALLOW_CLEARTEXT}=true in the mirror's client \
         properties"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_credentials_with_a_secret_need_encryption() {
        for (name, expected) in [
            ("sasl.password", true),
            ("sasl.oauthbearer.client.credentials.client.secret", true),
            ("ssl.keystore.key", true),
            ("schema.registry.ssl.keystore.key", true),
            ("schema.registry.basic.auth.user.info", true),
            ("schema.registry.bearer.auth.token", true),
            ("ssl.truststore.certificates", false),
        ] {
            let credentials = Credentials([(name.to_owned(), "value".to_owned())].into());
            assert_eq!(need_encryption(&credentials), expected, "{name}");
        }
        assert!(!need_encryption(&Credentials::named("old".to_owned())));
    }
}
