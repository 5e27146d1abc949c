//! Splits the byte stream of a connection into frames.
//!
//! The connection's reader task owns this state. Small frames are slices of a shared buffer, and a
//! large frame gets a buffer of exactly its size. A small message that is retained therefore never
//! pins more than [`READ_BUFFER_BYTES`]. Whatever size a peer announces, at most
//! [`FRAME_PREALLOCATED_BYTES_MAX`] is allocated before the bytes arrive.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};

use super::frames::{Frame, LENGTH_BYTES, WireError, check_length};
use crate::limits::{
    FRAME_PREALLOCATED_BYTES_MAX, READ_BUFFER_BYTES, READ_BUFFER_FREE_BYTES_MIN,
    SHARED_FRAME_BYTES_MAX,
};

pub(crate) struct FrameReader<R> {
    socket: R,
    shared: BytesMut,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(crate) fn new(socket: R) -> FrameReader<R> {
        FrameReader {
            socket,
            shared: BytesMut::new(),
        }
    }

    /// Reads the next frame; `None` after a clean close. Calls `on_bytes` whenever bytes arrive.
    pub(crate) async fn next(&mut self, on_bytes: &impl Fn()) -> Result<Option<Frame>, WireError> {
        loop {
            if self.shared.len() >= LENGTH_BYTES {
                let length = check_length((&self.shared[..]).get_u32() as usize)?;
                if self.shared.len() >= LENGTH_BYTES + length {
                    self.shared.advance(LENGTH_BYTES);
                    let frame = self.shared.split_to(length).freeze();
                    // A complete frame is sliced from the shared buffer even if it is large.
                    return Frame::decode(frame).map(Some);
                }
                if length > SHARED_FRAME_BYTES_MAX {
                    self.shared.advance(LENGTH_BYTES);
                    return Frame::decode(self.read_large(length, on_bytes).await?).map(Some);
                }
            }
            if self.shared.capacity() - self.shared.len() < READ_BUFFER_FREE_BYTES_MIN {
                self.shared.reserve(READ_BUFFER_BYTES);
            }
            if self.socket.read_buf(&mut self.shared).await? == 0 {
                return if self.shared.is_empty() {
                    Ok(None)
                } else {
                    Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into())
                };
            }
            on_bytes();
        }
    }

    async fn read_large(
        &mut self,
        length: usize,
        on_bytes: &impl Fn(),
    ) -> Result<Bytes, WireError> {
        let mut frame = BytesMut::with_capacity(
            length.min(FRAME_PREALLOCATED_BYTES_MAX.max(self.shared.len())),
        );
        frame.extend_from_slice(&self.shared);
        self.shared.clear();
        while frame.len() < length {
            if frame.len() == frame.capacity() {
                let grown = (frame.len() * 2).min(length);
                frame.reserve(grown - frame.len());
            }
            let free = (frame.capacity() - frame.len()).min(length - frame.len());
            let read = self.socket.read_buf(&mut (&mut frame).limit(free)).await?;
            if read == 0 {
                return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into());
            }
            on_bytes();
        }
        Ok(frame.freeze())
    }
}
