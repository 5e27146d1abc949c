//! The socket types of the transport. They are tokio's, or with the feature `simulation` those of
//! turmoil's simulated network, which have the same API.

use std::io;
use std::time::Duration;

#[cfg(not(feature = "simulation"))]
pub use tokio::net::TcpListener;
#[cfg(not(feature = "simulation"))]
pub use tokio::net::TcpStream;
#[cfg(feature = "simulation")]
pub use turmoil::net::TcpListener;
#[cfg(feature = "simulation")]
pub use turmoil::net::TcpStream;

use drave_primitives::HostPort;

/// The kernel answers a connection attempt, so a slow process needs no longer limit. A new attempt
/// also resets TCP's backoff.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(not(feature = "simulation"))]
pub(crate) async fn connect(address: &HostPort) -> io::Result<TcpStream> {
    Ok(drave_connector::connect(&address.to_string(), CONNECT_TIMEOUT).await?)
}

#[cfg(feature = "simulation")]
pub(crate) async fn connect(address: &HostPort) -> io::Result<TcpStream> {
    let connecting = TcpStream::connect((address.host.as_str(), address.port));
    tokio::time::timeout(CONNECT_TIMEOUT, connecting).await?
}
