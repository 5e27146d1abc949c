//! The send queue of one connection, and the task that writes it to the socket.
//!
//! Any task can push frames, and one writer task takes them in batches. Frames are sent in FIFO
//! order, except that control frames overtake bulk frames. The queue is bounded in bytes. A frame
//! counts against the bound until it has been written to the socket.
//!
//! A large append first waits, in FIFO order, for a [`Share`] of a much smaller budget. Groups with
//! a backlog therefore take turns on a saturated link, and little data is queued ahead of the small
//! appends of other groups.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use super::frames::{Frame, Heartbeat};
use super::{TransportError, lock};
use crate::limits::{
    BACKLOG_BYTES_MAX, FRAME_BYTES_MAX, OUTBOX_BYTES_MAX, OUTBOX_CONTROL_BYTES_EXTRA,
    WRITE_BATCH_BYTES, WRITE_BATCH_FRAMES_MAX, WRITE_COPY_BYTES_MAX, WRITE_SLICES_MAX,
};

/// The part of [`BACKLOG_BYTES_MAX`] that a frame has, if any, until the socket has taken it.
pub(crate) type Share = Option<OwnedSemaphorePermit>;

#[derive(Default)]
struct Queues {
    heartbeat: Option<Heartbeat>,
    control: VecDeque<(Frame, Share)>,
    bulk: VecDeque<(Frame, Share)>,
    bytes: usize,
    writer_waits: bool,
    /// Somebody waits for room.
    is_awaited: bool,
    closed: bool,
}

/// The queue of one connection.
pub(crate) struct Outbox {
    queues: Mutex<Queues>,
    backlog: Arc<Semaphore>,
    wake: Notify,
    space: Notify,
    closed: AtomicBool,
    closing: Notify,
}

impl Default for Outbox {
    fn default() -> Outbox {
        Outbox {
            queues: Mutex::default(),
            backlog: Arc::new(Semaphore::new(BACKLOG_BYTES_MAX)),
            wake: Notify::new(),
            space: Notify::new(),
            closed: AtomicBool::new(false),
            closing: Notify::new(),
        }
    }
}

impl Outbox {
    /// Queues a frame. Fails if the connection is closed, the frame too large or the queue full.
    pub(crate) fn push(&self, frame: Frame, control: bool) -> Result<(), TransportError> {
        self.push_with(frame, None, control)
    }

    /// As [`Outbox::push`], with the share that [`Outbox::wait_for_turn`] has given the frame.
    pub(crate) fn push_with(
        &self,
        frame: Frame,
        share: Share,
        control: bool,
    ) -> Result<(), TransportError> {
        let bytes = frame.wire_bytes();
        if bytes > FRAME_BYTES_MAX {
            return Err(TransportError::Full);
        }
        let mut queues = lock(&self.queues);
        if queues.closed {
            return Err(TransportError::Unreachable);
        }
        let extra = if control {
            OUTBOX_CONTROL_BYTES_EXTRA
        } else {
            0
        };
        if queues.bytes > 0 && queues.bytes + bytes > OUTBOX_BYTES_MAX + extra {
            return Err(TransportError::Full);
        }
        queues.bytes += bytes;
        if control {
            queues.control.push_back((frame, share))
        } else {
            queues.bulk.push_back((frame, share))
        }
        self.wake_writer(&mut queues);
        Ok(())
    }

    /// Queues a heartbeat ahead of everything else. It replaces an older one that is not sent yet.
    pub(crate) fn push_heartbeat(&self, heartbeat: Heartbeat) {
        let mut queues = lock(&self.queues);
        if !queues.closed {
            queues.heartbeat = Some(heartbeat);
            self.wake_writer(&mut queues);
        }
    }

    fn wake_writer(&self, queues: &mut Queues) {
        if std::mem::take(&mut queues.writer_waits) {
            self.wake.notify_one();
        }
    }

    /// Waits until it is the turn of a frame of so many bytes, or the connection is closed.
    pub(crate) async fn wait_for_turn(&self, bytes: usize) -> Share {
        let bytes = bytes.min(BACKLOG_BYTES_MAX) as u32;
        self.backlog.clone().acquire_many_owned(bytes).await.ok()
    }

    /// Whether frames wait for their turn: the first one that does has taken all that is free.
    pub(crate) fn is_backed_up(&self) -> bool {
        self.backlog.available_permits() == 0
    }

    /// Waits until `bytes` more fit into the queue, or the connection is closed.
    pub(crate) async fn wait_for_room(&self, bytes: usize) {
        loop {
            let mut space = std::pin::pin!(self.space.notified());
            space.as_mut().enable();
            {
                let mut queues = lock(&self.queues);
                let fits = queues.bytes == 0 || queues.bytes + bytes <= OUTBOX_BYTES_MAX;
                if queues.closed || fits {
                    return;
                }
                queues.is_awaited = true;
            }
            space.await;
        }
    }

