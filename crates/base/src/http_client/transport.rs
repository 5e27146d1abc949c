//! Opens the client's connections: TCP, then a proxy's tunnel, then TLS.

use std::error::Error;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::vec;

use drave_tls::Connector;
use hyper::Uri;
use hyper::header::HeaderValue;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use tower_service::Service;

use super::proxy::{self, InvalidProxy, Proxies};

/// The connect timeout is divided among the addresses of a host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);

type Boxed<T, E> = Pin<Box<dyn Future<Output = Result<T, E>> + Send>>;
type AnyError = Box<dyn Error + Send + Sync>;
type Addresses = vec::IntoIter<SocketAddr>;

/// The settings for opening connections.
#[derive(Clone)]
pub struct Transport {
    tls: Option<Connector>,
    pub(super) proxies: Arc<Proxies>,
    resolver: Resolver,
}

impl Transport {
    /// Reads the proxy settings from the environment. Without `tls`, only `http://` URLs work.
    pub fn new(tls: Option<Connector>) -> Result<Transport, InvalidProxy> {
        let resolver = Resolver(Arc::new(|host| {
            Box::pin(async { Ok(drave_connector::resolve(host).await?.into_iter()) })
        }));
        let proxies = Arc::new(Proxies::of(&|name| std::env::var(name).ok())?);
        Ok(Transport {
            tls,
            proxies,
            resolver,
        })
    }

    /// Replaces the lookup of host names.
    #[cfg(test)]
    pub(super) fn with_resolver(
        self,
        resolve: impl Fn(String) -> Boxed<Addresses, io::Error> + Send + Sync + 'static,
    ) -> Transport {
        let resolver = Resolver(Arc::new(resolve));
        Transport { resolver, ..self }
    }

    /// Returns the proxy credentials for a forwarded request. A tunnelled request must omit them.
    pub(super) fn proxy_authorization(&self, url: &Uri) -> Option<HeaderValue> {
        let proxy = self.proxies.for_url(url).filter(|_| is_plain(url))?;
        proxy.basic_auth().cloned()
    }

    /// The address of the proxy for this URL.
    pub(super) fn proxy_address(&self, url: &Uri) -> Option<String> {
        Some(self.proxies.for_url(url)?.uri().authority()?.to_string())
    }

    async fn open(self, url: Uri) -> Result<Socket, AnyError> {
        let mut tcp = HttpConnector::new_with_resolver(self.resolver);
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let proxy = self.proxies.for_url(&url);
        let is_forwarded = proxy.is_some() && is_plain(&url);
        let stream = match proxy {
            None => tcp.call(url.clone()).await?,
            Some(proxy) if is_forwarded => tcp.call(proxy.uri().clone()).await?,
            Some(proxy) => {
                let mut tunnel = Tunnel::new(proxy.uri().clone(), tcp);
                if let Some(credentials) = proxy.basic_auth() {
                    tunnel = tunnel.with_auth(credentials.clone());
                }
                tunnel.call(url.clone()).await?
            }
        };
        let stream: Pin<Box<dyn Stream>> = if is_plain(&url) {
            Box::pin(stream)
        } else {
            let tls = self.tls.ok_or("TLS is not configured")?;
            Box::pin(TokioIo::new(
                tls.connect(proxy::host(&url), stream.into_inner()).await?,
            ))
        };
        Ok(Socket {
            stream,
            is_forwarded,
        })
    }
}

fn is_plain(url: &Uri) -> bool {
    url.scheme_str() == Some("http")
}

impl Service<Uri> for Transport {
    type Response = Socket;
    type Error = AnyError;
    type Future = Boxed<Socket, AnyError>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), AnyError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        Box::pin(self.clone().open(url))
    }
}

#[derive(Clone)]
struct Resolver(Arc<dyn Fn(String) -> Boxed<Addresses, io::Error> + Send + Sync>);

impl Service<Name> for Resolver {
    type Response = Addresses;
    type Error = io::Error;
    type Future = Boxed<Addresses, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        (self.0)(name.as_str().to_owned())
    }
}

trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

/// An open connection.
pub struct Socket {
    stream: Pin<Box<dyn Stream>>,
    /// Whether requests go to a forwarding proxy, which can read them.
    is_forwarded: bool,
}

impl Connection for Socket {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_forwarded)
    }
}

type Polled<T> = Poll<io::Result<T>>;

impl Read for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context, into: ReadBufCursor) -> Polled<()> {
        self.stream.as_mut().poll_read(cx, into)
    }
}

impl Write for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context, bytes: &[u8]) -> Polled<usize> {
        self.stream.as_mut().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context,
        parts: &[IoSlice],
    ) -> Polled<usize> {
        self.stream.as_mut().poll_write_vectored(cx, parts)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context) -> Polled<()> {
        self.stream.as_mut().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context) -> Polled<()> {
        self.stream.as_mut().poll_shutdown(cx)
    }
}
