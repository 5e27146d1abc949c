//! A client connection: reads requests ahead, and sends responses in request order.
//!
//! Owned by one task, which runs two concurrent loops. One loop reads frames into a bounded queue.
//! The other ([`Worker`]) starts the requests, awaits them in order and writes the responses.
//!
//! Some kinds of requests [overlap](super::overlap). Any other request starts only after all earlier
//! requests have completed, as in Kafka.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use drave_auth::quotas;
use drave_auth::sasl::{Login, Rule};
use drave_base::failed_batches::FailedBatches;
use drave_base::log_message_rate;
use drave_base::request_charge::SharedCharge;
use drave_config::protocol::ClientListener;
use drave_protocol::header;
use drave_storage::Unpoisoned;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::StrBytes;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, SetOnce, mpsc, watch};
use tracing::{debug, warn};

use super::budget::{Budget, Charges};
use super::connection_quotas::ConnectionPermit;
use super::frame::{FrameError, FrameReader, LENGTH_BYTES};
use super::mute::Mute;
use super::overlap::{self, EarlyStarts, Overlap};
use super::response_queue::ResponseQueue;
use super::{CloseConnection, CompletedRequest, Dispatch, Dispatched, Options, Outcome, Request};
use crate::limits::{
    CONNECTION_REQUESTS_IN_FLIGHT_MAX, CONNECTION_REQUESTS_QUEUED_MAX,
    CONNECTION_RESPONSE_BYTES_MAX, WRITE_STALLED_CROWDED_MS_MAX, WRITE_STALLED_MS_MAX,
};

/// Time limit for a client to authenticate.
const LOGIN_MAX: Duration = Duration::from_secs(20);
/// Time limit for sending the last bytes when a connection closes.
const CLOSE_MAX: Duration = Duration::from_secs(2);

static CONNECTIONS: AtomicU64 = AtomicU64::new(0);

/// The connection state that request handlers can access.
#[derive(Debug)]
pub struct Connection {
    /// Address of the client.
    pub peer: SocketAddr,
    /// Unique while the process runs.
    pub id: u64,
    /// Authentication state.
    pub login: Login,
    /// The client's quotas, cached between requests.
    pub quotas: quotas::Cached,
    /// Pauses the connection while the client is throttled.
    pub mute: Mute,
    /// Decides the order and the prefetching of the next Fetch.
    pub last_fetch: Arc<Mutex<LastFetch>>,
    /// The failed batches that later batches on this connection must not overtake.
    pub failed_batches: Arc<FailedBatches>,
    /// Whether the client has received incomplete metadata from a broker without a controller.
    pub has_stale_metadata: Arc<AtomicBool>,
    /// Whether the client has named itself as librdkafka, or as a binding of it.
    pub is_librdkafka: AtomicBool,
    /// Set once no further request is read, for example because the client has disconnected.
    pub is_closing: Arc<AtomicBool>,
    /// The listener that accepted the connection.
    pub listener: Arc<ClientListener>,
    /// The principal that the client claims before it is authenticated.
    claimed: OnceLock<String>,
    /// Requests that were read and have no response queued yet.
    pending_requests: AtomicUsize,
    /// The charge of the Produce request that is being dispatched.
    offered_charge: Mutex<Option<Charges>>,
    /// The reason of [`Connection::close`].
    close_reason: SetOnce<&'static str>,
}

impl Connection {
    /// Creates a connection with a new id, the default listener and SASL disabled.
    pub fn new(peer: SocketAddr) -> Self {
        Self {
            peer,
            id: CONNECTIONS.fetch_add(1, Ordering::Relaxed),
            login: Login::new(Rule::Disabled),
            quotas: quotas::Cached::default(),
            mute: Mute::new(),
            last_fetch: Arc::default(),
            failed_batches: Arc::default(),
            has_stale_metadata: Arc::default(),
            is_librdkafka: AtomicBool::new(false),
            is_closing: Arc::default(),
            listener: Arc::default(),
            claimed: OnceLock::new(),
            pending_requests: AtomicUsize::new(0),
            offered_charge: Mutex::new(None),
            close_reason: SetOnce::new(),
        }
    }

