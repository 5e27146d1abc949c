//! Errors of the client.

use kafka_protocol::error::ResponseError;

use super::tls_fault::TlsFault;

/// The coordinator is still completing the previous transaction.
const CONCURRENT_TRANSACTIONS: i16 = 51;
const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
const UNSTABLE_OFFSET_COMMIT: i16 = 88;

/// Why a request failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ClientError {
    /// No connection could be established.
    #[error("{address}: can't connect: {reason}")]
    Unreachable {
        /// `HOST:PORT`, or the broker.
        address: String,
        /// Error of the operating system, or why no address was tried.
        reason: String,
        /// The TLS failure that caused the error, if it is a known one.
        tls: Option<TlsFault>,
    },
    /// Connection lost. The broker may have processed the requests in flight.
    #[error("{address}: connection lost: {reason}")]
    Lost {
        /// `HOST:PORT`
        address: String,
        /// The operating system's error, or a description of the broker's unexpected data.
        reason: String,
        /// The TLS failure that caused the error, if it is a known one.
        tls: Option<TlsFault>,
    },
    /// The broker does not belong to the client's [pinned](crate::PinnedId) cluster.
    #[error("{address}: can't connect: the broker belongs to cluster {found}, not to {pinned}")]
    OtherCluster {
        /// `HOST:PORT`
        address: String,
        /// The broker's cluster id.
        found: String,
        /// The expected cluster id.
        pinned: String,
    },
    /// No response within the request timeout; holds the address.
    #[error("{0}: request timed out")]
    TimedOut(String),
    /// The broker has just started and does not have the metadata yet; holds the address.
    #[error("{0}: the broker has not caught up with the cluster yet")]
    NotReady(String),
    /// Client and broker have no version in common; holds the API key.
    #[error("the broker supports none of the client's versions of API key {0}")]
    Unsupported(i16),
    /// A response can't be decoded.
    #[error("{address}: malformed response: {reason}")]
    Malformed {
        /// `HOST:PORT`
        address: String,
        /// Error of the decoder.
        reason: String,
    },
    /// A broker responded with an error code.
    #[error("{about}{}", refusal(*code, message.as_deref()))]
    Refused {
        /// Topic, group or other subject of the request.
        about: String,
        /// Name of the topic, if the subject is a whole topic.
        topic: Option<String>,
        /// Kafka's error code.
        code: i16,
        /// The broker's error message, if the response includes one.
        message: Option<String>,
    },
    /// No replica of the partition leads it at the moment.
    #[error("{topic}-{partition} has no leader{}", because_down(down))]
    NoLeader {
        /// Name of the topic.
        topic: String,
        /// Partition index.
        partition: i32,
        /// Offline replicas of the partition.
        down: Vec<i32>,
    },
    /// The producer failed a batch, after the delivery timeout or a fatal error; holds the reason.
    #[error("not delivered: {0}")]
    Undelivered(String),
}

impl ClientError {
    pub(super) fn malformed(address: &str, reason: String) -> ClientError {
        let address = address.to_owned();
        ClientError::Malformed { address, reason }
    }

    /// Whether a retry, possibly with another broker, may succeed.
    pub fn is_retriable(&self) -> bool {
        match self {
            ClientError::Unreachable { .. }
            | ClientError::OtherCluster { .. }
            | ClientError::Lost { .. }
            | ClientError::TimedOut(_)
            | ClientError::NotReady(_)
            | ClientError::NoLeader { .. } => true,
            ClientError::Refused { code, .. } => {
                *code == CONCURRENT_TRANSACTIONS
                    || ResponseError::try_from_code(*code).is_some_and(|error| error.is_retriable())
            }
            _ => false,
        }
    }

