//! Connects to the cluster's schema registry: `--schema-registry`, or the address that a broker
//! reports.
//!
//! At an address that the cluster reports, the registry client inherits the TLS settings and the
//! credentials of the Kafka connection, unless it has its own. HTTP Basic sends the password
//! itself, even if the Kafka connection uses SCRAM. Inherited credentials are therefore sent only
//! over TLS or to the local machine.

use std::sync::{Arc, Once};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use drave_admin::inspect::configs::{self, EffectiveConfig, Owner};
use drave_client::{Cluster, Security, host_port};
use drave_primitives::HostPort;
use drave_registry_client::{Client, HttpTransport, Transport, basic_authorization};
use futures_util::future::BoxFuture;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request, Response, StatusCode, Uri};
use kafka_protocol::ResponseError;

use super::command_config;
use super::connect::{Connect, file_bootstrap};
use super::explained::client_error;
use super::output::print_message;

const LISTEN: &str = "schema.registry.listen";
const PROTOCOL: &str = "schema.registry.security.protocol";
/// Time limit for comparing `--schema-registry` with the cluster's addresses. The command may not
/// need the cluster otherwise.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(10);
const NOT_REPORTED: &str = "the registry gets the user and the TLS settings of the Kafka \
    connection only at an address that the cluster reports, which needs the DescribeConfigs \
    permission on the cluster: pass --schema-registry-config FILE";
const NOT_PRIVATE: &str = "the user of the Kafka connection is sent only to an https URL";

#[derive(Args, Clone)]
struct RegistryArgs {
    /// URL of the schema registry [default: the address that a broker reports]
    #[arg(
        long,
        env = "DRAVE_SCHEMA_REGISTRY",
        value_name = "URL",
        hide_env_values = true
    )]
    schema_registry: Option<String>,
    /// Properties file with basic.auth.user.info, bearer.auth.token or schema.registry.ssl.* for
    /// that registry [default: those of the Kafka connection, if the cluster reports the address]
    #[arg(long, value_name = "FILE")]
    schema_registry_config: Option<String>,
}

/// The options that select the cluster's schema registry.
#[derive(Clone)]
pub(crate) struct RegistryConnect(RegistryArgs);

