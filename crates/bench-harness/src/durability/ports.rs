//! Reserves loopback ports for brokers, also while a broker is not running.
//!
//! A reservation is a socket that is bound but does not listen. The kernel gives its port to no
//! other connection or listener as an ephemeral port. A broker can still listen on the port,
//! because both sockets have `SO_REUSEADDR`.

use std::io;
use std::net::Ipv4Addr;

use anyhow::bail;
use tokio::net::TcpSocket;

/// Attempts to find two consecutive free ports.
const ATTEMPTS: usize = 100;

/// Ports that stay reserved until this value is dropped.
#[derive(Debug, Default)]
pub(super) struct Ports(Vec<TcpSocket>);

impl Ports {
    /// Returns ports for clients, peers and HTTP. The port above the peers' port is reserved too,
    /// for Kafka's controller.
    pub(super) fn reserve_for_broker(&mut self) -> anyhow::Result<[u16; 3]> {
        for _ in 0..ATTEMPTS {
            let peer = self.reserve(0)?;
            let above = peer.checked_add(1);
            if above.is_some_and(|above| self.reserve(above).is_ok()) {
                return Ok([self.reserve(0)?, peer, self.reserve(0)?]);
            }
        }
        bail!("cannot find two consecutive free ports for a broker")
    }

    /// Reserves `port`, or any free port if it is 0.
    pub(super) fn reserve(&mut self, port: u16) -> io::Result<u16> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
        // The option is set after the bind, so that two reservations never share a port.
        socket.set_reuseaddr(true)?;
        let port = socket.local_addr()?.port();
        self.0.push(socket);
        Ok(port)
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_port_stays_reserved_before_and_after_a_broker_listens_on_it() {
        let mut ports = Ports::default();
        let [client, peer, http] = ports.reserve_for_broker().unwrap();
        for port in [client, peer, peer + 1, http] {
            let address = (Ipv4Addr::LOCALHOST, port);
            for _ in 0..2 {
                let taken = Ports::default().reserve(port).unwrap_err();
                assert_eq!(taken.kind(), ErrorKind::AddrInUse);
                let refused = TcpStream::connect(address).unwrap_err();
                assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
                let _listener = TcpListener::bind(address).unwrap();
                TcpStream::connect(address).unwrap();
            }
        }
    }
}
