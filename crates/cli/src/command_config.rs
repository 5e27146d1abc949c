//! `--command-config`: the security settings of a client, from a properties file for Kafka's tools
//! or a configuration file for librdkafka. Settings that do not concern security are ignored.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use drave_base::jaas;
use drave_base::java_properties::{self, ParseError, Property};
use drave_client::{Account, SaslMechanism, Security};
use drave_tls::{
    Connector, Identity, Keystore, Protocols, Secret, ServerCheck, Source, Trust, Truststore,
};

use super::config_providers;

/// Settings that only librdkafka has. Its files have no escapes, so a backslash in them is literal.
const LITERAL_KEYS: [&str; 5] = [
    "sasl.username",
    "sasl.password",
    "ssl.ca.location",
    "ssl.certificate.location",
    "ssl.key.location",
];

/// Reads the file that `--command-config` names.
pub(crate) fn read(file: &str) -> Result<Security, String> {
    let bytes = std::fs::read(file).map_err(|error| error.to_string())?;
    security(&parse(&bytes).map_err(|error| error.to_string())?)
}

/// Builds the connection security from client settings, under Kafka's or librdkafka's names.
pub(crate) fn security(settings: &BTreeMap<String, String>) -> Result<Security, String> {
    (Settings(settings).security()).map_err(|error| format!("{error:#}"))
}

fn parse(bytes: &[u8]) -> Result<BTreeMap<String, String>, ParseError> {
    let (mut properties, mut java) = (Vec::new(), String::new());
    for (index, line) in java_properties::decode(bytes)?.lines().enumerate() {
        match line.split_once('=') {
            Some((key, value)) if LITERAL_KEYS.contains(&key.trim()) => properties.push(Property {
                key: key.trim().to_owned(),
                value: value.to_owned(),
                line: index + 1,
            }),
            _ => java.push_str(line),
        }
        java.push('\n');
    }
    properties.extend(java_properties::parse(java.as_bytes())?);
    properties.sort_by_key(|property| property.line);
    let pair = |it: Property| (it.key, it.value.trim().to_owned());
    Ok(properties.into_iter().map(pair).collect())
}

struct Settings<'a>(&'a BTreeMap<String, String>);

