//! Splits the byte stream of a connection into frames.
//!
//! The connection's reader task owns this state. Small frames are read into a shared buffer, and a
//! large frame gets a buffer of about its size. A payload is never a slice of the shared buffer,
//! because the tail cache keeps payloads and counts only their length. Whatever size a peer
//! announces, at most [`FRAME_PREALLOCATED_BYTES_MAX`] is allocated before the bytes arrive.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use drave_storage::{FRAME_BUFFERS, FrameBuffers};
use tokio::io::{AsyncRead, AsyncReadExt};

use super::frames::{Frame, LENGTH_BYTES, WireError, check_length};
use crate::limits::{
    FRAME_PREALLOCATED_BYTES_MAX, READ_BUFFER_BYTES, READ_BUFFER_FREE_BYTES_MIN,
    SHARED_FRAME_BYTES_MAX,
};

pub(crate) struct FrameReader<R> {
    socket: R,
    shared: BytesMut,
    buffers: &'static FrameBuffers,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(crate) fn new(socket: R) -> FrameReader<R> {
        FrameReader {
            socket,
            shared: BytesMut::new(),
            buffers: &FRAME_BUFFERS,
        }
    }

    /// Reads the next frame; `None` after a clean close. Calls `on_bytes` whenever bytes arrive.
    pub(crate) async fn next(&mut self, on_bytes: &impl Fn()) -> Result<Option<Frame>, WireError> {
        loop {
            if self.shared.len() >= LENGTH_BYTES {
                let length = check_length((&self.shared[..]).get_u32() as usize)?;
                if self.shared.len() >= LENGTH_BYTES + length {
                    self.shared.advance(LENGTH_BYTES);
                    let mut frame = Frame::decode(self.shared.split_to(length).freeze())?;
                    for payload in &mut frame.message.payload {
                        *payload = Bytes::copy_from_slice(payload);
                    }
                    return Ok(Some(frame));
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
        let mut frame = self.buffers.take(length, FRAME_PREALLOCATED_BYTES_MAX);
        frame.space_until(length).put_slice(&self.shared);
        self.shared.clear();
        while frame.received() < length {
            let read = self.socket.read_buf(&mut frame.space_until(length)).await?;
            if read == 0 {
                return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into());
            }
            on_bytes();
        }
        Ok(frame.freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::Message;
    use crate::transport::frames::FrameType;

    #[tokio::test]
    async fn a_retained_payload_does_not_keep_the_shared_buffer() -> Result<(), WireError> {
        for bytes in [1, SHARED_FRAME_BYTES_MAX, READ_BUFFER_BYTES - 100] {
            let payload = vec![Bytes::from(vec![7; bytes])];
            let sent = Frame {
                frame_type: FrameType::Request,
                id: 1,
                message: Message {
                    payload,
                    ..Message::default()
                },
            };
            let mut stream = BytesMut::new();
            sent.put_head(&mut stream);
            stream.put_slice(&sent.message.payload[0]);
            let mut reader = FrameReader::new(&stream[..]);
            let received = reader.next(&|| ()).await?.expect("a frame");
            assert_eq!(received, sent);
            assert!(
                reader.shared.try_reclaim(READ_BUFFER_BYTES),
                "{bytes} bytes"
            );
        }
        Ok(())
    }

    #[tokio::test]
    async fn large_frames_reuse_one_buffer() -> Result<(), WireError> {
        static BUFFERS: FrameBuffers = FrameBuffers::new(16 << 20);
        // The first buffer has to grow.
        let frames = [(1, 1_500_000), (2, 1_499_999), (3, 1_400_000)]
            .map(|(byte, length)| vec![byte; length]);
        let stream = frames.concat();
        let mut reader = FrameReader::new(&stream[..]);
        reader.buffers = &BUFFERS;
        for expected in frames {
            let frame = reader.read_large(expected.len(), &|| ()).await?;
            assert!(frame == expected);
            assert_eq!(BUFFERS.bytes(), 0);
            drop(frame);
            assert_eq!(BUFFERS.bytes(), 1_500_000);
        }
        Ok(())
    }
}
