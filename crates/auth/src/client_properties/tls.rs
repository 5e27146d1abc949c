//! The `ssl.*` properties of a client.

use std::sync::Arc;

use anyhow::{anyhow, ensure};
use drave_tls::{Connector, Keystore, Protocols, ServerCheck, Source, Trust, Truststore};

use super::settings::{Pairs, Settings};

const VERSIONS: &str = "ssl.enabled.protocols";
const SUITES: &str = "ssl.cipher.suites";
const HOSTNAME_CHECK: &str = "ssl.endpoint.identification.algorithm";
const CAS: &str = "ssl.truststore.certificates";
const KEY: &str = "ssl.keystore.key";
/// drave's own property for inline CRLs, which neither Kafka nor librdkafka supports.
const CRLS: &str = "ssl.crl.pem";

pub(super) struct Tls {
    versions: String,
    suites: String,
    check: ServerCheck,
    truststore: Option<Truststore>,
    crls: Option<Source>,
    keystore: Option<Keystore>,
}

impl Tls {
    pub(super) fn read(settings: Settings<'_>) -> anyhow::Result<Tls> {
        let crls = settings.source(&[CRLS], &["ssl.crl.location"])?;
        let files = ["ssl.truststore.location", "ssl.ca.location"];
        let truststore = settings.truststore(&[CAS, "ssl.ca.pem"], &files)?;
        ensure!(
            crls.is_none() || truststore.is_some(),
            "ssl.crl.location needs ssl.truststore.location or ssl.ca.location"
        );
        // Java turns the check off with an empty value, librdkafka with `none`.
        let check = match settings.properties.get(HOSTNAME_CHECK) {
            Some(it) if it.is_empty() || it.eq_ignore_ascii_case("none") => ServerCheck::AnyHost,
            _ => ServerCheck::Host,
        };
        Ok(Tls {
            versions: settings.get(&[VERSIONS])?.unwrap_or_default(),
            suites: settings.get(&[SUITES])?.unwrap_or_default(),
            check,
            truststore,
            crls,
            keystore: keystore(settings)?,
        })
    }

    pub(super) fn connector(&self) -> anyhow::Result<Connector> {
        let protocols = Protocols::parse(&self.versions, &self.suites).map_err(|error| {
            if self.versions.contains('=') || self.suites.contains('=') {
                anyhow!("{VERSIONS} or {SUITES} contains another setting: check the line breaks")
            } else {
                error.into()
            }
        })?;
        let trust = match &self.truststore {
            Some(truststore) => Trust::load(truststore, self.crls.as_ref())?,
            None => Trust::system(),
        };
        ensure!(
            !trust.is_empty(),
            "the system has no CA certificates: set ssl.truststore.location or ssl.ca.location"
        );
        let identity = self.keystore.as_ref().map(Keystore::load).transpose()?;
        Ok(Connector::new(
            Arc::new(trust),
            self.check,
            identity.as_ref(),
            &protocols,
        ))
    }

    pub(super) fn portable(&self) -> anyhow::Result<Pairs> {
        let mut pairs = vec![
            (VERSIONS, self.versions.clone()),
            (SUITES, self.suites.clone()),
        ];
        if self.check == ServerCheck::AnyHost {
            pairs.push((HOSTNAME_CHECK, "none".to_owned()));
        }
        if let Some(truststore) = &self.truststore {
            pairs.push((CAS, truststore.to_pem()?));
        }
        if let Some(crls) = &self.crls {
            pairs.push((CRLS, crls.crls_to_pem()?));
        }
        if let Some(keystore) = &self.keystore {
            pairs.push((KEY, keystore.to_pem()?.expose().to_owned()));
        }
        Ok(pairs)
    }
}

/// Java stores the key and certificates in one file. librdkafka also accepts separate files.
fn keystore(settings: Settings<'_>) -> anyhow::Result<Option<Keystore>> {
    let inline = [KEY, "ssl.key.pem"];
    let key = settings.source(&inline, &["ssl.key.location", "ssl.keystore.location"])?;
    let inline = ["ssl.keystore.certificate.chain", "ssl.certificate.pem"];
    let chain = settings.source(
        &inline,
        &["ssl.keystore.location", "ssl.certificate.location"],
    )?;
    let Some(source) = key.or_else(|| chain.clone()) else {
        return Ok(None);
    };
    let keystore = Keystore {
        chain: chain.filter(|it| *it != source),
        source,
        password: settings.secret("ssl.keystore.password")?,
        key_password: settings.secret("ssl.key.password")?,
    };
    Ok(Some(keystore))
}
