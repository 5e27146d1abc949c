//! Tracks certificate expiry. The certificates of all brokers often expire on the same day.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use drave_tls::{Certificate, Source};
use rustls::pki_types::UnixTime;
use tracing::warn;

const DAY_S: i64 = 86_400;
/// The broker warns once a day if a certificate expires within this many days.
const WARN_DAYS: f64 = 30.0;

/// The expiry of the certificate that is in use from one keystore.
pub struct Expiry {
    keystore: String,
    /// Seconds since 1970.
    not_after_s: AtomicI64,
}

impl Expiry {
    pub(crate) fn of(keystore: &Source, certificate: &Certificate) -> Arc<Expiry> {
        Arc::new(Expiry {
            keystore: keystore.to_string(),
            not_after_s: AtomicI64::new(certificate.not_after_s()),
        })
    }

    /// Updates the expiry time after the certificate has been replaced.
    pub fn renew(&self, certificate: &Certificate) {
        self.not_after_s
            .store(certificate.not_after_s(), Ordering::Relaxed);
    }

    /// Negative once the certificate has expired.
    fn days_left(&self) -> f64 {
        let now = UnixTime::now().as_secs() as i64;
        (self.not_after_s.load(Ordering::Relaxed) - now) as f64 / DAY_S as f64
    }
}

/// Days until the certificate of each keystore expires. If listeners share a keystore, the earliest
/// expiry applies.
pub fn days_left(expiries: &[Arc<Expiry>]) -> BTreeMap<String, f64> {
    let mut all = BTreeMap::new();
    for expiry in expiries {
        let days = all.entry(expiry.keystore.clone()).or_insert(f64::MAX);
        *days = expiry.days_left().min(*days);
    }
    all
}

/// Warns every day about certificates that expire soon.
pub async fn remind(expiries: Vec<Arc<Expiry>>) {
    loop {
        for (file, days_left) in days_left(&expiries) {
            if days_left < WARN_DAYS {
                let days_left = days_left.floor();
                warn!(
                    file,
                    days_left, "certificate expires soon: replace the keystore"
                );
            }
        }
        tokio::time::sleep(Duration::from_secs(DAY_S as u64)).await;
    }
}
