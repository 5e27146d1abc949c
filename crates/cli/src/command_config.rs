//! `--command-config` and `--mirror-config`: a properties file for Kafka's tools or librdkafka.
//! [`client_properties`] interprets the settings.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, ensure};
use drave_auth::client_properties::{self, Properties};
use drave_base::config_providers;
use drave_base::java_properties::{self, ParseError, Property};
use drave_client::Security;
use drave_metadata::state::mirrors::Credentials;
use drave_primitives::text;

use crate::bootstrap::addresses;
use crate::output::print_message;

/// The setting with the broker addresses, and its older name in librdkafka.
const BOOTSTRAP_KEYS: [&str; 2] = ["bootstrap.servers", "metadata.broker.list"];
const JAAS_FILE: &str = "the file has a JAAS login module outside sasl.jaas.config: use a \
    properties file with security.protocol, sasl.mechanism and sasl.jaas.config";

/// Settings that only librdkafka has. Its files have no escapes, so a backslash in them is literal.
const LITERAL_KEYS: [&str; 7] = [
    "https.ca.location",
    "sasl.oauthbearer.client.secret",
    "sasl.username",
    "sasl.password",
    "ssl.ca.location",
    "ssl.certificate.location",
    "ssl.key.location",
];

/// The settings in the file that `--command-config` names.
#[derive(Clone)]
pub(crate) struct CommandConfig {
    /// The file's brokers. An error matters only if no other option names the brokers.
    pub(crate) bootstrap: Option<Result<String, String>>,
    pub(crate) security: Security,
}

/// Reads the file that `--command-config` names.
pub(crate) fn read(file: &str) -> Result<CommandConfig, String> {
    let properties = load(file)?;
    Ok(CommandConfig {
        bootstrap: bootstrap(&properties).map(|it| it.map_err(|why| format!("{file}: {why}"))),
        security: security(&properties)?,
    })
}

fn bootstrap(properties: &Properties) -> Option<Result<String, String>> {
    let Some(key) = BOOTSTRAP_KEYS
        .iter()
        .find(|it| properties.contains_key(**it))
    else {
        // Without this refusal, the command would use another cluster than the file's.
        let has_other_form = properties
            .iter()
            .any(|(key, value)| names_brokers(key, value));
        let refusal =
            "the brokers must be given as bootstrap.servers=HOST:PORT, or with --bootstrap";
        return has_other_form.then(|| Err(refusal.to_owned()));
    };
    // Kafka's clients accept an address with the protocol as its prefix.
    let protocol = properties
        .get("security.protocol")
        .map_or("PLAINTEXT", String::as_str);
    let prefix = format!("{}://", protocol.to_uppercase());
    let listed = resolve(properties, key).map_err(|error| format!("{error:#}"));
    let checked = listed.and_then(|it| addresses(&it.replace(&prefix, "")));
    Some(checked.map_err(|why| format!("{key}: {why}")))
}

/// Recognizes the brokers of a profile, and of a file for a shell, JSON or Spring.
fn names_brokers(key: &str, value: &str) -> bool {
    let mut letters = format!("{key}{value}").to_lowercase();
    letters.retain(|it| it.is_ascii_alphabetic());
    key == "bootstrap" || letters.contains("bootstrapserver")
}

/// The portable properties in the file that `--mirror-config` names.
#[derive(Clone)]
pub(crate) struct MirrorConfig {
    kafka: Properties,
    registry: Result<Properties, String>,
}

impl MirrorConfig {
    /// A mirror without a schema registry neither stores nor needs the registry's properties.
    pub(crate) fn credentials(mut self, has_registry: bool) -> anyhow::Result<Credentials> {
        if has_registry {
            let registry = self.registry.map_err(anyhow::Error::msg);
            self.kafka.extend(registry.context("--mirror-config")?);
        }
        Ok(Credentials(self.kafka))
    }
}

/// Reads the `--mirror-config` file, and the keystores and truststores that it refers to.
pub(crate) fn portable(file: &str) -> Result<MirrorConfig, String> {
    let (properties, text) = (load(file)?, |error: anyhow::Error| format!("{error:#}"));
    Ok(MirrorConfig {
        kafka: client_properties::portable(&properties, &resolve).map_err(text)?,
        registry: client_properties::registry::portable(&properties, &resolve).map_err(text),
    })
}

/// Builds the connection security from client settings, under Kafka's or librdkafka's names.
pub(crate) fn security(settings: &BTreeMap<String, String>) -> Result<Security, String> {
    client_properties::local_security(settings, &resolve).map_err(|error| format!("{error:#}"))
}

/// Reads the properties file for the schema registry at `url`.
pub(crate) fn registry(
    file: &str,
    url: &str,
) -> anyhow::Result<client_properties::registry::Security> {
    let properties = load(file).map_err(anyhow::Error::msg)?;
    check_registry_credentials(&properties)?;
    let security = client_properties::registry::security(url, &properties, Some(&resolve))?;
    if security.authorization.is_none() && mentions_registry_credentials(&properties) {
        let warning = format!(
            "{file} has no line basic.auth.user.info=NAME:PASSWORD or bearer.auth.token=TOKEN, \
             so it provides no credentials"
        );
        print_message("warning", &warning);
    }
    Ok(security)
}

