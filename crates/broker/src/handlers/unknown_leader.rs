//! The value of CurrentLeader in the share responses that name no leader.

use kafka_protocol::messages::{share_acknowledge_response, share_fetch_response};

/// The CurrentLeader of a ShareFetch error without a hint. The schema's default is broker 0, to
/// which franz-go would move the partition.
pub(crate) fn no_share_fetch_hint() -> share_fetch_response::LeaderIdAndEpoch {
    share_fetch_response::LeaderIdAndEpoch::default()
        .with_leader_id(-1)
        .with_leader_epoch(-1)
}

/// Like [`no_share_fetch_hint`], for ShareAcknowledge.
pub(crate) fn no_share_acknowledge_hint() -> share_acknowledge_response::LeaderIdAndEpoch {
    share_acknowledge_response::LeaderIdAndEpoch::default()
        .with_leader_id(-1)
        .with_leader_epoch(-1)
}
