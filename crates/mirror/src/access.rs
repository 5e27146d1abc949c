//! Decides where a mirror may connect, and with which credentials.
//!
//! A named secret is a client properties file in `mirror.secrets.dir`. It lists its own
//! `bootstrap.servers` and `schema.registry.url`, so that the creator of a mirror cannot have it
//! sent to another server. Passwords and tokens follow the rule of [`mirror_secrets`].

use std::io;
use std::path::Path;
use std::sync::Arc;

use drave_api::mirror::Problem;
use drave_auth::client_properties::{self, Properties, Resolve};
use drave_base::java_properties;
use drave_client::{Restrictions, SaslMechanism, Security};
use drave_config::memory::Memory;
use drave_config::{Config, requires_peer_tls};
use drave_metadata::state::mirror_schemas::is_valid_url;
use drave_metadata::state::mirror_secrets;
use drave_metadata::state::mirrors::{Credentials, Settings};
use drave_metadata::state::names::topic_name_fault;
use drave_primitives::{CollectTree, text};
use drave_raft::HostPort;
use drave_registry_client::HttpTransport;

use crate::limits::MIRROR_RESPONSES_BYTES_MIN;
use crate::{Mirroring, problems};

const TOKEN_ENDPOINT: &str = "sasl.oauthbearer.token.endpoint.url";
const NOT_ALLOWED: &str = "the address is not in the broker's mirror.allowed.addresses";

/// The limits that all mirrors of a broker share.
pub(crate) fn restrictions(config: &Config) -> Arc<Restrictions> {
    let bytes_max = (Memory::of(config).queued / 2).max(MIRROR_RESPONSES_BYTES_MIN);
    let list = config.mirror_allowed_addresses.clone();
    let check = move |address: &str| {
        is_allowed(list.as_deref(), address)
            .then_some(())
            .ok_or_else(|| io::Error::other(NOT_ALLOWED))
    };
    Restrictions::new(bytes_max, Box::new(check))
}

/// Whether the allowlist matches `address`. Host names are compared without being resolved.
fn is_allowed(list: Option<&str>, address: &str) -> bool {
    let (Some(list), Ok(address)) = (list, address.trim().to_lowercase().parse::<HostPort>())
    else {
        return list.is_none();
    };
    let list = list.to_lowercase();
    list.split(',')
        .filter_map(|it| it.trim().rsplit_once(':'))
        .any(|(host, port)| {
            let domain = host.strip_prefix('*').filter(|it| it.starts_with('.'));
            (port == "*" || port.parse() == Ok(address.port))
                && (host.trim_matches(['[', ']']) == address.host
                    || domain.is_some_and(|it| address.host.ends_with(it)))
        })
}

/// The `HOST:PORT` of a URL.
fn authority(url: &str) -> String {
    let (scheme, rest) = url.trim().split_once("://").unwrap_or_default();
    match rest.split(['/', '?', '#']).next().unwrap_or_default() {
        address if address.parse::<HostPort>().is_ok() => address.to_owned(),
        host if scheme.eq_ignore_ascii_case("https") => format!("{host}:443"),
        host => format!("{host}:80"),
    }
}

/// Refuses a URL that would receive a password or a token unencrypted.
fn check_url_encryption(url: &str, properties: &Properties) -> Result<(), Problem> {
    let address = authority(url);
    if url.trim().starts_with("https://")
        || mirror_secrets::is_loopback(&address)
        || mirror_secrets::allows_cleartext(properties)
    {
        return Ok(());
    }
    Err(problems::cleartext(&address, "use an https URL"))
}

/// Whether authentication reveals a password or a token to the network. SCRAM and Kerberos do not.
fn reveals_secret(security: &Security) -> bool {
    let mechanism = security.account().map(|it| it.mechanism);
    let is_sent = mechanism == Some(SaslMechanism::Plain) || security.bearer().is_some();
    is_sent && !security.has_tls()
}

