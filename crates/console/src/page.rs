//! The console's static files. They are embedded in the binary, so the browser contacts no other
//! server.

use std::io::Write;
use std::sync::OnceLock;

use axum::Router;
use axum::http::header::{ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, VARY};
use axum::http::{HeaderMap, HeaderValue};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::Console;

/// A static file, compressed on its first request.
struct File {
    path: &'static str,
    content_type: &'static str,
    bytes: &'static [u8],
    packed: OnceLock<Bytes>,
}

macro_rules! file {
    ($path:literal, $name:literal, $content_type:literal) => {
        File {
            path: $path,
            content_type: concat!($content_type, "; charset=utf-8"),
            bytes: include_bytes!(concat!("page/", $name)),
            packed: OnceLock::new(),
        }
    };
}

static FILES: [File; 24] = [
    file!("/", "index.html", "text/html"),
    file!("/console/style.css", "style.css", "text/css"),
    file!("/console/main.js", "main.js", "text/javascript"),
    file!("/console/ask.js", "ask.js", "text/javascript"),
    file!("/console/change.js", "change.js", "text/javascript"),
    file!("/console/parts.js", "parts.js", "text/javascript"),
    file!("/console/cluster.js", "cluster.js", "text/javascript"),
    file!("/console/topics.js", "topics.js", "text/javascript"),
    file!("/console/records.js", "records.js", "text/javascript"),
    file!("/console/export.js", "export.js", "text/javascript"),
    file!("/console/produce.js", "produce.js", "text/javascript"),
    file!("/console/reset.js", "reset.js", "text/javascript"),
    file!("/console/time.js", "time.js", "text/javascript"),
    file!("/console/groups.js", "groups.js", "text/javascript"),
    file!("/console/lag.js", "lag.js", "text/javascript"),
    file!("/console/mirrors.js", "mirrors.js", "text/javascript"),
    file!("/console/remote.js", "remote.js", "text/javascript"),
    file!("/console/schemas.js", "schemas.js", "text/javascript"),
    file!("/console/security.js", "security.js", "text/javascript"),
    file!(
        "/console/transactions.js",
        "transactions.js",
        "text/javascript"
    ),
    file!("/console/settings.js", "settings.js", "text/javascript"),
    file!(
        "/console/vendor/preact.js",
        "vendor/preact.js",
        "text/javascript"
    ),
    file!(
        "/console/vendor/uplot.js",
        "vendor/uplot.js",
        "text/javascript"
    ),
    file!("/console/vendor/uplot.css", "vendor/uplot.css", "text/css"),
];

pub(crate) fn routes() -> Router<Console> {
    let add = |router: Router<Console>, file: &'static File| {
        let send = move |headers: HeaderMap| async move { send(file, &headers) };
        router.route(file.path, get(send))
    };
    FILES.iter().fold(Router::new(), add)
}

fn send(file: &'static File, headers: &HeaderMap) -> Response {
    let accepted = headers.get(ACCEPT_ENCODING);
    let accepted = accepted.and_then(|it| it.to_str().ok());
    let takes_gzip = accepted.is_some_and(|it| it.contains("gzip"));
    let bytes = if takes_gzip {
        file.packed.get_or_init(|| pack(file.bytes)).clone()
    } else {
        Bytes::from_static(file.bytes)
    };
    let mut response = bytes.into_response();
    let sent = response.headers_mut();
    sent.insert(CONTENT_TYPE, HeaderValue::from_static(file.content_type));
    sent.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    sent.insert(VARY, HeaderValue::from_static("accept-encoding"));
    if takes_gzip {
        sent.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    response
}

fn pack(bytes: &[u8]) -> Bytes {
    let mut packed = GzEncoder::new(Vec::new(), Compression::best());
    let written = packed.write_all(bytes).and_then(|()| packed.finish());
    written.expect("writing to a Vec cannot fail").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_is_small_and_references_no_other_server() {
        let packed: usize = FILES.iter().map(|file| pack(file.bytes).len()).sum();
        assert!(packed < 150 << 10, "{packed} bytes");
        for file in FILES.iter().filter(|file| !file.path.ends_with("uplot.js")) {
            let text = std::str::from_utf8(file.bytes).unwrap();
            let mut others = text.split("://").skip(1);
            // The namespace URLs of SVG and MathML are never fetched.
            let other = others.find(|rest| !rest.starts_with("www.w3.org/"));
            assert_eq!(other, None, "{}", file.path);
        }
    }
}
