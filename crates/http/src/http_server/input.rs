//! Detects that a client has closed its side of a connection while it waits for a response.
//!
//! hyper either ignores that, or drops the request. A client that only half-closes must still get
//! its response, so the handler decides: see [`super::connection_limits::Slot::input_ended`].

use std::io;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, ready};

use drave_storage::Unpoisoned;
use tokio::io::{AsyncBufRead, AsyncRead, BufReader, ReadBuf};

/// The read half of a connection. Only the connection's task uses it.
pub(super) struct Input<R>(Mutex<BufReader<R>>);

impl<R: AsyncRead + Unpin> Input<R> {
    pub(super) fn new(reader: R) -> Input<R> {
        // Reads bypass a buffer of one byte.
        Input(Mutex::new(BufReader::with_capacity(1, reader)))
    }

    /// Ready if the input has ended or failed. An unread request hides the end.
    pub(super) fn poll_end(&self, context: &mut Context<'_>) -> Poll<()> {
        match ready!(Pin::new(&mut *self.0.lock().unpoisoned()).poll_fill_buf(context)) {
            Ok([_, ..]) => Poll::Pending,
            Ok([]) | Err(_) => Poll::Ready(()),
        }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for &Input<R> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock().unpoisoned()).poll_read(context, buffer)
    }
}
