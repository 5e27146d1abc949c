//! The two tasks of a connection: one writes requests, one reads responses.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use drave_primitives::Unpoisoned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc, oneshot};

use super::error::ClientError;
use super::restrictions::{Counted, Restrictions};
use super::tls_fault::TlsFault;

/// Larger responses are treated as malformed.
const RESPONSE_BYTES_MAX: usize = 512 << 20;

/// Maximum time for a dropped connection to write its queued requests and be closed by the broker.
const LINGER: Duration = Duration::from_millis(if cfg!(test) { 10 } else { 10_000 });

/// Smaller buffers are not reused.
const KEPT_BYTES_MIN: usize = 256 << 10;
/// Maximum number of buffers kept. A consumer processes one response while the next ones arrive.
const KEPT_MAX: usize = 4;

/// A socket before its handshake.
pub(super) enum Socket {
    Tcp(TcpStream),
    /// A stream within the process.
    Dialed(DuplexStream),
}

/// A request on its way to the socket.
pub(super) struct Outgoing {
    pub(super) chunks: Vec<Bytes>,
    pub(super) correlation_id: i32,
    /// `None`: the broker sends no response (`acks=0`).
    pub(super) response: Option<ResponseSender>,
}

/// Passes a response to the caller that waits for it.
pub(super) type ResponseSender = oneshot::Sender<Result<Bytes, ClientError>>;

/// The state that a connection shares with its tasks.
pub(super) struct InFlight {
    /// Correlation ids and receivers of the requests in flight, oldest first. `Err` once the
    /// connection has failed.
    pub(super) requests: Mutex<Result<VecDeque<(i32, ResponseSender)>, ClientError>>,
    /// Notified when the last handle of the connection is dropped.
    pub(super) dropped: Notify,
    failed: Notify,
    pub(super) restrictions: Option<Arc<Restrictions>>,
}

impl InFlight {
    pub(super) fn new(restrictions: Option<Arc<Restrictions>>) -> InFlight {
        InFlight {
            restrictions,
            requests: Mutex::new(Ok(VecDeque::new())),
            dropped: Notify::new(),
            failed: Notify::new(),
        }
    }

    pub(super) fn fail(&self, error: ClientError) {
        let mut waiting = self.requests.lock().unpoisoned();
        if let Ok(queue) = &mut *waiting {
            for (_, response) in queue.drain(..) {
                drop(response.send(Err(error.clone())));
            }
            *waiting = Err(error);
            self.failed.notify_one();
        }
    }
}

pub(super) fn lost(address: &str, error: &std::io::Error) -> ClientError {
    ClientError::Lost {
        address: address.to_owned(),
        reason: error.to_string(),
        tls: TlsFault::of(error),
    }
}

/// Spawns the two tasks of a socket. Both exit when the connection fails or is dropped, even if the
/// peer neither reads nor closes its end.
pub(super) fn serve(
    (read, write): (
        impl AsyncRead + Unpin + Send + 'static,
        impl AsyncWrite + Unpin + Send + 'static,
    ),
    queue: mpsc::Receiver<Outgoing>,
    waiting: &Arc<InFlight>,
    address: &str,
) {
    let (waiting, address) = (waiting.clone(), address.to_owned());
    let writer = tokio::spawn(write_requests(
        write,
        queue,
        waiting.clone(),
        address.clone(),
    ));
    tokio::spawn(async move {
        let abandoned = async {
            waiting.dropped.notified().await;
            tokio::time::sleep(LINGER).await;
        };
        tokio::select! {
            biased;
            () = waiting.failed.notified() => {}
            () = abandoned => {}
            () = read_responses(read, &waiting, address) => {}
        }
        writer.abort();
    });
}

