//! Reads the committed offsets of the source's groups, and reconciles this cluster with them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use drave_api::mirror::{FindingKind, Problem, ProblemKind, TopicStatus};
use drave_base::planted_bugs;
use drave_client::{ClientError, Connection, str_bytes};
use drave_groups::command::{PartitionCommit, TopicCommit};
use drave_groups::offsets::CommittedOffset;
use drave_metadata::state::acls::Operation;
use drave_primitives::CollectTree;
use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_fetch_response::OffsetFetchResponseTopic;
use kafka_protocol::messages::{
    DescribeClusterRequest, GroupId, ListGroupsRequest, MetadataRequest, OffsetFetchRequest,
};
use uuid::Uuid;

use super::outcomes::Outcome;
use super::promoted::{self, LateCommits};
use super::reconcile::reconcile;
use super::report::Report;
use super::targets::{Listed, Targets};
use super::{Control, readiness};
use crate::group_offsets::GroupOffsets;
use crate::problems;
use crate::source::{Layout, REQUEST_TIMEOUT};
use crate::stored_offsets::{self, Key, Stored};

const CONCURRENT_GROUPS: usize = 32;
/// The first OffsetFetch version that reports offsets of open transactions.
const REQUIRE_STABLE: i16 = 7;
/// The protocol type of share groups in ListGroups.
const SHARE_PROTOCOL: &str = "share";

/// A group's OffsetFetch response, or `None` if the group's offsets were not requested.
type Fetched = Result<Option<Vec<OffsetFetchResponseTopic>>, Problem>;

