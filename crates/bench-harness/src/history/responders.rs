//! Which broker responded to each client, for the proofs of violations.
//!
//! A client gets its responses for a partition from one broker for a long time, so only the changes
//! are recorded.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use super::History;

/// A client of the benchmark, with its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Client {
    /// A producer.
    Producer(u32),
    /// A consumer without a group.
    Consumer(u32),
    /// The consumer of a member of the consumer group.
    Member(u32),
    /// A member of the share group.
    ShareConsumer(u32),
    /// A client that operates on topics or committed offsets. Its partition is always 0.
    Caller(u32),
}

/// From this time on, the client's responses for the partition came from this broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Responder {
    /// The receiver of the responses.
    pub client: Client,
    /// Partition index.
    pub partition: u32,
    /// When the first of the responses arrived.
    pub from_us: u64,
    /// Broker id.
    pub broker: i32,
}

impl History {
    /// The broker whose response for a partition reached the client at this time, if it is known.
    pub(crate) fn responder(&self, client: Client, partition: u32, at_us: u64) -> Option<i32> {
        let mut responders = self.responders.iter();
        let responder = responders
            .rfind(|it| it.client == client && it.partition == partition && it.from_us <= at_us);
        responder.map(|it| it.broker)
    }
}

/// Collects the [`Responder`]s of a scenario.
#[derive(Debug, Default)]
pub(crate) struct Responders {
    current: HashMap<(Client, u32), i32>,
    pub(crate) changes: Vec<Responder>,
}

impl Responders {
    pub(crate) fn record(&mut self, response: Responder) {
        let key = (response.client, response.partition);
        if self.current.insert(key, response.broker) != Some(response.broker) {
            self.changes.push(response);
        }
    }
}
