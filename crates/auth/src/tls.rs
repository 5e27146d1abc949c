//! TLS on a client listener, which the HTTP listener can share.
//!
//! The keystore is reloaded independently of the truststore and the CRLs, so that a bad keystore
//! never delays a revocation. If a file fails its checks, its previous content stays in use.

use std::io;
use std::num::NonZero;
use std::sync::Arc;
use std::thread::available_parallelism;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use drave_config::tls_settings::TlsSettings;
use drave_raft::hang_up;
use drave_tls::{
    Certificate, ClientAuth, Identity, OpenConnections, Purpose, Refusal, Revocation, Trust,
    explained, server_config,
};
use rustls::ServerConfig;
use rustls::pki_types::UnixTime;
use rustls::server::Acceptor;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tracing::{info, warn};

use super::expiry::Expiry;
use super::files::{self, Watched};
use super::read_ahead::ReadAhead;
use crate::limits::HANDSHAKES_PER_CORE_MAX;

/// A client's connection after the handshake.
pub type Stream = TlsStream<ReadAhead<TcpStream>>;

/// Time for a client to complete the handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// The TLS state for new connections.
struct Served {
    identity: Identity,
    trust: Option<Arc<Trust>>,
    kafka: Arc<ServerConfig>,
    /// HTTP requests a client certificate but does not require one, so that health checks work.
    http: Arc<ServerConfig>,
}

impl Served {
    fn new(
        settings: &TlsSettings,
        identity: Identity,
        trust: Option<Arc<Trust>>,
    ) -> anyhow::Result<Served> {
        let requested = trust
            .clone()
            .map_or(ClientAuth::None, ClientAuth::Requested);
        let kafka = match (&settings.clients, &trust) {
            (Some(clients), Some(trust)) if clients.are_required => {
                ClientAuth::Required(Arc::clone(trust))
            }
            _ => requested.clone(),
        };
        Ok(Served {
            kafka: server_config(&identity, kafka, &settings.protocols)?,
            http: server_config(&identity, requested, &settings.protocols)?,
            identity,
            trust,
        })
    }
}

/// Accepts TLS connections.
pub struct Tls {
    settings: TlsSettings,
    /// The advertised host name.
    advertised: String,
    watched: Watched,
    served: ArcSwap<Served>,
    open: OpenConnections,
    /// Limits the number of handshakes that use the CPU concurrently.
    turns: Semaphore,
    /// When the served certificate expires.
    pub expiry: Arc<Expiry>,
}

impl Tls {
    /// Reads the stores. A certificate that clients will reject causes only a warning, because the
    /// broker must still replicate and serve its other listeners.
    pub fn load(settings: TlsSettings, advertised: &str) -> anyhow::Result<Arc<Tls>> {
        let watched = Watched::new(settings.files());
        let identity = files::identity(&settings.keystore)?;
        let keystore = &settings.keystore.source;
        for error in defects(identity.certificate(), advertised).iter().flatten() {
            warn!(%keystore, %error, "clients will refuse the broker's certificate");
        }
        let unsupported = settings.protocols.unsupported().join(",");
        if !unsupported.is_empty() {
            warn!(
                unsupported,
                "ignoring unsupported entries of ssl.enabled.protocols and ssl.cipher.suites"
            );
        }
        let expiry = Expiry::of(keystore, identity.certificate());
        let served = Served::new(&settings, identity, settings.trust()?)?;
        let cores = available_parallelism().map_or(1, NonZero::get);
        Ok(Arc::new(Tls {
            settings,
            advertised: advertised.to_owned(),
            watched,
            served: ArcSwap::from_pointee(served),
            open: OpenConnections::default(),
            turns: Semaphore::new(HANDSHAKES_PER_CORE_MAX * cores),
            expiry,
        }))
    }

    /// Reloads the files whenever one changes.
    pub async fn watch(self: Arc<Self>) {
        let watched = self.watched.clone();
        watched
            .follow(files::CHECK_INTERVAL, move || self.reload())
            .await;
    }

    /// Returns whether the files must be read again.
    fn reload(&self) -> bool {
        let keystore = &self.settings.keystore.source;
        if let Some(clients) = &self.settings.clients {
            let truststore = &clients.truststore.source;
            match self.reload_trust() {
                Ok(()) => info!(%truststore, "reloaded the truststore and CRLs for clients"),
                Err(error) => warn!(%error, "keeping the previous truststore and CRLs for clients"),
            }
        }
        match self.reload_identity() {
            Ok(()) => info!(%keystore, "reloaded the keystore for clients"),
            Err(error) => warn!(%keystore, %error, "keeping the previous keystore for clients"),
        }
        self.open.awaits_confirmation()
    }