    /// Returns a label for error counts: Kafka's name of the error code, or else a fixed text
    /// without addresses.
    pub fn kind(&self) -> String {
        match self {
            ClientError::Unreachable { .. } | ClientError::OtherCluster { .. } => {
                "can't connect".to_owned()
            }
            ClientError::Lost { .. } => "connection lost".to_owned(),
            ClientError::TimedOut(_) => "timed out".to_owned(),
            ClientError::NotReady(_) => "broker not ready".to_owned(),
            ClientError::Unsupported(_) => "request not supported".to_owned(),
            ClientError::Malformed { .. } => "malformed response".to_owned(),
            ClientError::Refused { code, .. } => error_name(*code),
            ClientError::NoLeader { .. } => "no leader".to_owned(),
            ClientError::Undelivered(_) => "not delivered".to_owned(),
        }
    }

    /// Kafka's error code, if a broker responded with one.
    pub fn code(&self) -> Option<i16> {
        match self {
            ClientError::Refused { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// The topic for which a broker responded with UNKNOWN_TOPIC_OR_PARTITION.
    pub fn missing_topic(&self) -> Option<&str> {
        match self {
            ClientError::Refused {
                code: UNKNOWN_TOPIC_OR_PARTITION,
                topic,
                ..
            } => topic.as_deref(),
            _ => None,
        }
    }

    /// Whether the message names the offline replicas of a partition without a leader.
    pub fn names_offline_replicas(&self) -> bool {
        matches!(self, ClientError::NoLeader { down, .. } if !down.is_empty())
    }

    /// The TLS failure that caused the error, if it is a known one.
    pub fn tls_fault(&self) -> Option<TlsFault> {
        match self {
            ClientError::Unreachable { tls, .. } | ClientError::Lost { tls, .. } => *tls,
            _ => None,
        }
    }

    /// Records the topic that an error response refers to. The message does not change.
    pub fn for_topic(mut self, name: Option<&str>) -> ClientError {
        if let ClientError::Refused { topic, .. } = &mut self {
            *topic = name.map(str::to_owned);
        }
        self
    }
}

fn because_down(brokers: &[i32]) -> String {
    let ids: Vec<_> = brokers.iter().map(i32::to_string).collect();
    match brokers.len() {
        0 => String::new(),
        1 => format!(": broker {} is down", ids[0]),
        _ => format!(": brokers {} are down", ids.join(", ")),
    }
}

/// Turns a response's error code into a result; `about` names the subject of the request.
pub fn check(
    code: i16,
    about: impl FnOnce() -> String,
    message: Option<&str>,
) -> Result<(), ClientError> {
    match code {
        0 => Ok(()),
        code => Err(ClientError::Refused {
            about: about(),
            topic: None,
            code,
            message: message.filter(|text| !text.is_empty()).map(str::to_owned),
        }),
    }
}

/// Like [`check`], for a request whose subject is a topic.
pub fn check_topic(code: i16, topic: &str, message: Option<&str>) -> Result<(), ClientError> {
    check(code, || format!("topic {topic}"), message).map_err(|error| error.for_topic(Some(topic)))
}

/// Describes an error code. Common codes get a plain-language message.
fn refusal(code: i16, message: Option<&str>) -> String {
    match (code, message) {
        (UNKNOWN_TOPIC_OR_PARTITION, _) => ": there is no such topic or partition".to_owned(),
        (UNSTABLE_OFFSET_COMMIT, _) => {
            ": an open transaction has pending offset commits".to_owned()
        }
        (code, None) => format!(": {}", error_name(code)),
        (code, Some(message)) => format!(": {}: {message}", error_name(code)),
    }
}

/// Kafka's name for an error code, such as `UNKNOWN_TOPIC_OR_PARTITION`.
pub fn error_name(code: i16) -> String {
    let Some(error) = ResponseError::try_from_code(code) else {
        return "NONE".to_owned();
    };
    if let ResponseError::Unknown(code) = error {
        return format!("error {code}");
    }
    let mut name = String::new();
    for letter in format!("{error:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_code_is_shown_with_its_kafka_name() {
        let refused = check(3, || "orders".to_owned(), None).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "orders: there is no such topic or partition"
        );
        assert!(refused.is_retriable());
        let refused = check(36, || "orders".to_owned(), Some("it is there")).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "orders: TOPIC_ALREADY_EXISTS: it is there"
        );
        assert!(!refused.is_retriable());
    }
}
