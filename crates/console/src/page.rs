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

/// A file of `page/`. Its path is `/console/NAME` by default.
macro_rules! file {
    ($name:literal, $content_type:literal) => {
        file!(concat!("/console/", $name), $name, $content_type)
    };
    ($path:expr, $name:literal, $content_type:literal) => {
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
    file!("style.css", "text/css"),
    file!("main.js", "text/javascript"),
    file!("ask.js", "text/javascript"),
    file!("change.js", "text/javascript"),
    file!("parts.js", "text/javascript"),
    file!("cluster.js", "text/javascript"),
    file!("topics.js", "text/javascript"),
    file!("records.js", "text/javascript"),
    file!("export.js", "text/javascript"),
    file!("produce.js", "text/javascript"),
    file!("reset.js", "text/javascript"),
    file!("time.js", "text/javascript"),
    file!("groups.js", "text/javascript"),
    file!("lag.js", "text/javascript"),
    file!("mirrors.js", "text/javascript"),
    file!("remote.js", "text/javascript"),
    file!("schemas.js", "text/javascript"),
    file!("security.js", "text/javascript"),
    file!("transactions.js", "text/javascript"),
    file!("settings.js", "text/javascript"),
    file!("vendor/preact.js", "text/javascript"),
    file!("vendor/uplot.js", "text/javascript"),
    file!("vendor/uplot.css", "text/css"),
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
