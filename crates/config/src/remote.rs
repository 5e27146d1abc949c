//! Parses the remote storage URL and validates the remote storage settings. Validation does no I/O,
//! because an unusable store must not prevent a broker from starting.

use std::path::PathBuf;

use super::Config;

/// The API of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provider {
    /// `s3://`
    S3,
    /// `gs://`
    Google,
    /// `az://`
    Azure,
}

/// A prefix in a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketUrl {
    /// The bucket's API.
    pub provider: Provider,
    /// The name of the bucket or container.
    pub name: String,
    /// Empty, or ends with a slash.
    pub prefix: String,
}

/// A parsed URL such as `remote.log.storage.url`. Equal locations are the same store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// `file://`
    Directory(PathBuf),
    /// Any other scheme.
    Bucket(BucketUrl),
}

/// Why a URL is invalid, as the end of a sentence. It omits the URL, which could contain a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidUrl(&'static str);

impl Location {
    /// Paths and prefixes are literal: they are not percent-decoded.
    pub fn parse(url: &str) -> Result<Location, InvalidUrl> {
        let invalid = |reason| Err(InvalidUrl(reason));
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let provider = match &*scheme.to_lowercase() {
            "file" if rest.starts_with('/') => return Ok(Location::Directory(rest.into())),
            "file" => return invalid("needs an absolute path, as in file:///mnt/drave"),
            "s3" => Provider::S3,
            "gs" => Provider::Google,
            "az" => Provider::Azure,
            "http" | "https" => {
                return invalid(
                    "must name a bucket, as in s3://BUCKET/PREFIX: put the server's address in \
                     remote.log.storage.endpoint",
                );
            }
            _ => return invalid("must start with s3://, gs://, az:// or file:///"),
        };
        if rest.contains(['@', '?', '#']) {
            return invalid(
                "must not contain credentials or parameters: use the remote.log.storage.* settings",
            );
        }
        let mut segments = rest.trim_end_matches('/').split('/');
        let name = segments.next().unwrap_or_default().to_owned();
        if !is_name(&name) {
            return invalid(
                "needs a bucket name that consists of letters, digits, `.`, `-` and `_`",
            );
        }
        let mut prefix = String::new();
        for segment in segments {
            if ["", ".", ".."].contains(&segment) || segment.contains(char::is_control) {
                return invalid("has a prefix with `//`, `.`, `..` or a control character");
            }
            prefix.extend([segment, "/"]);
        }
        if prefix.len() > 512 {
            return invalid("has a prefix of more than 512 bytes");
        }
        Ok(Location::Bucket(BucketUrl {
            provider,
            name,
            prefix,
        }))
    }
}

fn is_name(text: &str) -> bool {
    text.len() <= 255
        && text.starts_with(|it: char| it.is_ascii_alphanumeric())
        && text
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || b".-_".contains(&it))
}

fn is_endpoint(url: &str) -> bool {
    let host = url.strip_prefix("https://").or(url.strip_prefix("http://"));
    host.is_some_and(|it| {
        !it.is_empty() && !it.starts_with('/') && !it.contains(['@', '?', '#', ' '])
    })
}

