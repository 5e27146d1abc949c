//! [`Network`] on Linux: namespaces connected by a [`Switch`].

use super::links::{Direction, Links};
use super::namespaces::Namespaces;
use super::switch::Switch;
use super::{Connection, Link, Traffic};
use std::collections::BTreeMap;
use std::io;
use tun_rs::{DeviceBuilder, SyncDevice};

/// A simulated network. Dropping it deletes its namespaces and devices.
#[derive(Debug)]
pub struct Network {
    // Declared first, so that devices are closed before their namespaces are deleted.
    switch: Switch,
    namespaces: Namespaces,
}

impl Network {
    /// Creates a network for brokers `1..=brokers` that delivers all packets. `seed` determines
    /// which packets are lost once links are changed.
    ///
    /// # Errors
    /// Without root, the tool `ip` or /dev/net/tun.
    pub fn new(brokers: u32, seed: u64) -> io::Result<Network> {
        let namespaces = Namespaces::new(brokers)?;
        let mut devices = Vec::new();
        for id in 1..=brokers {
            devices.push(device(&namespaces.device(id))?);
            namespaces.move_device(id)?;
        }
        let switch = Switch::start(devices, Links::new(brokers, seed))?;
        Ok(Network { switch, namespaces })
    }

    /// Host of a broker's client listener.
    pub fn client_host(&self, id: u32) -> String {
        self.namespaces.client_host(id)
    }

    /// Host of a broker's peer listener.
    pub fn peer_host(&self, id: u32) -> String {
        self.namespaces.peer_host(id)
    }

    /// Name of a broker's network namespace.
    pub fn namespace(&self, id: u32) -> String {
        self.namespaces.name(id)
    }

    /// Changes the link from one broker to another. Packets in flight are not affected.
    pub fn set(&self, from: u32, to: u32, link: Link) {
        self.switch.links().set(Direction { from, to }, link);
    }

    /// Changes the links between all brokers.
    pub fn set_all(&self, link: Link) {
        self.set_where(link, |_| true);
    }

    /// Drops all packets between this broker and its peers.
    pub fn cut(&self, id: u32) {
        self.set_where(Link::CUT, |direction| {
            direction.from == id || direction.to == id
        });
    }

    /// Delivers all packets between this broker and its peers again.
    pub fn heal(&self, id: u32) {
        self.set_where(Link::default(), |direction| {
            direction.from == id || direction.to == id
        });
    }

    fn set_where(&self, link: Link, filter: impl Fn(&Direction) -> bool) {
        let mut links = self.switch.links();
        for direction in links.all_directions().into_iter().filter(filter) {
            links.set(direction, link);
        }
    }

    /// The open TCP connections, with the bytes that each has carried in both directions.
    pub fn connections(&self) -> BTreeMap<Connection, u64> {
        self.switch.links().connections.open.clone()
    }

    /// Drops all packets of one connection, like a firewall that has lost its state.
    pub fn set_stalled(&self, connection: Option<Connection>) {
        self.switch.links().connections.stalled = connection;
    }

    /// Whether the client still has the connection open. The packets of a stalled connection don't
    /// show this, because a FIN waits behind unsent data.
    pub fn is_established(&self, connection: Connection) -> io::Result<bool> {
        self.namespaces.is_established(connection)
    }

    /// Packets sent from one broker to another so far.
    pub fn traffic(&self, from: u32, to: u32) -> Traffic {
        self.switch.links().traffic(Direction { from, to })
    }

    /// Packets sent between all brokers so far.
    pub fn all_traffic(&self) -> Traffic {
        let links = self.switch.links();
        let mut all = Traffic::default();
        for direction in links.all_directions() {
            let traffic = links.traffic(direction);
            all.passed += traffic.passed;
            all.passed_bytes += traffic.passed_bytes;
            all.lost += traffic.lost;
            all.dropped += traffic.dropped;
        }
        all
    }
}

/// Creates a TUN device, which exists until it is closed.
fn device(name: &str) -> io::Result<SyncDevice> {
    let made = DeviceBuilder::new().name(name).enable(false).build_sync();
    let device = made.map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("can't create a TUN device (/dev/net/tun): {error}"),
        )
    })?;
    device.set_nonblocking(true)?;
    Ok(device)
}
