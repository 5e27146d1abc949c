//! The events that a leadership record handles, and the actions that it returns.

use std::time::Duration;

use tokio::time::Instant;

use crate::types::{Leadership, ReplicaId};

/// Something that concerns the leadership of a replica's group.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// The state of openraft has changed, or the first entry of a term was applied.
    Changed,
    /// The replica was opened.
    Opened {
        /// The group was just founded.
        is_new: bool,
        /// This replica is the only voter.
        is_only_voter: bool,
    },
    /// The group has another placement, the preferred leader first.
    Placed(Vec<ReplicaId>),
    /// A broker is down, or another process has taken its place.
    NodeDown {
        broker: u32,
        restarted: bool,
        /// How many of the groups that were told before this one lost their leader with the broker.
        orphans: u32,
    },
    /// A peer is up, for the first time or again.
    PeerUp,
    /// The disk of the leader's broker is stalled.
    LeaderStalled,
    /// A quorum was asked whether this replica still leads, with whatever outcome.
    QuorumAsked,
    /// It is time to check whether the group has a leader.
    CheckDue {
        /// The outcome of this replica's last campaign is still open.
        is_campaigning: bool,
        /// Added to the time of the next campaign, so that two replicas don't keep splitting the
        /// votes.
        jitter: Duration,
    },
    /// Another replica asks for pre-votes, to stand for election in this term.
    Candidacy { term: u64 },
    /// That replica asks for a pre-vote.
    PreVote(ReplicaId),
    /// This replica has granted another one its vote or pre-vote.
    VoteGranted,
    /// This replica has refused its vote, because the candidate lacks entries that it has.
    CandidateLacksEntries,
    /// A write was submitted.
    Write,
    /// That replica could lead: it has been alive for a while, and its log is almost complete.
    CaughtUp(ReplicaId),
    /// Leadership is to be transferred to that replica.
    HandOver(ReplicaId),
    /// The replica that was asked has not taken over in time. With the next one to ask, if any is
    /// alive.
    TransferTimedOut(Option<ReplicaId>),
}

/// Something that a replica has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Publish the leadership on this node.
    Publish(Option<Leadership>),
    /// Announce to all nodes that this replica leads the term, and serves.
    Announce(u64),
    /// Check for a leader at that time, or earlier if a check is scheduled.
    CheckAt(Instant),
    /// Check for a leader now, unless a check is scheduled for any time.
    CheckSoon,
    /// Postpone a check that is scheduled for an earlier time.
    CheckNotBefore(Instant),
    /// The group's campaign on this node is over, if there was one.
    EndElection,
    /// Stand for election, which is lost after so many refusals; `None`: no other vote is needed.
    Campaign { refusals_max: Option<usize> },
    /// End every wait for a commit, so that the clients look for another leader.
    EndCommitWaits,
    /// Ask a quorum whether this replica still leads.
    AskQuorum,
    /// Refuse the write: there is no leader here.
    RefuseWrite,
    /// Deny the pre-vote, since this leader is alive.
    DenyPreVote(Leadership),
    /// Deny the pre-vote, since a leader has sent an append within the lease.
    AwaitLease,
    /// Hand leadership back to the preferred leader.
    HandBack(ReplicaId),
    /// Ask that replica to take over.
    TransferTo(ReplicaId),
    /// Wait until there is a replica that can take over.
    AwaitSuccessor,
}
