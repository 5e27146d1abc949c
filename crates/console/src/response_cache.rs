//! Caches API responses briefly, and shares them among users who are authorized to see the same
//! data. Ten viewers of a large cluster then cost as much as one.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use drave_auth::authorizer::{Permissions, Resource};
use drave_http::http_server::Caller;
use drave_metadata::state::acls::Operation;
use drave_metadata::state::image::Image;
use drave_storage::Unpoisoned;
use serde_json::Value;
use tokio::sync::OnceCell;

use super::Console;
use super::error::ApiError;

/// Cache time per partition in the cluster, because the cost of a response grows with partitions.
const SHARED_PER_PARTITION: Duration = Duration::from_micros(500);
/// Lower and upper bounds of the cache time. The page polls every 5 s.
const SHARED_MIN: Duration = Duration::from_secs(1);
const SHARED_MAX: Duration = Duration::from_secs(5);
/// Cache time multiplier for responses about all partitions, while the cluster is healthy and its
/// metadata is unchanged.
const STABLE_TTL_FACTOR: u32 = 3;

/// A query whose response can be cached.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum CachedQuery {
    Cluster,
    History,
    Moves,
    Topics,
    Topic(String),
    Groups,
    Group(String),
    Lag,
    Mirrors,
    Remote,
    TopicGroups(String),
    Transactions,
    Acls,
    Users,
    Subjects,
}

impl CachedQuery {
    /// Whether these permissions allow seeing the entire response.
    fn is_all_seen_with(&self, permissions: &Permissions) -> bool {
        let has_resource_permission = match self {
            CachedQuery::Topic(name) => {
                permissions.allows(Operation::DescribeConfigs, Resource::Topic(name))
            }
            // The response can contain the keys of records.
            CachedQuery::Group(name) => {
                permissions.allows(Operation::Describe, Resource::Group(name))
                    && permissions.allows_every_topic(Operation::Read)
            }
            // The rows depend on the permissions for each group, transactional id or subject.
            CachedQuery::TopicGroups(_) | CachedQuery::Transactions | CachedQuery::Subjects => {
                false
            }
            _ => true,
        };
        has_resource_permission
            && permissions.allows(Operation::Describe, Resource::Cluster)
            && permissions.allows_every_topic(Operation::Describe)
    }
}

/// The set of users who share a cached response.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Viewers {
    /// All users who are authorized to see the entire response.
    Unrestricted,
    /// One principal at one address, because permissions depend on both.
    Principal(Arc<str>, IpAddr),
}

struct Shared {
    requested_at: Instant,
    /// The metadata at the time of the query, if the cluster was healthy and the response covers
    /// all partitions.
    stable_with: Option<Arc<Image>>,
    response: OnceCell<Result<Arc<Value>, ApiError>>,
}

/// Recent responses, by viewers and query.
#[derive(Default)]
pub(crate) struct ResponseCache(Mutex<HashMap<(Viewers, CachedQuery), Arc<Shared>>>);

impl Console {
    /// The permissions of a caller, who may be unauthenticated.
    pub(crate) fn permissions(&self, caller: &Caller) -> Permissions {
        (self.broker.authorizer).permissions_of(caller.principal.clone(), caller.address)
    }

    /// Returns a recent cached response, or runs `load` and caches its result.
    pub(crate) async fn shared(
        &self,
        caller: &Caller,
        query: CachedQuery,
        load: impl Future<Output = Result<Value, ApiError>>,
    ) -> Result<Arc<Value>, ApiError> {
        let viewers = if query.is_all_seen_with(&self.permissions(caller)) {
            Viewers::Unrestricted
        } else {
            Viewers::Principal(caller.principal.clone(), caller.address)
        };
        let shared = {
            let (stable_with, time) = (self.stable_image(), self.shared_for());
            let is_fresh = |entry: &Shared| {
                let images = entry.stable_with.as_ref().zip(stable_with.as_ref());
                let is_stable = images.is_some_and(|(then, now)| Arc::ptr_eq(then, now))
                    && !matches!(entry.response.get(), Some(Err(_)));
                let times = if is_stable { STABLE_TTL_FACTOR } else { 1 };
                entry.requested_at.elapsed() < (time * times).max(SHARED_MIN)
            };
            let mut cache = self.cache.0.lock().unpoisoned();
            cache.retain(|_, entry| is_fresh(entry));
            let is_about_all = matches!(query, CachedQuery::Cluster | CachedQuery::Topics);
            let new = || {
                Arc::new(Shared {
                    requested_at: Instant::now(),
                    stable_with: stable_with.filter(|_| is_about_all),
                    response: OnceCell::new(),
                })
            };
            let shared = cache.entry((viewers, query)).or_insert_with(new);
            shared.clone()
        };
        let response = (shared.response).get_or_init(|| async { load.await.map(Arc::new) });
        response.await.clone()
    }

    fn shared_for(&self) -> Duration {
        let image = self.broker.metadata.image();
        let partitions: usize = image.topics.values().map(|it| it.partitions.len()).sum();
        let time = SHARED_PER_PARTITION.mul_f64(partitions as f64);
        time.min(SHARED_MAX)
    }

    /// Returns the metadata if there is a controller, all brokers are alive, and no leader has
    /// reported an out-of-sync replica.
    fn stable_image(&self) -> Option<Arc<Image>> {
        let metadata = &self.broker.metadata;
        let is_stable = metadata.controller().is_some()
            && metadata.is_all_in_sync()
            && self.broker.raft.peers().iter().all(|peer| peer.alive);
        is_stable.then(|| metadata.image())
    }
}

/// Clears the cache after a change, so that the next response reflects the change.
pub(crate) async fn renew(
    State(console): State<Console>,
    request: Request,
    next: Next,
) -> Response {
    let response = next.run(request).await;
    console.cache.0.lock().unpoisoned().clear();
    response
}
