//! Resolves host names, and keeps their last addresses for times when DNS is slow or fails.
//!
//! Every connection starts a lookup, so a changed address is followed without any expiry time. A
//! name has at most one lookup in progress. The lookup runs on its own thread, and its result is
//! kept even if all callers have given up. A silent name server therefore neither occupies tokio's
//! blocking threads nor delays the exit of the process.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{io, thread};

use drave_primitives::Unpoisoned;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tracing::warn;

/// The last addresses are used once a lookup has taken this long.
const REFRESH_WAIT: Duration = Duration::from_millis(250);
/// The wait for a name without addresses. glibc spends 5 s on each silent name server, and has at
/// most three name servers.
const FIRST_WAIT: Duration = Duration::from_secs(12);
/// Limits the memory and the threads, because the source of a mirror can advertise any names.
pub(crate) const NAMES_MAX: usize = 1_024;

type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

pub(crate) struct Resolver {
    /// Blocks.
    look_up: Box<LookUp>,
    names: Mutex<HashMap<String, watch::Sender<Name>>>,
}

#[derive(Default)]
struct Name {
    /// The result of the last successful lookup. The order changes only with the addresses, so that
    /// the name server's rotation cannot cancel that of `turn`.
    addresses: Vec<SocketAddr>,
    /// How often the addresses were returned.
    turn: AtomicUsize,
    /// The error of the last lookup.
    error: Option<String>,
    /// The start of the latest lookup.
    started: Option<Instant>,
    is_pending: bool,
}

impl Resolver {
    pub(crate) fn new(
        look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Arc<Resolver> {
        Arc::new(Resolver {
            look_up: Box::new(look_up),
            names: Mutex::default(),
        })
    }

    /// Returns at least one address. The order rotates with each call, which leads a retry away from
    /// a server that accepts connections but hangs. The name server's rotation cannot do that,
    /// because glibc sorts the addresses. The family that the system prefers stays first.
    pub(crate) async fn resolve(self: &Arc<Self>, host: &str) -> io::Result<Vec<SocketAddr>> {
        let (mut name, deadline) = self.start_lookup(host)?;
        drop(timeout_at(deadline, name.changed()).await);
        let name = name.borrow();
        if name.addresses.is_empty() {
            let error = name.error.clone().map(io::Error::other);
            return Err(error.unwrap_or_else(|| io::ErrorKind::TimedOut.into()));
        }
        let prefers_ipv4 = name.addresses[0].is_ipv4();
        let (mut addresses, others): (Vec<SocketAddr>, Vec<SocketAddr>) = name
            .addresses
            .iter()
            .partition(|it| it.is_ipv4() == prefers_ipv4);
        let first = name.turn.fetch_add(1, Ordering::Relaxed) % addresses.len();
        addresses.rotate_left(first);
        addresses.extend(others);
        Ok(addresses)
    }

    /// Starts a lookup unless one is in progress. Returns a receiver that changes at the end of the
    /// lookup, and the time until which to wait for it.
    fn start_lookup(self: &Arc<Self>, host: &str) -> io::Result<(watch::Receiver<Name>, Instant)> {
        let mut names = self.names.lock().unpoisoned();
        if names.len() >= NAMES_MAX && !names.contains_key(host) {
            let idle = names.iter().filter(|(_, name)| !name.borrow().is_pending);
            let least_useful = idle.min_by_key(|(_, name)| {
                let name = name.borrow();
                (!name.addresses.is_empty(), name.started)
            });
            let evicted = least_useful.map(|(host, _)| host.clone());
            names.remove(&evicted.ok_or_else(|| io::Error::other("too many pending lookups"))?);
        }
        let (sender, now) = (names.entry(host.to_owned()).or_default(), Instant::now());
        let receiver = sender.subscribe();
        if !sender.borrow().is_pending {
            sender.send_if_modified(|name| {
                (name.is_pending, name.started) = (true, Some(now));
                false
            });
            let (resolver, name, owned) = (self.clone(), sender.clone(), host.to_owned());
            let look_up = move || finish(&name, &owned, (resolver.look_up)(&owned));
            if let Err(error) = thread::Builder::new().name("dns".into()).spawn(look_up) {
                finish(sender, host, Err(error));
            }
        }
        let name = sender.borrow();
        let refreshed = name.started.filter(|_| !name.addresses.is_empty());
        let deadline = refreshed.map_or(now + FIRST_WAIT, |started| started + REFRESH_WAIT);
        Ok((receiver, deadline))
    }
}

fn finish(name: &watch::Sender<Name>, host: &str, found: io::Result<Vec<SocketAddr>>) {
    let has_worked = name.borrow().error.is_none() && !name.borrow().addresses.is_empty();
    if has_worked && let Err(error) = &found {
        warn!(host, %error, "the DNS lookup failed, using the last known addresses");
    }
    name.send_modify(|name| {
        name.is_pending = false;
        match found {
            Ok(addresses) => {
                if !are_equivalent(&name.addresses, &addresses) {
                    name.addresses = addresses;
                }
                name.error = None;
            }
            Err(error) => name.error = Some(error.to_string()),
        }
    });
}

/// Whether two lookups have found the same addresses, and prefer the same family.
fn are_equivalent(old: &[SocketAddr], new: &[SocketAddr]) -> bool {
    old.first().map(SocketAddr::is_ipv4) == new.first().map(SocketAddr::is_ipv4)
        && old.iter().all(|it| new.contains(it))
        && new.iter().all(|it| old.contains(it))
}
