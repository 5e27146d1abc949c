//! Client listeners: either Kafka's `listeners`, or the single listener of `listen`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use drave_primitives::CollectTree;
use drave_tls::Secret;

use super::tls::{self, CLIENT_AUTH, KEYSTORE, ListenerSettings};
use super::value::Value;
use super::{ClientAuth, Config, HostPort, canonical};
use crate::dynamic::split;
use crate::kerberos::{self, JAAS, RULES, Rules, SERVICE_NAME};
use crate::protocol::SecurityProtocol;
use crate::sasl::Mechanism;
use crate::tls_settings::TlsSettings;

const PASSWORD: &str = "sasl.admin.password.file";
const MECHANISMS: &str = "sasl.enabled.mechanisms";

/// A listener for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// The name in upper case, as Kafka compares names.
    pub name: String,
    /// Determines whether clients use TLS and SASL.
    pub protocol: SecurityProtocol,
    /// The bind address. An empty host means all addresses of the machine.
    pub address: HostPort,
    advertised: Option<HostPort>,
    /// `None` if the protocol does not use TLS.
    pub tls: Option<TlsSettings>,
    /// `sasl.enabled.mechanisms`; empty for the default.
    pub mechanisms: Vec<Mechanism>,
    /// `None` if the listener does not offer GSSAPI.
    pub kerberos: Option<kerberos::Service>,
}

impl Listener {
    /// Whether all clients must authenticate.
    pub fn authenticates_clients(&self) -> bool {
        let certificates = self.tls.as_ref().and_then(|it| it.clients.as_ref());
        self.protocol.has_sasl() || certificates.is_some_and(|it| it.are_required)
    }

    /// The address advertised to clients. `bound` supplies the port if the configured port is 0.
    pub fn advertised(&self, bound: SocketAddr) -> HostPort {
        let listens = || HostPort {
            host: self.address.host.clone(),
            port: bound.port(),
        };
        let mut advertised = self.advertised.clone().unwrap_or_else(listens);
        if advertised.host.is_empty() {
            let machine = rustix::system::uname();
            advertised.host = machine.nodename().to_string_lossy().into_owned();
        }
        advertised
    }
}

/// The listener settings are invalid; holds the first problem.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ListenerError(String);

/// Returns the client listeners. Brokers that support only a single listener see only the first one
/// in this broker's registration.
pub fn of(config: &Config) -> Result<Vec<Listener>, ListenerError> {
    let mut problems = Vec::new();
    let listeners = collect(config, &mut problems);
    let first = problems.into_iter().next().map(ListenerError);
    first.map_or(Ok(listeners), Err)
}

/// Whether at least one client listener requires authentication.
pub(crate) fn any_authenticates(config: &Config) -> bool {
    let listeners = collect(config, &mut Vec::new());
    listeners.iter().any(Listener::authenticates_clients)
}

/// The protocol of `http_listen`. If any client listener authenticates, the default is that of
/// [`registry_protocol`], because the metrics name all topics and groups.
pub fn http_protocol(config: &Config) -> SecurityProtocol {
    match config.http_security_protocol {
        Some(protocol) => protocol,
        None if any_authenticates(config) => most_secure_protocol(config),
        None => SecurityProtocol::Plaintext,
    }
}

/// The protocol of `schema.registry.listen`. The default is the protocol of the most secure client
/// listener, because the registry reveals as much data as any client listener.
pub fn registry_protocol(config: &Config) -> SecurityProtocol {
    (config.schema_registry_security_protocol).unwrap_or_else(|| most_secure_protocol(config))
}

/// The entries of `rest.consume.origins`.
pub fn consume_origins(config: &Config) -> impl Iterator<Item = &str> {
    let origins = config.rest_consume_origins.as_deref().unwrap_or_default();
    split(origins).filter(|it| !it.is_empty())
}

/// The protocol of `rest.listen`, with the same default as [`registry_protocol`].
pub fn rest_protocol(config: &Config) -> SecurityProtocol {
    (config.rest_security_protocol).unwrap_or_else(|| most_secure_protocol(config))
}

