//! Sends requests over HTTP or HTTPS, and keeps connections open between them.
//!
//! A URL can contain a password, so no error quotes more of it than the host and the port.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use axum::body::Body;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use drave_base::http_client;
use drave_tls::{Connector, Trust, Truststore};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request, Response, Uri};
use percent_encoding::percent_decode_str;

use crate::error::TooLarge;
use crate::transport::{Listing, Transport};

/// Holds the largest schema, even if JSON escapes each of its bytes.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
const LISTING_BYTES_MAX: usize = 64 << 20;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const IDLE_CONNECTIONS_MAX: usize = 8;
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
const INVALID_URL: &str = "invalid URL: expected http://HOST[:PORT][/PATH] or https://HOST[:PORT][/PATH], \
                           with special characters in a password percent-encoded";

/// A registry at a URL.
pub struct HttpTransport {
    url: Url,
    connections: http_client::Transport,
    idle: http_client::Pool,
    timeout: Duration,
}

struct Url {
    /// The URL without user info and without a trailing slash.
    base: String,
    host: String,
    is_https: bool,
    authorization: Option<HeaderValue>,
}

impl Url {
    fn parse(url: &str) -> anyhow::Result<Url> {
        let (scheme, rest) = url.trim().split_once("://").context(INVALID_URL)?;
        let scheme = scheme.to_ascii_lowercase();
        ensure!(matches!(scheme.as_str(), "http" | "https"), INVALID_URL);
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (user_info, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let base = format!("{scheme}://{host}{}", path.trim_end_matches('/'));
        ensure!(!base.contains(['?', '#']), INVALID_URL);
        // A password with an unescaped slash can look like a port and a path.
        ensure!(
            !(authority.contains(':') && path.contains('@')),
            INVALID_URL
        );
        let uri = base.parse::<Uri>().ok().context(INVALID_URL)?;
        let name = uri.host().unwrap_or_default();
        let has_valid_port = name == host || uri.port_u16().is_some();
        ensure!(!name.is_empty() && has_valid_port, INVALID_URL);
        let mut authorization = None;
        if !user_info.is_empty() {
            let (user, password) = user_info.split_once(':').unwrap_or((user_info, ""));
            let user = percent_decode_str(user).decode_utf8_lossy();
            let password = percent_decode_str(password).decode_utf8_lossy();
            authorization = Some(basic_authorization(&format!("{user}:{password}"))?);
        }
        Ok(Url {
            base,
            host: host.to_owned(),
            is_https: scheme == "https",
            authorization,
        })
    }
}

/// Returns the `Authorization` header for `NAME:PASSWORD`. Ignores a trailing line break.
pub fn basic_authorization(user_info: &str) -> anyhow::Result<HeaderValue> {
    let user_info = user_info.trim_end_matches(['\r', '\n']);
    ensure!(user_info.contains(':'), "expected NAME:PASSWORD");
    let basic = format!("Basic {}", BASE64_STANDARD.encode(user_info));
    let mut header = HeaderValue::from_str(&basic)?;
    header.set_sensitive(true);
    Ok(header)
}

impl HttpTransport {
    /// `truststore` is a file that replaces the system's CAs. `authorization` replaces the user
    /// info of the URL.
    pub fn new(
        url: &str,
        truststore: Option<&str>,
        authorization: Option<HeaderValue>,
    ) -> anyhow::Result<HttpTransport> {
        let tls = match truststore {
            Some(file) => {
                let trust = Trust::load(&Truststore::file(file), None)?;
                Some(Connector::trusting(trust))
            }
            None => None,
        };
        HttpTransport::with_tls(url, tls, authorization)
    }

    /// Like [`HttpTransport::new`], with complete TLS settings for an `https` URL.
    pub fn with_tls(
        url: &str,
        tls: Option<Connector>,
        authorization: Option<HeaderValue>,
    ) -> anyhow::Result<HttpTransport> {
        let mut url = Url::parse(url)?;
        if authorization.is_some() {
            url.authorization = authorization;
        }
        let connector = || tls.unwrap_or_else(|| Connector::trusting(Trust::system()));
        Ok(HttpTransport {
            connections: http_client::Transport::new(url.is_https.then(connector))?,
            url,
            idle: http_client::Pool::new(IDLE_TIMEOUT),
            timeout: RESPONSE_TIMEOUT,
        })
    }

    /// Sets the time limit for a complete response. The default is 30 s.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> HttpTransport {
        HttpTransport { timeout, ..self }
    }

    /// The URL without its user info.
    pub fn url(&self) -> &str {
        &self.url.base
    }

    /// Whether the URL's scheme is `https`.
    pub fn has_tls(&self) -> bool {
        self.url.is_https
    }

    /// Whether requests get an `Authorization` header.
    pub fn has_credentials(&self) -> bool {
        self.url.authorization.is_some()
    }

