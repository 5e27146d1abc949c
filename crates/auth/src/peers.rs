//! Mutual TLS between brokers.
//!
//! Both ends present a certificate from a CA that is trusted to issue broker certificates. A URI
//! among its subject alternative names identifies the broker: `drave:broker/1`, or
//! `drave:cluster/ID/broker/1` for one cluster only. Host names are not checked, because a broker
//! keeps its id when it moves.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, ensure};
use arc_swap::ArcSwap;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use drave_config::Config;
use drave_raft::{PeerIdentity, PeerStream, Secured, Security, hang_up};
use drave_tls::{
    Certificate, ClientAuth, Connector, Identity, Keystore, OpenConnections, Protocols, Purpose,
    Reason, ServerCheck, Source, Trust, Truststore, explained, server_config,
};
use futures_util::future::BoxFuture;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::sync::broadcast;
use tokio_rustls::{TlsAcceptor, TlsStream};
use tracing::{info, warn};

use super::expiry::Expiry;
use super::files::{self, Watched};
use super::read_ahead::ReadAhead;
use crate::audit::recorder::Recorder;

/// The URI that a broker's certificate must contain. `cluster` is the id as clients see it.
pub fn uri(broker: u32, cluster: Option<&str>) -> String {
    match cluster {
        Some(cluster) => format!("drave:cluster/{cluster}/broker/{broker}"),
        None => format!("drave:broker/{broker}"),
    }
}

fn parse_uri(uri: &str) -> Option<PeerIdentity> {
    let path = uri.strip_prefix("drave:")?;
    let (cluster_id, broker) = match path.strip_prefix("cluster/") {
        Some(rest) => {
            let (cluster, broker) = rest.split_once('/')?;
            let bytes = BASE64_URL_SAFE_NO_PAD.decode(cluster).ok()?;
            (Some(u128::from_be_bytes(bytes.try_into().ok()?)), broker)
        }
        None => (None, path),
    };
    Some(PeerIdentity {
        broker: broker.strip_prefix("broker/")?.parse().ok()?,
        cluster_id,
    })
}

