//! Names in certificates: comparison, host name matching (RFC 6125) and name constraints
//! (RFC 5280, section 4.2.1.10).

use std::net::IpAddr;

use crate::der::{Element, Malformed};

pub(crate) const COMMON_NAME: &str = "2.5.4.3";
pub(crate) const EMAIL_ADDRESS: &str = "1.2.840.113549.1.9.1";
/// Names times constraints that are compared for one certificate.
const COMPARISONS_MAX: usize = 250_000;

/// An attribute value. Text is compared regardless of string type, ASCII case and extra spaces.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Attribute {
    Text(String),
    Binary(Vec<u8>),
}

/// A distinguished name in a form for comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DistinguishedName(Vec<Vec<(String, Attribute)>>);

impl DistinguishedName {
    pub(crate) fn attribute_count(&self) -> usize {
        self.0.iter().map(Vec::len).sum()
    }

    pub(crate) fn parse(der: &[u8]) -> Result<DistinguishedName, Malformed> {
        let mut parts = Vec::new();
        for part in Element::parse(der)?.children()? {
            let mut attributes = Vec::new();
            for attribute in part.children()? {
                let [kind, value] = attribute.fields()?;
                attributes.push((kind.oid()?, Attribute::of(value)));
            }
            attributes.sort();
            parts.push(attributes);
        }
        Ok(DistinguishedName(parts))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The text values of one attribute type, the most specific last.
    pub(crate) fn values<'a>(&'a self, oid: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().flatten().filter_map(move |it| match it {
            (kind, Attribute::Text(text)) if kind == oid => Some(text.as_str()),
            _ => None,
        })
    }
}

impl Attribute {
    fn of(value: Element<'_>) -> Attribute {
        let wide = |width| -> Option<String> {
            let units = value.content.chunks(width);
            let number = |unit: &[u8]| unit.iter().fold(0, |sum, it| sum << 8 | u32::from(*it));
            units.map(|unit| char::from_u32(number(unit))).collect()
        };
        let text = match value.tag {
            // UTF8String, PrintableString, IA5String.
            0x0c | 0x13 | 0x16 => String::from_utf8(value.content.to_vec()).ok(),
            // TeletexString, which is Latin-1 in practice, BMPString, UniversalString.
            0x14 => wide(1),
            0x1e => wide(2),
            0x1c => wide(4),
            _ => None,
        };
        let Some(text) = text else {
            return Attribute::Binary(value.raw.to_vec());
        };
        let words: Vec<_> = text.split(' ').filter(|word| !word.is_empty()).collect();
        Attribute::Text(words.join(" ").to_ascii_lowercase())
    }
}

/// A GeneralName: a subject alternative name, or the base of a name constraint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Name {
    /// In lower case.
    Email(String),
    /// In lower case.
    Dns(String),
    Directory(DistinguishedName),
    Uri(String),
    /// An address. In a constraint, its mask follows.
    Ip(Vec<u8>),
    /// A type that is not interpreted, with its tag.
    Other(u8),
}

impl Name {
    pub(crate) fn parse(name: Element<'_>) -> Result<Name, Malformed> {
        let text = || String::from_utf8(name.content.to_vec()).map_err(|_| Malformed);
        Ok(match name.tag {
            0x81 => Name::Email(text()?.to_ascii_lowercase()),
            0x82 => Name::Dns(text()?.to_ascii_lowercase()),
            0xa4 => Name::Directory(DistinguishedName::parse(name.content)?),
            0x86 => Name::Uri(text()?),
            0x87 => Name::Ip(name.content.to_vec()),
            0xa0 | 0xa3 | 0xa5 | 0x88 => Name::Other(name.tag),
            _ => return Err(Malformed),
        })
    }

    /// Whether a server with this name may answer for `host`, a DNS name or an IP address.
    pub(crate) fn is_for(&self, host: &str) -> bool {
        match (self, host.parse::<IpAddr>()) {
            (Name::Ip(bytes), Ok(host)) => address(bytes) == Some(host),
            (Name::Dns(name), Err(_)) => {
                let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
                match name.strip_prefix("*.") {
                    Some(domain) => domain.contains('.') && parent(&host) == Some(domain),
                    None => *name == host,
                }
            }
            _ => false,
        }
    }

