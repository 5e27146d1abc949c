//! The send queue of one connection, and the task that writes it to the socket.
//!
//! Any task can push frames, and one writer task takes them in batches. Frames are sent in FIFO
//! order, except that control frames overtake bulk frames. The queue is bounded in bytes. A frame
//! counts against the bound until it has been written to the socket.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::task::{Poll, Waker};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;

use super::frames::{Frame, Heartbeat};
use super::{TransportError, lock};
use crate::limits::{
    FRAME_BYTES_MAX, OUTBOX_BYTES_MAX, OUTBOX_CONTROL_BYTES_EXTRA, WRITE_BATCH_BYTES,
    WRITE_BATCH_FRAMES_MAX, WRITE_COPY_BYTES_MAX, WRITE_SLICES_MAX,
};

/// The first heartbeat is padded, and then one in this many. An idle link that begins to lose large
/// packets is therefore noticed before a failover needs it.
const HEARTBEATS_PER_PROBE: u64 = 30;

#[derive(Default)]
struct Queues {
    heartbeat: Option<Heartbeat>,
    heartbeats_sent: u64,
    control: VecDeque<Frame>,
    bulk: VecDeque<Frame>,
    bytes: usize,
    waiting_writer: Option<Waker>,
    /// Whether a sender is waiting for space.
    is_awaited: bool,
    closed: bool,
}

#[derive(Default)]
pub(crate) struct Outbox {
    queues: Mutex<Queues>,
    space: Notify,
    closed: AtomicBool,
    closing: Notify,
}

