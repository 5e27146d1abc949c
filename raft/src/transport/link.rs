//! The sending handles of the two connections between a pair of nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use super::frames::{Frame, FrameType};
use super::handshake::Identity;
use super::outbox::Outbox;
use super::pending::{Pending, ReplyReceiver};
use super::{BULK_KIND_MIN, Message, TransportError};
use crate::flow::window::Credit;
use crate::limits::LINK_BYTES_PER_SECOND_MIN;

/// A connection that this node dialed, which sends requests and receives replies.
pub(crate) struct Outgoing {
    pub(crate) identity: Identity,
    pub(crate) cluster_id: Option<u128>,
    pub(crate) is_secured: bool,
    /// When bytes last arrived on this connection.
    pub(crate) received_ms: AtomicU64,
    /// Whether a heartbeat has arrived, which proves that large frames pass in both directions.
    pub(crate) is_proven: AtomicBool,
    pub(crate) outbox: Outbox,
    pub(crate) pending: Pending,
}

/// A connection that the peer dialed, which receives requests and sends replies.
pub(crate) struct Incoming {
    pub(crate) identity: Identity,
    pub(crate) cluster_id: Option<u128>,
    pub(crate) is_secured: bool,
    /// When bytes last arrived on this connection.
    pub(crate) received_ms: AtomicU64,
    pub(crate) outbox: Arc<Outbox>,
}

impl Outgoing {
    /// Queues a request at once.
    pub(crate) fn request(
        &self,
        message: Message,
        credit: Option<Credit>,
        timeout: Duration,
    ) -> Result<ReplyReceiver, TransportError> {
        let (id, receiver) = self.pending.add(timeout, credit)?;
        let control = message.kind < BULK_KIND_MIN;
        let frame = Frame {
            frame_type: FrameType::Request,
            id,
            message,
        };
        if let Err(error) = self.outbox.push(frame, control) {
            self.pending.resolve(id, Err(error));
        }
        Ok(receiver)
    }

    /// Queues a request once the outbox has space. Its deadline is `timeout` plus the time that a
    /// slow link needs for it and all earlier frames. A timed-out request is still sent, so retries
    /// would otherwise saturate the link.
    pub(crate) async fn request_bulk(
        &self,
        message: Message,
        credit: Option<Credit>,
        timeout: Duration,
    ) -> Result<ReplyReceiver, TransportError> {
        let bytes = message.wire_bytes();
        self.outbox.wait_for_space(bytes).await;
        let transmission_seconds = (self.outbox.bytes() + bytes) / LINK_BYTES_PER_SECOND_MIN;
        let timeout = timeout + Duration::from_secs(transmission_seconds as u64);
        self.request(message, credit, timeout)
    }

    pub(crate) fn close(&self) {
        self.outbox.close();
        self.pending.close();
    }
}
