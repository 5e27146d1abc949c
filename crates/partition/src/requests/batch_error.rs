//! The reasons for rejecting a batch, with Kafka's error codes.

use drave_base::failed_batches::Turn;
use drave_protocol::record_batch::{BatchError, RecordError};
use kafka_protocol::ResponseError;

use crate::replica::append::AppendError;
use crate::state::producers::BatchRefusal;

/// Error of a partition whose batch was not appended.
#[derive(Default)]
pub struct Refused {
    /// Kafka error code.
    pub code: i16,
    /// Error message for the client, if the code needs an explanation.
    pub message: Option<String>,
    /// Invalid records, if the error is about single records.
    pub records: Vec<RecordError>,
    /// The quick check stopped at its limit: the full check may accept the batch.
    pub(crate) undecided: bool,
    /// The log does not end at the offset that the batch expects.
    pub is_conflict: bool,
    /// The error is not retriable, but franz-go reports the producer's later batches as refused too.
    pub(crate) blocks_later_batches: bool,
}

impl Refused {
    /// Ends the turn of the refused batch. The producer's later batches may follow only if the
    /// producer will not send this batch again, as in Kafka.
    pub fn end_turn(&self, turn: Option<Turn>) {
        use ResponseError::{
            ConcurrentTransactions, CorruptMessage, InvalidTxnState, TransactionAbortable,
        };
        let is_retried = ResponseError::try_from_code(self.code).is_some_and(|error| match error {
            CorruptMessage => false,
            // A transaction could not be verified.
            ConcurrentTransactions | InvalidTxnState | TransactionAbortable => true,
            error => error.is_retriable(),
        });
        match turn {
            Some(turn) if self.blocks_later_batches => turn.refuse(),
            Some(turn) if !is_retried => turn.release(),
            _ => {}
        }
    }

    /// An error with a message for the client.
    pub fn because(error: ResponseError, message: impl Into<String>) -> Refused {
        Refused {
            code: error.code(),
            message: Some(message.into()),
            ..Refused::default()
        }
    }
}

impl From<(ResponseError, &'static str)> for Refused {
    fn from((error, message): (ResponseError, &'static str)) -> Refused {
        Refused::because(error, message)
    }
}

impl From<ResponseError> for Refused {
    fn from(error: ResponseError) -> Refused {
        Refused {
            code: error.code(),
            ..Refused::default()
        }
    }
}

impl From<BatchError> for Refused {
    fn from(error: BatchError) -> Refused {
        Refused {
            code: error.code(),
            message: Some(error.to_string()),
            blocks_later_batches: matches!(
                error,
                BatchError::MalformedExpectedOffset { .. }
                    | BatchError::ConflictingExpectedOffsets { .. }
                    | BatchError::UncheckedCondition
                    | BatchError::Schemas(_)
                    | BatchError::TooManySchemas
            ),
            records: match error {
                BatchError::Timestamps(records)
                | BatchError::WithoutKey(records)
                | BatchError::Schemas(records) => records,
                _ => Vec::new(),
            },
            ..Refused::default()
        }
    }
}

impl From<AppendError> for Refused {
    fn from(error: AppendError) -> Refused {
        let code = match error {
            AppendError::NotLeader | AppendError::Refused(BatchRefusal::Importing) => {
                ResponseError::NotLeaderOrFollower
            }
            AppendError::LacksVoters => ResponseError::NotEnoughReplicas,
            AppendError::TimedOut
            | AppendError::Overloaded
            | AppendError::Resend
            | AppendError::Refused(BatchRefusal::TooManyTransactions) => {
                ResponseError::RequestTimedOut
            }
            AppendError::Refused(BatchRefusal::OutOfOrderSequence) => {
                ResponseError::OutOfOrderSequenceNumber
            }
            AppendError::Refused(BatchRefusal::InvalidProducerEpoch) => {
                ResponseError::InvalidProducerEpoch
            }
            AppendError::Refused(BatchRefusal::InvalidTransactionState) => {
                ResponseError::InvalidTxnState
            }
            AppendError::Refused(BatchRefusal::CoordinatorFenced) => {
                ResponseError::TransactionCoordinatorFenced
            }
            AppendError::Refused(BatchRefusal::Malformed) => ResponseError::CorruptMessage,
            AppendError::Refused(BatchRefusal::UnexpectedOffset {
                expected_offset,
                log_end_offset,
            }) => {
                let message = format!(
                    "the batch expects offset {expected_offset}, but the log end offset is \
                     {log_end_offset}"
                );
                return Refused {
                    is_conflict: true,
                    ..Refused::because(ResponseError::InvalidRecord, message)
                };
            }
            AppendError::Refused(BatchRefusal::PossiblyAppended { expected_offset }) => {
                let message = format!(
                    "the producer may have appended this batch in an earlier epoch: read offset \
                     {expected_offset} to find out"
                );
                return Refused::because(ResponseError::UnknownServerError, message);
            }
        };
        Refused {
            code: code.code(),
            message: Some(error.to_string()),
            ..Refused::default()
        }
    }
}