impl Settings<'_> {
    /// Returns the first of these settings that is not empty, with its placeholders resolved.
    fn get(&self, names: &[&str]) -> anyhow::Result<Option<String>> {
        for name in names {
            let value = config_providers::resolve(self.0, name, &|it| std::env::var(it).ok());
            let value = value.with_context(|| name.to_string())?;
            if !value.is_empty() {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    fn security(&self) -> anyhow::Result<Security> {
        let protocol = self.get(&["security.protocol"])?;
        // An empty value may be an unset template variable, and must not turn TLS off.
        let default = (!self.0.contains_key("security.protocol")).then_some("PLAINTEXT");
        let protocol = protocol.as_deref().or(default).unwrap_or_default();
        let (has_tls, has_sasl) = match &*protocol.trim().to_uppercase() {
            "PLAINTEXT" => (false, false),
            "SSL" => (true, false),
            "SASL_PLAINTEXT" => (false, true),
            "SASL_SSL" => (true, true),
            _ => bail!(
                "security.protocol is `{protocol}`: use PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL"
            ),
        };
        let tls = has_tls.then(|| self.connector()).transpose()?;
        let account = has_sasl.then(|| self.account()).transpose()?;
        Ok(Security::new(tls, account))
    }

    fn connector(&self) -> anyhow::Result<Connector> {
        let versions = self.get(&["ssl.enabled.protocols"])?.unwrap_or_default();
        let suites = self.get(&["ssl.cipher.suites"])?.unwrap_or_default();
        let protocols = Protocols::parse(&versions, &suites)?;
        let (trust, identity) = (Arc::new(self.trust()?), self.identity()?);
        Ok(Connector::new(
            trust,
            self.hostname_check(),
            identity.as_ref(),
            &protocols,
        ))
    }

    /// Java turns the check off with an empty value, librdkafka with `none`.
    fn hostname_check(&self) -> ServerCheck {
        match self.0.get("ssl.endpoint.identification.algorithm") {
            Some(it) if it.is_empty() || it.eq_ignore_ascii_case("none") => ServerCheck::AnyHost,
            _ => ServerCheck::Host,
        }
    }

    fn secret(&self, name: &str) -> anyhow::Result<Option<Secret>> {
        Ok(self.get(&[name])?.map(Secret::new))
    }

    /// Returns the first of these settings with PEM text, or else with a path.
    fn source(&self, inline: &[&'static str], files: &[&str]) -> anyhow::Result<Option<Source>> {
        for name in inline {
            if let Some(text) = self.secret(name)? {
                return Ok(Some(Source::Inline(name, text)));
            }
        }
        Ok(self.get(files)?.map(|path| Source::File(path.into())))
    }

    fn trust(&self) -> anyhow::Result<Trust> {
        let crls = self.source(&[], &["ssl.crl.location"])?;
        let inline = ["ssl.truststore.certificates", "ssl.ca.pem"];
        let source = self.source(&inline, &["ssl.truststore.location", "ssl.ca.location"])?;
        // `probe` is librdkafka's word for the system's CAs.
        let Some(source) = source.filter(|it| *it != Source::File("probe".into())) else {
            ensure!(
                crls.is_none(),
                "ssl.crl.location needs ssl.truststore.location or ssl.ca.location"
            );
            let trust = Trust::system();
            ensure!(
                !trust.is_empty(),
                "the system has no CA certificates: set ssl.truststore.location or ssl.ca.location"
            );
            return Ok(trust);
        };
        let password = self.secret("ssl.truststore.password")?;
        Ok(Trust::load(
            &Truststore { source, password },
            crls.as_ref(),
        )?)
    }

    /// Java keeps the key and the certificates in one file, librdkafka in one or two.
    fn identity(&self) -> anyhow::Result<Option<Identity>> {
        let inline = ["ssl.keystore.key", "ssl.key.pem"];
        let key = self.source(&inline, &["ssl.key.location", "ssl.keystore.location"])?;
        let inline = ["ssl.keystore.certificate.chain", "ssl.certificate.pem"];
        let chain = self.source(
            &inline,
            &["ssl.keystore.location", "ssl.certificate.location"],
        )?;
        let Some(source) = key.or_else(|| chain.clone()) else {
            return Ok(None);
        };
        let keystore = Keystore {
            chain: chain.filter(|it| *it != source),
            source,
            password: self.secret("ssl.keystore.password")?,
            key_password: self.secret("ssl.key.password")?,
        };
        Ok(Some(keystore.load()?))
    }

    fn account(&self) -> anyhow::Result<Account> {
        let name = self.get(&["sasl.mechanism", "sasl.mechanisms"])?;
        let name = name.context("sasl.mechanism is missing")?;
        let mechanism = SaslMechanism::by_name(name.trim()).with_context(|| {
            format!("sasl.mechanism is {name}: use SCRAM-SHA-512, SCRAM-SHA-256 or PLAIN")
        })?;
        let mut options = self.jaas_options()?;
        let is_token = (options.get("tokenauth")).is_some_and(|it| it.eq_ignore_ascii_case("true"));
        let mut credential = |name: &str| {
            let value = self.get(&[&format!("sasl.{name}")])?;
            let missing = || format!("set sasl.{name}, or {name} in sasl.jaas.config");
            value.or_else(|| options.remove(name)).with_context(missing)
        };
        Ok(Account {
            user: credential("username")?,
            password: credential("password")?,
            mechanism: if is_token {
                mechanism.by_token()
            } else {
                mechanism
            },
        })
    }

    fn jaas_options(&self) -> anyhow::Result<BTreeMap<String, String>> {
        let Some(text) = self.get(&["sasl.jaas.config"])? else {
            return Ok(BTreeMap::new());
        };
        match &jaas::parse(&text).context("sasl.jaas.config")?[..] {
            [module] => Ok(module.options.clone()),
            _ => bail!("sasl.jaas.config has several login modules: a client needs exactly one"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use drave_client::Cluster as Client;
    use rcgen::{CertifiedKey, KeyPair};

    use super::*;

    const SCRAM: &str = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\n";

    fn connects(text: &str) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        read(file.path().to_str().unwrap()).map(|security| format!("{security:?}"))
    }

    #[test]
    fn credentials_are_read_as_java_and_librdkafka_read_them() {
        let jaas =
            |options: &str| format!("sasl.jaas.config=a.ScramLoginModule required {options}");
        for (text, password) in [
            (
                jaas("\\\r\n  username=\"al\" \\\r\n  password=\"c=d\";"),
                "c=d",
            ),
            (jaas("username='al' password='c d';"), "c d"),
            (jaas("username=al password=secret;"), "secret"),
            (
                jaas(r#"username\="al" password\="a\\"b\\\\c";"#),
                r#"a"b\c"#,
            ),
            (jaas(r#"username="al" password="p\u00e4ss";"#), "päss"),
            (jaas("username=al password=${env:X};"), "${env:X}"),
            (
                r"sasl.password = a\user\".to_owned() + "\nsasl.username=al",
                r"a\user\",
            ),
        ] {
            let settings = parse(format!("# C:\\kafka\\\n{SCRAM}{text}").as_bytes()).unwrap();
            let account = Settings(&settings).account().unwrap();
            assert_eq!((&*account.user, &*account.password), ("al", password));
        }
    }

    #[test]
    fn the_protocol_selects_tls_and_sasl() {
        let librdkafka = "bootstrap.servers=x:1\nsecurity.protocol: sasl_plaintext\n\
                          sasl.mechanisms=PLAIN\nsasl.username=alice\nsasl.password=secret\n";
        assert_eq!(
            connects(librdkafka).unwrap(),
            r#"Security(TLS: false, user: Some("alice"))"#
        );
        assert_eq!(connects("").unwrap(), "Security(TLS: false, user: None)");
    }

    #[test]
    fn certificates_and_keys_can_be_inline() {
        let own = rcgen::generate_simple_self_signed(["alice".to_owned()]).unwrap();
        let inline = |pem: String| pem.trim().replace('\n', " \\\n  ");
        let (certificate, key) = (
            inline(own.cert.pem()),
            inline(own.signing_key.serialize_pem()),
        );
        let text = format!(
            "security.protocol=SSL\nssl.truststore.certificates={certificate}\n\
             ssl.keystore.certificate.chain={certificate}\n"
        );
        assert!(connects(&text).unwrap_err().contains("private key"));
        let complete = connects(&format!("{text}ssl.keystore.key={key}"));
        assert_eq!(complete.unwrap(), "Security(TLS: true, user: None)");
    }

    #[test]
    fn only_an_explicit_setting_turns_the_hostname_check_off() {
        let key = "ssl.endpoint.identification.algorithm";
        for (text, expected) in [
            (String::new(), ServerCheck::Host),
            (format!("{key}=https"), ServerCheck::Host),
            (format!("{key}="), ServerCheck::AnyHost),
            (format!("{key}=none"), ServerCheck::AnyHost),
        ] {
            let settings = parse(text.as_bytes()).unwrap();
            assert_eq!(Settings(&settings).hostname_check(), expected, "{text}");
        }
    }

    /// Returns whether a client completes the handshake with a server at 127.0.0.1.
    async fn completes_handshake(server: &CertifiedKey<KeyPair>, settings: &str) -> bool {
        let key = server.signing_key.serialize_der().try_into().unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![server.cert.der().clone()], key);
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let security = security(&parse(settings.as_bytes()).unwrap()).unwrap();
        let client = Client::secured(&address, "test", Duration::from_secs(600), security);
        let connecting = tokio::spawn(async move { client.metadata(None, false).await.is_ok() });
        let accepted = acceptor.accept(listener.accept().await.unwrap().0).await;
        connecting.abort();
        accepted.is_ok()
    }

    #[tokio::test]
    async fn without_the_hostname_check_the_ca_is_still_verified() {
        let generate = || rcgen::generate_simple_self_signed(["kafka.example".to_owned()]).unwrap();
        let (trusted, other) = (generate(), generate());
        let pem = java_properties::escape(&trusted.cert.pem());
        let on = format!("security.protocol=SSL\nssl.truststore.certificates={pem}\n");
        let off = format!("{on}ssl.endpoint.identification.algorithm=");
        assert!(!completes_handshake(&trusted, &on).await);
        assert!(completes_handshake(&trusted, &off).await);
        assert!(!completes_handshake(&other, &off).await);
    }

    #[test]
    fn an_error_names_the_setting_and_not_the_password() {
        let refused = |text: &str| connects(text).unwrap_err();
        assert!(refused("security.protocol=TLS").contains("TLS"));
        assert!(refused("security.protocol=").contains("security.protocol"));
        assert!(refused("security.protocol=SASL_PLAINTEXT").contains("sasl.mechanism"));
        let kerberos = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=GSSAPI";
        assert!(refused(kerberos).contains("GSSAPI"));
        assert!(refused(SCRAM).contains("sasl.username"));
        let unquoted = refused(&format!(
            "{SCRAM}sasl.jaas.config=a.B required password=top secret;"
        ));
        assert!(unquoted.starts_with("sasl.jaas.config: option 2") && !unquoted.contains("secret"));
    }

    #[test]
    fn java_stores_are_read_with_their_passwords() {
        let stores = concat!(env!("CARGO_MANIFEST_DIR"), "/../tls/fixtures");
        let mut text = format!(
            "security.protocol=SSL\nssl.truststore.location={stores}/trust.p12\n\
             ssl.keystore.location={stores}/keytool.jks\nssl.keystore.password=changeit\n"
        );
        for (name, password) in [
            ("ssl.truststore.password", "changeit"),
            ("ssl.key.password", "keypass"),
        ] {
            let error = connects(&text).unwrap_err();
            assert!(error.contains(name), "{error}");
            text += &format!("{name}={password}\n");
        }
        assert_eq!(connects(&text).unwrap(), "Security(TLS: true, user: None)");
    }
}
