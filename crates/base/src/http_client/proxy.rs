//! Chooses the proxy for a URL.
//!
//! `HTTPS_PROXY` and `HTTP_PROXY` apply only if the operator opts in. Container platforms set them
//! for every process, and brokers that reach their object store directly must continue to do so.

use std::net::{IpAddr, Ipv6Addr};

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
pub struct Proxies(Matcher);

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
        let mut exempt = first(&["NO_PROXY", "no_proxy"]).unwrap_or_default().1;
        // The matcher applies `*` only to host names, not to IP addresses.
        if exempt.split(',').any(|it| it.trim() == "*") {
            exempt += ",0.0.0.0/0,::/0";
        }
        let matcher = Matcher::builder()
            .http(url(&["HTTP_PROXY", "http_proxy"])?)
            .https(url(&["HTTPS_PROXY", "https_proxy"])?)
            .no(exempt);
        Ok(Proxies(matcher.build()))
    }

    pub(super) fn for_url(&self, url: &Uri) -> Option<Intercept> {
        self.0.intercept(url).filter(|_| !is_local(host(url)))
    }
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
