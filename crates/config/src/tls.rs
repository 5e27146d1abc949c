//! The `ssl.*` and `peer.ssl.*` settings: which stores and protocols a listener uses.

use std::path::PathBuf;
use std::sync::Arc;

use drave_tls::{Keystore, Protocols, Secret, Source, Truststore};

use super::value::Value;
use super::{ClientAuth, Config};
use crate::principal_rules::PrincipalRules;
use crate::protocol::SecurityProtocol;
use crate::tls_settings::{ClientCertificates, TlsSettings};

pub(crate) const KEYSTORE: &str = "ssl.keystore.location";
const KEYSTORE_TYPE: &str = "ssl.keystore.type";
const KEYSTORE_PASSWORD: &str = "ssl.keystore.password";
const KEY_PASSWORD: &str = "ssl.key.password";
const KEY: &str = "ssl.keystore.key";
const CHAIN: &str = "ssl.keystore.certificate.chain";
pub(crate) const CLIENT_AUTH: &str = "ssl.client.auth";
const TRUSTSTORE: &str = "ssl.truststore.location";
const TRUSTSTORE_TYPE: &str = "ssl.truststore.type";
const TRUSTSTORE_PASSWORD: &str = "ssl.truststore.password";
const CERTIFICATES: &str = "ssl.truststore.certificates";
const CRLS: &str = "ssl.crl.location";
const RULES: &str = "ssl.principal.mapping.rules";
const VERSIONS: &str = "ssl.enabled.protocols";
const SUITES: &str = "ssl.cipher.suites";
/// The settings that a listener can override as `listener.name.NAME.KEY`.
pub(crate) const KEYS: [&str; 15] = [
    KEYSTORE,
    KEYSTORE_TYPE,
    KEYSTORE_PASSWORD,
    KEY_PASSWORD,
    KEY,
    CHAIN,
    CLIENT_AUTH,
    TRUSTSTORE,
    TRUSTSTORE_TYPE,
    TRUSTSTORE_PASSWORD,
    CERTIFICATES,
    CRLS,
    RULES,
    VERSIONS,
    SUITES,
];

impl Value for Secret {
    fn parse(text: &str) -> Result<Self, String> {
        Ok(Secret::new(text))
    }
    /// Unlike other values, a secret does not round-trip.
    fn show(&self) -> String {
        format!("{self:?}")
    }
}

/// The settings of one listener, with the broker's as defaults.
pub(crate) struct ListenerSettings<'a> {
    pub config: &'a Config,
    pub name: &'a str,
    pub protocol: SecurityProtocol,
}