fn most_secure_protocol(config: &Config) -> SecurityProtocol {
    // Of equally secure listeners, the first one is chosen.
    let listeners = collect(config, &mut Vec::new()).into_iter().rev();
    let best = listeners.max_by_key(|it| (it.authenticates_clients(), it.protocol.has_tls()));
    best.map_or(SecurityProtocol::Plaintext, |it| it.protocol)
}

/// Like [`of`], but reports all problems. If there are any, the listeners are incomplete.
pub(crate) fn collect(config: &Config, problems: &mut Vec<String>) -> Vec<Listener> {
    let mut listeners = if config.listeners.0.is_empty() {
        vec![Listener {
            name: config.listener_security_protocol.name().to_owned(),
            protocol: config.listener_security_protocol,
            address: config.listen.clone(),
            advertised: config.advertise.clone(),
            tls: None,
            mechanisms: Vec::new(),
            kerberos: None,
        }]
    } else {
        named(config, problems)
    };
    if listeners.is_empty() {
        return listeners;
    }
    let mut check = |outcome: Result<(), String>| problems.extend(outcome.err());
    for listener in &mut listeners {
        let settings = ListenerSettings {
            config,
            name: &listener.name,
            protocol: listener.protocol,
        };
        check(settings.tls().map(|it| listener.tls = it));
        check(mechanisms(config, listener).map(|it| listener.mechanisms = it));
        check(kerberos_service(config, listener).map(|it| listener.kerberos = it));
    }
    if config.ssl_client_auth != ClientAuth::None {
        let is_ssl = |protocol| protocol == SecurityProtocol::Ssl;
        check(check_use(&listeners, is_ssl, CLIENT_AUTH, true));
    }
    if config.ssl_keystore_location.is_some() || config.ssl_keystore_key.is_some() {
        check(check_use(
            &listeners,
            SecurityProtocol::has_tls,
            KEYSTORE,
            true,
        ));
    }
    let has_password = config.sasl_admin_password_file.is_some();
    let needs_password =
        |it: &Listener| it.protocol.has_sasl() && it.mechanisms != [Mechanism::Gssapi];
    if has_password || listeners.iter().any(needs_password) {
        check(check_use(
            &listeners,
            SecurityProtocol::has_sasl,
            PASSWORD,
            has_password,
        ));
    }
    // Kerberos settings of another listener are harmless, except rules that were meant to apply.
    let has_kerberos = listeners.iter().any(|it| it.kerberos.is_some());
    let is_ignored = |(name, key): &(&str, &str)| {
        let mut controllers = config.controller_listener_names.0.iter();
        let is_controller = controllers.any(|it| canonical(it).eq_ignore_ascii_case(name));
        kerberos::KEYS.contains(key) && (*key != RULES || is_controller || !has_kerberos)
    };
    let keys = config.per_listener.keys().filter(|it| !is_ignored(it));
    let names: BTreeSet<_> = keys.map(|(name, _)| name).collect_tree();
    for name in names.into_iter().filter(|name| !has(&listeners, name)) {
        problems.push(format!(
            "listener.name.{name}: listeners has no client listener named {name}. Remove its \
             settings; peer.ssl.* secures the connections between brokers"
        ));
    }
    listeners
}

/// The SASL mechanisms that are configured for a listener.
fn mechanisms(config: &Config, listener: &Listener) -> Result<Vec<Mechanism>, String> {
    if !listener.protocol.has_sasl() {
        return Ok(Vec::new());
    }
    let fault = |why: String| format!("listener {}: {MECHANISMS}: {why}", listener.name);
    let own = config.per_listener.get(&listener.name, MECHANISMS);
    let own = own.map(Names::parse).transpose().map_err(fault)?;
    let names = own.as_ref().unwrap_or(&config.sasl_enabled_mechanisms);
    let has_keys = config.sasl_oauthbearer_jwks_endpoint_url.is_some();
    let mechanisms = names.0.iter().map(|name| match Mechanism::by_name(name) {
        Some(Mechanism::OAuthBearer) if !has_keys => {
            Err(format!("{name} needs sasl.oauthbearer.jwks.endpoint.url"))
        }
        Some(mechanism) => Ok(mechanism),
        None => Err(format!(
            "{name} is not supported: use SCRAM-SHA-512, SCRAM-SHA-256, PLAIN, OAUTHBEARER or GSSAPI"
        )),
    });
    mechanisms.collect::<Result<_, _>>().map_err(fault)
}

