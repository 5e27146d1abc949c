//! The source of an identity provider's public keys: a file or an HTTPS URL.

use std::path::PathBuf;

use anyhow::bail;
use axum::http::Uri;
use drave_base::http_client::Site;

/// Kubernetes serves only the first type, most other providers only the second.
const MEDIA_TYPES: &str = "application/jwk-set+json, application/json";

pub(super) enum Source {
    File(PathBuf),
    Https(Site),
}

impl Source {
    /// `truststore` replaces the system's CAs.
    pub(super) fn of(url: &str, truststore: Option<&str>) -> anyhow::Result<Source> {
        // Java also writes `file:/PATH`.
        let file = url.strip_prefix("file://").or(url.strip_prefix("file:"));
        if let Some(file) = file.filter(|it| it.starts_with('/')) {
            return Ok(Source::File(file.into()));
        }
        let uri: Option<Uri> = url.parse().ok();
        let Some(uri) = uri.filter(|it| it.scheme_str() == Some("https")) else {
            bail!(
                "expected https://HOST/PATH or file:///PATH, not {url} \
                 (keys that are fetched without TLS could be forged)"
            );
        };
        Site::new(uri, truststore, MEDIA_TYPES).map(Source::Https)
    }

    pub(super) async fn read(&self) -> anyhow::Result<Vec<u8>> {
        match self {
            Source::File(file) => Ok(tokio::fs::read(file).await?),
            Source::Https(site) => site.read().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jwks_url_must_be_file_or_https() {
        for url in ["file:///keys", "file:/keys"] {
            assert!(matches!(Source::of(url, None), Ok(Source::File(file)) if *file == *"/keys"));
        }
        let https = Source::of("https://id.example/keys", None);
        assert!(matches!(https, Ok(Source::Https(_))));
        for bad in [
            "http://id.example/keys",
            "file://keys",
            "/keys",
            "https://",
            "",
        ] {
            assert!(Source::of(bad, None).is_err(), "{bad}");
        }
    }
}