    /// Closes the connection, after the responses to the requests that were already read. Logs
    /// `reason`, unless the connection has ended before.
    pub fn close(&self, reason: &'static str) {
        // Fails if the connection is already closing.
        self.close_reason.set(reason).ok();
    }

    /// Takes the charge of the Produce request that is being dispatched. The caller must keep the
    /// charge for as long as it keeps records or any slice of the body.
    pub fn take_charge(&self) -> Option<SharedCharge> {
        let charge = self.offered_charge.lock().unpoisoned().take()?;
        Some(Arc::new(charge))
    }

    /// Records the user name that the client claims before it is authenticated.
    pub fn claim(&self, user: &str) {
        if !user.is_empty() {
            self.claimed.get_or_init(|| format!("User:{user}"));
        }
    }

    /// The principal that the client claims, including the type.
    pub fn claimed(&self) -> Option<&str> {
        self.claimed.get().map(String::as_str)
    }

    /// Sets the listener that accepted the connection, and its SASL rule.
    pub fn through(self, listener: Arc<ClientListener>, rule: Rule) -> Self {
        Self {
            login: Login::new(rule),
            listener,
            ..self
        }
    }
}

/// The last Fetch response of a connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct LastFetch {
    /// When the response was complete.
    pub at: Option<tokio::time::Instant>,
    /// The position in its request at which the next Fetch without a session starts to read.
    pub first: usize,
}

struct Received {
    request: Request,
    /// The size, including the four-byte length.
    bytes: usize,
    read_at: Instant,
    charge: Charges,
}

/// A request that was dispatched and is not complete.
struct InFlight {
    dispatched: Dispatched,
    api_key: i16,
    request_bytes: usize,
    read_at: Instant,
    /// Returned to the budget when the request is complete, unless its handler has taken it.
    _charge: Option<Charges>,
    _early_start: Option<OwnedSemaphorePermit>,
}

/// Serves one client until it disconnects, sends a malformed request, or `stop` turns true.
/// Requests already read still get their responses. `login_permit` is held until the client
/// has authenticated.
pub(crate) async fn serve<R, W>(
    (reader, writer): (R, W),
    (connection, login_permit): (Arc<Connection>, Option<ConnectionPermit>),
    dispatch: Arc<dyn Dispatch>,
    options: Options,
    budget: Budget,
    mut stop: watch::Receiver<bool>,
) where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let responses = ResponseQueue::new(budget.responses.clone());
    let early_starts = budget.early_starts.clone();
    let (queue, received) = mpsc::channel(CONNECTION_REQUESTS_QUEUED_MAX);
    let frames = FrameReader::new(reader, budget, options.request_bytes_max, options.pace);
    let client = connection.clone();
    let frames = frames.owned_by(move || client.login.authenticated_principal());
    let reading = {
        let (connection, dispatch) = (connection.clone(), dispatch.clone());
        async move {
            tokio::select! {
                end = read(frames, &connection, queue, options.idle) => report_read_end(&connection, &*dispatch, &end),
                () = login_overdue(&connection, login_permit) => log_close(&connection, "login", &"the client did not authenticate in time"),
                reason = connection.close_reason.wait() => log_close(&connection, reason, reason),
                _ = stop.wait_for(|stop| *stop) => {}
            }
            connection.is_closing.store(true, Ordering::Relaxed);
        }
    };
    let mut worker = Worker {
        connection: connection.clone(),
        dispatch: dispatch.clone(),
        writer,
        received,
        input_ended: false,
        next: None,
        in_flight: VecDeque::new(),
        early_starts,
        responses,
        unflushed: false,
    };
    let end = {
        let mut working = pin!(worker.run());
        tokio::select! {
            end = &mut working => end,
            () = reading => working.await,
        }
    };
    dispatch.closed(&connection);
    match end {
        Ok(()) => {}
        Err(End::Refused(close)) => {
            log_close(&connection, "refused", &close.reason);
        }
        Err(End::Write(error)) => {
            debug!(peer = %connection.peer, %error, "client connection failed")
        }
    }
    // TLS sends a close notification, which can block if the client has stopped reading.
    let closing = tokio::time::timeout(CLOSE_MAX, worker.writer.shutdown());
    if let Ok(Err(error)) = closing.await {
        debug!(peer = %connection.peer, %error, "cannot shut down a client connection cleanly");
    }
}

