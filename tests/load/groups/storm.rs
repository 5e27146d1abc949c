//! Members that join and leave at random, until the membership becomes stable.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use drave_client::{ClientError, Cluster, HEARTBEAT_INTERVAL, MemberState};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::claims::Claims;
use super::kinds::{AnyMember, Kind};

/// Range of a member's lifetime, and of the delay before its replacement joins.
const LIFE_MS: std::ops::Range<u64> = 500..12_000;
const PAUSE_MS: std::ops::Range<u64> = 0..1_000;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Storm {
    pub(super) kind: Kind,
    pub(super) brokers: Cluster,
    pub(super) group: String,
    pub(super) session_timeout: Duration,
    pub(super) claims: Mutex<Claims>,
    /// The end of the storm. Members that are in the group at this time stay in it.
    pub(super) ends_at: Instant,
    /// Signals the remaining members to leave.
    pub(super) is_over: watch::Receiver<bool>,
    /// Number of members created so far.
    pub(super) members: AtomicU64,
}

impl Storm {
    /// Runs one member after another. The last one stays in the group.
    pub(super) async fn churn(&self, seed: u64) -> Result<(), ClientError> {
        let mut chance = StdRng::seed_from_u64(seed);
        let mut after = |range| Instant::now() + Duration::from_millis(chance.random_range(range));
        loop {
            sleep_until(after(PAUSE_MS).min(self.ends_at)).await;
            let leaves_at = after(LIFE_MS);
            let id = self.members.fetch_add(1, Ordering::Relaxed);
            let Ok(mut member) = self.member().await else {
                continue; // no broker responds
            };
            self.claims
                .lock()
                .expect("no panic")
                .note_change(Duration::ZERO);
            if leaves_at >= self.ends_at {
                let mut is_over = self.is_over.clone();
                tokio::select! {
                    lived = self.live(&mut member, id) => lived?,
                    _ = is_over.wait_for(|is_over| *is_over) => {}
                }
                return self.leave(member, id).await;
            }
            if let Ok(lived) = timeout_at(leaves_at, self.live(&mut member, id)).await {
                lived?;
            }
            if id.is_multiple_of(self.kind.vanishes_one_in()) {
                self.claims
                    .lock()
                    .expect("no panic")
                    .note_change(self.session_timeout);
            } else {
                self.leave(member, id).await?;
            }
        }
    }

    async fn leave(&self, member: AnyMember, id: u64) -> Result<(), ClientError> {
        self.claims.lock().expect("no panic").release(id);
        let left = member.leave().await;
        let removed_after = match &left {
            Ok(()) => Duration::ZERO,
            // If the coordinator is unreachable, the member is removed when its session expires.
            Err(error) if error.is_retriable() => self.session_timeout,
            Err(_) => return left,
        };
        self.claims
            .lock()
            .expect("no panic")
            .note_change(removed_after);
        Ok(())
    }

    async fn member(&self) -> Result<AnyMember, ClientError> {
        let Storm { kind, brokers, .. } = self;
        kind.member(brokers, &self.group, self.session_timeout)
            .await
    }

    /// Sends heartbeats indefinitely, and rejoins when the assignment changes.
    async fn live(&self, member: &mut AnyMember, id: u64) -> Result<(), ClientError> {
        loop {
            let partitions = match member.join().await {
                Err(error) if error.is_retriable() => {
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
                joined => joined?,
            };
            loop {
                let sent = std::time::Instant::now();
                if member.heartbeat().await? == MemberState::Rebalancing {
                    break;
                }
                self.claims
                    .lock()
                    .expect("no panic")
                    .confirm(id, &partitions, sent);
                sleep(HEARTBEAT_INTERVAL).await;
            }
            self.claims.lock().expect("no panic").release(id);
        }
    }
}
