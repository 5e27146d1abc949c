//! Collects the progress of a mirror from the partition leaders and the controller.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_api::mirror::{
    Description, PartitionStatus, Problem, Readiness, SchemaStatus, TopicStatus,
};
use drave_metadata::peer_calls::{self, Service, peer_request};
use drave_metadata::state::command::Refusal;
use drave_metadata::state::image::METADATA_GROUP;
use drave_metadata::state::mirror_changes::MirrorError;
use drave_metadata::state::mirrors::{Stop, TopicState};
use drave_partition::Partition;
use drave_primitives::CollectTree;
use futures_util::future::{BoxFuture, join_all, join3};
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::progress::Observed;
use crate::{Mirroring, problems};

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum age of a source response that shows that a partition is still caught up.
const FRESH: Duration = Duration::from_secs(5);
/// A partition that fails counts as stopped unless the source has responded within this time.
const STOPPED_AFTER_MS: u64 = 60_000;

/// One broker's share of a mirror's status. Sent between brokers.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct LocalStatus {
    /// Bytes of batches that this process has fetched.
    pub fetched_bytes: u64,
    /// On the controller, the age in ms and the problems of its latest pass.
    pub sync: Option<(u64, Vec<Problem>)>,
    /// The partitions that the broker leads, by topic.
    pub topics: BTreeMap<String, Vec<Led>>,
}

/// A partition's status as reported by its leader. Sent between brokers.
#[derive(Debug, Serialize, Deserialize)]
pub struct Led {
    group: u64,
    leader_epoch: i32,
    /// The partition's progress.
    pub status: PartitionStatus,
}

/// Requests a broker's status of the named mirror.
#[derive(Serialize, Deserialize)]
struct Request(String);

peer_request!(Request, LocalStatus, Service::MirrorStatus);

/// Requests the readiness of the named mirror from the controller.
#[derive(Serialize, Deserialize)]
struct ReadinessRequest(String);

peer_request!(ReadinessRequest, Readiness, Service::MirrorReadiness);

/// Requests from the controller the age in ms of the named mirror's copy of the schemas.
#[derive(Serialize, Deserialize)]
struct SchemasRequest(String);

peer_request!(SchemasRequest, Option<u64>, Service::MirrorSchemas);

pub(crate) fn serve(broker: &Arc<Mirroring>) {
    peer_calls::serve(
        &broker.raft,
        broker,
        |broker, _, SchemasRequest(name)| async move {
            let progress = broker.progress_of(&*broker.mirror(&name).ok()?);
            progress.schemas.latest().synced_at.map(ms_since)
        },
    );
    peer_calls::serve(
        &broker.raft,
        broker,
        |broker, _, ReadinessRequest(name)| async move {
            let sync = broker
                .mirror(&name)
                .ok()
                .and_then(|it| broker.progress_of(&it).sync());
            sync.map_or_else(Readiness::default, |it| Readiness {
                checked_ms_ago: Some(ms_since(it.started)),
                findings: it.findings.clone(),
            })
        },
    );
    peer_calls::serve(
        &broker.raft,
        broker,
        |broker, _, Request(name)| async move { broker.local_status(&name) },
    );
}

impl Mirroring {
    /// Returns this broker's share of a mirror's status, without contacting other brokers.
    pub fn local_status(&self, name: &str) -> LocalStatus {
        let Ok(mirror) = self.mirror(name) else {
            return LocalStatus::default();
        };
        let (progress, now_ms) = (self.progress_of(&mirror), self.partitions.now_ms());
        let registry = self.partitions.registry();
        let topics = registry
            .image()
            .mirrors
            .topics_of(name)
            .filter_map(|(name, topic)| {
                let slots = registry.by_id(&topic.id)?.partitions.iter();
                let led =
                    slots
                        .filter_map(|slot| slot.leader().ok())
                        .map(|(replica, leader_epoch)| Led {
                            group: replica.group().0,
                            leader_epoch,
                            status: partition_status(
                                &replica,
                                &topic.state,
                                progress.of(&replica),
                                now_ms,
                            ),
                        });
                Some((name.clone(), led.collect()))
            });
        let sync = self.controller_term().and(progress.sync());
        LocalStatus {
            fetched_bytes: progress.fetched_bytes.load(Ordering::Relaxed),
            sync: sync.map(|it| (ms_since(it.finished), it.problems.clone())),
            topics: topics.collect_tree(),
        }
    }

    /// Describes each mirror that has stopped in partitions that this broker leads.
    pub fn warnings(&self) -> Vec<String> {
        let (id, image) = (self.config.node_id, self.metadata.image());
        let warnings = image.mirrors.by_name.keys().filter_map(|name| {
            let led = self.local_status(name).topics.into_values().flatten();
            let stopped = led.filter(|Led { status, .. }| {
                let is_silent = status.contact_ms_ago.is_none_or(|ms| ms > STOPPED_AFTER_MS);
                (status.problem.as_ref()).is_some_and(|it| it.kind.stops() || is_silent)
            });
            let count = Some(stopped.count()).filter(|it| *it > 0)?;
            Some(format!(
                "broker {id}: mirror {name} has stopped in {count} of the partitions; see `drave \
                 mirror describe {name}`"
            ))
        });
        warnings.collect()
    }

    /// Describes one mirror, or all mirrors if `name` is empty.
    pub fn describe<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Description>, Refusal>> {
        Box::pin(async move {
            if !self.metadata.has_caught_up() {
                let message = "this broker has not caught up with the cluster's metadata";
                return Err(Refusal::new(ResponseError::LeaderNotAvailable, message));
            }
            if !name.is_empty() {
                return Ok(vec![self.describe_one(name).await?]);
            }
            let image = self.metadata.image();
            let all = join_all(
                image
                    .mirrors
                    .by_name
                    .keys()
                    .map(|name| self.describe_one(name)),
            );
            Ok(all.await.into_iter().flatten().collect())
        })
    }