    /// The DNS name or IP address, if this is one.
    pub(crate) fn host(&self) -> Option<String> {
        match self {
            Name::Dns(name) => Some(name.clone()),
            Name::Ip(bytes) => address(bytes).map(|it| it.to_string()),
            _ => None,
        }
    }

    /// Compares with the base of a constraint. `None` if that is for another type of name.
    fn compare(&self, base: &Name) -> Option<Overlap> {
        let within = |is_within| {
            if is_within {
                Overlap::Within
            } else {
                Overlap::Outside
            }
        };
        Some(match (self, base) {
            (Name::Dns(name), Name::Dns(base)) => {
                let is_below = name
                    .strip_suffix(base.as_str())
                    .is_some_and(|rest| base.is_empty() || rest.ends_with('.'));
                let wildcard = name.strip_prefix("*.");
                if is_below || is_in_domain(name, base) {
                    Overlap::Within
                } else if wildcard.is_some() && wildcard == parent(base) {
                    Overlap::Unclear
                } else {
                    Overlap::Outside
                }
            }
            (Name::Email(name), Name::Email(base)) => match name.split_once('@') {
                Some(_) if base.contains('@') => within(name == base),
                Some((_, host)) if !host.contains('@') => within(is_in_domain(host, base)),
                _ => Overlap::Unclear,
            },
            (Name::Uri(uri), Name::Uri(base)) => match uri_host(uri) {
                Some(host) => within(is_in_domain(&host, &base.to_ascii_lowercase())),
                None => Overlap::Unclear,
            },
            (Name::Directory(name), Name::Directory(base)) => within(name.0.starts_with(&base.0)),
            (Name::Ip(ip), Name::Ip(_)) if address(ip).is_none() => Overlap::Unclear,
            (Name::Ip(ip), Name::Ip(base)) => {
                let (network, mask) = base.split_at(base.len() / 2);
                let mut bytes = ip.iter().zip(network).zip(mask);
                within(ip.len() == mask.len() && bytes.all(|((a, b), mask)| (a ^ b) & mask == 0))
            }
            (Name::Other(tag), Name::Other(base)) if tag == base => Overlap::Unclear,
            _ => return None,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Overlap {
    Within,
    Outside,
    /// Partly within, or not comparable: neither permitted nor clear of an exclusion.
    Unclear,
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

fn parent(name: &str) -> Option<&str> {
    name.split_once('.').map(|(_, parent)| parent)
}

/// `example.org` stands for that host, and `.example.org` for all hosts below it.
fn is_in_domain(host: &str, base: &str) -> bool {
    host == base || (base.starts_with('.') && host.ends_with(base))
}

/// The host of a URI in lower case, if it is a plain DNS name.
fn uri_host(uri: &str) -> Option<String> {
    let (scheme, rest) = uri.split_once(':')?;
    let authority = rest.strip_prefix("//")?.split(['/', '?', '#']).next()?;
    let (host, port) = authority.split_once(':').unwrap_or((authority, ""));
    let is_plain = |it: u8| it.is_ascii_alphanumeric() || b"-._".contains(&it);
    let is_name = !scheme.is_empty()
        && host.bytes().all(is_plain)
        && host.split('.').all(|label| !label.is_empty())
        && port.bytes().all(|it| it.is_ascii_digit());
    is_name.then(|| host.to_ascii_lowercase())
}

/// The names that a CA may certify.
#[derive(Clone, Debug, Default)]
pub(crate) struct Constraints {
    permitted: Vec<Name>,
    excluded: Vec<Name>,
}

impl Constraints {
    pub(crate) fn parse(extension: Element<'_>) -> Result<Constraints, Malformed> {
        let mut constraints = Constraints::default();
        for subtrees in extension.children()? {
            let bases = match subtrees.tag {
                0xa0 => &mut constraints.permitted,
                0xa1 => &mut constraints.excluded,
                _ => return Err(Malformed),
            };
            for subtree in subtrees.children()? {
                // RFC 5280 forbids the fields `minimum` and `maximum`.
                let [base] = subtree.children()?[..] else {
                    return Err(Malformed);
                };
                match Name::parse(base)? {
                    Name::Ip(bytes) if ![8, 32].contains(&bytes.len()) => return Err(Malformed),
                    base => bases.push(base),
                }
            }
        }
        Ok(constraints)
    }

    pub(crate) fn allow(&self, names: &[Name]) -> bool {
        let bases = self.permitted.len() + self.excluded.len();
        let allows = |name: &Name| {
            let permitted = self.permitted.iter().filter_map(|it| name.compare(it));
            let mut permitted = permitted.peekable();
            let mut excluded = self.excluded.iter().filter_map(|it| name.compare(it));
            (permitted.peek().is_none() || permitted.any(|it| it == Overlap::Within))
                && excluded.all(|it| it == Overlap::Outside)
        };
        names.len().saturating_mul(bases) <= COMPARISONS_MAX && names.iter().all(allows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        let (kind, value) = text.split_once('=').unwrap();
        match kind {
            "dns" => Name::Dns(value.to_owned()),
            "email" => Name::Email(value.to_owned()),
            "uri" => Name::Uri(value.to_owned()),
            "ip" => Name::Ip(value.split('.').map(|it| it.parse().unwrap()).collect()),
            _ => Name::Other(0xa0),
        }
    }

    #[test]
    fn a_name_passes_a_constraint_only_if_it_clearly_satisfies_it() {
        for (base, subject, if_permitted, if_excluded) in [
            ("dns=a.org", "dns=a.org", true, false),
            ("dns=a.org", "dns=x.y.a.org", true, false),
            ("dns=a.org", "dns=*.a.org", true, false),
            ("dns=a.org", "dns=xa.org", false, true),
            ("dns=.a.org", "dns=a.org", false, true),
            ("dns=.a.org", "dns=x.a.org", true, false),
            ("dns=x.a.org", "dns=*.a.org", false, false),
            ("dns=", "dns=a.org", true, false),
            ("dns=a.org", "email=x@b.org", true, true),
            ("email=a.org", "email=x@a.org", true, false),
            ("email=a.org", "email=x@y.a.org", false, true),
            ("email=x@a.org", "email=y@a.org", false, true),
            ("email=.a.org", "email=x@b.org@y.a.org", false, false),
            ("uri=a.org", "uri=spiffe://A.org:1/x", true, false),
            ("uri=a.org", "uri=spiffe://a.org:x@b.org/", false, false),
            ("uri=a.org", "uri=drave:broker/1", false, false),
            ("ip=10.0.0.0.255.0.0.0", "ip=10.1.2.3", true, false),
            ("ip=10.0.0.0.255.0.0.0", "ip=11.1.2.3", false, true),
            ("other=", "other=", false, false),
        ] {
            let allows = |permitted, excluded| {
                let constraints = Constraints {
                    permitted,
                    excluded,
                };
                constraints.allow(&[name(subject)])
            };
            let permitted = allows(vec![name(base)], vec![]);
            let excluded = allows(vec![], vec![name(base)]);
            let expected = (if_permitted, if_excluded);
            assert_eq!((permitted, excluded), expected, "{base} {subject}");
        }
    }

    #[test]
    fn a_wildcard_stands_for_one_label_and_never_for_an_address() {
        for (certified, host, expected) in [
            ("dns=a.org", "A.org.", true),
            ("dns=*.a.org", "x.a.org", true),
            ("dns=*.a.org", "a.org", false),
            ("dns=*.a.org", "y.x.a.org", false),
            ("dns=*.org", "a.org", false),
            ("dns=*.0.0.1", "127.0.0.1", false),
            ("dns=127.0.0.1", "127.0.0.1", false),
            ("ip=127.0.0.1", "127.0.0.1", true),
        ] {
            assert_eq!(name(certified).is_for(host), expected, "{certified} {host}");
        }
    }
}
