//! A simulated network between brokers that drops and delays packets. Each broker runs in its own
//! network namespace, with a reliable link to its clients and a TUN device for its peers. This
//! process forwards the packets between the TUN devices and applies a [`Link`] to each direction.
//! Lost packets cause no errors: TCP connections stay open and retransmit.
//!
//! The simulation requires Linux, root, the tool `ip` and /dev/net/tun. It does not use netem,
//! which many kernels lack.
//!
//! Packets in one direction are never reordered, so a packet with high jitter delays later packets.
//! Packets are neither corrupted nor duplicated, which TCP would hide anyway.

mod connections;
mod links;
mod linux;
mod namespaces;
mod switch;

pub use linux::Network;

use std::time::Duration;

/// Properties of the link from one broker to another.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Link {
    /// Fraction of packets that are lost, from 0 to 1.
    pub lost: f64,
    /// Mean time from sender to receiver.
    pub delay: Duration,
    /// The delay varies by up to this time in both directions.
    pub jitter: Duration,
    /// Bandwidth, if it is limited. Packets that would wait for more than 200 ms are dropped.
    pub bytes_per_second: Option<u32>,
}

impl Link {
    /// Drops all packets.
    pub const CUT: Link = Link {
        lost: 1.0,
        delay: Duration::ZERO,
        jitter: Duration::ZERO,
        bytes_per_second: None,
    };
}

/// Number of packets sent from one broker to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Delivered packets.
    pub passed: u64,
    /// Bytes of the delivered packets, including headers.
    pub passed_bytes: u64,
    /// Packets dropped because of [`Link::lost`] or a stalled connection.
    pub lost: u64,
    /// Packets dropped because the queue or the receiver's device was full.
    pub dropped: u64,
}

/// One end of a [`Connection`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    /// Broker id.
    pub broker: u32,
    /// TCP port.
    pub port: u16,
}

/// A TCP connection between two brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connection {
    /// The end that opened the connection.
    pub client: Endpoint,
    /// The end that accepted the connection.
    pub server: Endpoint,
}