impl FromArgMatches for RegistryConnect {
    fn from_arg_matches(matches: &ArgMatches) -> Result<RegistryConnect, clap::Error> {
        let mut args = RegistryArgs::from_arg_matches(matches)?;
        // As with `--bootstrap`, a flag whose file selects a cluster overrides an environment
        // variable, which may refer to another cluster.
        let file_source = file_bootstrap(matches).and_then(|(source, _)| source);
        let file_source = file_source.max(matches.value_source("profile"));
        let is_overridden = matches.value_source("schema_registry") < file_source;
        (args.schema_registry).take_if(|url| url.is_empty() || is_overridden);
        Ok(RegistryConnect(args))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = RegistryConnect::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for RegistryConnect {
    fn augment_args(command: Command) -> Command {
        RegistryArgs::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        RegistryArgs::augment_args_for_update(command)
    }
}

impl RegistryConnect {
    /// Contacts a broker only if no URL is given, or if there are settings to inherit.
    pub(crate) async fn client(&self, connect: &Connect) -> anyhow::Result<Client> {
        let url = match &self.0.schema_registry {
            Some(url) => url.clone(),
            None => {
                connect
                    .run(async |cluster: &Cluster| discover(cluster, None).await)
                    .await?
            }
        };
        let (config, timeout) = (self.0.schema_registry_config.as_deref(), connect.timeout);
        if config.is_some() {
            return separate_client(&url, config, timeout).context("--schema-registry");
        }
        let cluster = connect.cluster();
        let mut security = cluster.security().clone();
        let has_settings =
            security.has_tls() || security.account().is_some() || security.bearer().is_some();
        let is_foreign = has_settings
            && self.0.schema_registry.is_some()
            && !is_reported(&cluster, &url, timeout)
                .await
                .context("--schema-registry")?;
        if is_foreign {
            security = Security::default();
        }
        let http = HttpTransport::with_tls(&url, security.tls().cloned(), None);
        let http = http.context("--schema-registry")?.with_timeout(timeout);
        let mut transport = AsKafkaUser::new(http, security)?;
        if is_foreign {
            transport.hint = Some(NOT_REPORTED);
        }
        Ok(Client::new(Arc::new(transport)).with_retries(timeout))
    }
}

/// Creates a registry client that does not inherit the Kafka connection's settings. `config` is the
/// path of its properties file.
pub(crate) fn separate_client(
    url: &str,
    config: Option<&str>,
    timeout: Duration,
) -> anyhow::Result<Client> {
    let mut http = HttpTransport::new(url, None, None)?;
    if let Some(file) = config {
        let security = command_config::registry(file, http.url());
        let security = security.with_context(|| file.to_owned())?;
        http = HttpTransport::with_tls(url, security.tls, security.authorization)?;
    }
    Ok(Client::new(Arc::new(http.with_timeout(timeout))).with_retries(timeout))
}

/// Authenticates each request, because an access token can expire during a command.
struct AsKafkaUser {
    http: HttpTransport,
    security: Security,
    /// Whether the requests use TLS, or stay on this machine.
    is_private: bool,
    /// Explains a failure that the withheld settings may have caused.
    hint: Option<&'static str>,
    hinted: Once,
}

impl AsKafkaUser {
    fn new(http: HttpTransport, security: Security) -> anyhow::Result<AsKafkaUser> {
        let is_private = http.has_tls() || is_loopback(http.url().parse::<Uri>()?.host());
        Ok(AsKafkaUser {
            hint: (!is_private && security.user().is_some()).then_some(NOT_PRIVATE),
            hinted: Once::new(),
            http,
            security,
            is_private,
        })
    }

    async fn authorization(&self) -> anyhow::Result<Option<HeaderValue>> {
        if !self.is_private || self.http.has_credentials() {
            return Ok(None);
        }
        if let Some(account) = self.security.account() {
            let user_info = format!("{}:{}", account.user, account.password);
            return basic_authorization(&user_info).map(Some);
        }
        let Some(bearer) = self.security.bearer() else {
            return Ok(None);
        };
        let token = bearer.tokens.token().await?;
        let mut header = HeaderValue::from_str(&format!("Bearer {token}"))?;
        header.set_sensitive(true);
        Ok(Some(header))
    }
}

impl Transport for AsKafkaUser {
    fn send(&self, mut request: Request<Bytes>) -> BoxFuture<'_, anyhow::Result<Response<Bytes>>> {
        Box::pin(async move {
            if let Some(header) = self.authorization().await? {
                request.headers_mut().insert(AUTHORIZATION, header);
            }
            let response = self.http.send(request).await.context("schema registry");
            let may_need_settings = match &response {
                Ok(response) => response.status() == StatusCode::UNAUTHORIZED,
                Err(_) => self.http.has_tls(),
            };
            if may_need_settings && let Some(hint) = self.hint {
                self.hinted.call_once(|| print_message("hint", hint));
            }
            response
        })
    }
}

fn is_loopback(host: Option<&str>) -> bool {
    let host = host.unwrap_or_default().trim_matches(['[', ']']).to_owned();
    HostPort { host, port: 0 }.is_loopback()
}

/// Whether a broker reports `url` as its registry. Fails only if the URL is invalid.
async fn is_reported(cluster: &Cluster, url: &str, timeout: Duration) -> anyhow::Result<bool> {
    let http = HttpTransport::new(url, None, None)?;
    let found = discover(cluster, Some(http.url()));
    let found = tokio::time::timeout(timeout.min(COMPARE_TIMEOUT), found).await;
    Ok(matches!(found, Ok(Ok(_))))
}

/// Returns the registry's URL at the first broker that has one, or that has the `wanted` one. The
/// search starts with the connected broker.
async fn discover(cluster: &Cluster, wanted: Option<&str>) -> anyhow::Result<String> {
    let mut brokers = cluster.metadata_with_retry(Some(&[])).await?.brokers;
    let connected = cluster.any().await?.address().to_owned();
    brokers.sort_by_key(|it| host_port(it.host.as_str(), it.port) != connected);
    let mut failure = None;
    for broker in &brokers {
        let owner = Owner::Broker(u32::try_from(broker.node_id.0)?);
        let configs = match configs::all(cluster, owner).await {
            Ok(configs) => configs,
            Err(error) if is_denied(&error) => bail!(
                "finding the schema registry needs the DescribeConfigs permission on the cluster: \
                 pass --schema-registry URL, and its credentials with --schema-registry-config FILE"
            ),
            Err(error) => {
                failure = Some(error);
                continue;
            }
        };
        match url_of(&configs, broker.host.as_str(), cluster.security().has_tls()) {
            Ok(Some(url)) if wanted.is_none_or(|it| it.eq_ignore_ascii_case(&url)) => {
                return Ok(url);
            }
            Ok(_) => {}
            Err(error) => failure = Some(error),
        }
    }
    let error = failure.unwrap_or_else(|| anyhow!("no broker sets {LISTEN}"));
    Err(error.context("cannot find the schema registry; --schema-registry URL names one"))
}

fn is_denied(error: &anyhow::Error) -> bool {
    let code = client_error(error).and_then(|it| it.code());
    code == Some(ResponseError::ClusterAuthorizationFailed.code())
}

/// `has_tls` applies if the broker does not name the listener's protocol.
fn url_of(
    configs: &[EffectiveConfig],
    advertised_host: &str,
    has_tls: bool,
) -> anyhow::Result<Option<String>> {
    let value = |name: &str| {
        let config = configs.iter().find(|it| it.name == name)?;
        Some(config.value.clone()).filter(|it| !it.is_empty())
    };
    let Some(listen) = value(LISTEN) else {
        return Ok(None);
    };
    let mut address: HostPort = listen.parse().context(LISTEN)?;
    if address.is_unspecified() {
        address.host = advertised_host.to_owned();
    }
    // On this machine, the port could belong to any program.
    ensure!(
        !address.is_loopback() || is_loopback(Some(advertised_host)),
        "the registry of {advertised_host} listens only on {address}"
    );
    let has_tls = value(PROTOCOL).map_or(has_tls, |it| it.ends_with("SSL"));
    let scheme = if has_tls { "https" } else { "http" };
    Ok(Some(format!("{scheme}://{address}")))
}

#[cfg(test)]
mod tests {
    use drave_admin::inspect::configs::Source;
    use drave_client::{Account, SaslMechanism};

