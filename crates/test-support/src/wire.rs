//! A frame-level connection to a broker.
//!
//! The `kafka-protocol` crate encodes the messages, and the tests encode frames and record batches.
//! The tests share no encoding code with the broker, so that they do not repeat its bugs.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{ApiKey, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};

const CLIENT_ID: &str = "drave-tests";

pub struct Wire {
    stream: TcpStream,
    correlation_id: i32,
    client_id: String,
}

impl Wire {
    pub fn connect(address: &str) -> io::Result<Wire> {
        let address = address
            .to_socket_addrs()?
            .next()
            .ok_or(io::ErrorKind::NotFound)?;
        Wire::over(TcpStream::connect_timeout(
            &address,
            Duration::from_secs(2),
        )?)
    }

    /// Wraps a connected socket.
    pub fn over(stream: TcpStream) -> io::Result<Wire> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        stream.set_write_timeout(Some(Duration::from_secs(30)))?;
        Ok(Wire {
            stream,
            correlation_id: 0,
            client_id: CLIENT_ID.to_owned(),
        })
    }

    /// Sends requests under another client id.
    pub fn named(self, client_id: &str) -> Wire {
        Wire {
            client_id: client_id.to_owned(),
            ..self
        }
    }

    /// Sets the time limit for responses.
    pub fn set_timeout(&mut self, timeout: Duration) -> io::Result<()> {
        self.stream.set_read_timeout(Some(timeout))
    }

    /// Sends a request and waits for the response.
    pub fn call<R: Request>(&mut self, version: i16, request: &R) -> io::Result<R::Response> {
        let correlation_id = self.send(version, request)?;
        self.receive::<R>(version, correlation_id)
    }

    /// Sends a request and returns its correlation id.
    pub fn send<R: Request>(&mut self, version: i16, request: &R) -> io::Result<i32> {
        self.correlation_id += 1;
        let mut body = BytesMut::new();
        request
            .encode(&mut body, version)
            .map_err(io::Error::other)?;
        let api = (R::KEY, version);
        self.send_bytes(&frame_of(&self.client_id, api, self.correlation_id, &body))?;
        Ok(self.correlation_id)
    }

    /// Waits for the response to a request. Fails if it has missing or extra bytes.
    pub fn receive<R: Request>(
        &mut self,
        version: i16,
        correlation_id: i32,
    ) -> io::Result<R::Response> {
        let mut frame = self.read_frame()?.ok_or(io::ErrorKind::UnexpectedEof)?;
        let header = ResponseHeader::decode(&mut frame, R::Response::header_version(version))
            .map_err(io::Error::other)?;
        if header.correlation_id != correlation_id {
            let got = header.correlation_id;
            return Err(io::Error::other(format!(
                "reply to request {got} where {correlation_id} was due"
            )));
        }
        let response = R::Response::decode(&mut frame, version).map_err(io::Error::other)?;
        match frame.remaining() {
            0 => Ok(response),
            left => Err(io::Error::other(format!(
                "{left} bytes left over after the reply"
            ))),
        }
    }

    /// Sends raw bytes.
    pub fn send_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)
    }

    /// Closes the sending direction of the connection.
    pub fn finish_sending(&mut self) -> io::Result<()> {
        self.stream.shutdown(std::net::Shutdown::Write)
    }

    /// Reads the next frame without its length prefix; `None` if the broker has disconnected.
    pub fn read_frame(&mut self) -> io::Result<Option<Bytes>> {
        let mut length = [0; 4];
        match self.stream.read_exact(&mut length) {
            Err(error) if closed(&error) => return Ok(None),
            other => other?,
        }
        let mut frame =
            vec![0; usize::try_from(i32::from_be_bytes(length)).map_err(io::Error::other)?];
        self.stream.read_exact(&mut frame)?;
        Ok(Some(frame.into()))
    }
}

/// Whether an error means that the broker has closed the connection.
fn closed(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    )
}

/// Encodes a request frame: length, header and `body`. API keys unknown to `kafka-protocol` are
/// newer, and get header version 2.
pub fn frame(api_key: i16, version: i16, correlation_id: i32, body: &[u8]) -> Vec<u8> {
    frame_of(CLIENT_ID, (api_key, version), correlation_id, body)
}

fn frame_of(
    client_id: &str,
    (api_key, version): (i16, i16),
    correlation_id: i32,
    body: &[u8],
) -> Vec<u8> {
    let header_version =
        ApiKey::try_from(api_key).map_or(2, |key| key.request_header_version(version));
    let header = RequestHeader::default()
        .with_request_api_key(api_key)
        .with_request_api_version(version)
        .with_correlation_id(correlation_id)
        .with_client_id(Some(StrBytes::from_string(client_id.to_owned())));
    let mut payload = BytesMut::new();
    header
        .encode(&mut payload, header_version)
        .expect("a header encodes");
    payload.extend_from_slice(body);
    let mut frame = Vec::with_capacity(payload.len() + 4);
    frame.put_i32(i32::try_from(payload.len()).expect("frame under 2 GiB"));
    frame.extend_from_slice(&payload);
    frame
}
