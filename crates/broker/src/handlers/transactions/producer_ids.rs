//! InitProducerId, for idempotent and for transactional producers.

use std::sync::Arc;

use drave_groups::transactions::{InitProducer, Producer};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse, ProducerId};
use tracing::debug;

use super::producer_requests::fenced_code;
use crate::broker::Broker;
use crate::handlers::context::Context;

/// First version whose clients support PRODUCER_FENCED.
const PRODUCER_FENCED_SINCE: i16 = 4;

pub(crate) async fn init_producer_id(
    broker: Arc<Broker>,
    context: Context,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let producer = match &request.transactional_id {
        Some(id) => init_transactional(&broker, id, &request).await,
        None => init_idempotent(&broker, &request).await,
    };
    let Producer { id, epoch } = producer.unwrap_or(Producer { id: -1, epoch: -1 });
    InitProducerIdResponse::default()
        .with_error_code(fenced_code(
            producer,
            context.version >= PRODUCER_FENCED_SINCE,
        ))
        .with_producer_id(ProducerId(id))
        .with_producer_epoch(epoch)
}

/// Fences the current producer of the transactional id, and aborts its transaction.
async fn init_transactional(
    broker: &Broker,
    id: &str,
    request: &InitProducerIdRequest,
) -> Result<Producer, ResponseError> {
    let timeout_ms = request.transaction_timeout_ms;
    let timeout_ms_max = i64::from(broker.config.transaction_max_timeout_ms);
    if id.is_empty() {
        return Err(ResponseError::InvalidRequest);
    }
    if timeout_ms <= 0 || i64::from(timeout_ms) > timeout_ms_max {
        return Err(ResponseError::InvalidTransactionTimeout);
    }
    let init = InitProducer {
        timeout_ms,
        expected: expected(request)?,
        recovered_at_ms: broker.metadata.image().recovered_at_ms(),
    };
    broker.transactions.init_producer(id, init).await
}

/// Bumps the epoch of an existing producer, or assigns a new id if its epochs are exhausted.
async fn init_idempotent(
    broker: &Broker,
    request: &InitProducerIdRequest,
) -> Result<Producer, ResponseError> {
    if let Some(next) = expected(request)?.and_then(Producer::next_epoch) {
        return Ok(next);
    }
    match broker.metadata.next_producer_id().await {
        Ok(id) => Ok(Producer { id, epoch: 0 }),
        // The error is retriable, regardless of why the controller returned no id.
        Err(refusal) => {
            debug!(%refusal, "cannot get a producer id from the controller");
            Err(ResponseError::CoordinatorLoadInProgress)
        }
    }
}

/// The id and epoch of a recovering producer (from version 3 on); `None` for a new producer.
fn expected(request: &InitProducerIdRequest) -> Result<Option<Producer>, ResponseError> {
    match (request.producer_id.0, request.producer_epoch) {
        (-1, -1) => Ok(None),
        (id, epoch) if id < 0 || epoch < 0 => Err(ResponseError::InvalidRequest),
        (id, epoch) => Ok(Some(Producer { id, epoch })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_producer_epoch_is_bumped_until_it_is_exhausted() {
        let next = |id: i64, epoch| {
            let request = InitProducerIdRequest::default()
                .with_producer_id(id.into())
                .with_producer_epoch(epoch);
            let next = expected(&request).map(|known| known.and_then(Producer::next_epoch));
            next.map(|next| next.map(|next| next.epoch))
        };
        assert_eq!(next(-1, -1), Ok(None));
        assert_eq!(next(7, 0), Ok(Some(1)));
        assert_eq!(next(7, i16::MAX - 2), Ok(Some(i16::MAX - 1)));
        assert_eq!(next(7, i16::MAX - 1), Ok(None));
        assert_eq!(next(7, i16::MAX), Ok(None));
        assert_eq!(next(7, -1), Err(ResponseError::InvalidRequest));
        assert_eq!(next(-1, 3), Err(ResponseError::InvalidRequest));
    }
}