/// Completes if the client does not authenticate in time. Releases `login_permit` once the client
/// has authenticated.
async fn login_overdue(connection: &Connection, login_permit: Option<ConnectionPermit>) {
    let proven = tokio::time::timeout(LOGIN_MAX, connection.login.proven());
    if proven.await.is_ok() {
        drop(login_permit);
        std::future::pending().await
    }
}

enum ReadEnd {
    Frame(FrameError),
    Header(header::HeaderError),
    WorkerStopped,
}

fn report_read_end(connection: &Connection, dispatch: &dyn Dispatch, end: &ReadEnd) {
    let peer = connection.peer;
    match end {
        ReadEnd::WorkerStopped | ReadEnd::Frame(FrameError::Closed) => {}
        ReadEnd::Frame(error @ (FrameError::Io(_) | FrameError::Idle)) => {
            debug!(%peer, reason = %error, "closing a client's connection");
        }
        ReadEnd::Frame(error) => log_close(connection, error.kind(), error),
        // A GSSAPI token begins with the byte 0x60.
        ReadEnd::Header(header::HeaderError::UnsupportedApi(0x6000..=0x60ff)) => {
            let reason = "the client sent a Kerberos (GSSAPI) token without SaslHandshake: \
                          upgrade the client, for example sarama to 1.46.1 or later";
            log_close(connection, "kerberos without handshake", &reason);
        }
        ReadEnd::Header(header::HeaderError::UnsupportedVersion(reason)) => {
            if let Some(withheld) = log_message_rate::pass("unsupported version") {
                warn!(%peer, client_id = reason.client_id, %reason, withheld, "closing a client's connection");
            }
            if !connection.login.is_missing() {
                dispatch.unsupported(connection, reason);
            }
        }
        ReadEnd::Header(error) => log_close(connection, "header", error),
    }
}

fn log_close(connection: &Connection, kind: &'static str, reason: &dyn fmt::Display) {
    if let Some(withheld) = log_message_rate::pass(kind) {
        warn!(peer = %connection.peer, %reason, withheld, "closing a client's connection");
    }
}

async fn read<R: AsyncRead + Unpin>(
    mut frames: FrameReader<R>,
    connection: &Connection,
    queue: mpsc::Sender<Received>,
    idle: Duration,
) -> ReadEnd {
    loop {
        if !connection.mute.wait(idle).await {
            return ReadEnd::Frame(FrameError::Idle);
        }
        let frame = match frames.next(idle, || connection.login.is_missing()).await {
            Ok(frame) => frame,
            // A client that waits for a response is not idle.
            Err(FrameError::Idle) if connection.pending_requests.load(Ordering::Relaxed) > 0 => {
                continue;
            }
            Err(error) => {
                frames
                    .backlog
                    .is_disconnected
                    .store(true, Ordering::Relaxed);
                return ReadEnd::Frame(error);
            }
        };
        let is_raw_token = connection.login.uses_raw_tokens();
        let decoded = if is_raw_token {
            Ok(header::bare_sasl(frame.bytes.clone()))
        } else {
            header::decode(&frame.bytes)
        };
        let request = match decoded {
            Ok(request) => request,
            Err(error) => return ReadEnd::Header(error),
        };
        connection.pending_requests.fetch_add(1, Ordering::Relaxed);
        if queue
            .send(Received {
                request,
                bytes: LENGTH_BYTES + frame.bytes.len(),
                read_at: Instant::now(),
                charge: frame.charge,
            })
            .await
            .is_err()
        {
            return ReadEnd::WorkerStopped;
        }
        if is_raw_token {
            // The outcome decides whether the next frame is a token. A Kerberos client sends its
            // first request without waiting.
            tokio::select! {
                () = connection.login.raw_token_handled.notified() => {}
                () = queue.closed() => return ReadEnd::WorkerStopped,
            }
        }
    }
}

/// Why the server closes a connection before its client disconnects.
enum End {
    Refused(CloseConnection),
    Write(io::Error),
}

