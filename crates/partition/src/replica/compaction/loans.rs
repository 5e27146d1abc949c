//! [`Loans`]: the prefixes that other replicas are copying from this one.
//!
//! A borrower needs the prefix until its copy is complete. It then needs the leader's entries after
//! that prefix, until it has caught up. A loan has no limit on its duration, and ends when the
//! borrower has finished or makes no progress, or when producers need the space.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_raft::ReplicaId;
use tokio::time::Instant;

use crate::state::log::position::Position;
use crate::state::log::prefix::Prefix;

/// A loan survives a pause as long as the work that would be lost, within these limits.
const PAUSE_MIN: Duration = Duration::from_secs(60);
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// A request for this position reports progress without reading batches.
pub(crate) const RENEWAL: u64 = i64::MAX as u64;

#[derive(Debug)]
struct Loan {
    /// `None` once the copy is complete.
    prefix: Option<Arc<Prefix>>,
    /// The borrower needs the Raft log from here on.
    log_start: Position,
    /// The greatest position that the borrower has requested.
    position: u64,
    /// The fewest entries that the borrower has lacked since its copy.
    lag_min: u64,
    /// The most space that producers have had during the loan.
    spare_bytes_max: u64,
    began_at: Instant,
    progressed_at: Instant,
}

/// At most one loan for each other broker.
#[derive(Debug, Default)]
pub(crate) struct Loans(BTreeMap<ReplicaId, Loan>);

impl Loans {
    pub(crate) fn find(&self, round: u64) -> Option<Arc<Prefix>> {
        let mut lent = self.0.values().filter_map(|loan| loan.prefix.as_ref());
        lent.find(|prefix| prefix.round == round).cloned()
    }

    /// Begins a loan, or renews it if the borrower has advanced.
    pub(crate) fn lend(&mut self, to: ReplicaId, prefix: Arc<Prefix>, position: u64, now: Instant) {
        let is_same = |it: &Loan| {
            it.prefix
                .as_ref()
                .is_some_and(|it| it.round == prefix.round)
        };
        let mut loan = self.0.remove(&to).filter(is_same).unwrap_or(Loan {
            log_start: prefix.end,
            prefix: Some(prefix),
            position: 0,
            lag_min: u64::MAX,
            spare_bytes_max: 0,
            began_at: now,
            progressed_at: now,
        });
        if position == RENEWAL {
            loan.progressed_at = now;
        } else if position > loan.position {
            (loan.position, loan.progressed_at) = (position, now);
        }
        self.0.insert(to, loan);
    }

    /// Releases the prefix of a complete copy.
    pub(crate) fn complete(&mut self, borrower: ReplicaId, round: u64) {
        if let Some(loan) = self.0.get_mut(&borrower) {
            loan.prefix.take_if(|prefix| prefix.round == round);
        }
    }

    /// Ends the finished and the stalled loans. `lag_of` returns the number of entries that a
    /// borrower lacks, or `None` if it has caught up or this replica is not the leader. A borrower
    /// that does not gain on the producers would never catch up, and counts as stalled.
    pub(crate) fn expire(
        &mut self,
        now: Instant,
        is_member: impl Fn(ReplicaId) -> bool,
        lag_of: impl Fn(ReplicaId) -> Option<u64>,
    ) {
        self.0.retain(|borrower, loan| {
            match (&loan.prefix, lag_of(*borrower)) {
                _ if !is_member(*borrower) => return false,
                (None, None) => return false,
                (None, Some(lag)) if lag < loan.lag_min => {
                    (loan.lag_min, loan.progressed_at) = (lag, now);
                }
                _ => {}
            }
            let worked = loan.progressed_at - loan.began_at;
            now <= loan.progressed_at + worked.clamp(PAUSE_MIN, PAUSE_MAX)
        });
    }

    /// On a low disk, ends the loans during which half of the producers' space was used. Smaller
    /// loans remain, so that partitions can move off that disk. Returns whether a loan has ended.
    pub(crate) fn limit(&mut self, spare_bytes: u64, is_disk_low: bool) -> bool {
        let count = self.0.len();
        self.0.retain(|_, loan| {
            loan.spare_bytes_max = loan.spare_bytes_max.max(spare_bytes);
            !is_disk_low || spare_bytes > loan.spare_bytes_max / 2
        });
        self.0.len() < count
    }

    pub(crate) fn log_start(&self) -> Option<Position> {
        self.0.values().map(|loan| loan.log_start).min()
    }
}