/// The Kerberos identity of a listener. A JAAS line enables GSSAPI unless the mechanisms are listed.
fn kerberos_service(
    config: &Config,
    listener: &Listener,
) -> Result<Option<kerberos::Service>, String> {
    let key = format!("listener.name.{}.{JAAS}", listener.name.to_lowercase());
    let is_listed = listener.mechanisms.contains(&Mechanism::Gssapi);
    let is_default = listener.protocol.has_sasl() && listener.mechanisms.is_empty();
    match config.per_listener.get(&listener.name, JAAS) {
        Some(line) if is_listed || is_default => {
            let own = |key| config.per_listener.get(&listener.name, key);
            let name = own(SERVICE_NAME).or(config.sasl_kerberos_service_name.as_deref());
            let rules = own(RULES).unwrap_or(&config.sasl_kerberos_principal_to_local_rules);
            Rules::parse(rules).map_err(|error| format!("listener {}: {error}", listener.name))?;
            let service = kerberos::Service::parse(line, name, rules);
            service.map(Some).map_err(|why| format!("{key}: {why}"))
        }
        None if is_listed => Err(format!(
            "listener {}: GSSAPI needs {key}, with the options keyTab and principal; a JAAS file \
             is not read",
            listener.name
        )),
        _ => Ok(None),
    }
}

/// The known protocols of the client listeners.
pub(crate) fn protocols(config: &Config) -> impl Iterator<Item = SecurityProtocol> {
    let listeners = collect(config, &mut Vec::new());
    listeners.into_iter().map(|listener| listener.protocol)
}

/// All addresses that are listened on or advertised, including those of Kafka's controller.
pub(crate) fn addresses(config: &Config) -> impl Iterator<Item = &HostPort> {
    let named = config
        .listeners
        .0
        .iter()
        .chain(&config.advertised_listeners.0);
    named.map(|(_, address)| address).chain([&config.listen])
}

/// The address of Kafka's controller listener.
pub(crate) fn of_controller(config: &Config) -> Option<&HostPort> {
    let name = config.controller_listener_names.0.first()?;
    let found = config.listeners.0.iter().find(|(it, _)| it == name);
    found.map(|(_, address)| address)
}

/// Finds a controller listener whose protocol is not PLAINTEXT.
pub(crate) fn secured_controller(config: &Config) -> Option<(&str, SecurityProtocol)> {
    config.controller_listener_names.0.iter().find_map(|name| {
        let protocol = config.listener_security_protocol_map.of(name).ok()?;
        (protocol != SecurityProtocol::Plaintext).then_some((name.as_str(), protocol))
    })
}

/// The client listeners in `listeners`, without Kafka's controller listeners. Empty if any of them
/// is invalid.
fn named(config: &Config, problems: &mut Vec<String>) -> Vec<Listener> {
    let is_controller = |name: &String| config.controller_listener_names.0.contains(name);
    let own = |addresses: &Addresses| -> Vec<(String, HostPort)> {
        let all = addresses.0.iter();
        all.filter(|(name, _)| !is_controller(name))
            .cloned()
            .collect()
    };
    let mut advertised: BTreeMap<_, _> =
        own(&config.advertised_listeners).into_iter().collect_tree();
    let listener = |(name, address): (String, HostPort)| {
        let advertised = advertised.remove(&name);
        let protocol = config.listener_security_protocol_map.of(&name)?;
        if advertised.is_none() && address.is_unspecified() {
            return Err(format!(
                "advertised.listeners must have {name}, because clients cannot connect to its \
                 bind address {address}"
            ));
        }
        if let Some((address, fault)) = advertised.as_ref().and_then(|it| Some((it, it.fault()?))) {
            return Err(format!(
                "advertised.listeners has the invalid address {name}://{address}: {fault}"
            ));
        }
        Ok(Listener {
            name,
            protocol,
            address,
            advertised,
            tls: None,
            mechanisms: Vec::new(),
            kerberos: None,
        })
    };
    let outcomes: Vec<_> = own(&config.listeners).into_iter().map(listener).collect();
    if outcomes.is_empty() {
        problems.push(
            "listeners has no client listener: add one that is not in controller.listener.names"
                .to_owned(),
        );
    }
    problems.extend(outcomes.iter().filter_map(|it| it.clone().err()));
    let unknown = |name| format!("advertised.listeners has {name}, which is not in listeners");
    problems.extend(advertised.keys().map(unknown));
    let listeners: Result<_, String> = outcomes.into_iter().collect();
    listeners.unwrap_or_default()
}

