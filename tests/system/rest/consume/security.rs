//! Who can read: the setting, ACLs, and the origins of pages.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::json;

use super::start;
use crate::rest::security::port;
use crate::rest::{self, Http, assert_error, one};
use crate::security::{Secured, succeeds};

#[test]
fn a_listener_for_producers_returns_no_records_by_default() {
    let cluster = rest::start(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    for path in ["records", "partitions/0/records?offset=0"] {
        let refusal = Http::to(&cluster, 1).get(&format!("/topics/orders/{path}"));
        assert_error(refusal, 404, "rest.consume.enable");
    }
}

#[test]
fn reading_needs_an_acl_and_a_password_for_as_long_as_a_stream_is_open() {
    let cluster = Secured::up_with(&["DRAVE_REST_SECURITY_PROTOCOL=SASL_PLAINTEXT"]);
    let drave =
        |line: &str, input| succeeds(&cluster.drave(&Vec::from_iter(line.split(' ')), input));
    drave("topic create orders", "");
    drave("user add alice", "secret\n");
    drave("acl allow alice write topic:orders", "");
    let alice = |password: &str| {
        let mut http = Http::connect(&format!("127.0.0.1:{}", port(&cluster))).unwrap();
        let credentials = BASE64_STANDARD.encode(format!("alice:{password}"));
        http.headers += &format!("Authorization: Basic {credentials}\r\n");
        http
    };
    assert_error(alice("wrong").fetch(""), 401, "password");
    assert_error(alice("secret").fetch(""), 40301, "READ");
    assert_error(
        alice("secret").get("/topics/missing/records"),
        40301,
        "READ",
    );
    drave("acl allow alice read topic:orders", "");
    let (_, cursor) = alice("secret").page("");
    for (password, revocation, code) in [
        ("secret", "user add alice", 401),
        ("changed", "acl deny alice read topic:orders", 40301),
    ] {
        let mut stream = alice(password).subscribe("from=end");
        alice(password).written("orders", "json", &one(1));
        assert_eq!(stream.streamed(), json!([1]));
        drave(revocation, "changed\n");
        alice("changed").written("orders", "json", &one(2));
        stream.assert_ends_with(code);
    }
    assert_error(alice("changed").fetch(&cursor), 40301, "READ");
}

#[test]
fn only_the_pages_of_listed_origins_can_read_and_they_cannot_write() {
    const APP: &str = "https://app.example";
    let cluster = start(1, &[&format!("--rest-consume-origins={APP}")]);
    cluster.kafka().create("orders", 1, &[]);
    let read = "GET /topics/orders/records";
    for (request, host, origin, status, is_shared) in [
        (read, "localhost", APP, 200, true),
        (
            "OPTIONS /topics/orders/records",
            "localhost",
            APP,
            200,
            true,
        ),
        (
            "OPTIONS /topics/orders/records",
            "localhost",
            "null",
            200,
            false,
        ),
        (read, "localhost", "http://app.example", 403, false),
        (
            read,
            "localhost",
            "https://app.example.other.example",
            403,
            false,
        ),
        (
            read,
            "rebound.example",
            "http://rebound.example",
            403,
            false,
        ),
        ("POST /topics/orders", "localhost", APP, 403, false),
    ] {
        let mut http = Http::to(&cluster, 1);
        http.write(&format!(
            "{request} HTTP/1.1\r\nHost: {host}\r\nOrigin: {origin}\r\n\r\n"
        ))
        .unwrap();
        let head = http.head_lines();
        let allows = |name| {
            head.iter()
                .any(|it| it.contains("allow-headers") && it.contains(name))
        };
        assert_eq!(
            ["cache-control", "content-type"].map(allows),
            [is_shared; 2]
        );
        assert!(head[0].contains(&status.to_string()), "{origin}: {head:?}");
        assert_eq!(
            head.contains(&format!("access-control-allow-origin: {origin}")),
            is_shared
        );
    }
}