impl Outbox {
    /// Queues a frame. Fails if the connection is closed, the frame too large or the queue full.
    pub(crate) fn push(&self, frame: Frame, control: bool) -> Result<(), TransportError> {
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
            queues.control.push_back(frame)
        } else {
            queues.bulk.push_back(frame)
        }
        unlock_and_wake_writer(queues);
        Ok(())
    }

    /// Queues a heartbeat ahead of everything else. It replaces an older one that is not sent yet.
    pub(crate) fn push_heartbeat(&self, heartbeat: Heartbeat) {
        let mut queues = lock(&self.queues);
        if !queues.closed {
            queues.heartbeat = Some(heartbeat);
            unlock_and_wake_writer(queues);
        }
    }

    /// Waits until `bytes` more fit into the queue, or the connection is closed.
    pub(crate) async fn wait_for_space(&self, bytes: usize) {
        loop {
            // This future receives every `notify_waiters` after its creation.
            let space = self.space.notified();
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

    /// Returns the queued bytes that have not been written to the socket yet.
    pub(crate) fn bytes(&self) -> usize {
        lock(&self.queues).bytes
    }

    /// Whether all frames have been written to the socket, or the connection is closed.
    pub(crate) fn is_drained(&self) -> bool {
        let queues = lock(&self.queues);
        queues.closed || queues.bytes == 0
    }

    /// Closes the connection: drops the queued frames, and lets its tasks exit.
    pub(crate) fn close(&self) {
        let dropped = {
            let mut queues = lock(&self.queues);
            let dropped = std::mem::take(&mut *queues);
            queues.closed = true;
            dropped
        };
        drop(dropped);
        self.closed.store(true, Ordering::Release);
        self.closing.notify_waiters();
        self.space.notify_waiters();
    }

    pub(crate) async fn closed(&self) {
        let mut closing = std::pin::pin!(self.closing.notified());
        closing.as_mut().enable();
        if !self.closed.load(Ordering::Acquire) {
            closing.await;
        }
    }

    /// Waits for a frame. Always yields, so that the replicas that are ready to run add their
    /// frames to the same system call.
    async fn wait_for_frames(&self) {
        let mut has_yielded = false;
        poll_fn(|context| {
            let mut queues = lock(&self.queues);
            if queues.heartbeat.is_none() && queues.control.is_empty() && queues.bulk.is_empty() {
                queues.waiting_writer = Some(context.waker().clone());
            } else if has_yielded {
                return Poll::Ready(());
            } else {
                drop(queues);
                context.waker().wake_by_ref();
            }
            has_yielded = true;
            Poll::Pending
        })
        .await;
    }

    /// Moves the next batch into `batch`, and returns its bytes.
    fn take_batch(&self, batch: &mut Vec<Frame>) -> usize {
        let mut queues = lock(&self.queues);
        let mut bytes = 0;
        if let Some(mut heartbeat) = queues.heartbeat.take() {
            if queues.heartbeats_sent.is_multiple_of(HEARTBEATS_PER_PROBE) {
                heartbeat.pad();
            }
            queues.heartbeats_sent += 1;
            batch.push(Frame::heartbeat(&heartbeat));
        }
        while bytes < WRITE_BATCH_BYTES && batch.len() < WRITE_BATCH_FRAMES_MAX {
            let next = match queues.control.pop_front() {
                Some(frame) => Some(frame),
                None => queues.bulk.pop_front(),
            };
            let Some(frame) = next else { break };
            bytes += frame.wire_bytes();
            batch.push(frame);
        }
        bytes
    }

    fn written(&self, bytes: usize) {
        let is_awaited = {
            let mut queues = lock(&self.queues);
            // Closing resets the byte count, but the last batch may still complete afterwards.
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
            self.wait_for_frames().await;
            let bytes = self.take_batch(&mut batch);
            // No piece refers to the buffer now, so this reuses it.
            heads.reserve(batch.iter().map(copied_bytes).sum());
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
        }
    }
}

fn unlock_and_wake_writer(mut queues: MutexGuard<'_, Queues>) {
    let writer = queues.waiting_writer.take();
    drop(queues);
    if let Some(writer) = writer {
        writer.wake();
    }
}

/// The bytes of a frame that [`gather`] copies.
fn copied_bytes(frame: &Frame) -> usize {
    let pieces = std::iter::once(&frame.message.header).chain(&frame.message.payload);
    let large = pieces.filter(|piece| piece.len() > WRITE_COPY_BYTES_MAX);
    frame.wire_bytes() - large.map(Bytes::len).sum::<usize>()
}

/// Appends a frame to the pieces to write. Small pieces are copied into `heads`, and large pieces
/// are not copied.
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
    // A no-op for TCP, but TLS may have buffered bytes.
    socket.flush().await
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::sync::Arc;
    use std::task::Context;

    use tokio::sync::watch;

    use super::*;
    use crate::openraft::runtime::scheduler::{Kind, Scheduler};
    use crate::openraft::runtime::{Tasks, mpsc};
    use crate::transport::Message;
    use crate::transport::frames::FrameType;

    /// Reports the size of each write.
    struct Socket(mpsc::Sender<usize>);

    impl AsyncWrite for Socket {
        fn poll_write(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.0.try_send(bytes.len()).unwrap();
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    fn frame() -> Frame {
        Frame {
            frame_type: FrameType::Notify,
            id: 0,
            message: Message::default(),
        }
    }

    /// Wakes `replicas` jobs that each send a frame. Returns the frame count of the first write.
    async fn first_write(replicas: usize) -> usize {
        let (scheduler, outbox) = (Scheduler::new(), Arc::new(Outbox::default()));
        let ((sizes, mut writes), writer) = (mpsc::channel(1_000), outbox.clone());
        let writer = async move { writer.write_to(Socket(sizes)).await };
        tokio::spawn(scheduler.run(Kind::Writer, writer));
        let (start, waiting) = (Arc::new(Notify::new()), watch::Sender::new(0));
        for _ in 0..replicas {
            let (start, waiting, outbox) = (start.clone(), waiting.clone(), outbox.clone());
            Tasks::on(&scheduler).spawn(Box::pin(async move {
                waiting.send_modify(|count| *count += 1);
                start.notified().await;
                outbox.push(frame(), false).unwrap();
            }));
        }
        drop(waiting.subscribe().wait_for(|it| *it == replicas).await);
        start.notify_waiters();
        let first = std::future::poll_fn(|context| writes.poll_recv(context));
        first.await.unwrap() / frame().wire_bytes()
    }

    #[tokio::test]
    async fn frames_of_100_replicas_share_one_write_and_the_writer_skips_a_longer_run_queue() {
        assert_eq!(first_write(100).await, 100);
        assert_eq!(first_write(1_000).await, 129);
    }
}