    fn reload_trust(&self) -> anyhow::Result<()> {
        let current = self.served.load_full();
        let trust = self.settings.trust()?;
        let served = Served::new(&self.settings, current.identity.clone(), trust.clone())?;
        self.served.store(Arc::new(served));
        if let (Some(previous), Some(trust)) = (&current.trust, &trust) {
            self.open.close_refused(previous, trust, Instant::now());
        }
        Ok(())
    }

    /// The new certificate must pass every check that the current one passes. A deployment whose
    /// clients do not verify host names can thus still renew a certificate for another name.
    fn reload_identity(&self) -> anyhow::Result<()> {
        let (current, new) = (
            self.served.load_full(),
            files::identity(&self.settings.keystore)?,
        );
        files::reload_when_valid(new.certificate());
        let tolerated = defects(current.identity.certificate(), &self.advertised);
        for pair in defects(new.certificate(), &self.advertised)
            .into_iter()
            .zip(tolerated)
        {
            if let (Some(refusal), None) = pair {
                return Err(refusal.into());
            }
        }
        let served = Served::new(&self.settings, new, current.trust.clone())?;
        self.expiry.renew(served.identity.certificate());
        self.served.store(Arc::new(served));
        Ok(())
    }

    /// Completes the handshake with a Kafka client.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<Stream> {
        self.accept_with(stream, |served| &served.kafka).await
    }

    /// Completes the handshake with an HTTP client, which may have no certificate.
    pub async fn accept_http(&self, stream: TcpStream) -> io::Result<Stream> {
        self.accept_with(stream, |served| &served.http).await
    }

    async fn accept_with(
        &self,
        stream: TcpStream,
        config: fn(&Served) -> &Arc<ServerConfig>,
    ) -> io::Result<Stream> {
        let handshake = explained(self.perform_handshake(stream, config));
        let accepted = tokio::time::timeout(HANDSHAKE_MAX, handshake).await;
        accepted.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Responding to the ClientHello is the most expensive step. It runs on another thread, so that
    /// handshakes do not delay requests. The permit is acquired only after the ClientHello arrives.
    async fn perform_handshake(
        &self,
        stream: TcpStream,
        config: fn(&Served) -> &Arc<ServerConfig>,
    ) -> io::Result<Stream> {
        let hello = LazyConfigAcceptor::new(Acceptor::default(), ReadAhead::new(stream)).await?;
        let turn = self.turns.acquire().await;
        let config = Arc::clone(config(&self.served.load()));
        let handshake = tokio::task::spawn_blocking(move || hello.into_stream(config)).await?;
        drop(turn);
        match handshake.into_fallible().await {
            Ok(stream) => Ok(stream),
            Err((error, mut stream)) => {
                // Lets the client read the alert.
                hang_up(&mut stream).await.ok();
                Err(error)
            }
        }
    }

    /// Completes when the client's certificate is revoked or no longer trusted. The caller must
    /// then drop the stream.
    pub fn revocation(&self, stream: &Stream) -> Revocation {
        self.open.add(stream.get_ref().1)
    }

    /// Whether every client is authenticated by its certificate alone.
    pub fn needs_certificates(&self) -> bool {
        let clients = self.settings.clients.as_ref();
        clients.is_some_and(|it| it.are_required && it.principal_rules.is_some())
    }

    /// The principal of the client's certificate, such as `User:CN=alice`. `None` if the client has
    /// no certificate, or if SASL determines the principal.
    pub fn principal(&self, stream: &Stream) -> io::Result<Option<Arc<str>>> {
        let clients = self.settings.clients.as_ref();
        let rules = clients.and_then(|it| it.principal_rules.as_ref());
        let presented = stream.get_ref().1.peer_certificates();
        let (Some(rules), Some([own, ..])) = (rules, presented) else {
            return Ok(None);
        };
        let own = Certificate::parse(own).map_err(io::Error::other)?;
        let subject = own.subject().to_owned();
        let name = rules.apply(&subject);
        let name = name.ok_or_else(|| io::Error::other(NoRule { subject }))?;
        Ok(Some(format!("User:{name}").into()))
    }
}

/// Returns the reasons why clients would reject the broker's certificate: problems with its
/// validity, purpose or names.
fn defects(certificate: &Certificate, advertised: &str) -> [Option<Refusal>; 3] {
    [
        certificate.check_validity(UnixTime::now()).err(),
        certificate.check_purpose(Purpose::Server).err(),
        certificate.check_host(advertised).err(),
    ]
}

#[derive(Debug, thiserror::Error)]
#[error("no rule of ssl.principal.mapping.rules matches {subject}")]
struct NoRule {
    subject: String,
}