/// Writes queued requests until the connection is dropped.
async fn write_requests(
    mut socket: impl AsyncWrite + Unpin,
    mut queue: mpsc::Receiver<Outgoing>,
    waiting: Arc<InFlight>,
    address: String,
) {
    while let Some(request) = queue.recv().await {
        if let Some(response) = request.response {
            match &mut *waiting.requests.lock().unpoisoned() {
                Ok(waiting) => waiting.push_back((request.correlation_id, response)),
                Err(error) => drop(response.send(Err(error.clone()))),
            }
        }
        if let Err(error) = write_vectored(&mut socket, request.chunks).await {
            waiting.fail(lost(&address, &error));
            return;
        }
    }
    // Send the TLS close alert, or the broker would wait for more data.
    drop(socket.shutdown().await);
}

async fn write_vectored(
    socket: &mut (impl AsyncWrite + Unpin),
    chunks: Vec<Bytes>,
) -> std::io::Result<()> {
    let mut chunks = VecDeque::from(chunks);
    while !chunks.is_empty() {
        let slices: Vec<IoSlice<'_>> = chunks
            .iter()
            .take(64)
            .map(|chunk| IoSlice::new(chunk))
            .collect();
        let mut written = socket.write_vectored(&slices).await?;
        if written == 0 {
            return Err(std::io::ErrorKind::WriteZero.into());
        }
        while let Some(first) = chunks.front_mut() {
            if written < first.len() {
                first.advance(written);
                break;
            }
            written -= first.len();
            chunks.pop_front();
        }
    }
    // TLS may buffer the last bytes until they are flushed.
    socket.flush().await
}

/// Passes each response to the oldest request in flight.
async fn read_responses(mut socket: impl AsyncRead + Unpin, waiting: &InFlight, address: String) {
    let mut buffers = Buffers::default();
    loop {
        let response =
            read_response(&mut socket, &mut buffers, waiting.restrictions.as_deref()).await;
        let bytes = match response {
            Ok(bytes) => bytes,
            Err(error) => return waiting.fail(lost(&address, &error)),
        };
        let correlation_id = i32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]);
        let first = waiting
            .requests
            .lock()
            .unpoisoned()
            .as_mut()
            .ok()
            .and_then(VecDeque::pop_front);
        match first {
            Some((expected, response)) if expected == correlation_id => {
                drop(response.send(Ok(bytes)));
            }
            first => {
                let expected = first.map(|(expected, _)| expected);
                let reason = format!(
                    "the response has correlation id {correlation_id}, expected {expected:?}"
                );
                return waiting.fail(ClientError::Malformed { address, reason });
            }
        }
    }
}

/// Buffers of earlier responses, reused once the response is dropped. Allocating new memory costs
/// more than filling it.
#[derive(Default)]
struct Buffers(Vec<BytesMut>);

impl Buffers {
    fn take(&mut self, length: usize) -> BytesMut {
        let free = self.0.iter_mut().position(|kept| kept.try_reclaim(length));
        match free {
            Some(free) => self.0.swap_remove(free),
            None => BytesMut::with_capacity(length.min(1 << 20)),
        }
    }

    fn keep(&mut self, buffer: BytesMut, length: usize) {
        if length >= KEPT_BYTES_MIN {
            if self.0.len() == KEPT_MAX {
                self.0.remove(0);
            }
            self.0.push(buffer);
        }
    }
}