impl ListenerSettings<'_> {
    /// Returns `None` for a listener without TLS.
    pub(crate) fn tls(&self) -> Result<Option<TlsSettings>, String> {
        let resolved = if self.protocol.has_tls() {
            self.resolve().map(Some)
        } else {
            self.check_unused().map(|()| None)
        };
        resolved.map_err(|why| format!("listener {}: {why}", self.name))
    }

    fn own(&self, key: &'static str) -> Option<&str> {
        self.config.per_listener.get(self.name, key)
    }

    fn get<T: Value + Clone>(&self, key: &'static str, default: &T) -> Result<T, String> {
        let own = self.own(key).map(T::parse);
        own.unwrap_or_else(|| Ok(default.clone()))
            .map_err(|why| format!("{key}: {why}"))
    }

    /// Rejects TLS settings on a listener without TLS, because they suggest that it is secured.
    fn check_unused(&self) -> Result<(), String> {
        let mut keys = [KEYSTORE, KEY, VERSIONS, SUITES].into_iter();
        let has_auth = self.get(CLIENT_AUTH, &ClientAuth::None)? != ClientAuth::None;
        let unused = keys.find(|key| self.own(key).is_some());
        match unused.or(has_auth.then_some(CLIENT_AUTH)) {
            Some(key) => Err(format!("{} does not use {key}", self.protocol.name())),
            None => Ok(()),
        }
    }

    fn resolve(&self) -> Result<TlsSettings, String> {
        let config = self.config;
        let versions = self.get(VERSIONS, &config.ssl_enabled_protocols)?;
        let suites = self.get(SUITES, &config.ssl_cipher_suites)?;
        Ok(TlsSettings {
            keystore: self.keystore()?,
            protocols: Protocols::parse(&versions, &suites).map_err(|it| it.to_string())?,
            clients: self.clients()?,
        })
    }

    /// Selects a file or inline PEM. Either per-listener setting overrides both broker-wide ones.
    fn source(
        &self,
        (file_key, file): (&'static str, &Option<String>),
        (inline_key, inline): (&'static str, &Option<Secret>),
    ) -> Result<Option<Source>, String> {
        let given = match (self.get(file_key, &None)?, self.get(inline_key, &None)?) {
            (None, None) => (file.clone(), inline.clone()),
            own => own,
        };
        match given {
            (Some(_), Some(_)) => Err(format!("set only one of {file_key} and {inline_key}")),
            (Some(file), None) => Ok(Some(Source::File(file.into()))),
            (None, inline) => Ok(inline.map(|text| Source::Inline(inline_key, text))),
        }
    }

    /// Rejects store types that are not file formats. The actual format is detected from content.
    fn check_type(&self, key: &'static str, default: &Option<String>) -> Result<(), String> {
        match self.get(key, default)? {
            Some(kind) if !["JKS", "PKCS12", "PEM"].contains(&&*kind.to_uppercase()) => Err(
                format!("{key} {kind} is not supported: convert the store to PKCS12, JKS or PEM"),
            ),
            _ => Ok(()),
        }
    }

    fn keystore(&self) -> Result<Keystore, String> {
        let config = self.config;
        self.check_type(KEYSTORE_TYPE, &config.ssl_keystore_type)?;
        let file = (KEYSTORE, &config.ssl_keystore_location);
        let source = self.source(file, (KEY, &config.ssl_keystore_key))?;
        let source = source.ok_or_else(|| format!("{} needs {KEYSTORE}", self.protocol.name()))?;
        let chain = self.get(CHAIN, &config.ssl_keystore_certificate_chain)?;
        let chain = match (&source, chain) {
            (Source::Inline(..), Some(chain)) => Some(Source::Inline(CHAIN, chain)),
            (Source::Inline(..), None) => return Err(format!("{KEY} needs {CHAIN}")),
            (Source::File(_), Some(_))
                if self.own(KEYSTORE).is_none() || self.own(CHAIN).is_some() =>
            {
                return Err(format!("{CHAIN} needs {KEY} in place of {KEYSTORE}"));
            }
            (Source::File(_), _) => None,
        };
        Ok(Keystore {
            source,
            chain,
            password: self.get(KEYSTORE_PASSWORD, &config.ssl_keystore_password)?,
            key_password: self.get(KEY_PASSWORD, &config.ssl_key_password)?,
        })
    }

    fn clients(&self) -> Result<Option<ClientCertificates>, String> {
        let config = self.config;
        // As in Kafka, a SASL_SSL listener requests certificates only with a per-listener setting.
        let default = match self.protocol {
            SecurityProtocol::Ssl => config.ssl_client_auth,
            _ => ClientAuth::None,
        };
        let auth = self.get(CLIENT_AUTH, &default)?;
        if auth == ClientAuth::None {
            return Ok(None);
        }
        self.check_type(TRUSTSTORE_TYPE, &config.ssl_truststore_type)?;
        let file = (TRUSTSTORE, &config.ssl_truststore_location);
        let source = self.source(file, (CERTIFICATES, &config.ssl_truststore_certificates))?;
        let rules = self.get(RULES, &config.ssl_principal_mapping_rules)?;
        let rules = PrincipalRules::parse(&rules).map_err(|why| format!("{RULES}: {why}"))?;
        Ok(Some(ClientCertificates {
            are_required: auth == ClientAuth::Required,
            truststore: Truststore {
                source: source.ok_or_else(|| {
                    format!("{CLIENT_AUTH}: client authentication needs {TRUSTSTORE}")
                })?,
                password: self.get(TRUSTSTORE_PASSWORD, &config.ssl_truststore_password)?,
            },
            crls: self.get(CRLS, &config.ssl_crl_location)?.map(PathBuf::from),
            principal_rules: (!self.protocol.has_sasl()).then(|| Arc::new(rules)),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::load;
    use super::super::{SETTINGS, ValueType, listeners};
    use super::*;

    const TWO: &str = "listeners = \"SSL://127.0.0.1:1,IN://127.0.0.1:2\"\n\
        listener.security.protocol.map = \"IN:SSL\"\nssl.keystore.location = \"all.p12\"\n";

    #[test]
    fn a_listener_overrides_stores_and_protocols_and_no_secret_is_printed() {
        let file = format!(
            "{TWO}ssl.keystore.password = \"hunter2\"\nssl.enabled.protocols = \"TLSv1.3\"\n\
             listener.name.in.ssl.keystore.key = \"hunter3\"\n\
             listener.name.in.ssl.keystore.certificate.chain = \"chain\"\n\
             listener.name.in.ssl.key.password = \"hunter4\"\n\
             listener.name.in.ssl.enabled.protocols = \"TLSv1.2,TLSv1.3\""
        );
        let config = load(Some(&file), &[]).unwrap();
        let found = listeners::of(&config).unwrap();
        let [all, own] = [0, 1].map(|at| found[at].tls.clone().unwrap());
        assert_eq!(all.keystore.password, Some(Secret::new("hunter2")));
        assert_eq!(all.protocols, Protocols::tls13());
        assert_eq!(
            own.keystore.source,
            Source::Inline(KEY, Secret::new("hunter3"))
        );
        assert_eq!(own.keystore.key_password, Some(Secret::new("hunter4")));
        assert_eq!(own.protocols, Protocols::default());
        let values: Vec<_> = SETTINGS.iter().map(|it| it.value(&config)).collect();
        assert!(!format!("{config:?} {found:?} {values:?}").contains("hunter"));
        for setting in SETTINGS.iter().filter(|it| it.key.ends_with(".password")) {
            assert_eq!(setting.value_type, ValueType::Password, "{}", setting.key);
        }
    }

    #[test]
    fn unsupported_or_incomplete_tls_settings_are_refused() {
        for (setting, cause) in [
            (
                "ssl.enabled.protocols = \"TLSv1.1\"",
                "add TLSv1.3 or TLSv1.2",
            ),
            (
                "ssl.enabled.protocols = \"TLS1.3\"",
                "unknown protocol `TLS1.3`",
            ),
            (
                "ssl.cipher.suites = \"TLS_RSA_WITH_AES_128_CBC_SHA\"",
                "TLS_AES_256_GCM_SHA384",
            ),
            ("ssl.keystore.type = \"PKCS11\"", "PKCS11 is not supported"),
            ("ssl.keystore.key = \"x\"", "set only one of"),
            (
                "ssl.keystore.certificate.chain = \"x\"",
                "needs ssl.keystore.key",
            ),
            (
                "listener.name.in.ssl.keystore.key = \"x\"",
                "needs ssl.keystore.certificate.chain",
            ),
        ] {
            let error = load(Some(&format!("{TWO}{setting}")), &[])
                .unwrap_err()
                .to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
