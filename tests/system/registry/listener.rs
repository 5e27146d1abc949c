//! The listener `schema.registry.listen`: its discovery, its connections and its limits.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use serde_json::{Value, json};

use super::{VERSIONS, assert_schema};
use crate::cluster::kafka::text;
use crate::cluster::local::LocalCluster;
use crate::cluster::ports::free_ports;
use crate::cluster::registry::{Registry, avro_record};
use crate::cluster::{Cluster, drave};
use crate::security::{run, succeeds};

const BROKER_RESOURCE: i8 = 4;

/// The value of a config of broker 1.
fn described(cluster: &Cluster, name: &str) -> Option<String> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(BROKER_RESOURCE)
        .with_resource_name(text("1"))
        .with_configuration_keys(Some(vec![text(name)]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let response = cluster.kafka().any(4, &request).unwrap();
    let value = response.results[0].configs[0].value.as_ref();
    value.map(|it| it.as_str().to_owned())
}

#[test]
fn describe_configs_shows_the_bound_address_and_the_protocol_in_effect() {
    let mut cluster = Cluster::start_with(1, &[]);
    assert_eq!(described(&cluster, "schema.registry.listen"), None);
    cluster.node_mut(1).kill();
    (cluster.node_mut(1)).set_flag("schema-registry-listen", "127.0.0.1:0");
    let cluster = cluster.start_all();
    let protocol = described(&cluster, "schema.registry.security.protocol");
    assert_eq!(protocol.as_deref(), Some("PLAINTEXT"));
    let address = described(&cluster, "schema.registry.listen").unwrap();
    assert_eq!(Registry::at(&address).get("/subjects"), (200, json!([])));
}

#[test]
fn up_serves_the_registry_and_only_warns_about_a_taken_port() {
    let local = LocalCluster::prepared();
    let taken = TcpListener::bind(("127.0.0.1", local.base_port + 13)).unwrap();
    let (port, data) = (local.base_port.to_string(), local.data());
    let up = ["up", "--nodes", "3", "--detach"];
    let place = ["--base-port", &port, "--data", &data];
    let output = run(drave(), &[up, place].concat(), "");
    let url = format!("http://localhost:{}", local.base_port + 3);
    assert!(succeeds(&output).contains(&url), "{output:?}");
    let warning = String::from_utf8_lossy(&output.stderr);
    assert!(
        warning.contains("node 2 serves no schema registry"),
        "{warning}"
    );
    drop(taken);
    let schema = avro_record("Order", &["a"]);
    let id = Registry::at(&local.registry()).register("orders-value", &schema);
    let third = Registry::at(&format!("127.0.0.1:{}", local.base_port + 23));
    assert_schema(&third, id, &schema);
}

/// Sends a request on an open connection, and returns the status line.
fn get_subjects(connection: &mut BufReader<TcpStream>) -> String {
    let request = b"GET /subjects HTTP/1.1\r\nHost: localhost\r\n\r\n";
    connection.get_mut().write_all(request).unwrap();
    let lines = connection.by_ref().lines().map(Result::unwrap);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let length = (head.iter()).find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.unwrap().parse().unwrap()];
    connection.read_exact(&mut body).unwrap();
    head[0].clone()
}

#[test]
fn connections_are_kept_alive_and_stalled_ones_do_not_lock_clients_out() {
    const OPEN_FILES: u32 = 512;
    let address = format!("127.0.0.1:{}", free_ports(1)[0]);
    let flag = format!("--schema-registry-listen={address}");
    let cluster = Cluster::start_with_open_files(1, &[&flag], OPEN_FILES);
    let registry = cluster.registry(1);
    assert_eq!(registry.get("/subjects").0, 200);
    let mut connection = BufReader::new(TcpStream::connect(&address).unwrap());
    for _ in 0..3 {
        assert_eq!(get_subjects(&mut connection), "HTTP/1.1 200 OK");
    }

    let stall = |_| {
        let mut socket = TcpStream::connect(&address).unwrap();
        let head =
            format!("POST {VERSIONS} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n");
        socket.write_all(head.as_bytes()).unwrap();
        socket
    };
    let stalled: Vec<TcpStream> = (0..OPEN_FILES / 4).map(stall).collect();
    registry.register("orders-value", &avro_record("Order", &["a"]));
    let open = cluster.node(1).metric("drave_schema_registry_connections");
    assert!(open <= f64::from(OPEN_FILES / 16), "{open} connections");
    drop(stalled);
}

#[test]
fn oversized_and_forged_requests_get_errors_in_the_format_of_the_api() {
    let cluster = Cluster::start_with_registry(1, &["--console-hosts=registry.example"]);
    let registry = cluster.registry(1);
    let refusal = |registry: &Registry, body: &Value| {
        let (status, body) = registry.call("POST", VERSIONS, body);
        assert!(body["message"].is_string(), "{body}");
        assert_eq!(body["error_code"], status);
        status
    };
    let huge = json!({ "schema": " ".repeat(5 << 20) });
    assert_eq!(refusal(&registry, &huge), 413);
    let valid = json!({ "schema": avro_record("Order", &["a"]) });
    for (header, value) in [
        ("Origin", "http://other.example"),
        ("Host", "other.example"),
    ] {
        assert_eq!(refusal(&registry.with_header(header, value), &valid), 403);
    }
    let named = registry.with_header("Host", "registry.example:8081");
    assert_eq!(named.get("/subjects"), (200, json!([])));
}

#[test]
fn head_gets_the_status_of_get_and_no_body() {
    let cluster = Cluster::start_with_registry(1, &[]);
    let registry = cluster.registry(1);
    for path in ["/", "/subjects"] {
        assert_eq!(registry.call("HEAD", path, &Value::Null), (200, json!("")));
    }
}
