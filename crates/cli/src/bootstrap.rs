//! The list of brokers in `--bootstrap`, a profile or a client's properties.

use drave_config::HostPort;

/// Validates a comma-separated list of broker addresses, and removes `PLAINTEXT://` from them. Other
/// prefixes are refused, because they would suggest a security that only the settings provide.
pub(crate) fn addresses(text: &str) -> Result<String, String> {
    let plain = text.split(',').map(|it| match it.trim().split_once("://") {
        Some((prefix, address)) if prefix.eq_ignore_ascii_case("PLAINTEXT") => address,
        _ => it,
    });
    let text = plain.collect::<Vec<_>>().join(",");
    let addresses = text.split(',').map(str::trim);
    let mut addresses = addresses.filter(|address| !address.is_empty()).peekable();
    if addresses.peek().is_none() {
        return Err("HOST:PORT is expected".to_owned());
    }
    addresses.try_for_each(|address| {
        let parsed = address.parse::<HostPort>();
        parsed.map(drop).map_err(|why| format!("{address}: {why}"))
    })?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_addresses_require_a_port() {
        for good in ["kafka:9092", "[::1]:9092, 10.0.0.2:9092,"] {
            assert_eq!(addresses(good).as_deref(), Ok(good));
        }
        let refused = addresses("10.0.0.1:9092,10.0.0.2").unwrap_err();
        assert_eq!(refused, "10.0.0.2: HOST:PORT is expected");
        assert!(addresses(" ,").is_err());
        assert_eq!(
            addresses("PLAINTEXT://a:1, plaintext://b:2").unwrap(),
            "a:1,b:2"
        );
        assert!(addresses("SASL_PLAINTEXT://a:1").is_err() && addresses("SSL://a:1").is_err());
    }
}
