//! Closes the open connections of certificates that are revoked or no longer trusted.
//!
//! The thread that reloads the files checks all connections, so requests validate nothing. A
//! revocation closes a connection at once. A removed CA does so only after two reads of the
//! truststore agree, because a half-written file can lack a CA. An expiry closes no connection.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use rustls::CommonState;
use rustls::pki_types::CertificateDer;
use tokio::sync::oneshot;
use tracing::warn;

use crate::rejection::Refusal;
use crate::trust::Trust;

/// The minimum time between the two reads that confirm a change of the truststore.
pub(crate) const CONFIRMATION_DELAY: Duration = Duration::from_secs(5);

/// The connections whose certificates one truststore has accepted.
#[derive(Default)]
pub struct OpenConnections(Mutex<State>);

#[derive(Default)]
struct State {
    /// The latest reload, which a handshake may have missed.
    reload: Option<Reload>,
    /// Dropping a sender completes its [`Revocation`].
    open: Vec<(Vec<CertificateDer<'static>>, oneshot::Sender<()>)>,
}

#[derive(Clone)]
struct Reload {
    trust: Arc<Trust>,
    entries: Entries,
}

/// The history of the trusted certificates.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Entries {
    /// They have not changed since the start.
    Initial,
    /// They were first read at this time, possibly from a half-written file.
    Changed(Instant),
    /// They have changed, and a later read has found them again.
    Confirmed,
}

impl Reload {
    fn refusal(&self, chain: &[CertificateDer<'_>]) -> Option<Refusal> {
        let revocation = self.trust.revocation(chain);
        if revocation.is_none() && self.entries == Entries::Confirmed {
            return self.trust.removal(chain);
        }
        revocation
    }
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
        let reload = {
            let State { reload, open } = &mut *self.lock();
            if open.len() == open.capacity() {
                open.retain(|(_, sender)| !sender.is_closed());
                open.reserve(open.len());
            }
            open.push((chain.to_vec(), sender));
            reload.clone()
        };
        if reload.is_some_and(|it| it.refusal(chain).is_some()) {
            let (_, closed) = oneshot::channel();
            return Revocation(Some(closed));
        }
        Revocation(Some(receiver))
    }

    /// Closes the connections that `trust` refuses, which was read at `now` to replace `previous`.
    /// Blocks the thread.
    pub fn close_refused(&self, previous: &Trust, trust: &Arc<Trust>, now: Instant) {
        let mut state = self.lock();
        let entries = match state.reload.as_ref().map(|it| it.entries) {
            _ if !trust.has_same_entries(previous) => Entries::Changed(now),
            Some(Entries::Changed(at)) if now >= at + CONFIRMATION_DELAY => Entries::Confirmed,
            entries => entries.unwrap_or(Entries::Initial),
        };
        let reload = Reload {
            trust: Arc::clone(trust),
            entries,
        };
        state.reload = Some(reload.clone());
        let mut open = std::mem::take(&mut state.open);
        drop(state);
        let mut closed = BTreeMap::<String, usize>::new();
        open.retain(|(_, sender)| !sender.is_closed());
        open.retain(|(chain, _)| {
            let refusal = reload.refusal(chain);
            (refusal.map(|it| *closed.entry(it.to_string()).or_default() += 1)).is_none()
        });
        self.lock().open.append(&mut open);
        for (reason, connections) in closed {
            warn!(%reason, connections, "closing the connections of a revoked or untrusted certificate");
        }
    }

    /// Whether the truststore has changed, and must be read again to confirm that.
    pub fn awaits_confirmation(&self) -> bool {
        let entries = self.lock().reload.as_ref().map(|it| it.entries);
        matches!(entries, Some(Entries::Changed(_)))
    }
}

/// Completes, also if polled again, once the peer's certificate is revoked or no longer trusted.
/// The default never completes.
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
