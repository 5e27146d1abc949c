//! Tracks the TCP connections between brokers from their packets, and stalls one of them.

use std::collections::BTreeMap;

use super::{Connection, Endpoint};

const PROTOCOL_TCP: u8 = 6;
const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;

#[derive(Debug, Default)]
pub(super) struct Connections {
    /// Bytes in both directions, from the server's SYN until the first FIN or RST.
    pub(super) open: BTreeMap<Connection, u64>,
    pub(super) stalled: Option<Connection>,
}

impl Connections {
    /// Records an IPv4 packet between two brokers. Returns `false` if its connection is stalled.
    pub(super) fn admit(&mut self, from: u32, to: u32, packet: &[u8]) -> bool {
        let Some(header) = tcp_header(packet) else {
            return true;
        };
        let endpoint = |broker, at: usize| Endpoint {
            broker,
            port: u16::from_be_bytes([header[at], header[at + 1]]),
        };
        let (source, target, flags) = (endpoint(from, 0), endpoint(to, 2), header[13]);
        let [from_client, from_server] = [(source, target), (target, source)]
            .map(|(client, server)| Connection { client, server });
        if [Some(from_client), Some(from_server)].contains(&self.stalled) {
            return false;
        }
        if flags & (SYN | ACK) == SYN | ACK {
            self.open.insert(from_server, 0);
        }
        for connection in [from_client, from_server] {
            if flags & (FIN | RST) != 0 {
                self.open.remove(&connection);
            } else if let Some(bytes) = self.open.get_mut(&connection) {
                *bytes += packet.len() as u64;
            }
        }
        true
    }
}

fn tcp_header(packet: &[u8]) -> Option<&[u8; 20]> {
    let ip_header_bytes = usize::from(packet.first()? & 0x0f) * 4;
    let header = packet.get(ip_header_bytes..)?.first_chunk()?;
    (packet[9] == PROTOCOL_TCP).then_some(header)
}