/// Whether a handshake failed because the client's certificate is rejected or missing.
pub fn is_about_certificate(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|error| {
        let is_missing = error.downcast_ref() == Some(&rustls::Error::NoCertificatesPresented);
        is_missing || error.is::<NoRule>() || error.is::<Refusal>()
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::path::PathBuf;

    use drave_config::tls_settings::ClientCertificates;
    use drave_tls::{Keystore, Truststore};

    use super::super::ca::CertificateAuthority;
    use super::*;

    struct Files {
        folder: tempfile::TempDir,
        ca: CertificateAuthority,
    }

    impl Files {
        fn write(&self, name: &str, text: &str) -> PathBuf {
            let path = self.folder.path().join(name);
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            path
        }

        fn issue(&self, host: &str, days: u32) -> String {
            self.ca.issue(&[host.to_owned()], None, days).unwrap()
        }

        /// A listener that is advertised as `localhost`, with a certificate for `host`.
        fn start(host: &str) -> (Files, Arc<Tls>) {
            let files = Files {
                folder: tempfile::tempdir().unwrap(),
                ca: CertificateAuthority::new("test", 2).unwrap(),
            };
            let clients = ClientCertificates {
                are_required: true,
                truststore: Truststore::file(files.write("ca.pem", files.ca.certificate())),
                crls: Some(files.write("crl.pem", &files.ca.revoke(None, &[], 2).unwrap())),
                principal_rules: None,
            };
            let keystore = files.write("broker.pem", &files.issue(host, 2));
            let settings = TlsSettings::of_file(&keystore, Some(clients));
            (files, Tls::load(settings, "localhost").unwrap())
        }
    }

    fn served(tls: &Tls) -> Vec<u8> {
        tls.served.load().identity.chain()[0].to_vec()
    }

    #[test]
    fn a_certificate_that_clients_would_reject_does_not_replace_a_valid_certificate() {
        let (files, tls) = Files::start("localhost");
        let good = served(&tls);
        for (bad, cause) in [
            ("no key".to_owned(), "no private key"),
            (files.issue("localhost", 0), "expired"),
            (
                files.issue("kafka.example", 2),
                "not valid for name localhost",
            ),
            (
                files.ca.issue_to_client("localhost", 2).unwrap(),
                "serverAuth",
            ),
        ] {
            files.write("broker.pem", &bad);
            let error = tls.reload_identity().unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
            assert_eq!(served(&tls), good);
        }
        let keystore = files.write("broker.pem", &files.issue("localhost", 2));
        fs::set_permissions(&keystore, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(
            tls.reload_identity()
                .unwrap_err()
                .to_string()
                .contains("chmod 600")
        );
        fs::set_permissions(&keystore, fs::Permissions::from_mode(0o600)).unwrap();
        tls.reload();
        assert_ne!(served(&tls), good);
    }

    #[test]
    fn a_certificate_with_a_mismatched_host_name_can_be_renewed() {
        let (files, tls) = Files::start("kafka.example");
        let first = served(&tls);
        files.write("broker.pem", &files.issue("kafka.example", 2));
        tls.reload();
        assert_ne!(served(&tls), first);
    }

    #[test]
    fn a_bad_keystore_does_not_delay_a_revocation_and_a_bad_crl_does_not_undo_it() {
        let (files, tls) = Files::start("localhost");
        let pem = files.ca.issue_to_client("eve", 2).unwrap();
        let eve = Keystore::file(files.write("eve.pem", &pem)).load().unwrap();
        let verify = || eve.verify(tls.served.load().trust.as_ref().unwrap(), Purpose::Client);
        verify().unwrap();
        files.write("broker.pem", "no key");
        for crl in [&files.ca.revoke(None, &[&pem], 2).unwrap(), "no CRL"] {
            files.write("crl.pem", crl);
            tls.reload();
            assert!(verify().unwrap_err().to_string().contains("is revoked"));
        }
    }

    #[tokio::test]
    async fn a_file_that_changes_before_the_watcher_starts_is_reloaded() {
        let (files, tls) = Files::start("localhost");
        let first = served(&tls);
        let new = files.write("new.pem", &files.issue("localhost", 2));
        fs::rename(new, files.folder.path().join("broker.pem")).unwrap();
        let (pause, reloading) = (Duration::from_millis(5), Arc::clone(&tls));
        let watching = tokio::spawn(
            tls.watched
                .clone()
                .follow(pause, move || reloading.reload()),
        );
        let replaced = async {
            while served(&tls) == first {
                tokio::time::sleep(pause).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), replaced)
            .await
            .unwrap();
        watching.abort();
    }
}
