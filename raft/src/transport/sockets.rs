//! The socket types of the transport. They are tokio's, or with the feature `simulation` those of
//! turmoil's simulated network, which have the same API.

use std::io;

#[cfg(not(feature = "simulation"))]
pub use tokio::net::TcpListener;
#[cfg(not(feature = "simulation"))]
pub use tokio::net::TcpStream;
#[cfg(feature = "simulation")]
pub use turmoil::net::TcpListener;
#[cfg(feature = "simulation")]
pub use turmoil::net::TcpStream;

use drave_primitives::HostPort;

/// Connects. A host name is resolved each time, and each of its addresses is tried.
pub(crate) async fn connect(address: &HostPort) -> io::Result<TcpStream> {
    TcpStream::connect((address.host.as_str(), address.port)).await
}