    use super::*;

    fn url(listen: &str, protocol: &str, host: &str) -> anyhow::Result<Option<String>> {
        let configs = [(LISTEN, listen), (PROTOCOL, protocol)].map(|it| EffectiveConfig {
            name: it.0.to_owned(),
            value: it.1.to_owned(),
            source: Source::ConfigFile,
        });
        url_of(&configs, host, true)
    }

    #[test]
    fn the_registry_url_uses_the_listener_protocol_and_a_reachable_host() {
        for (listen, protocol, host, expected) in [
            ("0.0.0.0:8081", "PLAINTEXT", "b1", "http://b1:8081"),
            ("[::]:8081", "SASL_SSL", "fd00::1", "https://[fd00::1]:8081"),
            ("10.0.0.1:1", "", "b1", "https://10.0.0.1:1"),
            ("127.0.0.1:1", "SSL", "localhost", "https://127.0.0.1:1"),
        ] {
            assert_eq!(url(listen, protocol, host).unwrap().unwrap(), expected);
        }
        assert_eq!(url("", "", "b1").unwrap(), None);
        assert!(url("127.0.0.1:8081", "", "b1").is_err());
    }

    #[tokio::test]
    async fn the_kafka_password_is_not_sent_in_plaintext_or_in_place_of_other_credentials() {
        for (url, is_sent) in [
            ("http://[::1]:1", true),
            ("https://registry.invalid", true),
            ("http://registry.invalid", false),
            ("https://own:key@registry.invalid", false),
        ] {
            let account = Account {
                user: "alice".to_owned(),
                password: "secret".to_owned(),
                mechanism: SaslMechanism::Plain,
            };
            let http = HttpTransport::new(url, None, None).unwrap();
            let transport = AsKafkaUser::new(http, Security::new(None, Some(account))).unwrap();
            let header = transport.authorization().await.unwrap();
            assert_eq!(header.is_some(), is_sent, "{url}");
        }
    }
}
