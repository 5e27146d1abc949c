//! Reads the committed offsets of the source's groups, and clamps them to the copied records.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use drave_base::planted_bugs;
use drave_client::{Connection, str_bytes};
use drave_groups::command::{PartitionCommit, TopicCommit};
use drave_groups::offsets::CommittedOffset;
use drave_metadata::mirror_api::{Problem, TopicStatus};
use drave_metadata::state::acls::Operation;
use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_fetch_response::OffsetFetchResponseTopic;
use kafka_protocol::messages::{
    DescribeClusterRequest, GroupId, ListGroupsRequest, OffsetFetchRequest,
};
use uuid::Uuid;

use super::Control;
use crate::group_offsets::GroupOffsets;
use crate::problems;
use crate::source::{Layout, REQUEST_TIMEOUT};

const CONCURRENT_GROUPS: usize = 32;
/// The first OffsetFetch version that reports offsets of open transactions.
const REQUIRE_STABLE: i16 = 7;

/// The outcome of copying all groups.
#[derive(Default)]
pub(super) struct Copied {
    pub problems: Vec<Problem>,
    /// Groups that were left unchanged because they have members here.
    pub active_here: Vec<String>,
    pub active_in_source: Vec<String>,
}

#[derive(Default)]
struct Listed {
    coordinator: Option<Connection>,
    has_members: bool,
}

enum Outcome {
    Unrelated,
    Stored,
    ActiveHere,
}

/// The topics whose offsets are copied.
struct Targets<'a> {
    by_name: BTreeMap<&'a str, (Uuid, &'a TopicStatus)>,
    metadata_index: u64,
    /// Counts the copies of this broker.
    number: u64,
    /// An offset in an open transaction is an error.
    is_final: bool,
}

impl Control<'_> {
    pub(super) async fn copy_offsets(
        &mut self,
        layout: &Layout,
        topics: &[TopicStatus],
        is_final: bool,
    ) -> Copied {
        let image = self.link.broker.metadata.image();
        let by_name = topics.iter().filter_map(|topic| {
            let known = image.mirrors.topics.get(&topic.name)?;
            layout.original(&topic.name, known.source_id)?;
            known
                .phase
                .follows_source()
                .then_some((&*topic.name, (known.id, topic)))
        });
        let targets = Targets {
            by_name: by_name.collect(),
            metadata_index: image.applied_index,
            number: self
                .link
                .progress
                .offset_copies
                .fetch_add(1, Ordering::Relaxed),
            is_final,
        };
        let mut copied = Copied::default();
        if targets.by_name.is_empty() {
            return copied;
        }
        let groups = Vec::from_iter(self.list_groups(layout, &mut copied.problems).await);
        for groups in groups.chunks(CONCURRENT_GROUPS) {
            let copies = groups
                .iter()
                .map(|(group, listed)| self.copy_group(group, listed, &targets));
            for ((group, listed), outcome) in groups.iter().zip(join_all(copies).await) {
                match outcome {
                    Err(problem) => copied.problems.push(problem),
                    Ok(Outcome::Unrelated) if is_final => {}
                    Ok(Outcome::Unrelated) => drop(self.known_groups.remove(group)),
                    Ok(outcome) => {
                        self.known_groups.insert(group.clone());
                        copied
                            .active_in_source
                            .extend(listed.has_members.then(|| group.clone()));
                        copied
                            .active_here
                            .extend(matches!(outcome, Outcome::ActiveHere).then(|| group.clone()));
                    }
                }
            }
        }
        copied
    }

    /// Adds the listed groups to the next copy, whose own list could miss one of them.
    pub(super) async fn remember_groups(&mut self, layout: &Layout) {
        let groups = self.list_groups(layout, &mut Vec::new()).await;
        self.known_groups = groups.into_keys().collect();
    }

    /// Whether ListGroups silently omits the groups that the mirror may not describe.
    pub(super) async fn may_miss_groups(&self) -> bool {
        let request =
            DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
        let allowed = self
            .source
            .call(&request)
            .await
            .map(|it| it.cluster_authorized_operations);
        allowed.is_ok_and(|bits| bits >= 0 && bits & (1 << Operation::Describe.number()) == 0)
    }

    async fn list_groups(
        &self,
        layout: &Layout,
        found: &mut Vec<Problem>,
    ) -> BTreeMap<String, Listed> {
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
            .filter_map(|it| it.map_err(|problem| found.push(problem)).ok())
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
            found.push(problems::unavailable(
                "a group coordinator of the source is offline",
            ));
        }
        groups
    }

    async fn copy_group(
        &self,
        group: &str,
        listed: &Listed,
        targets: &Targets<'_>,
    ) -> Result<Outcome, Problem> {
        let coordinator = match &listed.coordinator {
            Some(coordinator) => coordinator.clone(),
            None => self.source.coordinator(group).await.map_err(problems::of)?,
        };
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(str_bytes(group)))
            .with_topics(None)
            .with_require_stable(
                targets.is_final && coordinator.supports::<OffsetFetchRequest>(REQUIRE_STABLE),
            );
        let response = coordinator
            .call(&request, REQUEST_TIMEOUT)
            .await
            .map_err(problems::of)?;
        // A share group.
        if response.error_code == ResponseError::GroupIdNotFound.code() {
            return Ok(Outcome::Unrelated);
        }
        check(response.error_code, group)?;
        let mut topics = Vec::new();
        for topic in &response.topics {
            topics.extend(targets.clamp(group, topic)?);
        }
        if topics.is_empty() {
            return Ok(Outcome::Unrelated);
        }
        let offsets = GroupOffsets {
            mirror: self.link.name.clone(),
            copy: (self.term, targets.number),
            group: group.to_owned(),
            topics,
        };
        match offsets.send(&self.link.broker).await {
            Ok(()) => Ok(Outcome::Stored),
            Err(ResponseError::UnknownMemberId) => Ok(Outcome::ActiveHere),
            Err(error) => Err(problems::local(format!(
                "cannot store the offsets of group {group}: {error}"
            ))),
        }
    }
}

impl Targets<'_> {
    fn clamp(
        &self,
        group: &str,
        topic: &OffsetFetchResponseTopic,
    ) -> Result<Option<TopicCommit>, Problem> {
        let Some((id, status)) = self.by_name.get(topic.name.as_str()) else {
            return Ok(None);
        };
        let mut partitions = Vec::new();
        for committed in &topic.partitions {
            check(committed.error_code, group)?;
            let Some(Some(copy)) = status.partitions.get(committed.partition_index as usize) else {
                continue;
            };
            // The offsets of a truncated source refer to other records.
            let has_diverged = copy.problem.as_ref().is_some_and(|it| it.kind.stops());
            if committed.committed_offset < 0 || copy.source_end_offset.is_none() || has_diverged {
                continue;
            }
            partitions.push(PartitionCommit {
                partition: committed.partition_index,
                offset: committed.committed_offset.min(copy.end_offset),
                leader_epoch: if planted_bugs::COPY_SOURCE_EPOCHS.is_planted() {
                    committed.committed_leader_epoch
                } else {
                    CommittedOffset::IMPORTED_EPOCH
                },
                metadata: committed.metadata.as_deref().unwrap_or_default().to_owned(),
            });
        }
        Ok(Some(TopicCommit {
            id: *id,
            name: status.name.clone(),
            metadata_index: self.metadata_index,
            partitions,
        }))
    }
}

fn check(code: i16, group: &str) -> Result<(), Problem> {
    problems::check(code, || format!("offsets of source group {group}"))
}