impl Control<'_> {
    pub(super) async fn copy_offsets(
        &mut self,
        layout: &Layout,
        (mirrored, promoted): (&[TopicStatus], &[TopicStatus]),
        closing: &BTreeSet<String>,
        report: &mut Report,
    ) {
        let is_watched = |_: &&TopicStatus| !planted_bugs::IGNORE_LATE_COMMITS.is_planted();
        let topics = mirrored.iter().chain(promoted.iter().filter(is_watched));
        let image = self.link.broker.metadata.image();
        let by_id = BTreeMap::from_iter(topics.filter_map(|topic| {
            let known = image.mirrors.topics.get(&topic.name)?;
            layout
                .original(&topic.name, known.source_id)
                .map(|_| (known.id, topic))
        }));
        if by_id.is_empty() {
            return;
        }
        // A local commit in a promoted topic also shows that a group has migrated to this cluster.
        let ids = BTreeSet::from_iter(image.mirrors.topics_of(&self.link.name).map(|it| it.1.id));
        let (stored, is_complete) = stored_offsets::collect(&self.link.broker, &ids).await;
        if !is_complete {
            report.add(
                FindingKind::Pending,
                None,
                "group offsets were not reconciled: a coordinator is unavailable",
            );
        }
        let has_pattern = !self.link.mirror.settings.groups.is_empty();
        match self.cluster_permissions().await {
            Ok(..0) => report.add(
                FindingKind::Warning,
                None,
                "the source does not report whether the mirror may list all groups",
            ),
            Ok(bits) if bits & (1 << Operation::Describe.number()) == 0 => report
                .findings
                .push(readiness::of_hidden_groups(has_pattern)),
            Ok(_) => {}
            Err(error) => report.fail(None, problems::of(error)),
        }
        (self.known_groups).extend(stored.keys().map(|it| (it.clone(), false)));
        let failures = report.problems.len();
        let groups = Vec::from_iter(self.list_groups(layout, report).await);
        self.comparison.has_all_groups = is_complete && report.problems.len() == failures;
        let mut fetched = Vec::new();
        for groups in groups.chunks(CONCURRENT_GROUPS) {
            let requests = (groups.iter())
                .map(|(group, listed)| self.fetch_offsets(group, listed, !closing.is_empty()));
            fetched.extend(join_all(requests).await);
        }
        // Only log ends that are read after the offsets include the output for those offsets.
        (report.bounds).extend(self.source_bounds(layout, promoted).await);
        let late_commits = promoted::check(promoted, layout, report);
        let ids = BTreeMap::from_iter(by_id.iter().map(|(id, it)| (&*it.name, *id)));
        let bounds = report.bounds.iter().filter_map(|((topic, index), bounds)| {
            Some(((*ids.get(&**topic)?, *index), *bounds.as_ref().ok()?))
        });
        let targets = Targets {
            bounds: bounds.collect_tree(),
            ids,
            by_id,
            stored,
            is_complete,
            late_commits: if is_complete {
                late_commits
            } else {
                LateCommits::Undecided
            },
            metadata_index: image.applied_index,
            number: self
                .link
                .progress
                .offset_copies
                .fetch_add(1, Ordering::Relaxed),
            closing,
        };
        let (mut outcomes, mut fetched) = (Vec::new(), fetched.into_iter());
        for groups in groups.chunks(CONCURRENT_GROUPS) {
            let copies = groups
                .iter()
                .zip(&mut fetched)
                .map(|((group, listed), it)| self.copy_group(group, listed, it, &targets));
            outcomes.extend(join_all(copies).await);
        }
        self.conclude(groups.into_iter().zip(outcomes), &targets, report);
    }

    /// Returns the authorized operations on the source cluster, or a negative value if unknown.
    /// Without Describe, ListGroups silently omits the groups that the mirror may not describe.
    async fn cluster_permissions(&self) -> Result<i32, ClientError> {
        let broker = self.source.any().await?;
        if broker.version::<DescribeClusterRequest>().is_ok() {
            let request =
                DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
            let response = broker.call(&request, REQUEST_TIMEOUT).await?;
            drave_client::check(
                response.error_code,
                || "the source cluster".to_owned(),
                None,
            )?;
            return Ok(response.cluster_authorized_operations);
        }
        if !(8..=10).contains(&broker.version::<MetadataRequest>()?) {
            return Ok(-1);
        }
        let request = MetadataRequest::default()
            .with_topics(Some(Vec::new()))
            .with_include_cluster_authorized_operations(true);
        Ok(broker
            .call(&request, REQUEST_TIMEOUT)
            .await?
            .cluster_authorized_operations)
    }

    async fn list_groups(&self, layout: &Layout, report: &mut Report) -> BTreeMap<String, Listed> {
        let lists = layout.brokers.iter().map(|id| async move {
            let broker = self.source.broker(*id).await.map_err(problems::of)?;
            let listed = broker
                .call(&ListGroupsRequest::default(), REQUEST_TIMEOUT)
                .await
                .map_err(problems::of)?;
            problems::check(listed.error_code, || {
                format!("groups of source broker {id}")
            })?;
            Ok((broker, listed.groups))
        });
        let lists = join_all(lists).await;
        let mut groups: BTreeMap<_, _> = self
            .known_groups
            .iter()
            .map(|(group, &is_share)| {
                let listed = Listed {
                    is_share,
                    ..Listed::default()
                };
                (group.clone(), listed)
            })
            .collect_tree();
        for (broker, listed) in lists
            .into_iter()
            .filter_map(|it| it.map_err(|problem| report.fail(None, problem)).ok())
        {
            for group in listed.iter().filter(|it| self.groups.matches(&it.group_id)) {
                let has_members = !["", "Empty", "Dead"].contains(&group.group_state.as_str());
                groups.insert(
                    group.group_id.to_string(),
                    Listed {
                        coordinator: Some(broker.clone()),
                        has_members,
                        is_share: group.protocol_type.as_str() == SHARE_PROTOCOL,
                    },
                );
            }
        }
        let coordinators = layout.topics.get("__consumer_offsets");
        if coordinators.is_some_and(|it| it.partitions.iter().any(|it| *it.leader_id < 0)) {
            report.fail(
                None,
                problems::unavailable("a group coordinator of the source is offline"),
            );
        }
        groups
    }

    pub(super) async fn source_coordinator(
        &self,
        group: &str,
        listed: &Listed,
    ) -> Result<Connection, Problem> {
        match &listed.coordinator {
            Some(coordinator) => Ok(coordinator.clone()),
            None => self.source.coordinator(group).await.map_err(problems::of),
        }
    }

    async fn fetch_offsets(&self, group: &str, listed: &Listed, is_final: bool) -> Fetched {
        if listed.is_copied_as_share() || !self.groups.matches(group) {
            return Ok(None);
        }
        let coordinator = self.source_coordinator(group, listed).await?;
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(str_bytes(group)))
            .with_topics(None)
            .with_require_stable(
                is_final && coordinator.supports::<OffsetFetchRequest>(REQUIRE_STABLE),
            );
        let response = coordinator
            .call(&request, REQUEST_TIMEOUT)
            .await
            .map_err(problems::of)?;
        // The group is a share group.
        if response.error_code == ResponseError::GroupIdNotFound.code() {
            return Ok(Some(Vec::new()));
        }
        check(response.error_code, group)?;
        Ok(Some(response.topics))
    }

    async fn copy_group(
        &self,
        group: &str,
        listed: &Listed,
        fetched: Fetched,
        targets: &Targets<'_>,
    ) -> Result<Outcome, Problem> {
        let mut outcome = if listed.is_copied_as_share() {
            self.copy_share_group(group, listed, targets).await?
        } else {
            self.copy_commits(group, listed, fetched, targets).await?
        };
        if outcome.follows_source {
            outcome.config_warning = self.copy_group_configs(group, listed).await?;
        }
        Ok(outcome)
    }

    async fn copy_commits(
        &self,
        group: &str,
        listed: &Listed,
        fetched: Fetched,
        targets: &Targets<'_>,
    ) -> Result<Outcome, Problem> {
        let (mut outcome, none) = (Outcome::default(), BTreeMap::new());
        let stored = targets.stored.get(group).unwrap_or(&none);
        let has_moved = has_moved(stored);
        let as_stored = || {
            stored
                .iter()
                .map(|(key, it)| (*key, it.offset))
                .collect_tree()
        };
        // A group that has migrated to this cluster may be missing or hidden in the source.
        let is_local = |it: &Problem| {
            has_moved && listed.coordinator.is_none() && it.kind == ProblemKind::Authorization
        };
        let Some(fetched) = fetched.or_else(|it| if is_local(&it) { Ok(None) } else { Err(it) })?
        else {
            if has_moved {
                outcome.reconciled.positions = as_stored();
            }
            return Ok(outcome);
        };
        let (mut unread, mut topics) = (BTreeSet::new(), Vec::new());
        for topic in &fetched {
            let Some(&id) = targets.ids.get(topic.name.as_str()) else {
                continue;
            };
            if let Err(problem) = topic
                .partitions
                .iter()
                .try_for_each(|it| check(it.error_code, group))
            {
                outcome.failed.push((topic.name.to_string(), problem));
                unread.insert(id);
                continue;
            }
            topics.push(plan_commit(id, topic, stored, targets, &mut outcome));
        }
        outcome.reconciled = reconcile(&outcome.source, stored, |key| {
            targets.copied_end(key).is_some() && !unread.contains(&key.0)
        });
        // Deletions wait one pass: if the source topic was deleted, mirroring stops by then.
        let mut obsolete = outcome.reconciled.obsolete.clone();
        obsolete.retain(|key| {
            targets.closing.contains(&targets.by_id[&key.0].name)
                || self.obsolete.get(group).is_some_and(|it| it.contains(key))
        });
        if topics.is_empty() && obsolete.is_empty() {
            return Ok(outcome);
        }
        let sent = topics.iter().flat_map(|topic| {
            (topic.partitions.iter()).map(|it| ((topic.id, it.partition), it.offset))
        });
        let is_copy = |key: &Key| {
            stored
                .get(key)
                .map_or(targets.is_complete, |it| it.is_imported)
        };
        let sent = Vec::from_iter(sent.filter(|it| is_copy(&it.0)));
        let offsets = GroupOffsets {
            mirror: self.link.name.clone(),
            copy: (self.term, targets.number),
            group: group.to_owned(),
            topics,
        };
        match offsets.send(&self.link.broker, obsolete).await {
            Ok(()) => outcome.copied.extend(sent),
            Err(ResponseError::UnknownMemberId) => {
                (outcome.reconciled.positions, outcome.follows_source) = (as_stored(), false);
            }
            Err(error) => {
                let message = format!("cannot store the offsets of group {group}: {error}");
                return Err(problems::local(message));
            }
        }
        Ok(outcome)
    }
}

