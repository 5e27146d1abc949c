//! Schema validation: checks that the schema ids of a produced batch are registered under the
//! subjects that the topic's strategy names.
//!
//! Results are cached until the registry changes, so a valid batch usually costs one lookup per
//! distinct id. An unknown id may have just been registered. The broker therefore rejects it only
//! after catching up with the registry, in a catch-up that began after the batch arrived. A
//! catch-up calls the controller, so concurrent batches share one, and at most one begins per
//! [`CATCH_UP_INTERVAL`].
//!
//! A background task retries a failed catch-up until it succeeds. Meanwhile, batches with unknown
//! ids fail immediately with a retriable error, so that they do not stall their connections.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use drave_metadata::state::topic_configs::SubjectStrategy;
use drave_partition::batch_error::Refused;
use drave_partition::incoming::BatchSchemas;
use drave_partition::registry::TopicHandle;
use drave_protocol::schema_ids::{RecordPart, WireId};
use drave_registry::{Registry, Unavailable};
use drave_schema::SchemaId;
use drave_storage::Unpoisoned;
use futures_util::future::BoxFuture;
use kafka_protocol::ResponseError;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use uuid::Uuid;

use crate::limits::SCHEMA_VERDICTS_MAX;

/// The minimum time between the starts of two catch-ups.
pub(crate) const CATCH_UP_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum wait for a catch-up. The wait also delays the connection's later requests.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The methods of [`Registry`] that validation uses.
pub(crate) trait Schemas: Send + Sync {
    fn subject_has_schema(&self, subject: &str, id: SchemaId) -> bool;
    fn record_names(&self, id: SchemaId) -> BoxFuture<'_, Option<Vec<String>>>;
    fn revision(&self) -> u64;
    fn catch_up(&self) -> BoxFuture<'_, Result<(), Unavailable>>;
}

impl Schemas for Registry {
    fn subject_has_schema(&self, subject: &str, id: SchemaId) -> bool {
        Registry::subject_has_schema(self, subject, id)
    }

    fn record_names(&self, id: SchemaId) -> BoxFuture<'_, Option<Vec<String>>> {
        Registry::record_names(self, id)
    }

    fn revision(&self) -> u64 {
        Registry::revision(self)
    }

    fn catch_up(&self) -> BoxFuture<'_, Result<(), Unavailable>> {
        Registry::catch_up(self)
    }
}

/// The use of a schema in a topic.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Usage {
    topic: Uuid,
    part: RecordPart,
    strategy: SubjectStrategy,
    id: SchemaId,
}

impl Usage {
    fn of(topic: &TopicHandle, part: RecordPart, id: WireId) -> Usage {
        let strategy = match part {
            RecordPart::Key => topic.settings.key_schemas,
            RecordPart::Value => topic.settings.value_schemas,
        };
        Usage {
            topic: topic.topic.id,
            part,
            strategy: strategy.expect("a batch has ids only for the parts that are validated"),
            id: match id {
                WireId::Id(id) => SchemaId::Id(id),
                WireId::Guid(guid) => SchemaId::Guid(guid),
            },
        }
    }

    /// The error message for a record with this schema.
    fn refusal(self, topic: &str) -> String {
        let part = self.part.name();
        let schema = match self.id {
            SchemaId::Id(id) => format!("id {id}"),
            SchemaId::Guid(guid) => format!("guid {guid}"),
        };
        let subject = match self.strategy {
            SubjectStrategy::Topic => format!("subject {topic}-{part}"),
            SubjectStrategy::Record => "its record name".to_owned(),
            SubjectStrategy::TopicAndRecord => format!("subject {topic}-<record name>"),
        };
        format!("the schema of the record's {part} ({schema}) is not registered under {subject}")
    }
}

/// Whether each usage is valid, at one revision of the registry.
#[derive(Default)]
struct Verdicts {
    revision: u64,
    is_valid: HashMap<Usage, bool>,
}

/// The latest catch-up.
#[derive(Default)]
struct CatchUp {
    started: Option<Instant>,
    /// The number and the result of the last catch-up that has completed.
    completed: Option<(u64, Result<(), Unavailable>)>,
}

/// A failure of the registry. It lasts until `retries` has finished.
struct Outage {
    reason: Unavailable,
    retries: JoinHandle<()>,
}

impl Outage {
    fn begin(schemas: Arc<dyn Schemas>, reason: Unavailable) -> Outage {
        let retries = tokio::spawn(async move {
            loop {
                sleep(CATCH_UP_INTERVAL).await;
                if schemas.catch_up().await.is_ok() {
                    return;
                }
            }
        });
        Outage { reason, retries }
    }
}

