//! Tests of requests through a mock proxy on loopback, which also acts as the server. The tests
//! make no DNS lookups.

use std::io;
use std::sync::Arc;

use axum::body::Body;
use drave_tls::{ClientAuth, Connector, Keystore, Protocols, Trust, Truststore, server_config};
use hyper::Request;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::{Client, Proxies, Transport, exchange};

const CREDENTIALS: &str = "proxy-authorization: basic dtpwqa==";

fn proxies(variables: &[(&str, &str)]) -> Result<Proxies, String> {
    let variable = |name: &str| {
        variables
            .iter()
            .find(|it| it.0 == name)
            .map(|it| it.1.to_owned())
    };
    Proxies::of(&variable).map_err(|it| it.to_string())
}

async fn proxy(tls: Option<Connector>) -> (TcpListener, Transport) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://u:p%40@{}", listener.local_addr().unwrap());
    let transport = Transport::new(tls).unwrap();
    let mut transport =
        transport.with_resolver(|_| Box::pin(async { Err(io::Error::other("lookup")) }));
    transport.proxies = Arc::new(proxies(&[("DRAVE_PROXY", &url)]).unwrap());
    (listener, transport)
}

/// Returns the request's head in lower case.
async fn respond(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), status: u16) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().to_ascii_lowercase().into());
    }
    let response = format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n");
    stream.write_all(response.as_bytes()).await.unwrap();
    head
}

async fn get(transport: &Transport, url: &str) -> Result<u16, String> {
    let response = exchange(transport, Request::get(url).body(Body::empty()).unwrap()).await;
    response
        .map(|it| it.0.as_u16())
        .map_err(|it| it.to_string())
}

#[tokio::test]
async fn a_plain_request_is_forwarded_and_a_refused_tunnel_names_the_proxy() {
    let (listener, transport) = proxy(None).await;
    let serve = async |status| respond(&mut listener.accept().await.unwrap().0, status).await;
    let (status, head) = tokio::join!(get(&transport, "http://a.test/x"), serve(200));
    assert_eq!(status, Ok(200));
    assert!(
        head.starts_with("get http://a.test/x ") && head.contains(CREDENTIALS),
        "{head}"
    );
    let error = tokio::join!(get(&transport, "https://a.test/x"), serve(407))
        .0
        .unwrap_err();
    assert!(
        error.contains("the proxy 127.0.0.1:") && error.contains("authorization"),
        "{error}"
    );
}

#[tokio::test]
async fn a_tunnel_validates_the_server_and_hides_the_proxys_credentials_from_it() {
    let own = rcgen::generate_simple_self_signed(["a.test".to_owned()]).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, own.cert.pem() + &own.signing_key.serialize_pem()).unwrap();
    let identity = Keystore::file(file.path()).load().unwrap();
    let server = server_config(&identity, ClientAuth::None, &Protocols::default()).unwrap();
    let trust = Trust::load(&Truststore::file(file.path()), None).unwrap();
    let (listener, transport) = proxy(Some(Connector::trusting(trust))).await;
    let serve = async || {
        let mut stream = listener.accept().await.unwrap().0;
        let head = respond(&mut stream, 200).await;
        assert!(
            head.contains(".test:443 ") && head.contains(CREDENTIALS),
            "{head}"
        );
        let mut stream = TlsAcceptor::from(server.clone())
            .accept(stream)
            .await
            .ok()?;
        Some(respond(&mut stream, 200).await)
    };
    let (status, head) = tokio::join!(get(&transport, "https://a.test/x"), serve());
    assert_eq!(status, Ok(200));
    assert!(head.is_some_and(|it| it.starts_with("get /x ") && !it.contains("proxy")));
    let error = tokio::join!(get(&transport, "https://b.test/x"), serve())
        .0
        .unwrap_err();
    assert!(error.contains("is not valid for name b.test"), "{error}");
}

#[tokio::test]
async fn dropping_a_client_frees_the_body_of_a_stalled_upload() {
    let (listener, transport) = proxy(None).await;
    let payload = bytes::Bytes::from(vec![0; 64 << 20]);
    let request = Request::put("http://a.test/x").body(Body::from(payload.clone()));
    let mut client = Client::new(&transport);
    let stall = async {
        let mut stream = listener.accept().await.unwrap().0;
        stream.read_u8().await.unwrap();
        stream
    };
    let _stream = tokio::select! {
        response = client.send(request.unwrap()) => panic!("{response:?}"),
        stream = stall => stream,
    };
    drop(client);
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert!(payload.is_unique());
}

#[test]
fn standard_proxy_variables_apply_only_with_drave_proxy_system() {
    for (own, url, port) in [
        ("", "https://a.test", None),
        ("system", "https://a.test", Some(1)),
        ("system", "http://a.test", None),
        ("p.test:2", "http://a.test", Some(2)),
        ("p.test:2", "https://x.b.test", None),
        ("p.test:2", "http://[::1]:9", None),
    ] {
        let variables = [
            ("DRAVE_PROXY", own),
            ("https_proxy", "http://p.test:1/"),
            ("NO_PROXY", "b.test"),
        ];
        let proxy = proxies(&variables).unwrap().for_url(&url.parse().unwrap());
        assert_eq!(
            proxy.and_then(|it| it.uri().port_u16()),
            port,
            "{own} {url}"
        );
    }
    let none = proxies(&[("DRAVE_PROXY", "p.test:2"), ("no_proxy", "*")]).unwrap();
    assert!(none.for_url(&"http://192.0.2.1".parse().unwrap()).is_none());
    for bad in [
        "true",
        "socks5://p.test:1",
        "http://u:a@hunter2@p.test:1",
        "http://u:1/hunter2@p.test:1",
    ] {
        let error = proxies(&[("DRAVE_PROXY", bad)]).err().unwrap();
        assert!(error.starts_with("DRAVE_PROXY") && !error.contains("hunter2"));
    }
}

#[test]
fn no_proxy_understands_wildcard_domains_and_ports() {
    for (entries, url, is_exempt) in [
        ("*.corp.test", "http://a.corp.test", true),
        ("*.corp.test", "http://acorp.test", false),
        ("a.test:81", "http://a.test:81", true),
        ("a.test:81", "http://a.test:82", false),
        ("a.test:81", "http://b.test:81", false),
        ("a.test:443", "https://a.test", true),
        ("a.test:443", "http://a.test", false),
        ("b.test, *.a.test:80 c.test", "http://x.a.test", true),
        ("b.test, *.a.test:80 c.test", "http://c.test:9", true),
        ("192.0.2.1:81", "http://192.0.2.1:81", true),
        ("[2001:db8::1]:81", "http://[2001:db8::1]:81", true),
        ("[2001:db8::1]", "http://[2001:db8::1]:81", true),
        ("2001:db8::81", "http://[2001:db8::81]:9", true),
        ("*:81", "http://192.0.2.1:81", true),
        ("*:81", "http://192.0.2.1", false),
    ] {
        let proxies = proxies(&[("DRAVE_PROXY", "p.test:2"), ("NO_PROXY", entries)]).unwrap();
        let proxy = proxies.for_url(&url.parse().unwrap());
        assert_eq!(proxy.is_none(), is_exempt, "{url} with {entries}");
    }
}
