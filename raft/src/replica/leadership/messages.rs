//! The events that the leadership state machine handles, and the actions that it returns.

use std::time::Duration;

use tokio::time::Instant;

use crate::types::{Leadership, ReplicaId};

/// An event that affects the leadership of a replica's group.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// The state of openraft has changed, or the first entry of a term was applied.
    Changed,
    /// The replica was opened.
    Opened {
        /// Whether the group was just created.
        is_new: bool,
        /// This replica is the only voter.
        is_only_voter: bool,
    },
    /// The group has a new placement, the preferred leader first.
    Placed(Vec<ReplicaId>),
    /// A broker is down, or its process has been replaced.
    NodeDown {
        broker: u32,
        restarted: bool,
        /// The number of previously notified groups that lost their leader with this broker.
        orphans: u32,
    },
    /// A peer has connected for the first time, or has reconnected.
    PeerUp,
    /// The leader may be unfit: its disk is stalled, or it does not reach some voters.
    LeaderStalled,
    /// A quorum check of this replica's leadership has finished, with any outcome.
    QuorumChecked,
    /// It is time to check whether the group has a leader.
    CheckDue {
        /// The outcome of this replica's last campaign is still open.
        is_campaigning: bool,
        /// Added to the time of the next campaign, so that two replicas don't keep splitting the
        /// votes.
        jitter: Duration,
    },
    /// Another replica requests pre-votes, to stand for election in this term.
    Candidacy { term: u64 },
    /// The given replica requests a pre-vote.
    PreVote(ReplicaId),
    /// The log and the term of a candidate qualify it for this replica's pre-vote.
    PreVoteQualified {
        candidate: ReplicaId,
        /// The candidate has a longer log or a later term than this replica.
        is_ahead: bool,
        /// The outcome of this replica's last campaign is still open.
        is_campaigning: bool,
    },
    /// This replica has granted its vote to another replica.
    VoteGranted,
    /// This replica has refused its vote, because the candidate's log is behind its own.
    CandidateLacksEntries,
    /// A write was submitted.
    Write,
    /// The given replica could lead: it has been alive for a while, and its log is almost complete.
    CaughtUp(ReplicaId),
    /// A leadership transfer to the given replica was requested.
    Transfer(ReplicaId),
    /// The transfer target did not take over in time. The value is the next target, if a live one
    /// exists.
    TransferTimedOut(Option<ReplicaId>),
}

/// An action that the replica must execute.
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
    /// The group's campaign on this node, if any, has ended.
    EndElection,
    /// Start an election, which fails after `refusals_max` rejected votes. The value is `None` if
    /// no other replica's vote is needed.
    Campaign { refusals_max: Option<usize> },
    /// Fail every wait for a commit, so that the clients look for another leader.
    EndCommitWaits,
    /// Check with a quorum that this replica still leads.
    CheckQuorum,
    /// Refuse the write, because this replica is not the leader.
    RefuseWrite,
    /// Deny the pre-vote, because the given leader is alive.
    DenyPreVote(Leadership),
    /// Deny the pre-vote, since a leader has sent an append within the lease.
    AwaitLease,
    /// Deny the pre-vote, because this replica's own campaign takes precedence.
    DenyRival,
    /// Ignore the pre-votes for this replica until its next campaign.
    Withdraw,
    /// Transfer leadership back to the preferred leader.
    TransferToPreferred(ReplicaId),
    /// Transfer leadership to the given replica.
    TransferTo(ReplicaId),
    /// Wait until there is a replica that can take over.
    AwaitSuccessor,
}
