//! The inter-broker service with which a group coordinator queries the partition leaders for a
//! share group's waiting records.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_api::share::WaitingRecords;
use drave_metadata::peer_calls::{self, Service, peer_request};
use drave_primitives::CollectTree;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::sessions::TopicPartition;
use crate::replica::share::queue::QueueRules;
use crate::requests::Partitions;

/// A leader that does not respond within this time is skipped.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Sent between brokers: never reorder the fields.
#[derive(Debug, Serialize, Deserialize)]
struct Request {
    group: String,
}

peer_request!(
    Request,
    Vec<(TopicPartition, WaitingRecords)>,
    Service::ShareWaiting
);

pub(crate) fn serve(partitions: &Arc<Partitions>) {
    peer_calls::serve(&partitions.raft, partitions, |partitions, _, request| {
        handle_request(partitions, request)
    });
}

async fn handle_request(
    partitions: Arc<Partitions>,
    request: Request,
) -> Vec<(TopicPartition, WaitingRecords)> {
    let registry = partitions.registry();
    let counted = partitions.run_cpu_bound(move || {
        let mut counted = Vec::new();
        for topic in registry.topics() {
            for replica in topic.partitions.iter().filter_map(|slot| slot.replica()) {
                let waiting = replica.waiting_records(&request.group);
                counted.extend(waiting.map(|it| ((topic.topic.id, replica.index), it)));
            }
        }
        counted
    });
    counted.await.unwrap_or_default()
}

impl Partitions {
    /// Whether a share group has a config that makes records wait.
    pub fn is_queue(&self, group: &str) -> bool {
        QueueRules::of(&self.image(), group).is_some()
    }

    /// A share group's waiting records in a partition that this broker leads.
    pub fn led_waiting_records(&self, group: &str, at: TopicPartition) -> Option<WaitingRecords> {
        QueueRules::of(&self.image(), group)?;
        let replica = self.registry().by_id(&at.0)?.partition(at.1)?.replica()?;
        replica.waiting_records(group)
    }

    /// Requests a share group's waiting records from all brokers.
    pub async fn waiting_records(&self, group: &str) -> BTreeMap<TopicPartition, WaitingRecords> {
        let image = self.image();
        if QueueRules::of(&image, group).is_none() {
            return BTreeMap::new();
        }
        let request = Request {
            group: group.to_owned(),
        };
        let mut calls = Vec::new();
        for broker in image.brokers.keys() {
            calls.push(peer_calls::call(&self.raft, *broker, &request, TIMEOUT));
        }
        let responses = join_all(calls).await;
        responses.into_iter().flatten().flatten().collect_tree()
    }
}
