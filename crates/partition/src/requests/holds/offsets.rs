//! Reads the committed offsets that hold retention, in one batch for each coordinator. The broker
//! crate serves the request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use drave_metadata::peer_calls::{self, Service, peer_request};
use drave_metadata::state::image::Image;
use drave_metadata::state::internal_topic::coordinator_position;
use drave_raft::{GroupId, RaftNode};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Maximum number of queries in one message.
const QUERIES_MAX: usize = drave_base::scaled!(1_024, 2);
const TIMEOUT: Duration = Duration::from_secs(1);

/// Sent between brokers: never reorder the fields.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Query {
    /// The group id, or `None` for the lowest offset of all groups.
    pub group: Option<Arc<str>>,
    /// The topic id.
    pub topic: Uuid,
    /// The partition index.
    pub partition: i32,
}

/// Sent between brokers: never reorder the fields.
#[derive(Serialize, Deserialize)]
pub struct Request {
    /// The coordinator's Raft group.
    pub coordinator: u64,
    /// The offsets to read.
    pub queries: Vec<Query>,
}

// The response has the offset of each query, and is empty unless a quorum has confirmed the
// coordinator's leader.
peer_request!(Request, Vec<Option<i64>>, Service::HoldingOffsets);

/// A query is missing if a coordinator has not responded to it.
pub(super) type Offsets = BTreeMap<Query, Option<i64>>;

/// Lets concurrent callers share one read, which begins after their calls.
#[derive(Default)]
pub(crate) struct SharedRead {
    begun: AtomicU64,
    /// The number and the result of the last complete read.
    last: tokio::sync::Mutex<(u64, Arc<Offsets>)>,
}

impl SharedRead {
    pub(super) async fn join(&self, read: impl Future<Output = Offsets>) -> Arc<Offsets> {
        let outdated = self.begun.load(Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if last.0 <= outdated {
            let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            *last = (number, Arc::new(read.await));
        }
        Arc::clone(&last.1)
    }
}

pub(super) async fn read(raft: &RaftNode, image: &Image, queries: Vec<Query>) -> Offsets {
    let count = image.coordinators.len();
    let mut batches: Vec<Vec<Query>> = vec![Vec::new(); count];
    for query in queries {
        match query.group.as_deref() {
            None => batches.iter_mut().for_each(|it| it.push(query.clone())),
            Some(group) => {
                if let Some(position) = coordinator_position(group, count) {
                    batches[position].push(query);
                }
            }
        }
    }
    let mut calls = Vec::new();
    for (coordinator, batch) in image.coordinators.iter().zip(&batches) {
        calls.push(call(raft, coordinator.group, batch));
    }
    let responses = join_all(calls).await;
    merge(batches, responses)
}

/// Takes the lowest offset for each query to which all of its coordinators have responded.
fn merge(batches: Vec<Vec<Query>>, responses: Vec<Vec<Option<i64>>>) -> Offsets {
    let mut offsets = Offsets::new();
    let mut unanswered = Vec::new();
    for (mut batch, response) in batches.into_iter().zip(responses) {
        unanswered.extend(batch.split_off(response.len()));
        for (query, offset) in batch.into_iter().zip(response) {
            let lowest = offsets.entry(query).or_default();
            *lowest = lowest.iter().copied().chain(offset).min();
        }
    }
    for query in &unanswered {
        offsets.remove(query);
    }
    offsets
}

/// Returns the offsets of the queries before the first failure.
async fn call(raft: &RaftNode, coordinator: u64, queries: &[Query]) -> Vec<Option<i64>> {
    let mut offsets = Vec::new();
    for page in queries.chunks(QUERIES_MAX) {
        let Some(leadership) = raft.need_leader(GroupId(coordinator)) else {
            break;
        };
        let request = Request {
            coordinator,
            queries: page.to_vec(),
        };
        match peer_calls::call(raft, leadership.leader.broker, &request, TIMEOUT).await {
            Ok(found) if found.len() == page.len() => offsets.extend(found),
            _ => break,
        }
    }
    offsets
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query() -> Query {
        Query {
            group: Some("billing".into()),
            topic: Uuid::nil(),
            partition: 0,
        }
    }

    #[test]
    fn the_lowest_offset_of_all_groups_needs_every_coordinator() {
        let all = Query {
            group: None,
            ..query()
        };
        let batches = vec![vec![all.clone()]; 3];
        let complete = vec![vec![Some(7)], vec![None], vec![Some(4)]];
        assert_eq!(merge(batches.clone(), complete)[&all], Some(4));
        let partial = vec![vec![], vec![Some(7)], vec![Some(4)]];
        assert_eq!(merge(batches, partial).get(&all), None);
    }

    #[tokio::test]
    async fn a_caller_shares_only_a_read_that_began_after_its_call() {
        let shared = SharedRead::default();
        let read = |offset: i64| async move {
            tokio::task::yield_now().await;
            Offsets::from([(query(), Some(offset))])
        };
        let results = join_all([1, 2, 3].map(|it| shared.join(read(it)))).await;
        let offsets = Vec::from_iter(results.iter().map(|it| it[&query()]));
        assert_eq!(offsets, [Some(1), Some(2), Some(2)]);
    }
}