/// Returns the offsets of one topic that are sent to the group's coordinator, and classifies all
/// its offsets in `outcome`.
fn plan_commit(
    id: Uuid,
    topic: &OffsetFetchResponseTopic,
    stored: &BTreeMap<Key, Stored>,
    targets: &Targets<'_>,
    outcome: &mut Outcome,
) -> TopicCommit {
    let (has_moved, is_promoted) = (has_moved(stored), targets.is_promoted(&id));
    let mut partitions = Vec::new();
    for committed in topic
        .partitions
        .iter()
        .filter(|it| it.committed_offset >= 0)
    {
        let key = (id, committed.partition_index);
        let source = targets.within_import(&key, committed.committed_offset);
        outcome.source.insert(key, committed.committed_offset);
        let local = stored.get(&key).map(|it| it.offset);
        let imported = stored.get(&key).filter(|it| it.is_imported);
        outcome.copied.extend(imported.map(|it| (key, it.offset)));
        outcome.follows_source |=
            targets.is_complete && !has_moved && targets.copied_end(&key).is_some();
        // A forced promotion raises an offset whose records the source has deleted.
        let equivalent = source..=source.max(targets.log_start(&key));
        let offset = match local {
            _ if !is_promoted => targets.copied_end(&key).map(|end| source.min(end)),
            Some(local) if has_moved || equivalent.contains(&local) => None,
            Some(local) if local < source && targets.late_commits == LateCommits::Copied => {
                Some(source)
            }
            _ => {
                outcome.uncopied.insert(key);
                None
            }
        };
        partitions.extend(offset.map(|offset| PartitionCommit {
            partition: committed.partition_index,
            offset,
            leader_epoch: if planted_bugs::COPY_SOURCE_EPOCHS.is_planted() {
                committed.committed_leader_epoch
            } else {
                CommittedOffset::IMPORTED_EPOCH
            },
            metadata: committed.metadata.as_deref().unwrap_or_default().to_owned(),
        }));
    }
    TopicCommit {
        id,
        name: topic.name.to_string(),
        metadata_index: targets.metadata_index,
        partitions,
    }
}

/// Whether the group has committed in this cluster.
fn has_moved(stored: &BTreeMap<Key, Stored>) -> bool {
    stored.values().any(|it| !it.is_imported)
}

fn check(code: i16, group: &str) -> Result<(), Problem> {
    problems::check(code, || format!("offsets of source group {group}"))
}
