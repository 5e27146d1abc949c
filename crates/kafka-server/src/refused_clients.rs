//! The clients that have sent an unsupported request version. The broker can only close their
//! connections, and many of them report no error.

use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Instant;

use drave_protocol::header::UnsupportedVersion;
use drave_storage::Unpoisoned;

const CLIENTS_MAX: usize = 32;

/// The refusals of one request version for one client id.
#[derive(Clone, Debug)]
pub struct RefusedClient {
    /// The client id and its request.
    pub request: UnsupportedVersion,
    /// The number of refusals.
    pub count: u64,
    /// The address of the last request.
    pub address: IpAddr,
    /// The time of the last request.
    pub at: Instant,
}

/// The most recently refused clients, newest first.
#[derive(Debug, Default)]
pub struct RefusedClients(Mutex<Vec<RefusedClient>>);

impl RefusedClients {
    /// Counts a refusal.
    pub fn add(&self, request: UnsupportedVersion, address: IpAddr) {
        let mut all = self.0.lock().unpoisoned();
        let known = all.extract_if(.., |it| it.request == request).next();
        let (count, at) = (known.map_or(1, |it| it.count + 1), Instant::now());
        all.insert(
            0,
            RefusedClient {
                request,
                count,
                address,
                at,
            },
        );
        all.truncate(CLIENTS_MAX);
    }

    /// Lists the clients.
    pub fn all(&self) -> Vec<RefusedClient> {
        self.0.lock().unpoisoned().clone()
    }
}
