//! The code that replaces or steers parts of openraft. No other module names that library.
//!
//! openraft is designed for a few busy groups, each with its own timers, tasks and connections. A
//! broker has thousands of groups, and most of them are idle. drave therefore keeps openraft's
//! consensus (votes, log matching, commits and membership changes) and replaces the rest.
//!
//! These modules implement the traits that openraft requires:
//!
//! - [`config`], [`entry`] and [`membership`]: its settings and types.
//! - [`storage`] and [`apply`]: the log and the state machine, on the node's shared store.
//! - [`network`]: both ends of its requests, on the node's shared connections. The clients also
//!   replace its backoff, its search for a follower's log end and the timing of its commit notices.
//! - [`runtime`]: its tasks and channels.
//!
//! These modules do the work of its timers, which are disabled, and of commands that it lacks:
//!
//! - [`instance`] stops the instance of an idle replica, and resumes its term later.
//! - [`group`] executes the decisions of `crate::replica::leadership`, which replaces the election
//!   timer and the lease and does not depend on openraft.
//! - [`commit_resends`] and [`lagging_followers`] replace its heartbeats.
//! - [`member_changes`] retries the membership changes that it refuses for an expired lease.
//!
//! openraft is not modified. Where it has no suitable command, these modules give it a message that
//! no peer has sent, such as a leadership transfer to a nonexistent replica or a replayed
//! acknowledgement. openraft does not promise how it reacts to those, so its version is pinned.
//! `docs/decisions/0014-openraft-is-pinned.md` lists each behaviour on which drave relies, and its
//! test in `raft/tests/bare_openraft/`.
//!
//! Other modules use the types of these modules, and the few re-exports below.

pub(crate) mod apply;
pub(crate) mod commit_resends;
pub(crate) mod config;
pub(crate) mod entry;
pub(crate) mod group;
pub(crate) mod instance;
pub(crate) mod lagging_followers;
pub(crate) mod member_changes;
mod membership;
pub(crate) mod network;
pub(crate) mod runtime;
mod server_changes;
pub(crate) mod storage;

pub(crate) use openraft::ServerState;
pub(crate) use openraft::entry::RaftEntry;
pub(crate) use openraft::errors::ClientWriteError;
pub(crate) use openraft::raft::{AppendEntriesRequest, ClientWriteResult};
pub(crate) use openraft::storage::SnapshotMeta;
pub(crate) use openraft::type_config::alias::{SnapshotOf, StoredMembershipOf, VoteOf};
