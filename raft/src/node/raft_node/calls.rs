//! Calls between brokers, to services that the layers above register.

use std::time::Duration;

use bytes::Bytes;
use drave_storage::Unpoisoned;

use super::RaftNode;
use crate::node::state::Service;
use crate::replication::messages::{self, kind};
use crate::transport::{Message, TransportError};

/// Why a call to a peer failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// Not connected: the peer has not seen the request.
    #[error("broker {0} can't be reached")]
    Unreachable(u32),
    /// The connection closed before the response. The request may have been executed.
    #[error("the connection to broker {0} was lost before it responded")]
    Lost(u32),
    /// The request timed out. It may have been executed.
    #[error("the request to broker {0} timed out")]
    TimedOut(u32),
    /// The peer has no handler for the service.
    #[error("broker {0} does not support service {1}")]
    UnknownService(u32, u8),
}

impl RaftNode {
    /// Registers the handler of a service for [`RaftNode::call`].
    ///
    /// # Panics
    ///
    /// If the service has a handler.
    pub fn serve(&self, service: u8, handler: Service) {
        let mut services = self.inner.services.write().unpoisoned();
        let before = services.insert(service, handler);
        assert!(before.is_none(), "service {service} has two handlers");
    }

    /// Calls a service on a broker, which may be the local broker.
    pub async fn call(
        &self,
        broker: u32,
        service: u8,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        if broker == self.inner.replica.broker {
            let response = self.inner.dispatch(self.inner.replica, service, request);
            let timeout = self.inner.transport.extended(timeout);
            let response = tokio::time::timeout(timeout, response).await;
            let response = response.map_err(|_| CallError::TimedOut(broker))?;
            return response.ok_or(CallError::UnknownService(broker, service));
        }
        let message = Message {
            kind: kind::CALL,
            group: u64::from(service),
            header: Bytes::new(),
            payload: vec![request],
        };
        match self.inner.transport.request(broker, message, timeout).await {
            Ok(response) => Ok(messages::concat_payload(&response.payload)),
            Err(TransportError::TimedOut) => Err(CallError::TimedOut(broker)),
            Err(TransportError::Lost) => Err(CallError::Lost(broker)),
            Err(TransportError::Refused) => Err(CallError::UnknownService(broker, service)),
            Err(TransportError::Unreachable | TransportError::Full) => {
                Err(CallError::Unreachable(broker))
            }
        }
    }
}