/// The brokers that the first certificate of a chain identifies.
fn identities_in(chain: &[CertificateDer<'_>]) -> Vec<PeerIdentity> {
    let own = chain.first().and_then(|own| Certificate::parse(own).ok());
    own.map_or_else(Vec::new, |own| own.uris().filter_map(parse_uri).collect())
}

struct Stores {
    keystore: Keystore,
    truststore: Truststore,
    crls: Option<Source>,
}

impl Stores {
    fn files(&self) -> Vec<PathBuf> {
        let all = [&self.keystore.source, &self.truststore.source].into_iter();
        let all = all.chain(&self.crls).filter_map(Source::path);
        all.map(Path::to_owned).collect()
    }

    fn trust(&self) -> anyhow::Result<Arc<Trust>> {
        Ok(Arc::new(Trust::load(&self.truststore, self.crls.as_ref())?))
    }

    /// Reads the keystore. Fails if brokers that use this `trust` would reject its certificate.
    fn identity(&self, broker: u32, trust: &Trust) -> anyhow::Result<Identity> {
        let identity = files::identity(&self.keystore)?;
        files::reload_when_valid(identity.certificate());
        let (keystore, truststore) = (&self.keystore.source, &self.truststore.source);
        let verified = identity.verify(trust, Purpose::Client);
        verified
            .with_context(|| format!("brokers that trust {truststore} would refuse {keystore}"))?;
        ensure!(
            identities_in(identity.chain())
                .iter()
                .any(|it| it.broker == broker),
            "{keystore} is not for broker {broker}: its certificate lacks the alternative name URI:{}",
            uri(broker, None)
        );
        Ok(identity)
    }
}

/// The TLS state for new inbound and outbound connections.
struct Keys {
    identity: Identity,
    trust: Arc<Trust>,
    client: Connector,
    server: Arc<ServerConfig>,
}

impl Keys {
    fn new(identity: Identity, trust: Arc<Trust>) -> anyhow::Result<Keys> {
        let protocols = Protocols::tls13();
        let clients = ClientAuth::Required(Arc::clone(&trust));
        Ok(Keys {
            server: server_config(&identity, clients, &protocols)?,
            client: Connector::new(
                Arc::clone(&trust),
                ServerCheck::Peer,
                Some(&identity),
                &protocols,
            ),
            identity,
            trust,
        })
    }

    /// Whether `trust` would reject this broker's currently accepted certificate, which is treated
    /// as a configuration mistake. A revocation is treated as deliberate, and returns `false`.
    fn is_locked_out_by(&self, trust: &Trust) -> bool {
        let verify = |trust| self.identity.verify(trust, Purpose::Client);
        let is_refused = verify(trust).is_err_and(|it| !matches!(it.reason, Reason::Revoked(_)));
        is_refused && verify(&self.trust).is_ok()
    }
}

/// Maximum number of rejected peers queued for the audit task.
const REFUSALS_QUEUED_MAX: usize = 1_024;

/// Secures the connections between this broker and the others.
pub struct PeerTls {
    broker: u32,
    stores: Stores,
    watched: Watched,
    is_optional: bool,
    keys: ArcSwap<Keys>,
    open: OpenConnections,
    /// When this broker's inter-broker certificate expires.
    pub expiry: Arc<Expiry>,
    /// The address and reason of each refused peer.
    refusals: broadcast::Sender<(IpAddr, String)>,
}

impl PeerTls {
    /// Reads the configured keystore and truststore. Returns `None` if they are not configured.
    pub fn of(config: &Config) -> anyhow::Result<Option<Arc<PeerTls>>> {
        let (Some(keystore), Some(truststore)) = (
            &config.peer_ssl_keystore_location,
            &config.peer_ssl_truststore_location,
        ) else {
            return Ok(None);
        };
        let (broker, is_optional) = (config.node_id, config.peer_ssl_optional);
        let crls = config.peer_ssl_crl_location.as_ref();
        let stores = Stores {
            keystore: Keystore {
                password: config.peer_ssl_keystore_password.clone(),
                key_password: config.peer_ssl_key_password.clone(),
                ..Keystore::file(keystore)
            },
            truststore: Truststore {
                password: config.peer_ssl_truststore_password.clone(),
                ..Truststore::file(truststore)
            },
            crls: crls.map(|it| Source::File(it.into())),
        };
        let watched = Watched::new(stores.files());
        let read = || {
            let trust = stores.trust()?;
            Keys::new(stores.identity(broker, &trust)?, trust)
        };
        let keys = read().context("inter-broker TLS (peer.ssl.*)")?;
        Ok(Some(Arc::new(PeerTls {
            broker,
            expiry: Expiry::of(&stores.keystore.source, keys.identity.certificate()),
            stores,
            watched,
            is_optional,
            keys: ArcSwap::from_pointee(keys),
            open: OpenConnections::default(),
            refusals: broadcast::Sender::new(REFUSALS_QUEUED_MAX),
        })))
    }

    /// Returns the task that records refused peers in the audit log from now on.
    pub fn audit_refusals(&self, audit: Arc<Recorder>) -> impl Future<Output = ()> + use<> {
        let mut refusals = self.refusals.subscribe();
        async move {
            loop {
                match refusals.recv().await {
                    Ok((address, reason)) => audit.peer_refused(address, &reason),
                    Err(broadcast::error::RecvError::Lagged(count)) => {
                        warn!(count, "refused peers are missing from the audit log");
                    }
                    Err(broadcast::error::RecvError::Closed) => return,
                }
            }
        }
    }

    /// Reloads the files whenever one changes.
    pub async fn watch(self: Arc<Self>) {
        let watched = self.watched.clone();
        let reload = move || {
            if let Err(error) = self.reload() {
                warn!("keeping the previous inter-broker keystore, truststore and CRLs: {error:#}");
            }
            self.open.awaits_confirmation()
        };
        watched.follow(files::CHECK_INTERVAL, reload).await;
    }

    /// Reloads the keystore and the truststore. An error in one does not block the other.
    fn reload(&self) -> anyhow::Result<()> {
        let current = self.keys.load_full();
        let trust = self.stores.trust().unwrap_or_else(|error| {
            warn!(%error, "keeping the previous inter-broker truststore and CRLs");
            Arc::clone(&current.trust)
        });
        let identity = match self.stores.identity(self.broker, &trust) {
            Ok(identity) => identity,
            Err(error) if current.is_locked_out_by(&trust) => return Err(error),
            Err(error) => {
                warn!("keeping the previous inter-broker keystore: {error:#}");
                current.identity.clone()
            }
        };
        let keys = Keys::new(identity, Arc::clone(&trust))?;
        self.expiry.renew(keys.identity.certificate());
        self.keys.store(Arc::new(keys));
        // A failed read confirms nothing.
        if !Arc::ptr_eq(&trust, &current.trust) {
            self.open
                .close_refused(&current.trust, &trust, Instant::now());
        }
        info!(keystore = %self.stores.keystore.source, "reloaded the inter-broker TLS files");
        Ok(())
    }

    fn secured(&self, mut stream: TlsStream<ReadAhead<PeerStream>>) -> Secured {
        let (socket, tls) = stream.get_mut();
        socket.revocation = self.open.add(tls);
        Secured {
            identities: identities_in(tls.peer_certificates().unwrap_or_default()),
            stream: Box::new(stream),
        }
    }
}

impl Security for PeerTls {
    fn connect(&self, stream: PeerStream) -> BoxFuture<'_, io::Result<Secured>> {
        Box::pin(async {
            let connector = self.keys.load().client.clone();
            // The server name is neither sent nor verified.
            let stream = connector.connect("drave", ReadAhead::new(stream)).await?;
            Ok(self.secured(TlsStream::Client(stream)))
        })
    }

    fn accept(&self, stream: PeerStream) -> BoxFuture<'_, io::Result<Secured>> {
        Box::pin(explained(async {
            let acceptor = TlsAcceptor::from(Arc::clone(&self.keys.load().server));
            match acceptor
                .accept(ReadAhead::new(stream))
                .into_fallible()
                .await
            {
                Ok(stream) => Ok(self.secured(TlsStream::Server(stream))),
                Err((error, mut stream)) => {
                    // Lets the peer read the alert.
                    hang_up(&mut stream).await.ok();
                    Err(error)
                }
            }
        }))
    }

    fn is_optional(&self) -> bool {
        self.is_optional
    }

    fn refused(&self, address: IpAddr, reason: &str) {
        // There is no receiver until the audit log has started.
        self.refusals.send((address, reason.to_owned())).ok();
    }
}

#[cfg(test)]
mod tests;
