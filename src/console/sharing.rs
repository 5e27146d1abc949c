//! People who may see the same, and ask within a moment, share one answer: ten who watch a large cluster cost what one does.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use drave_storage::Unpoisoned;
use serde_json::Value;
use tokio::sync::OnceCell;

use super::Console;
use super::failure::Failure;
use crate::http::Visitor;
use crate::metadata::state::acls::Operation;
use crate::security::authorizer::{Resource, Rights};

/// An answer is shared for so long for each partition of the cluster, since that is what it costs …
const SHARED_PER_PARTITION: Duration = Duration::from_micros(500);
/// … within these bounds. Pages ask every five seconds.
const SHARED_MIN: Duration = Duration::from_secs(1);
const SHARED_MAX: Duration = Duration::from_secs(5);

/// Who shares an answer.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Viewers {
    /// All from whom ACLs hide nothing of it.
    Unrestricted,
    /// Rights depend on both.
    Person(Arc<str>, IpAddr),
}

struct Shared {
    until: Instant,
    answer: OnceCell<Result<Arc<Value>, Failure>>,
}

/// The answers of the last moments, by what was asked.
#[derive(Default)]
pub(super) struct Answers(Mutex<HashMap<(Viewers, String), Arc<Shared>>>);

impl Console {
    /// What the brokers allow somebody, also who has not logged in.
    pub(super) fn rights(&self, visitor: &Visitor) -> Rights {
        (self.broker.authorizer).rights_of(visitor.principal.clone(), visitor.address)
    }

    /// What `ask` answers, or has answered a moment ago. `needs` names the right, if any, without which brokers would leave out
    /// something besides what they hide of the cluster and its topics.
    pub(super) async fn shared(
        &self,
        visitor: &Visitor,
        question: String,
        needs: Option<(Operation, Resource<'_>)>,
        ask: impl Future<Output = Result<Value, Failure>>,
    ) -> Result<Arc<Value>, Failure> {
        let rights = self.rights(visitor);
        let sees_all = rights.have(Operation::Describe, Resource::Cluster)
            && rights.have_every_topic(Operation::Describe)
            && needs.is_none_or(|(operation, resource)| rights.have(operation, resource));
        let viewers = if sees_all {
            Viewers::Unrestricted
        } else {
            Viewers::Person(visitor.principal.clone(), visitor.address)
        };
        let shared = {
            let now = Instant::now();
            let new = || {
                Arc::new(Shared {
                    until: now + self.shared_for(),
                    answer: OnceCell::new(),
                })
            };
            let mut answers = self.answers.0.lock().unpoisoned();
            answers.retain(|_, answer| now < answer.until);
            let shared = answers.entry((viewers, question)).or_insert_with(new);
            shared.clone()
        };
        let answer = (shared.answer).get_or_init(|| async { ask.await.map(Arc::new) });
        answer.await.clone()
    }

    fn shared_for(&self) -> Duration {
        let image = self.broker.metadata.image();
        let partitions: usize = image.topics.values().map(|it| it.partitions.len()).sum();
        let time = SHARED_PER_PARTITION.mul_f64(partitions as f64);
        time.clamp(SHARED_MIN, SHARED_MAX)
    }
}

/// Whoever has changed something sees it in the next answer.
pub(super) async fn renew(
    State(console): State<Console>,
    request: Request,
    next: Next,
) -> Response {
    let response = next.run(request).await;
    console.answers.0.lock().unpoisoned().clear();
    response
}