/// Starts requests, awaits them in order, writes the responses.
struct Worker<W> {
    connection: Arc<Connection>,
    dispatch: Arc<dyn Dispatch>,
    writer: W,
    received: mpsc::Receiver<Received>,
    input_ended: bool,
    /// The next request from `received`. It cannot start until the in-flight requests complete.
    next: Option<Received>,
    /// In request order, which is the order of the responses.
    in_flight: VecDeque<InFlight>,
    early_starts: EarlyStarts,
    responses: ResponseQueue,
    /// TLS may buffer the last written bytes until it is flushed.
    unflushed: bool,
}

enum Event {
    /// The batches of the newest request have been queued on their partitions.
    Prepared,
    Completed(Outcome),
    Written(io::Result<usize>),
    Flushed(io::Result<()>),
    /// The next request has arrived, or the input has ended.
    Received,
    /// The unsent responses of all clients are below their limit again.
    ResponseCapacity,
}

impl<W: AsyncWrite + Unpin> Worker<W> {
    async fn run(&mut self) -> Result<(), End> {
        loop {
            self.start_next();
            if self.input_ended
                && self.next.is_none()
                && self.in_flight.is_empty()
                && self.responses.is_empty()
                && !self.unflushed
            {
                return Ok(());
            }
            match self.event().await {
                Event::Prepared => {}
                Event::Completed(outcome) => {
                    self.connection
                        .pending_requests
                        .fetch_sub(1, Ordering::Relaxed);
                    let waiting = self.responses.bytes();
                    let close = match outcome {
                        Ok(Some(response)) => {
                            self.responses.push(response);
                            None
                        }
                        Ok(None) => None,
                        Err(close) => Some(close),
                    };
                    if let Some(in_flight) = self.in_flight.pop_front() {
                        self.dispatch.completed(&CompletedRequest {
                            api_key: in_flight.api_key,
                            request_bytes: in_flight.request_bytes,
                            response_bytes: self.responses.bytes() - waiting,
                            duration: in_flight.read_at.elapsed(),
                        });
                    }
                    if self.in_flight.is_empty() {
                        self.in_flight.shrink_to(CONNECTION_REQUESTS_IN_FLIGHT_MAX);
                    }
                    if let Some(close) = close {
                        self.flush().await.map_err(End::Write)?;
                        return Err(End::Refused(close));
                    }
                }
                Event::Written(written) => {
                    self.responses.advance(written.map_err(End::Write)?);
                    self.unflushed = true;
                }
                Event::Flushed(flushed) => {
                    flushed.map_err(End::Write)?;
                    self.unflushed = false;
                }
                Event::Received => self.input_ended = self.next.is_none(),
                Event::ResponseCapacity => {}
            }
        }
    }

    /// Waits for the next event. Collects ready responses before it writes, so they share a write.
    async fn event(&mut self) -> Event {
        let in_flight = &mut self.in_flight;
        let may_receive = self.next.is_none()
            && !self.input_ended
            && self.responses.bytes() <= CONNECTION_RESPONSE_BYTES_MAX;
        // The response to a lookup can be far larger than its request.
        let has_space = self.responses.is_empty()
            || (self.responses.bytes() <= CONNECTION_RESPONSE_BYTES_MAX
                && !self.responses.budget.is_full());
        let may_complete = in_flight.front().is_some_and(|oldest| {
            has_space || Overlap::of(oldest.api_key) != Some(Overlap::OffsetLookup)
        });
        tokio::select! {
            biased;
            event = poll_fn(|context| poll_in_flight(in_flight, context)), if may_complete => event,
            sent = send(&mut self.writer, &self.responses), if !self.responses.is_empty() || self.unflushed => sent,
            received = self.received.recv(), if may_receive => {
                self.next = received;
                Event::Received
            }
            () = self.responses.budget.wait_for(0), if in_flight.is_empty() && self.next.is_some() => Event::ResponseCapacity,
        }
    }