async fn read_response(
    socket: &mut (impl AsyncRead + Unpin),
    buffers: &mut Buffers,
    restrictions: Option<&Restrictions>,
) -> std::io::Result<Bytes> {
    let length = match socket.read_u32().await {
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
            return Err(std::io::Error::other("closed by the broker"));
        }
        length => length? as usize,
    };
    if length == u32::from_be_bytes(*b"HTTP") as usize {
        return Err(std::io::Error::other(
            "the port serves HTTP: connect to the broker's Kafka listener instead",
        ));
    }
    // An alert of TLS 1.0 to 1.3.
    if matches!(length >> 8, 0x15_0301..=0x15_0303) {
        return Err(std::io::Error::other(
            "the listener speaks TLS, but the client does not: set security.protocol to SSL or \
             SASL_SSL",
        ));
    }
    if !(4..=RESPONSE_BYTES_MAX).contains(&length) {
        return Err(std::io::Error::other(format!(
            "invalid response size of {length} bytes"
        )));
    }
    let permit = match restrictions {
        Some(restrictions) => restrictions.admit(length).await?,
        None => None,
    };
    let mut bytes = buffers.take(length);
    while bytes.len() < length {
        let missing = length - bytes.len();
        bytes.reserve(missing);
        let read = socket.read_buf(&mut (&mut bytes).limit(missing)).await?;
        if read == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
    }
    let response = bytes.split().freeze();
    if let Some(permit) = permit {
        return Ok(Bytes::from_owner(Counted {
            bytes: response,
            _permit: permit,
        }));
    }
    buffers.keep(bytes, length);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Connection, Security};

    async fn all_tasks_exit() {
        let (runtime, started) = (tokio::runtime::Handle::current(), std::time::Instant::now());
        while runtime.metrics().num_alive_tasks() > 0 {
            assert!(started.elapsed().as_secs() < 120, "a task has leaked");
            tokio::time::sleep(LINGER).await;
        }
    }

    /// With the 1-byte socket buffer, the writer task blocks as well as the reader task.
    #[tokio::test]
    async fn a_peer_that_never_responds_leaks_no_task_or_socket() {
        for buffer in [1, 4096] {
            let (own, mut peer) = tokio::io::duplex(buffer);
            let socket = Socket::Dialed(own);
            let security = Security::default();
            let step = tokio::sync::watch::Sender::new("");
            let connected =
                Connection::open("a:1", socket, "test", &security, Arc::default(), step);
            assert!(tokio::time::timeout(LINGER, connected).await.is_err());
            all_tasks_exit().await;
            assert!(peer.write_all(b"x").await.is_err());
        }
    }

    #[tokio::test]
    async fn a_timeout_closes_the_socket_even_if_the_connection_is_still_referenced() {
        let (own, mut peer) = tokio::io::duplex(1);
        let (outgoing, queue) = mpsc::channel(1);
        let waiting = Arc::new(InFlight::new(None));
        serve(tokio::io::split(own), queue, &waiting, "a:1");
        waiting.fail(ClientError::TimedOut("a:1".to_owned()));
        all_tasks_exit().await;
        assert!(outgoing.is_closed());
        assert!(peer.write_all(b"x").await.is_err());
    }

    #[tokio::test]
    async fn a_response_waits_for_the_memory_budget_and_never_exceeds_it() {
        use futures_util::FutureExt;
        let restrictions = Restrictions::new(150_000, Box::new(|_| Ok(())));
        let read = |length: u32| {
            let frame = [length.to_be_bytes().to_vec(), vec![0; length as usize]].concat();
            read_response(
                &mut &frame[..],
                &mut Buffers::default(),
                Some(&restrictions),
            )
            .now_or_never()
        };
        assert!(read(150_001).unwrap().is_err());
        let slice = read(100_000).unwrap().unwrap().slice(..1);
        assert!(read(100_000).is_none() && read(100).is_some());
        drop(slice);
        assert!(read(150_000).unwrap().is_ok());
    }

    #[test]
    fn a_buffer_is_reused_after_its_response_is_dropped() {
        let mut buffers = Buffers::default();
        let mut respond = || {
            let mut buffer = buffers.take(KEPT_BYTES_MIN);
            buffer.put_bytes(1, KEPT_BYTES_MIN);
            let response = buffer.split().freeze();
            buffers.keep(buffer, KEPT_BYTES_MIN);
            response
        };
        let (first, second) = (respond(), respond());
        assert_ne!(first.as_ptr(), second.as_ptr());
        let place = first.as_ptr();
        drop(first);
        assert_eq!(respond().as_ptr(), place);
    }
}
