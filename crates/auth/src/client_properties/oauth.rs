//! The properties of SASL OAUTHBEARER with the client credentials grant (KIP-768).

use anyhow::{Context, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use drave_client::Bearer;
use drave_tls::Truststore;

use super::settings::{Pairs, Properties, Settings};
use super::token_cache::TokenCache;
use super::token_endpoint::{TokenEndpoint, form_encoded};

pub(super) const MECHANISM: &str = "OAUTHBEARER";
const URL: &str = "sasl.oauthbearer.token.endpoint.url";
/// The property's name in Kafka 4.1 and later, and in librdkafka.
const CLIENT_ID: [&str; 2] = [
    "sasl.oauthbearer.client.credentials.client.id",
    "sasl.oauthbearer.client.id",
];
const CLIENT_SECRET: [&str; 2] = [
    "sasl.oauthbearer.client.credentials.client.secret",
    "sasl.oauthbearer.client.secret",
];
const SCOPE: &str = "sasl.oauthbearer.scope";
const URLENCODE: &str = "sasl.oauthbearer.header.urlencode";
const CAS: &str = "https.ca.pem";

pub(super) struct OAuth {
    url: String,
    client_id: String,
    client_secret: String,
    scope: String,
    encodes_header: bool,
    extensions: Properties,
    /// The truststore for the token endpoint, not for the brokers.
    truststore: Option<Truststore>,
}

impl OAuth {
    pub(super) fn read(settings: Settings<'_>) -> anyhow::Result<OAuth> {
        let url = settings.get(&[URL])?.with_context(|| {
            format!("set {URL}: OAUTHBEARER supports only the client credentials grant")
        })?;
        let options = settings.jaas_options()?;
        let optional = |names: &[&str], option: &str| {
            let value = settings
                .get(names)?
                .or_else(|| options.get(option).cloned());
            anyhow::Ok(value.unwrap_or_default().trim().to_owned())
        };
        let required = |names: &[&str], option: &str| {
            let value = optional(names, option)?;
            ensure!(
                !value.is_empty(),
                "set {}, or {option} in sasl.jaas.config",
                names[0]
            );
            Ok(value)
        };
        let jaas = Settings {
            properties: &options,
            ..settings
        };
        let truststore = match settings.truststore(&[CAS], &["https.ca.location"])? {
            None => jaas.truststore(
                &["ssl.truststore.certificates"],
                &["ssl.truststore.location"],
            )?,
            found => found,
        };
        Ok(OAuth {
            url: url.trim().to_owned(),
            client_id: required(&CLIENT_ID, "clientId")?,
            client_secret: required(&CLIENT_SECRET, "clientSecret")?,
            scope: optional(&[SCOPE], "scope")?,
            encodes_header: (settings.get(&[URLENCODE])?)
                .is_some_and(|it| it.eq_ignore_ascii_case("true")),
            extensions: extensions(settings, &options)?,
            truststore,
        })
    }

    pub(super) fn bearer(self) -> anyhow::Result<Bearer> {
        let mut parts = [self.client_id.clone(), self.client_secret];
        if self.encodes_header {
            parts = parts.map(|it| form_encoded(&it));
        }
        let authorization = format!("Basic {}", BASE64_STANDARD.encode(parts.join(":")));
        let endpoint = TokenEndpoint::new(
            &self.url,
            self.truststore.as_ref(),
            authorization,
            &self.scope,
        );
        Ok(Bearer {
            client_id: self.client_id,
            extensions: self.extensions,
            tokens: Box::new(TokenCache::new(endpoint.context(URL)?)),
        })
    }

    pub(super) fn portable(&self) -> anyhow::Result<Pairs> {
        let mut module = "OAuthBearerLoginModule required".to_owned();
        module.extend(self.extensions.iter().map(|(name, value)| {
            let value = value.replace('\\', r"\\").replace('"', "\\\"");
            format!(" extension_{name}=\"{value}\"")
        }));
        let cas = self.truststore.as_ref().map(Truststore::to_pem);
        Ok(vec![
            ("sasl.mechanism", MECHANISM.to_owned()),
            ("sasl.jaas.config", module + ";"),
            (URL, self.url.clone()),
            (CLIENT_ID[0], self.client_id.clone()),
            (CLIENT_SECRET[0], self.client_secret.clone()),
            (SCOPE, self.scope.clone()),
            (URLENCODE, self.encodes_header.to_string()),
            (CAS, cas.transpose()?.unwrap_or_default()),
        ])
    }
}

fn extensions(settings: Settings<'_>, options: &Properties) -> anyhow::Result<Properties> {
    let java = (options.iter())
        .filter_map(|(name, value)| Some((name.strip_prefix("extension_")?, &**value)));
    let list = settings
        .get(&["sasl.oauthbearer.extensions"])?
        .unwrap_or_default();
    let librdkafka = list
        .split_terminator(',')
        .map(|it| it.trim().split_once('=').unwrap_or_default());
    let mut extensions = Properties::new();
    for (name, value) in java.chain(librdkafka) {
        ensure!(
            !matches!(name, "" | "auth")
                && name.bytes().all(|it| it.is_ascii_alphabetic())
                && !value.is_empty()
                && value.bytes().all(|it| matches!(it, b' '..=b'~')),
            "a SASL extension needs a name of letters other than `auth`, and a printable ASCII \
             value: check sasl.oauthbearer.extensions, or extension_NAME in sasl.jaas.config"
        );
        extensions.insert(name.to_owned(), value.to_owned());
    }
    Ok(extensions)
}