    async fn exchange(&self, mut request: Request<Bytes>) -> anyhow::Result<Response<Bytes>> {
        let bytes_max = match request.extensions().get::<Listing>() {
            Some(_) => LISTING_BYTES_MAX,
            None => RESPONSE_BYTES_MAX,
        };
        let uri: Uri = format!("{}{}", self.url.base, request.uri()).parse()?;
        *request.uri_mut() = uri;
        if let Some(authorization) = &self.url.authorization {
            let headers = request.headers_mut();
            headers.insert(AUTHORIZATION, authorization.clone());
        }
        let request: Request<Body> = request.map(Body::from);
        let idle = self.idle.take(&self.url.host);
        let mut connection = idle.unwrap_or_else(|| http_client::Client::new(&self.connections));
        let (head, body) = connection.send(request).await?.into_parts();
        let mut chunks = Body::new(body).into_data_stream();
        let mut bytes: Vec<u8> = Vec::new();
        while let Some(chunk) = chunks.next().await {
            let Ok(chunk) = chunk else {
                bail!("{}: the response is cut off", self.url.host);
            };
            if bytes.len() + chunk.len() > bytes_max {
                return Err(TooLarge(bytes_max).into());
            }
            bytes.extend_from_slice(&chunk);
        }
        self.idle.put(self.url.host.clone(), connection);
        self.idle.evict_above(IDLE_CONNECTIONS_MAX);
        Ok(Response::from_parts(head, Bytes::from(bytes)))
    }
}

impl Transport for HttpTransport {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, anyhow::Result<Response<Bytes>>> {
        Box::pin(async move {
            let response = tokio::time::timeout(self.timeout, self.exchange(request)).await;
            let Ok(response) = response else {
                let seconds = self.timeout.as_secs_f64();
                bail!("{}: no response within {seconds} s", self.url.host);
            };
            response
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;
    use tokio::task::JoinHandle;

    use super::*;
    use crate::{Client, Deleted};

    /// Accepts one connection, sends these responses on it, and returns the requests.
    async fn serve(responses: Vec<String>) -> (String, JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let serving = tokio::spawn(async move {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            drop(listener);
            let mut requests = String::new();
            for response in responses {
                let mut request = String::new();
                while !request.ends_with("\r\n\r\n") {
                    assert_ne!(stream.read_line(&mut request).await.unwrap(), 0);
                }
                requests += &request;
                // The client disconnects from an oversized response.
                drop(stream.write_all(response.as_bytes()).await);
            }
            requests
        });
        (address, serving)
    }

    fn ok(length: usize, body: &str) -> String {
        format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{body}")
    }

    fn client(url: &str) -> Client {
        Client::new(Arc::new(HttpTransport::new(url, None, None).unwrap()))
    }

    #[test]
    fn a_password_with_a_slash_does_not_become_a_port_and_a_path() {
        assert!(Url::parse("https://key:123/secret@registry.invalid").is_err());
    }

    #[tokio::test]
    async fn requests_share_a_connection_and_use_the_path_and_user_of_the_url() {
        let (address, serving) = serve(vec![ok(3, "[1]"), ok(5, "[1,2]")]).await;
        let client = client(&format!("http://a:b%2Fc@{address}/apis/v7/"));
        let subject = "a/b c-ü.1";
        let first = client.versions(subject, Deleted::Hidden).await.unwrap();
        let second = client.versions(subject, Deleted::Shown).await.unwrap();
        assert_eq!((first, second), (vec![1], vec![1, 2]));
        let requests = serving.await.unwrap();
        let line = "GET /apis/v7/subjects/a%2Fb%20c-%C3%BC.1/versions?deleted=false HTTP/1.1\r\n";
        assert!(requests.starts_with(line), "{requests}");
        let header = format!("authorization: Basic {}", BASE64_STANDARD.encode("a:b/c"));
        assert_eq!(requests.matches(&header).count(), 2, "{requests}");
    }

    #[tokio::test]
    async fn redirects_and_truncated_or_oversized_responses_are_errors() {
        let large = " ".repeat(RESPONSE_BYTES_MAX + 1);
        let moved = "HTTP/1.1 302 Found\r\nlocation: /other\r\ncontent-length: 0\r\n\r\n";
        for (response, reason) in [
            (moved.to_owned(), "302"),
            (ok(4, "[1]"), "cut off"),
            (ok(large.len(), &large), "exceeds"),
            (ok(6, "<html>"), "unexpected response"),
        ] {
            let (address, serving) = serve(vec![response]).await;
            let client = client(&format!("http://a:secret@{address}"));
            let error = client.versions("s", Deleted::Hidden).await.unwrap_err();
            let error = format!("{error:#}");
            assert!(
                error.contains(reason) && !error.contains("secret"),
                "{error}"
            );
            serving.await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_request_to_a_silent_server_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let transport = HttpTransport::new(&url, None, None).unwrap();
        let client = Client::new(Arc::new(transport.with_timeout(Duration::from_millis(50))));
        let error = client.config(None).await.unwrap_err();
        assert!(error.to_string().contains("no response within"), "{error}");
    }

    #[test]
    fn the_error_for_an_invalid_url_does_not_quote_it() {
        for url in [
            "a:secret@registry",
            "ftp://a:secret@registry",
            "http://a:secret/1@registry",
            "http://a:secret@",
            "http://a:secret@registry:99999",
            "http://a:secret@one:1,http://two:2",
            "http://registry?key=secret",
        ] {
            let error = Url::parse(url).err().expect(url);
            assert_eq!(format!("{error:#}"), INVALID_URL);
        }
        for (url, base) in [
            ("HTTPS://a:b@c@[::1]:8081/", "https://[::1]:8081"),
            ("http://registry/a@b", "http://registry/a@b"),
        ] {
            assert_eq!(Url::parse(url).unwrap().base, base);
        }
    }
}
