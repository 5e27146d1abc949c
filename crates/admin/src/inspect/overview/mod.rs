//! An overview of the cluster, combined from the responses of all reachable brokers.
//!
//! Cluster-wide data comes from a broker that knows the controller. If no broker knows one, the
//! metadata group has no majority. The overview then shows one broker's last known state, and the
//! age of that state.

mod broker_line;
mod combine;
mod live_brokers;
mod responses;

use drave_metadata::state::internal_topic::OFFSETS_TOPIC;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use serde::Serialize;

pub use self::broker_line::{BrokerLine, State};
pub use self::combine::{overview, visible_overview};
pub use self::live_brokers::{ask_live, call_live, load_free_disk_space};
use super::controller::sentence;
use super::plural::count;
use super::visibility::Hidden;

/// State of the cluster for `drave cluster`.
#[derive(Default, Serialize)]
pub struct Overview {
    /// The cluster id, as reported to Kafka clients.
    pub cluster_id: String,
    /// Leader of the metadata group; `None` while it has no majority.
    pub controller_id: Option<i32>,
    /// Explanation from a broker, if there is no controller.
    pub(crate) no_controller_because: Option<String>,
    /// Voters of the metadata group; empty if unknown.
    pub voters: Vec<u32>,
    /// How long the broker that provided the data has been without a controller. 0 means that the
    /// data is current.
    pub(crate) age_ms: Option<u64>,
    /// Number of topics, without the internal ones, as `drave topic list` shows them.
    pub topics: usize,
    /// Whether `partitions` includes those of internal topics.
    #[serde(skip)]
    pub has_internal_topics: bool,
    /// Number of partitions.
    pub partitions: usize,
    /// Number of partitions without a leader, which can't be read or written.
    pub without_leader: usize,
    /// Names of the first [`NAMES_MAX`] leaderless partitions.
    pub leaderless: Vec<String>,
    /// Number of partitions with replicas that are not in sync.
    pub under_replicated: usize,
    /// Names of topics with a partition below the default replication factor.
    pub fewer_replicas: Vec<String>,
    /// Names of topics with a partition that has 2 replicas.
    #[serde(skip)]
    pub(crate) two_replicas: Vec<String>,
    /// The default replication factor; `None` if unknown.
    pub default_replicas: Option<u32>,
    /// Brokers that get no new replicas.
    pub cordoned: Vec<u32>,
    /// Number of coordinator groups, which hold consumer groups and transactions.
    pub coordinator_groups: u32,
    /// Number of coordinator groups without a leader.
    pub(crate) coordinators_without_leader: u32,
    /// Number of coordinator groups with replicas that are not in sync.
    pub coordinators_under_replicated: u32,
    /// Single points of failure, each with its remedy; `None` if unknown.
    pub weak_points: Option<Vec<String>>,
    /// Replicas that make no progress or cannot keep up, as their leaders report them: one sentence
    /// for each pair of leader and follower brokers.
    pub stalled_replicas: Vec<String>,
    /// Disk faults and background tasks that keep failing, one sentence each.
    pub faults: Vec<String>,
    /// Brokers that are catching up, nearly full state budgets, growing cleaner backlogs and
    /// stopped mirrors, one sentence each.
    pub warnings: Vec<String>,
    /// Balancer goals that are unmet for lack of disk space or brokers, one sentence each.
    pub not_enough_capacity: Vec<String>,
    /// The known brokers, including those that are down.
    pub brokers: Vec<BrokerLine>,
    /// The part of the cluster that is omitted because the principal may not describe it.
    #[serde(skip)]
    pub hidden: Option<Hidden>,
}

impl Overview {
    /// Summarizes the state of the topics and partitions in one sentence.
    pub fn sentence(&self) -> String {
        let (topics, partitions) = (
            count(self.topics, "topic"),
            count(self.partitions, "partition"),
        );
        let mut sentence = format!("{topics}, {partitions}");
        if self.has_internal_topics {
            sentence += " (including those of internal topics)";
        }
        if self.under_replicated > 0 {
            sentence += &format!(", {} under-replicated", self.under_replicated);
        }
        let catching_up = self.catching_up();
        if catching_up > 0 {
            sentence += &format!(", {} catching up", count(catching_up, "replica"));
        }
        if self.without_leader > 0 {
            sentence += &format!(", {} WITHOUT LEADER", self.without_leader);
        }
        sentence + "."
    }

    /// Returns one message for each reason why a broker rejects produce requests.
    pub fn refusals(&self) -> impl Iterator<Item = String> {
        self.brokers.iter().flat_map(|broker| {
            let reasons = broker.refuses_because.iter();
            reasons.map(|reason| format!("broker {} refuses records: {reason}", broker.id))
        })
    }

    /// Number of replicas that are catching up, on all brokers that report it.
    pub(crate) fn catching_up(&self) -> usize {
        let known = self.brokers.iter().filter_map(|broker| broker.catching_up);
        known.sum::<u32>() as usize
    }

    /// Describes the controller outage and the age of the data; `None` if a controller exists.
    pub fn no_controller(&self) -> Option<String> {
        if self.controller_id.is_some() {
            return None;
        }
        let because = self.no_controller_because.as_deref();
        Some(sentence(self.age_ms, because.unwrap_or_default()))
    }
}

/// Joins the first [`NAMES_MAX`] names, and appends an ellipsis if there are more.
pub fn named(names: &[String], total: usize) -> String {
    let shown = &names[..names.len().min(NAMES_MAX)];
    let more = if total > shown.len() { ", …" } else { "" };
    format!("{}{more}", shown.join(", "))
}

/// Whether the topic represents the coordinator groups, which are reported separately.
pub(crate) fn is_coordinators(topic: &MetadataResponseTopic) -> bool {
    let name = topic.name.as_ref().map_or("", |name| name.as_str());
    topic.is_internal && name == OFFSETS_TOPIC
}

/// Maximum number of topics or partitions that are listed by name.
pub(crate) const NAMES_MAX: usize = 5;
