//! [`BrokerLine`]: the state of one broker in the overview.

use drave_api::broker::RefusedClient;
use drave_api::erasure::ErasureStatus;
use serde::Serialize;

/// State of a broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Alive, and responds to this command.
    Up,
    /// Fenced by the controller.
    #[default]
    Down,
    /// Alive according to the controller, but does not respond to this command.
    NoAnswer,
}

/// State of one broker.
#[derive(Default, Serialize)]
pub struct BrokerLine {
    /// The broker's node id.
    pub id: i32,
    /// Client address; empty if unknown.
    pub address: String,
    /// The broker's `broker.rack`, if known.
    pub rack: Option<String>,
    /// Whether the controller considers the broker alive.
    pub alive: bool,
    /// Whether the broker is alive and responds.
    pub state: State,
    /// The connection or request error, if the state is [`State::NoAnswer`].
    pub no_answer_because: Option<String>,
    /// Number of partitions that the broker leads.
    pub leads: usize,
    /// Number of partition replicas on the broker.
    pub replicas: usize,
    /// Number of the broker's replicas that are not in sync.
    pub behind: usize,
    /// Number of Raft groups on the broker: partitions and internal groups.
    pub groups: Option<u32>,
    /// Number of the broker's replicas that are catching up or have no known leader. `None` while
    /// the broker is down or starting. Also `None` while there is no controller, because replicas
    /// are then waiting for a leader and not for data.
    pub catching_up: Option<u32>,
    /// The reasons why the broker rejects records, one sentence each.
    pub refuses_because: Vec<String>,
    /// The clients that have recently sent an unsupported request version to the broker.
    #[serde(skip)]
    pub refused_clients: Vec<RefusedClient>,
    /// Whether the broker rejects records because its disk is full.
    #[serde(skip)]
    pub is_disk_full: bool,
    /// Free disk space; `None` if unknown.
    pub disk_free_bytes: Option<u64>,
    /// Size of the disk; `None` if unknown.
    pub disk_bytes: Option<u64>,
    /// Disk space that is reserved for privileged users.
    #[serde(skip)]
    pub disk_privileged_bytes: u64,
    /// The broker's `balancer.disk.max.load`; `None` if unknown.
    pub disk_max_load: Option<f64>,
    /// Whether an operator has reassigned all partitions away from the broker, so that the balancer
    /// leaves it empty.
    pub emptied: bool,
    /// How far the broker's clock is ahead of the local clock; `None` if unknown.
    pub clock_ahead_ms: Option<i64>,
    /// The broker's file descriptor limit; `None` if unknown.
    pub open_files_max: Option<u64>,
    /// The deletions that are not erased from the disk yet; `None` if unknown.
    pub erasure: Option<ErasureStatus>,
    /// Whether the broker receives no metadata changes, as with a hung disk.
    #[serde(skip)]
    pub is_stale: bool,
    /// Whether another broker refuses this one, because its data directory is stale.
    #[serde(skip)]
    pub has_stale_directory: bool,
    /// Whether the broker has a replica of a partition without a leader.
    #[serde(skip)]
    pub has_leaderless_replica: bool,
    /// Why the broker has reported only its health.
    #[serde(skip)]
    pub status_error: Option<String>,
}

impl BrokerLine {
    /// Column names of [`BrokerLine::row`].
    pub const HEADER: &[&str] = &[
        "BROKER",
        "ADDRESS",
        "RACK",
        "STATE",
        "LEADS",
        "REPLICAS",
        "BEHIND",
        "CATCHING UP",
    ];

    /// Formats the broker as a table row.
    pub fn row(&self) -> Vec<String> {
        vec![
            self.id.to_string(),
            if self.address.is_empty() {
                "-".to_owned()
            } else {
                self.address.clone()
            },
            self.rack.clone().unwrap_or_else(|| "-".to_owned()),
            match self.state {
                State::Up => "up",
                State::Down => "DOWN",
                State::NoAnswer => "NO ANSWER",
            }
            .to_owned(),
            self.leads.to_string(),
            self.replicas.to_string(),
            self.behind.to_string(),
            match (self.catching_up, self.groups) {
                (Some(0), _) => "0".to_owned(),
                (Some(behind), Some(groups)) => format!("{behind} of {groups}"),
                _ => "?".to_owned(),
            },
        ]
    }
}
