//! Matches the host of an ACL: an IP address, a CIDR range such as `10.0.0.0/8`, or the wildcard.

use std::net::IpAddr;

use super::ANY;

/// Whether the pattern matches the address in any notation. Java writes `0:0:0:0:0:0:0:1`.
pub(super) fn covers(pattern: &str, host: IpAddr) -> bool {
    pattern == ANY
        || pattern.parse() == Ok(host)
        || AddressRange::parse(pattern).is_some_and(|range| range.contains(host))
}

/// A range of IP addresses in CIDR notation.
pub struct AddressRange {
    network: IpAddr,
    bits: u32,
}

impl AddressRange {
    /// Reads `ADDRESS/BITS`.
    pub fn parse(text: &str) -> Option<AddressRange> {
        let (network, bits) = text.split_once('/')?;
        let (network, bits) = (network.parse::<IpAddr>().ok()?, bits.parse().ok()?);
        let bits_max = if network.is_ipv4() { 32 } else { 128 };
        // An IPv4-mapped IPv6 client address is treated as IPv4.
        let is_valid = bits <= bits_max && network == network.to_canonical();
        is_valid.then_some(AddressRange { network, bits })
    }

    fn contains(&self, host: IpAddr) -> bool {
        let bits_in_common = match (self.network, host) {
            (IpAddr::V4(ours), IpAddr::V4(theirs)) => {
                (ours.to_bits() ^ theirs.to_bits()).leading_zeros()
            }
            (IpAddr::V6(ours), IpAddr::V6(theirs)) => {
                (ours.to_bits() ^ theirs.to_bits()).leading_zeros()
            }
            _ => return false,
        };
        bits_in_common >= self.bits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_contains_the_addresses_with_its_prefix() {
        for (pattern, covered, others) in [
            ("10.0.0.77/24", "10.0.0.255", "10.0.1.0"),
            ("10.0.0.2/31", "10.0.0.3", "10.0.0.1"),
            ("10.0.0.1/32", "10.0.0.1", "10.0.0.0"),
            ("0.0.0.0/0", "255.1.2.3", "::1"),
            ("2001:db8::/32", "2001:db8:ffff::1", "2001:db9::"),
            ("::/0", "::1", "10.0.0.1"),
            ("0:0:0:0:0:0:0:1", "::1", "::2"),
        ] {
            assert!(covers(pattern, covered.parse().unwrap()), "{pattern}");
            assert!(!covers(pattern, others.parse().unwrap()), "{pattern}");
        }
    }

    #[test]
    fn malformed_ranges_are_rejected() {
        let wrong = [
            "10.0.0.0/33",
            "::/129",
            "10.0.0/8",
            "10.0.0.0/",
            "10.0.0.0/-1",
            "*/8",
            "10.0.0.0/255.0.0.0",
            "::ffff:10.0.0.0/104",
        ];
        for text in wrong {
            assert!(AddressRange::parse(text).is_none(), "{text}");
        }
    }
}
