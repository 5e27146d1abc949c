//! Chooses the proxy for a URL.
//!
//! `HTTPS_PROXY` and `HTTP_PROXY` apply only if the operator opts in. Container platforms set them
//! for every process, and brokers that reach their object store directly must continue to do so.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use drave_primitives::CollectTree;
use hyper::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};

/// The environment variable that holds a proxy's URL, or `system` for the standard variables.
pub const PROXY_VARIABLE: &str = "DRAVE_PROXY";

/// The message omits the value, which can contain a password.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "{0} is not a proxy's URL: expected http://[USER:PASSWORD@]HOST:PORT, with special characters percent-encoded"
)]
pub struct InvalidProxy(String);

/// The proxies and their exemptions.
pub struct Proxies {
    any_port: Matcher,
    /// The matchers with the exemptions for one port.
    by_port: BTreeMap<u16, Matcher>,
}

impl Proxies {
    /// Reads the proxy settings. `variable` looks up an environment variable.
    pub fn of(variable: &dyn Fn(&str) -> Option<String>) -> Result<Proxies, InvalidProxy> {
        let first = |names: &[&str]| {
            let mut all = names
                .iter()
                .filter_map(|it| Some((it.to_string(), variable(it)?.trim().to_owned())));
            all.find(|(_, value)| !value.is_empty())
        };
        let url = |standard: &[&str]| {
            let chosen = match first(&[PROXY_VARIABLE]) {
                Some((_, value)) if value == "system" => {
                    first(standard).or_else(|| first(&["ALL_PROXY", "all_proxy"]))
                }
                own => own,
            };
            match chosen {
                Some((name, url)) if !is_supported(&url) => Err(InvalidProxy(name)),
                chosen => Ok(chosen.unwrap_or_default().1),
            }
        };
        let (http, https) = (
            url(&["HTTP_PROXY", "http_proxy"])?,
            url(&["HTTPS_PROXY", "https_proxy"])?,
        );
        let list = first(&["NO_PROXY", "no_proxy"]).unwrap_or_default().1;
        let entries = Vec::from_iter(list.split([',', ' ']).map(exemption));
        let matcher = |port| {
            let hosts = entries.iter().filter(|it| it.1 == port).map(|it| it.0);
            let builder = Matcher::builder().http(&*http).https(&*https);
            builder.no(Vec::from_iter(hosts).join(",")).build_lossy()
        };
        let ports = entries.iter().filter_map(|it| it.1);
        Ok(Proxies {
            any_port: matcher(None),
            by_port: ports.map(|it| (it, matcher(Some(it)))).collect_tree(),
        })
    }

    pub(super) fn for_url(&self, url: &Uri) -> Option<Intercept> {
        let is_secure = url.scheme_str() == Some("https");
        let port = url.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
        let is_exempt = is_local(host(url))
            || (self.by_port.get(&port)).is_some_and(|it| it.intercept(url).is_none());
        self.any_port.intercept(url).filter(|_| !is_exempt)
    }
}

/// Splits an entry of `NO_PROXY` into its hosts, in the matcher's syntax, and its port.
fn exemption(entry: &str) -> (&str, Option<u16>) {
    let entry = entry.trim();
    // An IPv6 address without brackets has no port.
    let split = (entry.rsplit_once(':')).filter(|it| it.0.ends_with(']') || !it.0.contains(':'));
    let split = split.and_then(|(host, port)| Some((host, Some(port.parse().ok()?))));
    let (host, port) = split.unwrap_or((entry, None));
    let hosts = match host {
        // The matcher applies `*` only to host names, not to IP addresses.
        "*" => "*,0.0.0.0/0,::/0",
        _ => host.strip_prefix("*.").unwrap_or(host),
    };
    (hosts.trim_matches(['[', ']']), port)
}

/// The matcher would silently bypass an unsupported proxy. A port is required, so that neither a
/// word such as `true` nor the start of a password is taken for a host.
fn is_supported(url: &str) -> bool {
    url.parse::<Uri>().is_ok_and(|it| {
        matches!(it.scheme_str(), None | Some("http"))
            && it.port_u16().is_some()
            && url.matches('@').count() <= 1
            && it
                .authority()
                .is_some_and(|it| url.trim_end_matches('/').ends_with(it.as_str()))
    })
}

/// The host without the brackets of an IPv6 address.
pub(super) fn host(url: &Uri) -> &str {
    url.host().unwrap_or_default().trim_matches(['[', ']'])
}

/// Whether the host is this machine or its credential service. A proxy cannot reach either one.
fn is_local(host: &str) -> bool {
    let is_of_ec2 = |it: Ipv6Addr| it.segments().starts_with(&[0xfd00, 0xec2]);
    match host.parse() {
        Ok(IpAddr::V4(it)) => it.is_loopback() || it.is_link_local(),
        Ok(IpAddr::V6(it)) => it.is_loopback() || it.is_unicast_link_local() || is_of_ec2(it),
        Err(_) => ["localhost", "metadata.google.internal"]
            .iter()
            .any(|it| it.eq_ignore_ascii_case(host)),
    }
}