    fn start_next(&mut self) {
        if self.responses.budget.is_full() {
            return;
        }
        let mut early_start = None;
        let Some(received) = self
            .next
            .take_if(|next| match overlap_of(next, &self.in_flight) {
                None => self.in_flight.is_empty(),
                Some(Overlap::Produce) => self.in_flight.len() < CONNECTION_REQUESTS_IN_FLIGHT_MAX,
                Some(kind) => {
                    early_start = self.early_starts.try_admit(kind);
                    early_start.is_some() && next.charge.try_add(overlap::handler_bytes(next.bytes))
                }
            })
        else {
            return;
        };
        let Received {
            mut request,
            bytes: request_bytes,
            read_at,
            mut charge,
        } = received;
        let api_key = request.header.api_key;
        let is_produce = api_key == ApiKey::Produce as i16;
        let (dispatched, charge) = if is_produce {
            // The header outlives the charge, so it must not keep the frame in memory.
            let client_id = &mut request.header.client_id;
            *client_id = (client_id.as_deref()).map(|id| StrBytes::from_string(id.to_owned()));
            charge.backlog.queued_at = Some(tokio::time::Instant::now());
            let offered = &self.connection.offered_charge;
            *offered.lock().unpoisoned() = Some(charge);
            let dispatched = self.dispatch.dispatch(&self.connection, request);
            (dispatched, offered.lock().unpoisoned().take())
        } else {
            let dispatched = self.dispatch.dispatch(&self.connection, request);
            (dispatched, Some(charge))
        };
        self.in_flight.push_back(InFlight {
            dispatched,
            api_key,
            request_bytes,
            read_at,
            _charge: charge,
            _early_start: early_start,
        });
    }

    async fn flush(&mut self) -> io::Result<()> {
        while !self.responses.is_empty() {
            let written = write(&mut self.writer, &self.responses).await?;
            self.responses.advance(written);
        }
        // Closing the connection flushes it, with a timeout.
        Ok(())
    }
}

/// The kind of `next`, if it can overlap with the requests that are in flight.
fn overlap_of(next: &Received, in_flight: &VecDeque<InFlight>) -> Option<Overlap> {
    let newest = in_flight.back()?;
    let is_running = matches!(newest.dispatched, Dispatched::Running(_));
    let kind = Overlap::of(next.request.header.api_key);
    kind.filter(|_| is_running && kind == Overlap::of(newest.api_key))
}

/// Only the newest request can still be preparing, and only the oldest may send its response.
fn poll_in_flight(in_flight: &mut VecDeque<InFlight>, context: &mut Context<'_>) -> Poll<Event> {
    if let Some(newest) = in_flight.back_mut()
        && let Dispatched::Preparing(preparing) = &mut newest.dispatched
        && let Poll::Ready(pending) = preparing.as_mut().poll(context)
    {
        newest.dispatched = Dispatched::Running(pending);
        return Poll::Ready(Event::Prepared);
    }
    match in_flight.front_mut().map(|oldest| &mut oldest.dispatched) {
        Some(Dispatched::Running(pending)) => pending.as_mut().poll(context).map(Event::Completed),
        _ => Poll::Pending,
    }
}

/// Writes some of the queued bytes, or flushes if there are none.
async fn send<W: AsyncWrite + Unpin>(writer: &mut W, responses: &ResponseQueue) -> Event {
    if responses.is_empty() {
        let stalled = || {
            Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the client is not reading its responses",
            ))
        };
        let limit = Duration::from_millis(WRITE_STALLED_MS_MAX);
        let flushed = tokio::time::timeout(limit, writer.flush()).await;
        Event::Flushed(flushed.unwrap_or_else(|_| stalled()))
    } else {
        Event::Written(write(writer, responses).await)
    }
}

/// Writes some of the queued bytes. Fails with `TimedOut` when the client reads nothing for
/// [`WRITE_STALLED_MS_MAX`], or for [`WRITE_STALLED_CROWDED_MS_MAX`] while unsent responses keep
/// other clients from fetching.
async fn write<W: AsyncWrite + Unpin>(
    writer: &mut W,
    responses: &ResponseQueue,
) -> io::Result<usize> {
    let step = Duration::from_millis(WRITE_STALLED_CROWDED_MS_MAX);
    let mut writing = pin!(responses.write_to(writer));
    for _ in 0..WRITE_STALLED_MS_MAX / WRITE_STALLED_CROWDED_MS_MAX {
        match tokio::time::timeout(step, &mut writing).await {
            Ok(written) => return written,
            Err(_) if responses.budget.is_scarce() => break,
            Err(_) => {}
        }
    }
    Err(io::Error::new(
        io::ErrorKind::TimedOut,
        "the client is not reading its responses",
    ))
}