impl Drop for Outage {
    fn drop(&mut self) {
        self.retries.abort();
    }
}

/// Validates the schema ids of all batches that this broker receives.
pub(crate) struct SchemaValidator {
    schemas: Arc<dyn Schemas>,
    verdicts: Mutex<Verdicts>,
    /// Locked for the duration of a catch-up.
    catch_up: tokio::sync::Mutex<CatchUp>,
    /// The number of catch-ups that have begun.
    catch_ups: AtomicU64,
    /// The latest outage, which may have ended.
    outage: Mutex<Option<Outage>>,
}

impl SchemaValidator {
    pub(crate) fn new(schemas: Arc<dyn Schemas>) -> Arc<SchemaValidator> {
        Arc::new(SchemaValidator {
            schemas,
            verdicts: Mutex::default(),
            catch_up: tokio::sync::Mutex::default(),
            catch_ups: AtomicU64::new(0),
            outage: Mutex::default(),
        })
    }

    /// Whether all ids of the batch are known to be valid. Otherwise the batch needs
    /// [`SchemaValidator::validate`].
    pub(crate) fn has_accepted(&self, batch: &BatchSchemas) -> bool {
        let revision = self.schemas.revision();
        (batch.ids.iter()).all(|(part, id)| {
            self.cached(revision, Usage::of(&batch.topic, part, id)) == Some(true)
        })
    }

    /// Returns the result of each batch of a request. Waits for at most one catch-up.
    pub(crate) async fn validate(
        self: &Arc<Self>,
        batches: Vec<&BatchSchemas>,
        deadline: Instant,
    ) -> Vec<Result<(), Refused>> {
        let mut caught_up: Option<Result<(), Unavailable>> = None;
        let mut results = Vec::with_capacity(batches.len());
        for batch in batches {
            let mut invalid = self.invalid_ids(batch).await;
            if !invalid.is_empty() && caught_up.is_none() {
                caught_up = Some(self.catch_up_unless_unavailable(deadline).await);
                invalid = self.invalid_ids(batch).await;
            }
            if invalid.is_empty() {
                results.push(Ok(()));
                continue;
            }
            results.push(match &caught_up {
                Some(Err(reason)) => Err(unavailable(reason)),
                _ => refuse(batch, &invalid),
            });
            // A large request with unknown ids must not occupy the thread.
            tokio::task::yield_now().await;
        }
        results
    }

    /// The ids of the batch that are invalid according to this broker's state.
    async fn invalid_ids(&self, batch: &BatchSchemas) -> BTreeSet<(RecordPart, WireId)> {
        let ids: Vec<(RecordPart, WireId)> = batch.ids.iter().collect();
        let mut invalid = BTreeSet::new();
        for (part, id) in ids {
            let usage = Usage::of(&batch.topic, part, id);
            if !self.is_valid(&batch.topic.topic.name, usage).await {
                invalid.insert((part, id));
            }
        }
        invalid
    }

    async fn is_valid(&self, topic: &str, usage: Usage) -> bool {
        let revision = self.schemas.revision();
        if let Some(is_valid) = self.cached(revision, usage) {
            return is_valid;
        }
        // Nonexistent ids are never cached, so that a flood of them cannot evict cached results.
        let is_valid = if usage.strategy == SubjectStrategy::Topic {
            let subject = format!("{topic}-{}", usage.part.name());
            let exists = self.schemas.subject_has_schema(&subject, usage.id);
            if !exists {
                return false;
            }
            exists
        } else {
            let Some(names) = self.schemas.record_names(usage.id).await else {
                return false;
            };
            names.into_iter().any(|name| {
                let subject = match usage.strategy {
                    SubjectStrategy::TopicAndRecord => format!("{topic}-{name}"),
                    _ => name,
                };
                self.schemas.subject_has_schema(&subject, usage.id)
            })
        };
        self.store(revision, usage, is_valid);
        is_valid
    }

    fn cached(&self, revision: u64, usage: Usage) -> Option<bool> {
        let verdicts = self.verdicts.lock().unpoisoned();
        let is_valid = verdicts.is_valid.get(&usage).copied();
        is_valid.filter(|_| verdicts.revision == revision)
    }

