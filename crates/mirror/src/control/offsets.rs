//! Reads the committed offsets of the source's groups, and reconciles this cluster with them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use drave_base::planted_bugs;
use drave_client::{ClientError, Connection, str_bytes};
use drave_groups::command::{PartitionCommit, TopicCommit};
use drave_groups::offsets::CommittedOffset;
use drave_metadata::mirror_api::{FindingKind, Problem, ProblemKind, TopicStatus};
use drave_metadata::state::acls::Operation;
use drave_metadata::state::feature_level::MIRROR_COPIES;
use drave_metadata::state::names::summarize;
use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_fetch_response::OffsetFetchResponseTopic;
use kafka_protocol::messages::{
    DescribeClusterRequest, GroupId, ListGroupsRequest, MetadataRequest, OffsetFetchRequest,
};
use uuid::Uuid;

use super::reconcile::{Reconciled, reconcile};
use super::report::Report;
use super::{Control, readiness};
use crate::group_offsets::GroupOffsets;
use crate::problems;
use crate::source::{Layout, REQUEST_TIMEOUT};
use crate::stored_offsets::{self, ByGroup, Key};

const CONCURRENT_GROUPS: usize = 32;
/// The first OffsetFetch version that reports offsets of open transactions.
const REQUIRE_STABLE: i16 = 7;

#[derive(Default)]
struct Listed {
    coordinator: Option<Connection>,
    has_members: bool,
}

#[derive(Default)]
struct Outcome {
    reconciled: Reconciled,
    /// The group was left unchanged, because it has members in this cluster.
    is_active_here: bool,
    /// The topics whose offsets the source has not returned.
    failed: Vec<(String, Problem)>,
}

/// The topics whose offsets are copied.
struct Targets<'a> {
    ids: BTreeMap<&'a str, Uuid>,
    by_id: BTreeMap<Uuid, &'a TopicStatus>,
    stored: ByGroup,
    metadata_index: u64,
    /// The sequence number of this round of offset copying on this broker.
    number: u64,
    /// The topics being promoted. For these, an offset in an open transaction is an error.
    closing: &'a BTreeSet<String>,
}