/// Checks the address of a source broker that would receive a secret unencrypted.
fn check_loopback(address: &str) -> Result<(), Problem> {
    if mirror_secrets::is_loopback(address) {
        return Ok(());
    }
    Err(problems::cleartext(address, "use SASL_SSL or SCRAM"))
}

/// Reads a named secret from its file. Blocks. Errors never include the file's content.
fn read_secret(directory: Option<&str>, name: &str) -> Result<Properties, Problem> {
    if topic_name_fault(name).is_some() {
        return Err(problems::secret("the name is not a plain file name"));
    }
    let directory = directory.ok_or_else(|| problems::secret("mirror.secrets.dir is not set"))?;
    let text = text::read_file(&Path::new(directory).join(name)).map_err(problems::secret)?;
    let parsed = java_properties::parse(&text)
        .map_err(|_| problems::secret("it is not a properties file"))?;
    Ok(parsed
        .into_iter()
        .map(|it| (it.key, it.value.trim().to_owned()))
        .collect_tree())
}

/// A named secret has no placeholders.
fn literal(all: &Properties, name: &str) -> anyhow::Result<String> {
    Ok(all.get(name).cloned().unwrap_or_default())
}

/// Whether a named secret may be sent to the schema registry at `url`.
fn lists_registry(secret: &Properties, url: &str) -> bool {
    let listed = secret.get("schema.registry.url").map_or("", String::as_str);
    let mut listed = listed.split(',').map(|it| it.trim().trim_end_matches('/'));
    listed.any(|it| it == url.trim_end_matches('/'))
}

impl Mirroring {
    /// Returns the stored client properties, or reads them from the named secret.
    pub(crate) async fn properties(
        &self,
        credentials: &Credentials,
    ) -> Result<Properties, Problem> {
        let Some(name) = credentials.secret().map(str::to_owned) else {
            return Ok(credentials.0.clone());
        };
        let directory = self.config.mirror_secrets_dir.clone();
        let read = self
            .partitions
            .run_blocking(move || Ok(read_secret(directory.as_deref(), &name)));
        read.await.map_err(problems::local)?
    }

    pub(crate) async fn security(
        &self,
        settings: &Settings,
        credentials: &Credentials,
    ) -> Result<Security, Problem> {
        if !settings.has_valid_addresses() {
            return Err(problems::conflict(
                "a source address is not HOST:PORT",
                "correct --from, and pass credentials with --mirror-config",
            ));
        }
        let properties = self.properties(credentials).await?;
        let endpoint = properties.get(TOKEN_ENDPOINT).map(|it| authority(it));
        let (list, mut servers) = (
            self.config.mirror_allowed_addresses.as_deref(),
            settings.bootstrap.split(','),
        );
        let refused = servers.clone().find(|it| !is_allowed(list, it));
        let endpoint = endpoint
            .filter(|it| !is_allowed(list, it))
            .map(|_| TOKEN_ENDPOINT);
        if let Some(refused) = refused.or(endpoint) {
            return Err(problems::conflict(
                format!("{refused}: {NOT_ALLOWED}"),
                "add it on every broker",
            ));
        }
        let security = if credentials.secret().is_some() {
            let own = properties
                .get("bootstrap.servers")
                .map_or("", String::as_str);
            if let Some(other) = servers.find(|it| !is_allowed(Some(own), it)) {
                return Err(problems::secret(format!(
                    "its bootstrap.servers lacks {other}"
                )));
            }
            let secret = properties.clone();
            let read = self
                .partitions
                .run_blocking(move || Ok(client_properties::local_security(&secret, &literal)));
            read.await
                .map_err(problems::local)?
                .map_err(|error| problems::secret(format!("{error:#}")))?
        } else {
            client_properties::security(&properties)
                .map_err(|error| problems::authentication(format!("{error:#}")))?
        };
        if let Some(url) = properties.get(TOKEN_ENDPOINT)
            && security.bearer().is_some()
        {
            check_url_encryption(url, &properties)?;
        }
        if !reveals_secret(&security) || mirror_secrets::allows_cleartext(&properties) {
            return Ok(security.restricted(self.restrictions.clone()));
        }
        settings.bootstrap.split(',').try_for_each(check_loopback)?;
        // A source on this machine can advertise brokers on other machines.
        let filter = Box::new(|address: &str| check_loopback(address).map_err(io::Error::other));
        Ok(security.restricted(self.restrictions.with_filter(filter)))
    }

