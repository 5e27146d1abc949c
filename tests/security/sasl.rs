//! Message-level SASL authentication for the security tests, from a chosen loopback address.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
};
use socket2::{Domain, Socket, Type};

use crate::cluster::kafka::{code, text};
use crate::cluster::wire::Wire;

const CONNECT_MAX: Duration = Duration::from_secs(5);

/// Returns an address in 127.0.0.0/8, all of which is loopback. Brokers apply limits per address.
pub(crate) fn source(number: usize) -> Ipv4Addr {
    let [_, high, middle, low] = (number as u32 % 0x00f0_0000 + 0x0001_0001).to_be_bytes();
    Ipv4Addr::new(127, high, middle, low)
}

/// Connects as if from another machine.
pub(crate) fn connect_from(source: Ipv4Addr, address: &str) -> io::Result<TcpStream> {
    let address: SocketAddr = address.parse().map_err(io::Error::other)?;
    assert!(address.ip().is_loopback(), "trials stay on this machine");
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddr::from((source, 0)).into())?;
    socket.connect_timeout(&address.into(), CONNECT_MAX)?;
    Ok(socket.into())
}

/// Sends SaslHandshake for a mechanism.
pub(crate) fn choose(wire: &mut Wire, mechanism: &str) -> io::Result<()> {
    let handshake = SaslHandshakeRequest::default().with_mechanism(text(mechanism));
    match wire.call(1, &handshake)?.error_code {
        code::NONE => Ok(()),
        error => Err(io::Error::other(format!("SaslHandshake: error {error}"))),
    }
}

/// Sends SaslAuthenticate with a message.
pub(crate) fn send_authenticate(
    wire: &mut Wire,
    message: &[u8],
) -> io::Result<SaslAuthenticateResponse> {
    let proof = SaslAuthenticateRequest::default().with_auth_bytes(Bytes::copy_from_slice(message));
    wire.call(2, &proof)
}

/// Authenticates with PLAIN. Returns `Ok(None)` if the password is rejected.
pub(crate) fn try_authenticate(
    mut wire: Wire,
    user: &str,
    password: &str,
) -> io::Result<Option<Wire>> {
    choose(&mut wire, "PLAIN")?;
    let response = send_authenticate(&mut wire, format!("\0{user}\0{password}").as_bytes())?;
    Ok((response.error_code == code::NONE).then_some(wire))
}

/// Authenticates with PLAIN, which must succeed.
pub(crate) fn authenticate(address: &str, user: &str, password: &str) -> io::Result<Wire> {
    let wire = try_authenticate(Wire::connect(address)?, user, password)?;
    wire.ok_or_else(|| io::Error::other(format!("{user} can't authenticate")))
}