impl Config {
    pub(crate) fn check_remote(&self, problems: &mut Vec<String>) {
        let mut refuse =
            |key: &str, text: &str| problems.push(format!("remote.log.storage.{key} {text}"));
        match self.remote_log_storage_url.as_deref().map(Location::parse) {
            Some(Err(error)) => refuse("url", error.0),
            Some(Ok(Location::Directory(path)))
                if std::path::absolute(&self.data).is_ok_and(|data| path.starts_with(data)) =>
            {
                refuse(
                    "url",
                    "must be outside the data directory, on a file system that all brokers share",
                );
            }
            None if self.remote_log_storage_system_enable != Some(false) => {
                let dependents = [
                    (
                        "system.enable",
                        self.remote_log_storage_system_enable.is_some(),
                    ),
                    ("endpoint", self.remote_log_storage_endpoint.is_some()),
                    ("region", self.remote_log_storage_region.is_some()),
                    ("path.style", self.remote_log_storage_path_style.is_some()),
                    ("ca.file", self.remote_log_storage_ca_file.is_some()),
                    (
                        "credentials.file",
                        self.remote_log_storage_credentials_file.is_some(),
                    ),
                    (
                        "instance.credentials",
                        self.remote_log_storage_instance_credentials,
                    ),
                ];
                if let Some((key, _)) = dependents.iter().find(|it| it.1) {
                    refuse(
                        key,
                        "needs remote.log.storage.url, such as s3://BUCKET/PREFIX",
                    );
                }
            }
            _ => {}
        }
        if !self
            .remote_log_storage_endpoint
            .as_deref()
            .is_none_or(is_endpoint)
        {
            refuse(
                "endpoint",
                "must be https://HOST:PORT or http://HOST:PORT, without credentials or parameters",
            );
        }
        if !self
            .remote_log_storage_region
            .as_deref()
            .is_none_or(is_name)
        {
            refuse("region", "must be a region code, such as eu-west-1");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{Setup, assert_messages};

    #[test]
    fn a_trailing_slash_in_the_store_url_is_ignored() {
        for url in ["s3://b", "gs://b/p", "az://b/p/q r", "file:///mnt/b"] {
            assert_eq!(
                Location::parse(&format!("{url}/")),
                Ok(Location::parse(url).unwrap())
            );
        }
    }

    #[test]
    fn invalid_remote_settings_are_refused_without_revealing_secrets() {
        for (settings, message) in [
            ("url=/mnt/b", "must start with s3://"),
            ("url=file://mnt/b", "absolute path"),
            ("url=https://minio/b", "remote.log.storage.endpoint"),
            ("url=s3://", "bucket name"),
            ("url=s3://minio:9000/b", "bucket name"),
            ("url=s3://id:hunter2/x@b", "must not contain credentials"),
            ("url=az://b?sig=hunter2", "must not contain credentials"),
            ("url=s3://b/../c", "has a prefix with"),
            ("url=file:///d/b\nlog.dirs=/d", "outside the data directory"),
            ("system.enable=true", "needs remote.log.storage.url"),
            ("credentials.file=c", "needs remote.log.storage.url"),
            ("url=s3://b endpoint=minio:9000", "must be https://"),
            (
                "url=s3://b endpoint=http://id:hunter2@minio",
                "must be https://",
            ),
            ("url=s3://b region=eu/west", "region code"),
        ] {
            let setup =
                Setup::properties(&format!(" {settings}").replace(' ', "\nremote.log.storage."));
            assert_messages(&setup.report().errors, &[message]);
            assert!(!setup.convert().0.contains("hunter2"), "{settings}");
        }
    }

    #[test]
    fn plugin_settings_are_refused_only_if_remote_storage_is_enabled() {
        let plugin = "remote.log.storage.manager.class.name=a.B\nrsm.config.a=1\nrsm.config.b=2\n";
        for off in ["", "remote.log.storage.system.enable=FALSE"] {
            let (config, report) = Setup::properties(&format!("{plugin}{off}")).load().unwrap();
            assert_eq!((config.remote_url(), report.irrelevant.len()), (None, 3));
        }
        let errors = Setup::properties(&format!("{plugin}remote.log.storage.url=s3://b"))
            .report()
            .errors;
        assert_eq!(errors.len(), 3);
        assert!(errors.iter().all(|it| it.contains("is built in")));
    }

    #[test]
    fn a_misspelled_remote_setting_is_reported() {
        let report = Setup::properties("remote.log.storage.uri=s3://b").report();
        assert_messages(&report.warnings, &["did you mean `remote.log.storage.url`"]);
    }

    #[test]
    fn tiering_has_no_broker_default() {
        let report =
            Setup::properties("remote.log.delete.on.disable=true\nremote.storage.enable=false")
                .report();
        assert_messages(&report.errors, &["per topic"]);
    }
}
