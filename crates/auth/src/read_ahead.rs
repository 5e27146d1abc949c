//! [`ReadAhead`]: a read buffer below TLS, which an idle connection does not keep.
//!
//! rustls reads 4 KiB at a time. Without a buffer, a large request takes a system call for each of
//! those reads.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use drave_tls::Revocation;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use crate::limits::TLS_READ_AHEAD_BYTES;

/// A stream that reads ahead while the caller's reads are filled completely.
#[derive(Debug)]
pub struct ReadAhead<S> {
    stream: S,
    unread: BytesMut,
    /// Whether the stream has filled a read since it last had no data.
    is_busy: bool,
    /// Fails all further reads, for an owner that does not await the revocation itself.
    pub(crate) revocation: Revocation,
}

impl<S> ReadAhead<S> {
    pub(crate) fn new(stream: S) -> ReadAhead<S> {
        ReadAhead {
            stream,
            unread: BytesMut::new(),
            is_busy: false,
            revocation: Revocation::default(),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if Pin::new(&mut this.revocation).poll(context).is_ready() {
            return Poll::Ready(Err(io::Error::other(
                "the certificate is revoked or no longer trusted",
            )));
        }
        if !this.is_busy {
            ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
            this.is_busy = buffer.remaining() == 0;
            return Poll::Ready(Ok(()));
        }
        if this.unread.is_empty() {
            this.unread.reserve(TLS_READ_AHEAD_BYTES);
            let read = pin!(this.stream.read_buf(&mut this.unread)).poll(context)?;
            if read.is_pending() {
                (this.unread, this.is_busy) = (BytesMut::new(), false);
                return Poll::Pending;
            }
        }
        let bytes = this.unread.len().min(buffer.remaining());
        buffer.put_slice(&this.unread[..bytes]);
        this.unread.advance(bytes);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadAhead<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::AsyncWriteExt;

    use super::*;

    const STEP: usize = 4096;

    #[tokio::test]
    async fn small_reads_share_a_large_read_and_an_idle_stream_has_no_buffer() {
        let (mut writer, reader) = tokio::io::duplex(4 * TLS_READ_AHEAD_BYTES);
        let (mut reader, mut step) = (ReadAhead::new(reader), [0; STEP]);
        let ends = [STEP, STEP + TLS_READ_AHEAD_BYTES, 3 * TLS_READ_AHEAD_BYTES];
        for length in ends.into_iter().flat_map(|it| it - 1..=it + 1) {
            let sent: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            writer.write_all(&sent).await.unwrap();
            let (mut received, mut reads) = (Vec::new(), 0);
            while received.len() < length {
                reads += usize::from(reader.unread.is_empty());
                let bytes = reader.read(&mut step).await.unwrap();
                received.extend_from_slice(&step[..bytes]);
            }
            assert_eq!(received, sent);
            assert!(reads <= 2 + length / TLS_READ_AHEAD_BYTES, "{reads} reads");
            assert!(reader.read(&mut step).now_or_never().is_none());
            assert!(!reader.unread.try_reclaim(1));
        }
        writer.write_all(&step).await.unwrap();
        drop(writer);
        assert_eq!(reader.read(&mut step).await.unwrap(), STEP);
        assert_eq!(reader.read(&mut step).await.unwrap(), 0);
    }
}
