//! HTTP produce, on the listener `rest.listen`.

mod consume;
mod faults;
mod limits;
mod ordinary_clients;
mod restarts;
mod routes;
mod schemas;
mod security;
mod status;

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::cluster::ports::free_ports;

/// Exceeds the time after which a record without a quorum fails.
const READ_TIMEOUT: Duration = Duration::from_secs(120);
const JSON: &str = "application/json";

/// Starts brokers that serve HTTP produce and the schema registry.
fn start(brokers: u16, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepared(brokers, flags);
    for node in cluster.nodes_mut() {
        node.enable_registry();
        node.set_flag("rest-listen", &format!("127.0.0.1:{}", free_ports(1)[0]));
    }
    cluster.start_all()
}

fn v2_type(format: &str) -> String {
    format!("application/vnd.kafka.{format}.v2+json")
}

/// A connection that is kept alive.
struct Http {
    socket: BufReader<TcpStream>,
    /// Header lines for every request.
    headers: String,
}

impl Http {
    fn to(cluster: &Cluster, broker: i32) -> Http {
        Http::connect(&cluster.node(broker).flag("rest-listen")).unwrap()
    }

    fn connect(address: &str) -> io::Result<Http> {
        let socket = TcpStream::connect(address)?;
        socket.set_read_timeout(Some(READ_TIMEOUT))?;
        socket.set_write_timeout(Some(READ_TIMEOUT))?;
        socket.set_nodelay(true)?;
        Ok(Http {
            socket: BufReader::new(socket),
            headers: "Host: localhost\r\n".to_owned(),
        })
    }

    fn write(&mut self, text: &str) -> io::Result<()> {
        self.socket.get_mut().write_all(text.as_bytes())
    }

    /// Sends the head of a POST request. `framing` is the header that delimits its body.
    fn begin(&mut self, path: &str, media_type: &str, framing: &str) -> io::Result<()> {
        let headers = format!("{}Content-Type: {media_type}\r\n{framing}", self.headers);
        self.write(&format!("POST {path} HTTP/1.1\r\n{headers}\r\n\r\n"))
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        match self.socket.read_line(&mut line)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(line.trim_end().to_owned()),
        }
    }

    fn head_lines(&mut self) -> Vec<String> {
        let lines = std::iter::repeat_with(|| self.line().unwrap());
        lines.take_while(|it| !it.is_empty()).collect()
    }

    /// Reads the head of a response. Returns the status and the length of the body.
    fn head(&mut self) -> io::Result<(u16, usize)> {
        let status = self.line()?.split(' ').nth(1).unwrap().parse().unwrap();
        let mut length = 0;
        loop {
            let line = self.line()?;
            if line.is_empty() {
                return Ok((status, length));
            }
            if let Some(value) = line.strip_prefix("content-length: ") {
                length = value.parse().unwrap();
            }
        }
    }

    fn response(&mut self) -> io::Result<(u16, Value)> {
        let (status, length) = self.head()?;
        let mut body = vec![0; length];
        self.socket.read_exact(&mut body)?;
        Ok((status, serde_json::from_slice(&body).unwrap()))
    }

    fn get(&mut self, path: &str) -> (u16, Value) {
        let request = format!("GET {path} HTTP/1.1\r\n{}\r\n", self.headers);
        self.write(&request).unwrap();
        self.response().unwrap()
    }

    fn send(&mut self, path: &str, media_type: &str, body: &[u8]) -> io::Result<()> {
        self.begin(path, media_type, &format!("Content-Length: {}", body.len()))?;
        self.socket.get_mut().write_all(body)
    }

    fn post(&mut self, path: &str, media_type: &str, body: &str) -> io::Result<(u16, Value)> {
        self.send(path, media_type, body.as_bytes())?;
        self.response()
    }

    /// Sends a v2 request.
    fn produce(&mut self, topic: &str, format: &str, body: &Value) -> (u16, Value) {
        let path = format!("/topics/{topic}");
        (self.post(&path, &v2_type(format), &body.to_string())).unwrap()
    }

    /// Sends a v2 request whose records must all be written. Returns the response's body.
    #[track_caller]
    fn written(&mut self, topic: &str, format: &str, body: &Value) -> Value {
        let (status, response) = self.produce(topic, format, body);
        assert_eq!(status, 200, "{response}");
        let offsets = response["offsets"].as_array().unwrap();
        assert_eq!(offsets.len(), body["records"].as_array().unwrap().len());
        assert!(offsets.iter().all(|it| it["offset"].is_i64()), "{response}");
        response
    }

    /// The v3 path of a topic's records.
    fn records_path(&mut self, topic: &str) -> String {
        let (_, clusters) = self.get("/v3/clusters");
        let id = clusters["data"][0]["cluster_id"].as_str().unwrap();
        format!("/v3/clusters/{id}/topics/{topic}/records")
    }

    /// Starts a v3 stream with its first bytes.
    fn open_stream(&mut self, topic: &str, first: &str) {
        let path = self.records_path(topic);
        (self.begin(&path, JSON, "Transfer-Encoding: chunked")).unwrap();
        self.chunk(first);
        assert_eq!(self.head().unwrap().0, 200);
    }

    /// An empty chunk ends the request.
    fn chunk(&mut self, text: &str) {
        (self.write(&format!("{:x}\r\n{text}\r\n", text.len()))).unwrap();
    }

    /// Reads a stream's next report, or `None` at the end of the response.
    fn report(&mut self) -> Option<Value> {
        let length = usize::from_str_radix(&self.line().unwrap(), 16).unwrap();
        let mut chunk = vec![0; length + 2];
        self.socket.read_exact(&mut chunk).unwrap();
        (length > 0).then(|| serde_json::from_slice(&chunk).unwrap())
    }
}

/// A v2 body with one record.
fn one(value: impl Into<Value>) -> Value {
    json!({ "records": [{ "value": value.into() }] })
}

/// A v3 record.
fn v3_string(value: &str) -> String {
    json!({ "value": { "type": "STRING", "data": value } }).to_string()
}

/// The values of partition 0.
fn values(cluster: &Cluster, topic: &str) -> Vec<Vec<u8>> {
    let records = cluster.kafka().read_all(topic, 0);
    records.into_iter().map(|it| it.value).collect()
}

#[track_caller]
fn assert_error((status, body): (u16, Value), code: u64, text: &str) {
    let expected = if code < 1000 { code } else { code / 100 };
    assert_eq!(
        (u64::from(status), &body["error_code"]),
        (expected, &json!(code)),
        "{body}"
    );
    assert!(body["message"].as_str().unwrap().contains(text), "{body}");
}