fn has(listeners: &[Listener], name: &str) -> bool {
    listeners
        .iter()
        .any(|listener| canonical(&listener.name).eq_ignore_ascii_case(name))
}

/// Fails if `key` is unset although a listener needs it, or set although no listener uses it.
fn check_use(
    listeners: &[Listener],
    needs: fn(SecurityProtocol) -> bool,
    key: &str,
    is_given: bool,
) -> Result<(), String> {
    let needing = listeners.iter().find(|it| needs(it.protocol));
    let (listener, verb, remedy) = match (needing, is_given) {
        (Some(listener), false) => (listener, "needs", ""),
        (None, true) => (&listeners[0], "does not use", ": remove the setting"),
        _ => return Ok(()),
    };
    Err(format!(
        "listener {}: {} {verb} {key}{remedy}",
        listener.name,
        listener.protocol.name()
    ))
}

/// Whether two bind addresses conflict.
pub(crate) fn clash(a: &HostPort, b: &HostPort) -> bool {
    let covers = |a: &HostPort, b: &HostPort| match a.ip() {
        Some(IpAddr::V4(ip)) => ip.is_unspecified() && !b.ip().is_some_and(|ip| ip.is_ipv6()),
        Some(IpAddr::V6(ip)) => ip.is_unspecified(),
        None => a.host.is_empty(),
    };
    a.port == b.port && a.port != 0 && (a.host == b.host || covers(a, b) || covers(b, a))
}

