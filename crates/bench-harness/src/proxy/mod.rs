//! A proxy between clients and one broker that delays requests, drops their responses, or delivers
//! requests twice. The broker advertises the proxy's address, so that all clients use it.
//!
//! Only requests that modify records or transactions are affected. The requests of one connection
//! stay in order, as TCP guarantees. A duplicated request first reaches the broker on a new
//! connection, and takes effect before the original is forwarded. To the broker, this looks like a
//! client that retries after a lost response.

mod connection;

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::poison::Unpoisoned;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};

/// API keys of the affected requests: Produce, InitProducerId, AddPartitionsToTxn, AddOffsetsToTxn,
/// EndTxn and TxnOffsetCommit.
const AFFECTED: [i16; 6] = [0, 22, 24, 25, 26, 28];

/// The probability of each fault for a request, from 0 to 1.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct RequestFaults {
    /// The request is delayed by up to `delay`.
    pub delayed: f64,
    /// Longest delay.
    pub delay: Duration,
    /// The request takes effect, but the connection is closed instead of returning the response.
    pub lost: f64,
    /// The request is delivered twice.
    pub twice: f64,
}

/// Number of requests that each fault has affected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Affected {
    /// Delayed requests.
    pub delayed: u64,
    /// Requests whose response was dropped.
    pub lost: u64,
    /// Requests that were delivered twice.
    pub twice: u64,
}

/// A running proxy. Dropping it closes all of its connections.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
    listening: AbortHandle,
}

#[derive(Debug)]
struct Shared {
    /// Address of the broker, `HOST:PORT`.
    broker: String,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    faults: RequestFaults,
    affected: Affected,
    rng: StdRng,
}

/// The fault, if any, to inject into a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestFault {
    Passes,
    Delayed(Duration),
    ResponseLost,
    Twice,
}

impl Proxy {
    /// Listens on a free local port, and forwards all traffic to and from a broker.
    pub async fn start(broker: String, seed: u64) -> io::Result<Proxy> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let shared = Arc::new(Shared {
            broker,
            state: Mutex::new(State {
                faults: RequestFaults::default(),
                affected: Affected::default(),
                rng: StdRng::seed_from_u64(seed),
            }),
        });
        let listening = tokio::spawn(listen(listener, shared.clone())).abort_handle();
        Ok(Proxy {
            address,
            shared,
            listening,
        })
    }

    /// Address for clients.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets the faults for later requests.
    pub fn set(&self, faults: RequestFaults) {
        self.shared.state.lock().unpoisoned().faults = faults;
    }

    /// Number of affected requests so far.
    pub fn affected(&self) -> Affected {
        self.shared.state.lock().unpoisoned().affected
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.listening.abort();
    }
}

async fn listen(listener: TcpListener, shared: Arc<Shared>) {
    // The connection tasks are aborted with this task.
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                if let Ok((client, _)) = accepted {
                    connections.spawn(connection::serve(client, shared.clone()));
                }
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

impl Shared {
    /// Chooses the fault for a request with this API key, and counts it.
    fn choose_fault(&self, api_key: i16) -> RequestFault {
        if !AFFECTED.contains(&api_key) {
            return RequestFault::Passes;
        }
        let mut state = self.state.lock().unpoisoned();
        let State {
            faults,
            affected,
            rng,
        } = &mut *state;
        let drawn: f64 = rng.random();
        if drawn < faults.delayed {
            affected.delayed += 1;
            return RequestFault::Delayed(faults.delay.mul_f64(rng.random()));
        }
        if drawn < faults.delayed + faults.lost {
            affected.lost += 1;
            return RequestFault::ResponseLost;
        }
        if drawn < faults.delayed + faults.lost + faults.twice {
            affected.twice += 1;
            return RequestFault::Twice;
        }
        RequestFault::Passes
    }
}