/// Refuses the mistakes that the registry could only report as wrong credentials.
fn check_registry_credentials(properties: &Properties) -> anyhow::Result<()> {
    for (name, value) in properties {
        let is_token = name.ends_with("bearer.auth.token");
        if is_token || name.ends_with("basic.auth.user.info") {
            let is_enclosed = |quote: char| value.starts_with(quote) && value.ends_with(quote);
            ensure!(
                !is_enclosed('"') && !is_enclosed('\''),
                "the quotation marks around {name} would be part of its value: remove them"
            );
        }
        ensure!(
            !is_token || !value.starts_with("Bearer "),
            "{name} must be the token alone: remove the word Bearer"
        );
    }
    Ok(())
}

/// Whether any key or value names a registry credential setting. Matches substrings, to also find
/// unsupported settings and settings in another file format, such as JSON.
fn mentions_registry_credentials(properties: &Properties) -> bool {
    let mut texts = properties.keys().chain(properties.values());
    texts.any(|it| it.contains("basic.auth.user") || it.contains("bearer.auth."))
}

fn parse(text: &str) -> Result<BTreeMap<String, String>, ParseError> {
    let (mut properties, mut java) = (Vec::new(), String::new());
    for (index, line) in java_properties::lines(text).enumerate() {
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
    properties.extend(java_properties::parse(&java)?);
    properties.sort_by_key(|property| property.line);
    let pair = |it: Property| (it.key, it.value.trim().to_owned());
    Ok(properties.into_iter().map(pair).collect())
}

fn load(file: &str) -> Result<Properties, String> {
    let text = text::read_file(Path::new(file)).map_err(|error| error.to_string())?;
    let properties = parse(&text).map_err(|error| error.to_string())?;
    if is_jaas_file(&properties) {
        return Err(JAAS_FILE.to_owned());
    }
    Ok(properties)
}

/// A JAAS file names no security protocol, so it would be read as properties that select PLAINTEXT.
fn is_jaas_file(properties: &Properties) -> bool {
    let mut others = properties
        .iter()
        .filter(|(key, _)| !key.ends_with("jaas.config"));
    !properties.contains_key("security.protocol")
        && others.any(|(key, value)| key.contains("LoginModule") || value.contains("LoginModule"))
}

fn resolve(settings: &Properties, name: &str) -> anyhow::Result<String> {
    let variable = |name: &str| std::env::var(name).ok();
    let value = settings.get(name).map_or("", String::as_str);
    Ok(config_providers::resolve(settings, value, &variable)?)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use drave_client::Cluster as Client;
    use rcgen::{CertifiedKey, KeyPair};

    use super::*;

    const SCRAM: &str = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\n";

    fn connects(text: &str) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        read(file.path().to_str().unwrap()).map(|config| format!("{:?}", config.security))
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
            let settings = parse(&format!("# C:\\kafka\\\n{SCRAM}{text}")).unwrap();
            let account = client_properties::portable(&settings, &resolve).unwrap();
            assert_eq!(
                (&*account["sasl.username"], &*account["sasl.password"]),
                ("al", password)
            );
        }
    }

    #[test]
    fn quoted_registry_credentials_are_refused_without_being_shown() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |text: &str| {
            std::fs::write(file.path(), text).unwrap();
            registry(file.path().to_str().unwrap(), "http://a")
        };
        for (text, cause) in [
            ("basic.auth.user.info=\"al:hunter2\"", "quotation marks"),
            (
                "schema.registry.bearer.auth.token='hunter2'",
                "quotation marks",
            ),
            ("bearer.auth.token=Bearer hunter2", "the token alone"),
        ] {
            let error = read(text).err().unwrap().to_string();
            assert!(
                error.contains(cause) && !error.contains("hunter2"),
                "{error}"
            );
        }
        let accepted = read("basic.auth.user.info=al:hunter2\"").unwrap();
        assert!(accepted.authorization.is_some());
    }

    #[test]
    fn registry_credentials_in_an_unsupported_form_are_detected() {
        for (text, is_noticed) in [
            ("export basic.auth.user.info=a:b", true),
            (r#"{"basic.auth.user.info": "a:b"}"#, true),
            ("bearer.auth.client.id=a", true),
            ("basic.auth.credentials.source=URL", false),
            ("", false),
        ] {
            let properties = parse(text).unwrap();
            assert_eq!(
                mentions_registry_credentials(&properties),
                is_noticed,
                "{text}"
            );
        }
    }

    #[test]
    fn security_protocol_selects_tls_and_sasl() {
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
            (String::new(), None),
            (format!("{key}=https"), None),
            (format!("{key}="), Some("none")),
            (format!("{key}=none"), Some("none")),
        ] {
            let ca = concat!(env!("CARGO_MANIFEST_DIR"), "/../tls/fixtures/ca.pem");
            let text = format!("security.protocol=SSL\nssl.ca.location={ca}\n{text}");
            let portable = client_properties::portable(&parse(&text).unwrap(), &resolve);
            assert_eq!(
                portable.unwrap().get(key).map(String::as_str),
                expected,
                "{text}"
            );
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
        let security = security(&parse(settings).unwrap()).unwrap();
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
        let kerberos = "security.protocol=SASL_PLAINTEXT\nsasl.kerberos.keytab=/missing";
        assert!(refused(kerberos).contains("keytab /missing"));
        assert!(refused("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=NTLM").contains("NTLM"));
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
