//! Reads the start offsets of the source's share groups, and has their coordinators store them.
//!
//! Kafka reveals neither acknowledgements beyond a start offset nor delivery counts. The stored
//! state does not show who has set it, so a promoted topic's start offsets are only compared.

use std::collections::{BTreeMap, BTreeSet};

use drave_api::mirror::Problem;
use drave_client::str_bytes;
use drave_metadata::state::names::summarize;
use drave_primitives::CollectTree;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponseTopic;
use kafka_protocol::messages::{DescribeShareGroupOffsetsRequest, GroupId};

use super::Control;
use super::outcomes::Outcome;
use super::targets::{Listed, Targets};
use crate::problems;
use crate::share_offsets::{self, ShareOffsets};
use crate::source::REQUEST_TIMEOUT;
use crate::stored_offsets::Key;

impl Control<'_> {
    pub(super) async fn copy_share_group(
        &self,
        group: &str,
        listed: &Listed,
        targets: &Targets<'_>,
    ) -> Result<Outcome, Problem> {
        let (mut outcome, mut starts) = (Outcome::default(), BTreeMap::new());
        // The mirrored partitions that have records, and no start offset in the source.
        let mut unstarted = BTreeSet::new();
        for topic in self.fetch_start_offsets(group, listed).await? {
            let Some(&id) = targets.ids.get(topic.topic_name.as_str()) else {
                continue;
            };
            // A source can omit the partitions without a start offset.
            let all = targets.bounds.range((id, 0)..=(id, i32::MAX));
            let filled = all.filter(|(_, it)| it.start < it.end && !targets.is_promoted(&id));
            unstarted.extend(filled.map(|it| *it.0));
            for partition in topic.partitions {
                let key = (id, partition.partition_index);
                let offset = partition.start_offset.max(targets.log_start(&key));
                outcome.follows_source |= targets.copied_end(&key).is_some();
                if let Err(problem) = check(partition.error_code, group) {
                    outcome.failed.push((topic.topic_name.to_string(), problem));
                    unstarted.remove(&key);
                } else if partition.start_offset >= 0 {
                    unstarted.remove(&key);
                    outcome.source.insert(key, offset);
                    starts.extend(targets.copied_end(&key).map(|end| (key, offset.min(end))));
                }
            }
        }
        let promoted = outcome
            .source
            .keys()
            .filter(|it| targets.is_promoted(&it.0));
        let request = ShareOffsets {
            mirror: self.link.name.clone(),
            copy: (self.term, targets.number),
            group: group.to_owned(),
            compared: promoted.chain(&unstarted).copied().collect_tree(),
            starts: starts.clone(),
        };
        if request.starts.is_empty() && request.compared.is_empty() && !outcome.follows_source {
            return Ok(outcome);
        }
        let sent = request.send(&self.link.broker).await;
        let share_offsets::Stored { has_moved, local } = sent.map_err(|it| refused(group, it))?;
        outcome.follows_source &= !has_moved;
        unstarted.retain(|key| local.get(key).is_none_or(Option::is_none));
        for keys in Vec::from_iter(unstarted).chunk_by(|a, b| a.0 == b.0) {
            let topic = &targets.by_id[&keys[0].0].name;
            let problem = no_start_offset(group, topic, keys);
            outcome.failed.push((topic.clone(), problem));
        }
        for (key, source) in &outcome.source {
            let Some(&local) = local.get(key) else {
                continue;
            };
            let source = targets.within_import(key, *source);
            match local {
                Some(local) if has_moved => {
                    // The next copy can only raise the start offset of a group without members.
                    let follows = starts.get(key) == Some(&local);
                    let position = if follows { source } else { local };
                    outcome.reconciled.positions.insert(*key, position);
                }
                // A group that has only consumed more in the source loses nothing.
                Some(local) if local <= source || starts.contains_key(key) => {
                    outcome.copied.insert(*key, local);
                    outcome.reconciled.positions.insert(*key, source);
                }
                _ => outcome.uncopied.extend([*key]),
            }
        }
        Ok(outcome)
    }

    async fn fetch_start_offsets(
        &self,
        group: &str,
        listed: &Listed,
    ) -> Result<Vec<DescribeShareGroupOffsetsResponseTopic>, Problem> {
        let coordinator = self.source_coordinator(group, listed).await?;
        if coordinator
            .version::<DescribeShareGroupOffsetsRequest>()
            .is_err()
        {
            let message = format!("the source cannot list the offsets of share group {group}");
            return Err(problems::conflict(message, LEAVE_OUT));
        }
        let wanted = DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(GroupId(str_bytes(group)))
            .with_topics(None);
        let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![wanted]);
        let response = coordinator.call(&request, REQUEST_TIMEOUT).await;
        let described = response.map_err(problems::of)?.groups.pop();
        let described = described.ok_or_else(|| {
            problems::unavailable(format!("the source has not described share group {group}"))
        })?;
        if described.error_code == ResponseError::GroupIdNotFound.code() {
            return Ok(Vec::new());
        }
        check(described.error_code, group)?;
        Ok(described.topics)
    }
}

const LEAVE_OUT: &str = "leave the group out with `drave mirror update --groups`";

fn check(code: i16, group: &str) -> Result<(), Problem> {
    problems::check(code, || format!("offsets of source share group {group}"))
}

fn no_start_offset(group: &str, topic: &str, keys: &[Key]) -> Problem {
    let (_, names) = summarize(keys.iter().map(|it| format!("{topic}-{}", it.1)));
    problems::conflict(
        format!("share group {group} has no start offset in partitions with records: {names}"),
        &format!("reset its offsets in the source or here, or {LEAVE_OUT}"),
    )
}

fn refused(group: &str, error: ResponseError) -> Problem {
    match error {
        ResponseError::GroupIdNotFound => problems::conflict(
            format!("share group {group} is not copied, because a local group has that id"),
            &format!("delete the local group, or {LEAVE_OUT}"),
        ),
        _ => problems::local(format!(
            "cannot store the offsets of share group {group}: {error}"
        )),
    }
}