    /// Bytes that are queued and not taken by the socket yet.
    pub(crate) fn bytes(&self) -> usize {
        lock(&self.queues).bytes
    }

    /// Returns whether the socket has taken everything, or the connection is closed.
    pub(crate) fn is_drained(&self) -> bool {
        let queues = lock(&self.queues);
        queues.closed || queues.bytes == 0
    }

    /// Closes the connection: drops what is queued, and lets its tasks end.
    pub(crate) fn close(&self) {
        let dropped = {
            let mut queues = lock(&self.queues);
            let dropped = std::mem::take(&mut *queues);
            queues.closed = true;
            dropped
        };
        drop(dropped);
        self.backlog.close();
        self.closed.store(true, Ordering::Release);
        self.closing.notify_waiters();
        self.space.notify_waiters();
    }

    /// Resolves once [`Outbox::close`] was called.
    pub(crate) async fn closed(&self) {
        let mut closing = std::pin::pin!(self.closing.notified());
        closing.as_mut().enable();
        if !self.closed.load(Ordering::Acquire) {
            closing.await;
        }
    }

    /// Moves the next batch into `batch`, and returns its bytes and the shares of all its frames. Waits for the first frame.
    async fn take_batch(&self, batch: &mut Vec<Frame>) -> (usize, Share) {
        loop {
            {
                let mut queues = lock(&self.queues);
                let (mut bytes, mut shares): (usize, Share) = (0, None);
                if let Some(heartbeat) = queues.heartbeat.take() {
                    batch.push(Frame::heartbeat(&heartbeat));
                }
                while bytes < WRITE_BATCH_BYTES && batch.len() < WRITE_BATCH_FRAMES_MAX {
                    let next = match queues.control.pop_front() {
                        Some(frame) => Some(frame),
                        None => queues.bulk.pop_front(),
                    };
                    let Some((frame, share)) = next else { break };
                    match (&mut shares, share) {
                        (Some(shares), Some(share)) => shares.merge(share),
                        (None, share) => shares = share,
                        (_, None) => {}
                    }
                    bytes += frame.wire_bytes();
                    batch.push(frame);
                }
                if !batch.is_empty() {
                    return (bytes, shares);
                }
                queues.writer_waits = true;
            }
            self.wake.notified().await;
            // Other groups that are ready to run add their frames to the same system call.
            tokio::task::yield_now().await;
        }
    }

    fn written(&self, bytes: usize) {
        let is_awaited = {
            let mut queues = lock(&self.queues);
            // A closed queue counts nothing, but its last batch may still have been written.
            let is_counted = queues.closed || queues.bytes >= bytes;
            assert!(is_counted, "more bytes were written than queued");
            queues.bytes = queues.bytes.saturating_sub(bytes);
            std::mem::take(&mut queues.is_awaited)
        };
        if is_awaited {
            self.space.notify_waiters();
        }
    }

    /// The writer task. Returns when the socket fails.
    pub(crate) async fn write_to(&self, mut socket: impl AsyncWrite + Unpin) -> io::Error {
        let mut batch = Vec::new();
        let mut heads = BytesMut::new();
        let mut pieces = VecDeque::new();
        loop {
            let (bytes, shares) = self.take_batch(&mut batch).await;
            for frame in batch.drain(..) {
                gather(frame, &mut heads, &mut pieces);
            }
            if !heads.is_empty() {
                pieces.push_back(heads.split().freeze());
            }
            if let Err(error) = write_pieces(&mut socket, &mut pieces).await {
                return error;
            }
            self.written(bytes);
            drop(shares);
        }
    }
}

/// Appends a frame to the pieces to write. Small pieces are copied into `heads`, large ones are
/// not.
fn gather(frame: Frame, heads: &mut BytesMut, pieces: &mut VecDeque<Bytes>) {
    frame.put_head(heads);
    for piece in std::iter::once(frame.message.header).chain(frame.message.payload) {
        if piece.len() <= WRITE_COPY_BYTES_MAX {
            heads.extend_from_slice(&piece);
        } else {
            pieces.push_back(heads.split().freeze());
            pieces.push_back(piece);
        }
    }
}

async fn write_pieces(
    socket: &mut (impl AsyncWrite + Unpin),
    pieces: &mut VecDeque<Bytes>,
) -> io::Result<()> {
    while !pieces.is_empty() {
        let mut slices = [io::IoSlice::new(&[]); WRITE_SLICES_MAX];
        let mut used = 0;
        for (slot, piece) in slices.iter_mut().zip(pieces.iter()) {
            *slot = io::IoSlice::new(piece);
            used += 1;
        }
        let mut written = socket.write_vectored(&slices[..used]).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        while let Some(piece) = pieces.front_mut() {
            if piece.len() > written {
                bytes::Buf::advance(piece, written);
                break;
            }
            written -= piece.len();
            pieces.pop_front();
        }
    }
    // Nothing to do for TCP; TLS may still hold a part.
    socket.flush().await
}