    /// Refuses to store secrets that the brokers would replicate unencrypted.
    pub(crate) fn check_replication(&self, credentials: &Credentials) -> Result<(), Problem> {
        let config = &self.config;
        let is_private = requires_peer_tls(config) || config.peer_advertised().is_loopback();
        if is_private || !mirror_secrets::need_encryption(credentials) {
            return Ok(());
        }
        Err(problems::cleartext(
            "other brokers",
            "require TLS between the brokers (peer.ssl.*), or use --mirror-secret",
        ))
    }

    /// Returns a transport to the source's schema registry, which connects on first use.
    pub(crate) async fn registry_transport(
        &self,
        url: &str,
        credentials: &Credentials,
    ) -> Result<HttpTransport, Problem> {
        if !is_valid_url(url) {
            return Err(problems::conflict(
                "the schema registry's URL is not http://HOST:PORT or https://HOST:PORT",
                "correct --schema-registry, and pass credentials with --mirror-config",
            ));
        }
        let address = authority(url);
        if !is_allowed(self.config.mirror_allowed_addresses.as_deref(), &address) {
            let message = format!("{address}: {NOT_ALLOWED}");
            return Err(problems::conflict(message, "add it on every broker"));
        }
        let properties = self.properties(credentials).await?;
        let is_named = credentials.secret().is_some();
        if is_named && !lists_registry(&properties, url) {
            return Err(problems::secret(format!(
                "its schema.registry.url lacks {url}"
            )));
        }
        let encryption = check_url_encryption(url, &properties);
        let url = url.to_owned();
        let built = self.partitions.run_blocking(move || {
            let local: Option<Resolve<'_>> = if is_named { Some(&literal) } else { None };
            let security = client_properties::registry::security(&url, &properties, local);
            Ok(security.and_then(|it| HttpTransport::with_tls(&url, it.tls, it.authorization)))
        });
        match built.await.map_err(problems::local)? {
            Ok(transport) if transport.has_credentials() => encryption.map(|()| transport),
            Ok(transport) => Ok(transport),
            Err(error) if is_named => Err(problems::secret(format!("{error:#}"))),
            Err(error) => Err(problems::authentication(format!("{error:#}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_addresses_are_allowed() {
        let list = Some("Kafka.test:9092, *.old.test:*,[::1]:443,malformed");
        for address in [
            "kafka.test:9092",
            "b1.OLD.test:1",
            &authority("https://[::1]/token"),
        ] {
            assert!(is_allowed(list, address), "{address}");
        }
        let disguised = authority("https://a.old.test:1@other.test/");
        for address in [
            "kafka.test:9093",
            "bold.test:1",
            "a.old.test.other:1",
            "malformed",
            &disguised,
        ] {
            assert!(
                !is_allowed(list, address) && is_allowed(None, address),
                "{address}"
            );
        }
    }

    #[test]
    fn a_secret_is_sent_only_to_the_registries_that_it_lists() {
        let urls = "https://a.test/, https://b.test:8081".to_owned();
        let secret = Properties::from([("schema.registry.url".to_owned(), urls)]);
        assert!(lists_registry(&secret, "https://a.test"));
        assert!(lists_registry(&secret, "https://b.test:8081/"));
        assert!(!lists_registry(&secret, "http://a.test"));
        assert!(!lists_registry(&secret, "https://a.test.other"));
        assert!(!lists_registry(&Properties::new(), "https://a.test"));
    }

    #[test]
    fn path_traversal_in_a_secret_name_is_rejected() {
        for name in ["../a", "/a", "..", "a/b", ""] {
            assert!(
                read_secret(Some("secrets"), name)
                    .unwrap_err()
                    .message
                    .contains("plain")
            );
        }
    }
}
