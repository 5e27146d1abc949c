//! The heartbeats and commits of `drave consume --group`.

use std::time::Duration;

use drave_client::{GroupMember, MemberState};
use tokio::time::{Instant, timeout};

use super::topic_reader::TopicReader;
use crate::output::print_message;

pub(super) const COMMIT_INTERVAL: Duration = Duration::from_secs(5);
pub(super) const NOT_COMMITTED: &str =
    "the last printed records were not committed, so the group may read them again";

pub(super) struct Membership<'a> {
    pub(super) member: GroupMember,
    pub(super) group: &'a str,
    pub(super) commit_at: Instant,
    /// Whether the assignment is outdated. The printer must stop before the member rejoins.
    pub(super) must_rejoin: bool,
}

impl Membership<'_> {
    /// Sends a heartbeat, and commits the printed records if that is due.
    pub(super) async fn heartbeat(&mut self, reader: &TopicReader) -> anyhow::Result<()> {
        self.must_rejoin |= self.member.heartbeat().await? == MemberState::Rebalancing;
        if Instant::now() >= self.commit_at {
            let state = self.member.commit(&reader.offsets).await?;
            self.commit_at = Instant::now() + COMMIT_INTERVAL;
            self.must_rejoin |=
                state == MemberState::Rebalancing || self.member.needs_rejoin().await;
        }
        Ok(())
    }

    /// Commits the printed records, and reads the new assignment.
    pub(super) async fn rejoin(&mut self, reader: &mut TopicReader) -> anyhow::Result<()> {
        let commit = self.member.commit_with_retry(&reader.offsets);
        if !matches!(timeout(COMMIT_INTERVAL, commit).await, Ok(Ok(()))) {
            print_message("warning", NOT_COMMITTED);
        }
        reader.join_group(&mut self.member, self.group).await?;
        // Commit immediately, so that a successor can start where this member started.
        (self.commit_at, self.must_rejoin) = (Instant::now(), false);
        Ok(())
    }
}
