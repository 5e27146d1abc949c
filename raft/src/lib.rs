//! Multi-Raft: runs many Raft groups on one node, behind the [`StateMachine`] trait.
//!
//! This crate deals with groups, commands and nodes, and is independent of Kafka. Its module
//! `openraft` is drave's only user of that library. Start reading at [`RaftNode`], which owns all
//! tasks, and then at [`Group`], which is one replica of one log.

// The simulation can pause the tasks of a node.
#[cfg(feature = "simulation")]
extern crate drave_simulation as tokio;

pub mod blocking;
pub mod codec;
mod flow;
#[cfg(test)]
mod fuzz_tests;
pub mod guest;
mod limits;
mod log;
mod machine;
mod node;
mod openraft;
pub mod planted_bugs;
mod recovery;
mod replica;
mod replication;
mod retries;
pub mod transport;
pub mod types;

pub use recovery::{quorum_loss, restoration, rewrite};

pub use crate::openraft::network::notices::COMMIT_NOTICE_WAIT;
pub use codec::FormatError;
pub use drave_primitives::HostPort;
pub use drave_storage::GroupId;
pub use flow::bottleneck::Bottleneck;
pub use flow::health::DiskHealth;
pub use flow::throttle::Throttle;
pub use flow::window::Credit;
pub use guest::{Guest, GuestError};
pub use limits::PEER_HANDSHAKES_MAX;
pub use log::activity::Selection;
pub use log::error::LogError;
pub use log::owner::StoredLog;
pub use log::term_history::TermHistory;
pub use machine::side_data::{SideData, SideDataStep};
pub use machine::state_machine::{Applied, COMMAND_TAG_MIN, Command, Parts, StateMachine};
pub use node::clock::Clock;
pub use node::disk_states::DiskState;
pub use node::errors::{OpenError, StartError};
pub use node::lifecycle::{DataAfterClose, GroupSpec};
pub use node::parking::ParkingPolicy;
pub use node::raft_node::calls::CallError;
pub use node::raft_node::{NodeConfig, RaftNode};
pub use node::state::Service;
pub use replica::backlog::{Backlog, FollowerPosition};
pub use replica::group::Group;
pub use replica::handle::{GroupStatus, Replica};
pub use replica::leader_term::LeaderTerm;
pub use replica::proposal::{PendingProposal, Proposed};
pub use replica::synced::Synced;
pub use replica::voter_shortage::VoterShortage;
pub use replication::divergence::{Divergence, HistoryComparison};
pub use retries::{Retries, StuckTask};
pub use transport::secured::{Duplex, PeerIdentity, Secured, Security, hang_up};
pub use transport::sockets::{TcpListener as PeerListener, TcpStream as PeerStream};
pub use transport::{LinkFault, PeerStatus, Rejected};
pub use types::{Leadership, Levels, ProposeError, ReplicaId};