impl Control<'_> {
    pub(super) async fn copy_offsets(
        &mut self,
        layout: &Layout,
        topics: &[TopicStatus],
        closing: &BTreeSet<String>,
        report: &mut Report,
    ) {
        let image = self.link.broker.metadata.image();
        let by_id = BTreeMap::from_iter(topics.iter().filter_map(|topic| {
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
            let kind = if image.feature_level < MIRROR_COPIES {
                FindingKind::Warning
            } else {
                FindingKind::Pending
            };
            report.add(
                kind,
                None,
                "group offsets were not reconciled: a coordinator is unavailable or not upgraded",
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
        self.known_groups.extend(stored.keys().cloned());
        let targets = Targets {
            ids: by_id.iter().map(|(id, it)| (&*it.name, *id)).collect(),
            by_id,
            stored,
            metadata_index: image.applied_index,
            number: self
                .link
                .progress
                .offset_copies
                .fetch_add(1, Ordering::Relaxed),
            closing,
        };
        let groups = Vec::from_iter(self.list_groups(layout, report).await);
        let mut outcomes = Vec::new();
        for groups in groups.chunks(CONCURRENT_GROUPS) {
            let copies = groups
                .iter()
                .map(|(group, listed)| self.copy_group(group, listed, &targets));
            outcomes.extend(join_all(copies).await);
        }
        self.conclude(groups.into_iter().zip(outcomes), &targets, report);
    }

    /// Reports the outcome of each group, and keeps the state for the next pass.
    fn conclude(
        &mut self,
        outcomes: impl Iterator<Item = ((String, Listed), Result<Outcome, Problem>)>,
        targets: &Targets<'_>,
        report: &mut Report,
    ) {
        let (mut active_here, mut active_in_source) = (Vec::new(), Vec::new());
        self.known_groups.clear();
        self.obsolete.clear();
        for ((group, listed), outcome) in outcomes {
            let may_recover = outcome
                .as_ref()
                .is_err_and(|it| it.kind != ProblemKind::Authorization);
            let outcome = outcome
                .map_err(|it| report.fail(None, it))
                .unwrap_or_default();
            let Reconciled {
                obsolete,
                mut positions,
            } = outcome.reconciled;
            positions.retain(|key, _| targets.by_id.contains_key(&key.0));
            if listed.coordinator.is_some() || may_recover || !positions.is_empty() {
                self.known_groups.insert(group.clone());
            }
            active_here.extend(outcome.is_active_here.then(|| group.clone()));
            active_in_source
                .extend((listed.has_members && !positions.is_empty()).then(|| group.clone()));
            for (topic, problem) in outcome.failed {
                report.fail(Some(&topic), problem);
            }
            for ((id, index), offset) in positions {
                let place = (targets.by_id[&id].name.clone(), index);
                report
                    .positions
                    .entry(place)
                    .or_default()
                    .push((group.clone(), offset));
            }
            self.obsolete.insert(group, obsolete);
        }
        for (groups, warning) in [
            (
                active_here,
                "groups with members in this cluster have kept their own offsets",
            ),
            (
                active_in_source,
                "groups have members in the source, whose commits after a promotion are not copied",
            ),
        ] {
            if let (1.., names) = summarize(groups) {
                report.add(FindingKind::Warning, None, format!("{warning}: {names}"));
            }
        }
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
            .map(|it| (it.clone(), Listed::default()))
            .collect();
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

    async fn fetch_offsets(
        &self,
        group: &str,
        listed: &Listed,
        is_final: bool,
    ) -> Result<Vec<OffsetFetchResponseTopic>, Problem> {
        let coordinator = match &listed.coordinator {
            Some(coordinator) => coordinator.clone(),
            None => self.source.coordinator(group).await.map_err(problems::of)?,
        };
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
            return Ok(Vec::new());
        }
        check(response.error_code, group)?;
        Ok(response.topics)
    }

    async fn copy_group(
        &self,
        group: &str,
        listed: &Listed,
        targets: &Targets<'_>,
    ) -> Result<Outcome, Problem> {
        let (mut outcome, none) = (Outcome::default(), BTreeMap::new());
        let stored = targets.stored.get(group).unwrap_or(&none);
        let has_moved = stored.values().any(|it| !it.is_imported);
        let as_stored = || stored.iter().map(|(key, it)| (*key, it.offset)).collect();
        let fetched = if self.groups.matches(group) {
            self.fetch_offsets(group, listed, !targets.closing.is_empty())
                .await
                .map(Some)
        } else {
            Ok(None)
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
        let (mut source, mut unread, mut topics) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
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
            let committed = topic
                .partitions
                .iter()
                .filter(|it| it.committed_offset >= 0);
            source.extend(committed.map(|it| ((id, it.partition_index), it.committed_offset)));
            topics.push(targets.clamp(id, topic));
        }
        outcome.reconciled = reconcile(&source, stored, |key| {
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
        let offsets = GroupOffsets {
            mirror: self.link.name.clone(),
            copy: (self.term, targets.number),
            group: group.to_owned(),
            topics,
        };
        match offsets.send(&self.link.broker, obsolete).await {
            Ok(()) => Ok(outcome),
            Err(ResponseError::UnknownMemberId) => {
                (outcome.is_active_here, outcome.reconciled.positions) = (true, as_stored());
                Ok(outcome)
            }
            Err(error) => Err(problems::local(format!(
                "cannot store the offsets of group {group}: {error}"
            ))),
        }
    }
}

impl Targets<'_> {
    /// Returns the local end offset, or `None` if the partition may have diverged from its source.
    fn copied_end(&self, (id, index): &Key) -> Option<i64> {
        let copy = self
            .by_id
            .get(id)?
            .partitions
            .get(*index as usize)?
            .as_ref()?;
        let has_stopped = copy.problem.as_ref().is_some_and(|it| it.kind.stops());
        (copy.source_end_offset.is_some() && !has_stopped).then_some(copy.end_offset)
    }

    fn clamp(&self, id: Uuid, topic: &OffsetFetchResponseTopic) -> TopicCommit {
        let mut partitions = Vec::new();
        for committed in topic
            .partitions
            .iter()
            .filter(|it| it.committed_offset >= 0)
        {
            let Some(end) = self.copied_end(&(id, committed.partition_index)) else {
                continue;
            };
            partitions.push(PartitionCommit {
                partition: committed.partition_index,
                offset: committed.committed_offset.min(end),
                leader_epoch: if planted_bugs::COPY_SOURCE_EPOCHS.is_planted() {
                    committed.committed_leader_epoch
                } else {
                    CommittedOffset::IMPORTED_EPOCH
                },
                metadata: committed.metadata.as_deref().unwrap_or_default().to_owned(),
            });
        }
        TopicCommit {
            id,
            name: topic.name.to_string(),
            metadata_index: self.metadata_index,
            partitions,
        }
    }
}

fn check(code: i16, group: &str) -> Result<(), Problem> {
    problems::check(code, || format!("offsets of source group {group}"))
}