    /// `revision` was read before the verdict was computed.
    fn store(&self, revision: u64, usage: Usage, is_valid: bool) {
        let mut verdicts = self.verdicts.lock().unpoisoned();
        if verdicts.revision != revision || verdicts.is_valid.len() >= SCHEMA_VERDICTS_MAX {
            verdicts.revision = revision;
            verdicts.is_valid.clear();
        }
        verdicts.is_valid.insert(usage, is_valid);
    }

    /// As [`SchemaValidator::shared_catch_up`], but fails at once during an outage.
    async fn catch_up_unless_unavailable(
        self: &Arc<Self>,
        deadline: Instant,
    ) -> Result<(), Unavailable> {
        if let Some(reason) = self.outage_reason() {
            return Err(reason);
        }
        // Run the catch-up in its own task. A short request deadline must neither mark the registry
        // as unavailable nor prevent the detection of an outage.
        let validator = Arc::clone(self);
        let task = tokio::spawn(async move { validator.catch_up_or_begin_outage().await });
        match timeout_at(deadline, task).await {
            Ok(Ok(result)) => result,
            _ => Err(timed_out()),
        }
    }

    async fn catch_up_or_begin_outage(&self) -> Result<(), Unavailable> {
        let reason = match timeout(CATCH_UP_TIMEOUT, self.shared_catch_up()).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(reason)) => reason,
            Err(_) => timed_out(),
        };
        let mut outage = self.outage.lock().unpoisoned();
        if outage.as_ref().is_none_or(|it| it.retries.is_finished()) {
            *outage = Some(Outage::begin(self.schemas.clone(), reason.clone()));
        }
        Err(reason)
    }

    /// Why the registry is known to be unavailable at present.
    fn outage_reason(&self) -> Option<Unavailable> {
        let outage = self.outage.lock().unpoisoned();
        let current = outage.as_ref().filter(|it| !it.retries.is_finished());
        current.map(|it| it.reason.clone())
    }

    /// Returns the result of a catch-up that began after this call.
    async fn shared_catch_up(&self) -> Result<(), Unavailable> {
        let earlier = self.catch_ups.load(Ordering::SeqCst);
        let mut latest = self.catch_up.lock().await;
        if let Some((number, result)) = &latest.completed
            && *number > earlier
        {
            return result.clone();
        }
        if let Some(started) = latest.started {
            sleep_until(started + CATCH_UP_INTERVAL).await;
        }
        // Set first, so that the limit also holds if the caller disconnects.
        latest.started = Some(Instant::now());
        let number = self.catch_ups.fetch_add(1, Ordering::SeqCst) + 1;
        let result = self.schemas.catch_up().await;
        latest.completed = Some((number, result.clone()));
        result
    }
}

fn refuse(batch: &BatchSchemas, invalid: &BTreeSet<(RecordPart, WireId)>) -> Result<(), Refused> {
    let topic = &batch.topic;
    let refused = batch.ids.refuse(|part, id| {
        let is_invalid = invalid.contains(&(part, id));
        is_invalid.then(|| Usage::of(topic, part, id).refusal(&topic.topic.name))
    });
    refused.map_err(Refused::from)
}

fn timed_out() -> Unavailable {
    Unavailable("the catch-up has timed out".to_owned())
}

/// Every client retries this error.
fn unavailable(reason: &Unavailable) -> Refused {
    let message =
        format!("schemas cannot be validated while the registry is unavailable: {reason}");
    Refused::because(ResponseError::NotEnoughReplicas, message)
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    struct Stalled;

    impl Schemas for Stalled {
        fn subject_has_schema(&self, _: &str, _: SchemaId) -> bool {
            false
        }

        fn record_names(&self, _: SchemaId) -> BoxFuture<'_, Option<Vec<String>>> {
            Box::pin(pending())
        }

        fn revision(&self) -> u64 {
            0
        }

        fn catch_up(&self) -> BoxFuture<'_, Result<(), Unavailable>> {
            Box::pin(pending())
        }
    }

    #[tokio::test]
    async fn a_registry_outage_is_detected_even_if_the_request_times_out_first() {
        let validator = SchemaValidator::new(Arc::new(Stalled));
        let started = Instant::now();
        let result = validator.catch_up_unless_unavailable(started).await;
        assert_eq!(result, Err(timed_out()));
        while validator.outage_reason().is_none() {
            assert!(started.elapsed() < Duration::from_secs(60), "no outage");
            sleep(CATCH_UP_INTERVAL).await;
        }
        assert!(started.elapsed() >= CATCH_UP_TIMEOUT);
    }
}