    async fn describe_one(&self, name: &str) -> Result<Description, MirrorError> {
        let checked = async {
            let controller = self.raft.leadership(METADATA_GROUP)?;
            let request = ReadinessRequest(name.to_owned());
            let call =
                peer_calls::call(&self.raft, controller.leader.broker, &request, CALL_TIMEOUT);
            let readiness = call.await.ok()?;
            // The account must be at least as new as the check.
            self.metadata.catch_up(CALL_TIMEOUT).await.ok()?;
            Some(readiness)
        };
        let (checked, schemas, description) = join3(
            checked,
            self.schema_status(name),
            self.collect_description(name),
        )
        .await;
        let (image, description) = (self.metadata.image(), description?);
        let account = crate::account::count(&description, &image, &*self.mirror(name)?);
        Ok(Description {
            account,
            readiness: checked.unwrap_or_default(),
            schemas,
            ..description
        })
    }

    async fn schema_status(&self, name: &str) -> Option<SchemaStatus> {
        let source = self.mirror(name).ok()?.schemas.clone()?;
        let synced = async {
            let controller = self.metadata.controller()?;
            let request = SchemasRequest(name.to_owned());
            let called = peer_calls::call(&self.raft, controller, &request, CALL_TIMEOUT);
            called.await.ok().flatten()
        };
        Some(SchemaStatus {
            synced_ms_ago: synced.await,
            url: source.url,
            finished: source.is_finished,
        })
    }

    /// Collects a mirror's description, without the readiness, the schemas and the account.
    pub(crate) async fn collect_description(&self, name: &str) -> Result<Description, MirrorError> {
        let image = self.metadata.image();
        let mirror = image
            .mirrors
            .by_name
            .get(name)
            .ok_or(MirrorError::Unknown)?;
        let request = Request(name.to_owned());
        let brokers: Vec<u32> = image
            .advertised_brokers()
            .map(|it| it.replica.broker)
            .collect();
        let calls = (brokers.into_iter())
            .map(|id| peer_calls::call(&self.raft, id, &request, CALL_TIMEOUT));
        let (mut all, mut sync) = (Vec::new(), None);
        for status in join_all(calls).await.into_iter().flatten() {
            sync = sync.or(status.sync);
            all.extend(status.topics.into_values().flatten());
        }
        // The newest leader's status replaces the status of a deposed leader.
        all.sort_by_key(|led| led.leader_epoch);
        let mut by_group = BTreeMap::new();
        by_group.extend(all.into_iter().map(|led| (led.group, led.status)));
        let topics = image.mirrors.topics_of(name).filter_map(|(name, topic)| {
            let placements = image.topic_by_id(&topic.id)?.partitions.iter();
            let partitions = placements.map(|it| by_group.remove(&it.group)).collect();
            Some(TopicStatus {
                name: name.clone(),
                phase: topic.phase,
                state: topic.state.clone(),
                partitions,
            })
        });
        let (synced_ms_ago, problems) = sync.unzip();
        Ok(Description {
            name: name.to_owned(),
            settings: mirror.settings.clone().redacted(),
            source_id: mirror.source_id.clone(),
            owned_acls: mirror.acls.difference(&mirror.state.operator_acls).count(),
            secret: mirror.credentials.secret().map(str::to_owned),
            feature_level: image.feature_level.0,
            paused: mirror.is_paused,
            promotion: mirror.promotion.clone(),
            synced_ms_ago,
            problems: problems.unwrap_or_default(),
            topics: topics.collect(),
            ..Description::default()
        })
    }
}

pub(crate) fn partition_status(
    replica: &Partition,
    state: &TopicState,
    observed: Observed,
    now_ms: i64,
) -> PartitionStatus {
    let is_first = state.is_first(replica.index) && observed.caught_up_at.is_none();
    let problem = match (state.stop(replica.index), &observed.held) {
        // The partition is about to restart.
        (None, Some((Stop::RecordsDeleted(_), _))) if is_first => None,
        (Some(stop), _) | (None, Some((stop, _))) => Some(problems::of_stop(stop)),
        (None, None) => observed.problem,
    };
    let shared = replica.view.read();
    let import = shared.import.as_deref();
    let ended = import.and_then(|it| it.ended.as_ref());
    let end_offset = ended.map_or(shared.log.next_offset(), |it| it.offset);
    let (source_end_offset, contact) = observed.end.unzip();
    let lag_records = source_end_offset.map(|end| end.saturating_sub(end_offset).max(0));
    let newest = import.and_then(|it| it.last).filter(|it| it.timestamp >= 0);
    let age_ms = newest.map(|it| (now_ms - it.timestamp).max(0) as u64);
    let lag_ms = match contact {
        _ if ended.is_some() => None,
        Some(at) if lag_records == Some(0) && at.elapsed() < FRESH => Some(0),
        _ => observed
            .caught_up_at
            .map(ms_since)
            .into_iter()
            .chain(age_ms)
            .min(),
    };
    PartitionStatus {
        end_offset,
        source_end_offset,
        lag_records,
        lag_ms,
        contact_ms_ago: contact.map(ms_since),
        transactions: ended.map_or_else(|| shared.open_transactions(), |it| it.aborted.clone()),
        import_ended: ended.is_some(),
        problem: problem.filter(|_| ended.is_none()),
    }
}

fn ms_since(at: Instant) -> u64 {
    at.elapsed().as_millis() as u64
}
