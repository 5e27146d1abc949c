//! `--profile`: a TOML file with the bootstrap brokers and security settings of a cluster.
//!
//! `drave up --secure` writes such a file. The keys are those of Kafka's clients, and paths are
//! relative to the file's directory. A name without a slash is also looked up as
//! `~/.config/drave/NAME.toml`.

use std::collections::BTreeMap;
use std::env;
use std::path::{Path, PathBuf};

use drave_client::Security;
use drave_primitives::text;

use super::bootstrap::addresses;
use super::command_config;

/// The key for the bootstrap brokers, in drave and in Kafka.
const BOOTSTRAP: [&str; 2] = ["bootstrap", "bootstrap.servers"];
/// The other allowed keys. An unknown key may be a typo that would send passwords in plaintext.
const KEYS: [&str; 27] = [
    "security.protocol",
    "ssl.endpoint.identification.algorithm",
    "ssl.truststore.type",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.ca.location",
    "ssl.crl.location",
    "ssl.enabled.protocols",
    "ssl.cipher.suites",
    "ssl.keystore.type",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.key.password",
    "ssl.certificate.location",
    "ssl.key.location",
    "sasl.mechanism",
    "sasl.username",
    "sasl.password",
    "sasl.jaas.config",
    "sasl.kerberos.service.name",
    "sasl.kerberos.principal",
    "sasl.kerberos.keytab",
    "sasl.oauthbearer.token.endpoint.url",
    "sasl.oauthbearer.client.id",
    "sasl.oauthbearer.client.secret",
    "sasl.oauthbearer.scope",
    "sasl.oauthbearer.extensions",
];

/// The connection settings of a profile.
#[derive(Clone, Debug)]
pub struct Profile {
    /// Comma-separated bootstrap addresses; `None` if the profile sets none.
    pub bootstrap: Option<String>,
    /// The TLS and SASL settings.
    pub security: Security,
}

/// Reads the profile with this path or name.
pub fn read(profile: &str) -> Result<Profile, String> {
    let file = find(profile)?;
    let shown = file.display();
    let text = text::read_file(&file).map_err(|error| format!("{shown}: {error}"))?;
    let table: toml::Table = toml::from_str(&text).map_err(|error| {
        let line = error
            .span()
            .map_or(1, |span| text[..span.start].matches('\n').count() + 1);
        format!("{shown}: line {line}: {}", error.message())
    })?;
    let mut settings = BTreeMap::new();
    flatten("", &table, &mut settings);
    let mut bootstrap = None;
    for name in BOOTSTRAP {
        bootstrap = bootstrap.or(settings.remove(name));
    }
    if let Some(unknown) = settings.keys().find(|key| !KEYS.contains(&key.as_str())) {
        return Err(format!("{shown}: unknown key `{unknown}`"));
    }
    let folder = file.parent().unwrap_or(Path::new(""));
    let is_path = |key: &str| key.ends_with(".location") || key.ends_with(".keytab");
    for (_, path) in settings.iter_mut().filter(|(key, _)| is_path(key)) {
        *path = folder.join(&*path).display().to_string();
    }
    let checked = bootstrap.map(|it| addresses(&it)).transpose();
    let security = command_config::security(&settings);
    Ok(Profile {
        bootstrap: checked.map_err(|why| format!("{shown}: {why}"))?,
        security: security.map_err(|why| format!("{shown}: {why}"))?,
    })
}

fn find(profile: &str) -> Result<PathBuf, String> {
    let given = PathBuf::from(profile);
    if given.is_file() || profile.contains('/') {
        return Ok(given);
    }
    let variable = |name| {
        env::var_os(name)
            .filter(|it| !it.is_empty())
            .map(PathBuf::from)
    };
    let own = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    let named = own.map(|own| own.join("drave").join(format!("{profile}.toml")));
    match named {
        Some(named) if named.is_file() => Ok(named),
        Some(named) => Err(format!(
            "profile not found: neither {profile} nor {} exists",
            named.display()
        )),
        None => Err(format!("profile not found: {profile} does not exist")),
    }
}

/// TOML parses `sasl.mechanism` as a key in a nested table; this restores the dotted keys.
fn flatten(prefix: &str, table: &toml::Table, settings: &mut BTreeMap<String, String>) {
    for (key, value) in table {
        let key = format!("{prefix}{key}");
        match value {
            toml::Value::Table(inner) => flatten(&format!("{key}."), inner, settings),
            toml::Value::String(text) => drop(settings.insert(key, text.clone())),
            other => drop(settings.insert(key, other.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn profile(text: &str) -> Result<Profile, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        read(file.path().to_str().unwrap())
    }

    #[test]
    fn a_profile_provides_the_bootstrap_brokers_and_credentials() {
        let text = "bootstrap = \"kafka:9092\"\nsecurity.protocol = \"SASL_PLAINTEXT\"\n\
                    sasl.mechanism = \"PLAIN\"\nsasl.username = \"alice\"\nsasl.password = \"a=b # c\"\n";
        let read = profile(text).unwrap();
        assert_eq!(read.bootstrap.as_deref(), Some("kafka:9092"));
        let shown = format!("{:?}", read.security);
        assert_eq!(shown, r#"Security(TLS: false, user: Some("alice"))"#);
    }

    #[test]
    fn an_invalid_profile_is_rejected_and_the_error_names_the_mistake() {
        let refused = |text: &str| profile(text).unwrap_err();
        assert!(refused("securty.protocol = \"SASL_SSL\"").contains("`securty.protocol`"));
        assert!(refused("a = 1\nb = = 2").contains("line 2"));
        assert!(refused("bootstrap = \"kafka\"").contains("HOST:PORT"));
        let missing = read("no-such-profile").unwrap_err();
        assert!(missing.contains("no-such-profile"), "{missing}");
    }
}
