//! The security settings of a Kafka client, under Kafka's or librdkafka's names. Other settings are
//! ignored, and no error contains a secret.
//!
//! The CLI reads local properties, which may refer to files and config providers, and converts them
//! to [`portable`] properties for a mirror. The broker accepts only portable properties, so that a
//! request cannot make the broker read its own files or environment.

mod kerberos;
mod oauth;
pub mod registry;
mod sasl;
mod settings;
#[cfg(test)]
mod tests;
mod tls;
mod token_cache;
mod token_endpoint;

use anyhow::{bail, ensure};
use drave_client::Security;
use drave_metadata::state::mirror_secrets::{ALLOW_CLEARTEXT, allows_cleartext};
use drave_primitives::CollectTree;

use self::sasl::Sasl;
pub use self::settings::{Properties, Resolve};
use self::settings::{Settings, quoted};
use self::tls::Tls;

/// Builds the connection security from [`portable`] properties.
pub fn security(properties: &Properties) -> anyhow::Result<Security> {
    ensure!(
        !properties.contains_key("config.providers"),
        "config.providers is not allowed in a request: use --mirror-config"
    );
    Client::read(Settings {
        properties,
        local: None,
    })?
    .security()
}

/// Builds the connection security, and reads the files that the properties name.
pub fn local_security(properties: &Properties, resolve: Resolve<'_>) -> anyhow::Result<Security> {
    Client::read(Settings {
        properties,
        local: Some(resolve),
    })?
    .security()
}

/// Returns the security settings that are in use. Placeholders are resolved, and keystores and
/// truststores are converted to unencrypted PEM. PLAINTEXT needs no settings.
pub fn portable(properties: &Properties, resolve: Resolve<'_>) -> anyhow::Result<Properties> {
    let client = Client::read(Settings {
        properties,
        local: Some(resolve),
    })?;
    let mut pairs = Vec::new();
    if let Some(tls) = &client.tls {
        pairs.extend(tls.portable()?);
    }
    if let Some(sasl) = &client.sasl {
        pairs.extend(sasl.portable()?);
    }
    if !pairs.is_empty() {
        pairs.push(("security.protocol", client.protocol));
    }
    if allows_cleartext(properties) {
        pairs.push((ALLOW_CLEARTEXT, "true".to_owned()));
    }
    pairs.retain(|(_, value)| !value.is_empty());
    let portable = pairs
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect_tree();
    security(&portable)?;
    Ok(portable)
}

struct Client {
    protocol: String,
    tls: Option<Tls>,
    sasl: Option<Sasl>,
}

impl Client {
    fn read(settings: Settings<'_>) -> anyhow::Result<Client> {
        let given = settings.get(&["security.protocol"])?;
        // An empty value may be an unset template variable, and must not turn TLS off.
        let default =
            (!settings.properties.contains_key("security.protocol")).then_some("PLAINTEXT");
        let given = given.as_deref().or(default).unwrap_or_default();
        let protocol = given.trim().to_uppercase();
        let (has_tls, has_sasl) = match &*protocol {
            "PLAINTEXT" => (false, false),
            "SSL" => (true, false),
            "SASL_PLAINTEXT" => (false, true),
            "SASL_SSL" => (true, true),
            _ => bail!(
                "security.protocol is `{}`: use PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL",
                quoted(given)
            ),
        };
        Ok(Client {
            protocol,
            tls: has_tls.then(|| Tls::read(settings)).transpose()?,
            sasl: has_sasl.then(|| Sasl::read(settings)).transpose()?,
        })
    }

    fn security(self) -> anyhow::Result<Security> {
        let tls = self.tls.map(|it| it.connector()).transpose()?;
        Ok(match self.sasl {
            None => Security::new(tls, None),
            Some(Sasl::Password(account)) => Security::new(tls, Some(account)),
            Some(Sasl::OAuth(oauth)) => Security::with_bearer(tls, oauth.bearer()?),
            Some(Sasl::Kerberos(kerberos)) => Security::with_kerberos(tls, kerberos),
        })
    }
}
