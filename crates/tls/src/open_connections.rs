//! Closes the open connections of revoked certificates.
//!
//! The thread that reloads the CRLs checks all connections, so requests validate nothing. Only a
//! revocation closes a connection. An expired certificate or a removed CA does not: a connection
//! keeps its first certificate after a renewal, and a half-written truststore can lack a CA.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use rustls::CommonState;
use rustls::pki_types::CertificateDer;
use tokio::sync::oneshot;
use tracing::warn;

use crate::trust::Trust;

/// The connections whose certificates one truststore has accepted.
#[derive(Default)]
pub struct OpenConnections(Mutex<State>);

#[derive(Default)]
struct State {
    /// The latest reload, which a handshake may have missed.
    trust: Option<Arc<Trust>>,
    /// Dropping a sender completes its [`Revocation`].
    open: Vec<(Vec<CertificateDer<'static>>, oneshot::Sender<()>)>,
}

impl OpenConnections {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a connection after its handshake. The connection must not outlive `self`.
    pub fn add(&self, connection: &CommonState) -> Revocation {
        let chain = connection.peer_certificates();
        chain.map_or(Revocation(None), |it| self.add_chain(it))
    }

    pub(crate) fn add_chain(&self, chain: &[CertificateDer<'static>]) -> Revocation {
        let (sender, receiver) = oneshot::channel();
        let State { trust, open } = &mut *self.lock();
        if open.len() == open.capacity() {
            open.retain(|(_, sender)| !sender.is_closed());
            open.reserve(open.len());
        }
        if (trust.as_ref()).is_none_or(|it| it.revocation(chain).is_none()) {
            open.push((chain.to_vec(), sender));
        }
        Revocation(Some(receiver))
    }

    /// Closes the connections whose certificates a reloaded `trust` revokes. Blocks the thread.
    pub fn close_revoked(&self, trust: &Arc<Trust>) {
        let mut open = {
            let mut state = self.lock();
            state.trust = Some(Arc::clone(trust));
            std::mem::take(&mut state.open)
        };
        let mut closed = BTreeMap::<String, usize>::new();
        open.retain(|(_, sender)| !sender.is_closed());
        open.retain(|(chain, _)| {
            let refusal = trust.revocation(chain);
            (refusal.map(|it| *closed.entry(it.to_string()).or_default() += 1)).is_none()
        });
        self.lock().open.append(&mut open);
        for (reason, connections) in closed {
            warn!(%reason, connections, "closing the connections of a revoked certificate");
        }
    }
}

/// Completes, also if polled again, once the peer's certificate is revoked. The default never
/// completes.
#[derive(Debug, Default)]
pub struct Revocation(Option<oneshot::Receiver<()>>);

impl Future for Revocation {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        match &mut self.0 {
            None => Poll::Pending,
            Some(receiver) if receiver.is_terminated() => Poll::Ready(()),
            Some(receiver) => Pin::new(receiver).poll(context).map(drop),
        }
    }
}
