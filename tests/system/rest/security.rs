//! TLS, users, ACLs and quotas on the listener that `drave up --secure` starts.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use super::{Http, assert_error, one, start, v2_type, v3_string};
use crate::cluster::kafka::eventually;
use crate::oauthbearer::Provider;
use crate::security::{Secured, run, succeeds};

pub(super) fn port(cluster: &Secured) -> u16 {
    let (_, port) = cluster.bootstrap.rsplit_once(':').unwrap();
    port.parse::<u16>().unwrap() + 4
}

#[test]
fn a_user_produces_over_tls_only_with_a_password_and_an_acl() {
    let cluster = Secured::up();
    let drave = |line: &str| succeeds(&cluster.drave(&Vec::from_iter(line.split(' ')), "secret\n"));
    drave("topic create orders");
    drave("user add alice");
    let (ca, json) = (cluster.file("ca.pem"), v2_type("json"));
    let produce = |user: &str, topic: &str| -> (u16, Value) {
        let url = format!("https://localhost:{}/topics/{topic}", port(&cluster));
        let (header, body) = (format!("Content-Type: {json}"), one(7).to_string());
        let tls = [
            "-s",
            "--cacert",
            ca.to_str().unwrap(),
            "-w",
            "\n%{http_code}",
        ];
        let request = ["-u", user, "-H", &header, "-d", &body, &url];
        let printed = succeeds(&run("curl", &[&tls[..], &request].concat(), ""));
        let (body, status) = printed.rsplit_once('\n').unwrap();
        (status.parse().unwrap(), serde_json::from_str(body).unwrap())
    };
    assert_error(produce("alice:wrong", "orders"), 401, "password");
    for topic in ["orders", "missing"] {
        assert_error(
            produce("alice:secret", topic),
            40301,
            "User:alice is denied WRITE",
        );
    }
    drave("acl allow alice write topic:orders");
    assert_eq!(
        produce("alice:secret", "orders").1["offsets"][0]["offset"],
        0
    );
    let mut plain = Http::connect(&format!("127.0.0.1:{}", port(&cluster))).unwrap();
    plain.write("GET /topics HTTP/1.1\r\n\r\n").unwrap();
    assert!(!plain.line().is_ok_and(|it| it.starts_with("HTTP")));
}

#[test]
fn a_bearer_token_produces_with_the_acls_of_its_roles() {
    let (provider, folder) = (Provider::new(), tempfile::tempdir().unwrap());
    let cluster = provider.secure_cluster(folder.path());
    let drave = |line: &str| succeeds(&cluster.drave(&Vec::from_iter(line.split(' ')), ""));
    drave("topic create orders");
    let produce = |audience: &str| -> Value {
        let url = format!("https://localhost:{}/topics/orders", port(&cluster));
        let (ca, token) = (cluster.file("ca.pem"), provider.token("bob", audience));
        let (header, body) = (
            format!("Content-Type: {}", v2_type("json")),
            one(7).to_string(),
        );
        let login = [
            "-s",
            "--cacert",
            ca.to_str().unwrap(),
            "--oauth2-bearer",
            &token,
        ];
        let arguments = [&login[..], &["-H", &header, "-d", &body, &url]].concat();
        serde_json::from_str(&succeeds(&run("curl", &arguments, ""))).unwrap()
    };
    assert_eq!(produce("kafka")["error_code"], 40301);
    drave("acl allow Role:sellers write topic:orders");
    assert_eq!(produce("billing")["error_code"], 401);
    assert_eq!(produce("kafka")["offsets"][0]["offset"], 0);
}

#[test]
fn a_revoked_acl_or_password_takes_effect_on_open_connections_and_streams() {
    let cluster = Secured::up_with(&["DRAVE_REST_SECURITY_PROTOCOL=SASL_PLAINTEXT"]);
    let drave =
        |line: &str, input| succeeds(&cluster.drave(&Vec::from_iter(line.split(' ')), input));
    drave("topic create orders", "");
    drave("topic create salaries", "");
    drave("user add alice", "secret\n");
    drave("acl allow alice write topic:orders", "");
    drave("acl allow alice write topic:shared", "");
    let alice = || {
        let mut http = Http::connect(&format!("127.0.0.1:{}", port(&cluster))).unwrap();
        let credentials = BASE64_STANDARD.encode("alice:secret");
        http.headers += &format!("Authorization: Basic {credentials}\r\n");
        http
    };
    let (mut http, mut stream) = (alice(), alice());
    http.written("orders", "json", &one(1));
    assert_eq!(http.get("/topics"), (200, json!(["orders"])));
    assert_eq!(http.get("/topics/orders").1["configs"], json!({}));
    assert_error(
        http.get("/topics/salaries/partitions/0/offsets"),
        40301,
        "DESCRIBE",
    );
    stream.open_stream("orders", &v3_string("a"));
    assert_eq!(stream.report().unwrap()["error_code"], 200);
    let mut send = |record: &str| {
        stream.chunk(record);
        stream.report().unwrap()["error_code"].as_u64().unwrap()
    };

    let value = json!({ "type": "AVRO", "subject": "shared", "schema": "\"int\"", "data": 1 });
    let with_schema = json!({ "value": value }).to_string();
    // The registration changes the registry, so only the second lookup stays in the cache.
    assert_eq!([send(&with_schema), send(&with_schema)], [200, 200]);
    drave("acl deny alice describe topic:shared", "");
    assert_eq!(send(&with_schema), 40301);

    drave("acl deny alice write topic:orders", "");
    assert_eq!(send(&v3_string("b")), 40301);
    assert_error(http.produce("orders", "json", &one(1)), 40301, "WRITE");

    drave("user add alice", "changed\n");
    assert_eq!(send(&v3_string("c")), 401);
    assert_eq!(stream.report(), None);
    assert_error(http.get("/topics"), 401, "password");
}

#[test]
fn a_client_past_its_quota_is_refused_until_the_quota_is_removed() {
    let cluster = start(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    succeeds(&cluster.cli(1, "quota set client:drave-rest producer_byte_rate=1000"));
    let mut http = Http::to(&cluster, 1);
    let (body, mut written) = (one("x".repeat(100_000)), 0);
    let refusal = eventually("a refusal", || {
        let response = http.produce("orders", "string", &body);
        written += i64::from(response.0 == 200);
        Some(response).filter(|(status, _)| *status != 200)
    });
    assert_error(refusal, 429, "producer_byte_rate");
    assert_eq!(cluster.kafka().end("orders", 0), written);
    succeeds(&cluster.cli(1, "quota delete client:drave-rest"));
    eventually("a success", || {
        (http.produce("orders", "string", &body).0 == 200).then_some(())
    });
}

#[test]
fn acls_apply_without_authentication_and_forged_requests_are_refused() {
    let cluster = start(
        1,
        &["--authorizer=on", "--allow-everyone-if-no-acl-found=true"],
    );
    cluster.kafka().create("orders", 1, &[]);
    let mut forged = Http::to(&cluster, 1);
    forged.headers += "Origin: http://other.example\r\n";
    assert_error(
        forged.produce("orders", "json", &one(1)),
        403,
        "cross-origin",
    );
    succeeds(&cluster.cli(1, "acl deny ANONYMOUS write topic:orders"));
    let refusal = Http::to(&cluster, 1).produce("orders", "json", &one(1));
    assert_error(refusal, 40301, "User:ANONYMOUS");
}
