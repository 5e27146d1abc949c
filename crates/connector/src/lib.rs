//! Opens the TCP connections of brokers, mirrors and commands.
//!
//! The lookup and each address have their own time limits, so a slow step never uses up the time of
//! the next one. The addresses of a name race, as in RFC 8305, so a filtered address costs only
//! [`HEAD_START`]. The caller's handshake must have its own time limit too, because the kernel of a
//! frozen server still accepts connections. The caller can then try the [`Alternatives`].

mod resolver;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::resolver::Resolver;

/// The next address is tried after this time, while earlier attempts continue.
const HEAD_START: Duration = Duration::from_millis(250);

static SYSTEM: LazyLock<Arc<Resolver>> =
    LazyLock::new(|| Resolver::new(|host| Ok((host, 0).to_socket_addrs()?.collect())));

/// The step at which a connection has failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The name has no known address.
    #[error("DNS lookup: {0}")]
    Lookup(io::Error),
    /// No address has accepted the connection. The kind is `ConnectionRefused` if any has refused.
    #[error("TCP connection: {0}")]
    Tcp(io::Error),
}

impl From<ConnectError> for io::Error {
    fn from(error: ConnectError) -> io::Error {
        let (ConnectError::Lookup(cause) | ConnectError::Tcp(cause)) = &error;
        io::Error::new(cause.kind(), error)
    }
}

/// Connects to `HOST:PORT`, with `TCP_NODELAY`. `limit` applies to each IP address of the host.
pub fn connect(address: &str, limit: Duration) -> BoxFuture<'_, Result<TcpStream, ConnectError>> {
    Box::pin(async move { Ok(connect_with(&SYSTEM, address, limit).await?.0) })
}

/// Like [`connect`], and also returns the other servers behind the host's name.
pub fn connect_with_alternatives(
    address: &str,
    limit: Duration,
) -> BoxFuture<'_, Result<(TcpStream, Alternatives), ConnectError>> {
    Box::pin(connect_with(&SYSTEM, address, limit))
}

/// The addresses of a name that have not accepted a connection yet. Only the family (IPv4 or IPv6)
/// of the first connection is kept, because the other family usually leads to the same servers.
#[derive(Debug, Default)]
pub struct Alternatives(Vec<SocketAddr>);

impl Alternatives {
    /// Connects to one more address. Returns `None` if no remaining address accepts a connection.
    pub fn connect(&mut self, limit: Duration) -> BoxFuture<'_, Option<TcpStream>> {
        Box::pin(async move { self.take(limit).await.ok() })
    }

    async fn take(&mut self, limit: Duration) -> io::Result<TcpStream> {
        let (winner, stream) = race(self.0.clone(), limit).await?;
        self.0
            .retain(|it| *it != winner && it.is_ipv4() == winner.is_ipv4());
        Ok(stream)
    }
}

/// Returns the addresses of a name, with port 0, for an HTTP client that races them itself.
pub fn resolve(host: String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
    Box::pin(async move { SYSTEM.resolve(&host).await })
}

async fn connect_with(
    resolver: &Arc<Resolver>,
    address: &str,
    limit: Duration,
) -> Result<(TcpStream, Alternatives), ConnectError> {
    let invalid = || ConnectError::Lookup(io::Error::other("expected HOST:PORT"));
    let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
    let port: u16 = port.parse().map_err(|_| invalid())?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    if let Ok(ip) = host.parse::<IpAddr>() {
        let connected = attempt((ip, port).into(), limit).await;
        return Ok((
            connected.map_err(ConnectError::Tcp)?,
            Alternatives::default(),
        ));
    }
    let mut addresses = resolver.resolve(host).await.map_err(ConnectError::Lookup)?;
    addresses.iter_mut().for_each(|it| it.set_port(port));
    let mut alternatives = Alternatives(addresses);
    let stream = alternatives.take(limit).await.map_err(ConnectError::Tcp)?;
    Ok((stream, alternatives))
}

async fn race(addresses: Vec<SocketAddr>, limit: Duration) -> io::Result<(SocketAddr, TcpStream)> {
    let (mut untried, mut attempts) = (addresses.into_iter(), FuturesUnordered::new());
    let (mut kind, mut failures) = (io::ErrorKind::Other, Vec::new());
    loop {
        if let Some(address) = untried.next() {
            attempts.push(async move { (address, attempt(address, limit).await) });
        }
        let ended = tokio::select! {
            biased;
            ended = attempts.next() => ended,
            () = sleep(HEAD_START), if untried.len() > 0 => continue,
        };
        match ended {
            Some((address, Ok(stream))) => return Ok((address, stream)),
            Some((address, Err(error))) => {
                if kind != io::ErrorKind::ConnectionRefused {
                    kind = error.kind();
                }
                failures.push(format!("{address}: {error}"));
            }
            None => {
                // Callers log only a changed error, and the resolver rotates the addresses.
                failures.sort_unstable();
                return Err(io::Error::new(kind, failures.join("; ")));
            }
        }
    }
}

async fn attempt(address: SocketAddr, limit: Duration) -> io::Result<TcpStream> {
    let stream = timeout(limit, TcpStream::connect(address)).await??;
    stream.set_nodelay(true)?;
    Ok(stream)
}