/// Reports mutually exclusive settings that were both given.
pub(crate) fn contradiction(is_given: impl Fn(&str) -> bool) -> Option<String> {
    let first = |keys: [&'static str; 3]| keys.into_iter().find(|key| is_given(key));
    let one = first(["listen", "advertise", "listener.security.protocol"]);
    let several = first([
        "listeners",
        "advertised.listeners",
        "listener.security.protocol.map",
    ])?;
    match one {
        Some(one) => Some(format!(
            "{one} applies only to a broker with one listener: remove either it or {several}"
        )),
        None if !is_given("listeners") => Some(format!("{several} needs listeners")),
        None => None,
    }
}

/// Settings `listeners` and `advertised.listeners`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses(Vec<(String, HostPort)>);

impl Addresses {
    /// Returns the same names and ports, bound to all addresses of the machine.
    pub(crate) fn on_all_addresses(mut self) -> Addresses {
        self.0
            .iter_mut()
            .for_each(|(_, address)| address.host.clear());
        self
    }
}

impl Value for Addresses {
    fn parse(text: &str) -> Result<Self, String> {
        let address = |text: &str| {
            let expected = || "NAME://HOST:PORT,NAME://HOST:PORT,… is expected".to_owned();
            let (name, address) = text.split_once("://").ok_or_else(expected)?;
            // Without a host, Kafka listens on all addresses.
            let address = match address.strip_prefix(':') {
                Some(port) => HostPort {
                    host: String::new(),
                    port: port
                        .parse()
                        .map_err(|_| format!("`{port}` is not a valid port"))?,
                },
                None => HostPort::parse(address)?,
            };
            Ok((name.to_uppercase(), address))
        };
        entries(text, address).map(Addresses)
    }
    fn show(&self) -> String {
        let entries = self.0.iter();
        join(entries.map(|(name, address)| format!("{name}://{address}")))
    }
}

/// Setting `listener.security.protocol.map`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Protocols(Vec<(String, SecurityProtocol)>);

impl Protocols {
    /// Returns a listener's protocol. A listener that is named after a protocol needs no entry.
    pub(crate) fn of(&self, name: &str) -> Result<SecurityProtocol, String> {
        let known = self.0.iter().find(|(known, _)| known == name);
        let known = known.map(|(_, protocol)| *protocol);
        let missing = |_| format!("listener.security.protocol.map has no protocol for {name}");
        known.map_or_else(|| Value::parse(name).map_err(missing), Ok)
    }
}

impl Value for Protocols {
    fn parse(text: &str) -> Result<Self, String> {
        let protocol = |text: &str| {
            let expected = || "NAME:PROTOCOL,NAME:PROTOCOL,… is expected".to_owned();
            let (name, protocol) = text.split_once(':').ok_or_else(expected)?;
            Ok((name.to_uppercase(), Value::parse(protocol)?))
        };
        entries(text, protocol).map(Protocols)
    }
    fn show(&self) -> String {
        let entries = self.0.iter();
        join(entries.map(|(name, protocol)| format!("{name}:{}", protocol.name())))
    }
}

/// A list of names, in upper case.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names(Vec<String>);

impl Value for Names {
    fn parse(text: &str) -> Result<Self, String> {
        let names = entries(text, |name| Ok((name.to_uppercase(), ())))?;
        Ok(Names(names.into_iter().map(|(name, ())| name).collect()))
    }
    fn show(&self) -> String {
        self.0.join(",")
    }
}

/// Parses a list, and rejects empty or duplicate names.
fn entries<T>(
    text: &str,
    entry: impl Fn(&str) -> Result<(String, T), String>,
) -> Result<Vec<(String, T)>, String> {
    let mut names = BTreeSet::new();
    let texts = split(text).filter(|text| !text.is_empty());
    let entries = texts.map(|text| {
        let (name, value) = entry(text)?;
        if name.is_empty() {
            return Err(format!("`{text}` has no listener name"));
        }
        if !names.insert(name.clone()) {
            return Err(format!("{name} is listed twice"));
        }
        Ok((name, value))
    });
    entries.collect()
}

fn join(entries: impl Iterator<Item = String>) -> String {
    entries.collect::<Vec<_>>().join(",")
}

/// The values of `listener.name.NAME.KEY`. Some are passwords, so none is printed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PerListenerSettings(BTreeMap<(String, &'static str), Secret>);

impl PerListenerSettings {
    /// Sets a per-listener setting by its key in any spelling; `None` if the key is not such a
    /// setting.
    pub(crate) fn set(&mut self, key: &str, text: &str) -> Option<Result<(), String>> {
        let key = canonical(key).to_lowercase();
        let rest = key.strip_prefix("listener_name_")?;
        let keys = [&tls::KEYS[..], &[MECHANISMS], &kerberos::KEYS].concat();
        let found = keys.iter().find_map(|key| {
            let name = rest.strip_suffix(&canonical(key))?.strip_suffix('_')?;
            Some((name.to_owned(), *key))
        });
        let unknown = || {
            format!(
                "only these settings can be set per listener: {}",
                keys.join(", ")
            )
        };
        Some(found.ok_or_else(unknown).map(|at| {
            self.0.insert(at, Secret::new(text.trim()));
        }))
    }

    /// Whether `key` is a per-listener setting.
    pub(crate) fn has(key: &str) -> bool {
        matches!(PerListenerSettings::default().set(key, ""), Some(Ok(())))
    }

    /// Returns the value of `listener.name.NAME.KEY`, without falling back to the broker-wide
    /// setting.
    pub fn get(&self, name: &str, key: &'static str) -> Option<&str> {
        let value = self.0.get(&(canonical(name).to_lowercase(), key));
        value.map(Secret::expose)
    }

    /// The listener of each setting, and the setting's key.
    fn keys(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.keys().map(|(name, key)| (name.as_str(), *key))
    }
}

#[cfg(test)]
mod tests;
