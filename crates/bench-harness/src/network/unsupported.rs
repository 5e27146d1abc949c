//! [`Network`] on systems other than Linux, where it can't be created.

use super::{Connection, Link, Traffic};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;

/// A simulated network, which requires Linux.
#[derive(Debug)]
pub struct Network(Infallible);

impl Network {
    /// Always fails with [`io::ErrorKind::Unsupported`].
    pub fn new(_brokers: u32, _seed: u64) -> io::Result<Network> {
        Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "the simulated network requires Linux",
        ))
    }

    /// Host of a broker's client listener.
    pub fn client_host(&self, _id: u32) -> String {
        match self.0 {}
    }

    /// Host of a broker's peer listener.
    pub fn peer_host(&self, _id: u32) -> String {
        match self.0 {}
    }

    /// Name of a broker's network namespace.
    pub fn namespace(&self, _id: u32) -> String {
        match self.0 {}
    }

    /// Changes the link from one broker to another.
    pub fn set(&self, _from: u32, _to: u32, _link: Link) {
        match self.0 {}
    }

    /// Changes the links between all brokers.
    pub fn set_all(&self, _link: Link) {
        match self.0 {}
    }

    /// Drops all packets between this broker and its peers.
    pub fn cut(&self, _id: u32) {
        match self.0 {}
    }

    /// Delivers all packets between this broker and its peers again.
    pub fn heal(&self, _id: u32) {
        match self.0 {}
    }

    /// The open TCP connections, with the bytes that each has carried in both directions.
    pub fn connections(&self) -> BTreeMap<Connection, u64> {
        match self.0 {}
    }

    /// Drops all packets of one connection, like a firewall that has lost its state.
    pub fn set_stalled(&self, _connection: Option<Connection>) {
        match self.0 {}
    }

    /// Whether the client still has the connection open. The packets of a stalled connection don't
    /// show this, because a FIN waits behind unsent data.
    pub fn is_established(&self, _connection: Connection) -> io::Result<bool> {
        match self.0 {}
    }

    /// Packets sent from one broker to another so far.
    pub fn traffic(&self, _from: u32, _to: u32) -> Traffic {
        match self.0 {}
    }

    /// Packets sent between all brokers so far.
    pub fn all_traffic(&self) -> Traffic {
        match self.0 {}
    }
}
