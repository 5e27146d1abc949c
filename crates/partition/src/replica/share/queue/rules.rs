//! The group configs that make records wait.

use drave_base::planted_bugs;
use drave_metadata::state::group_configs::{
    self, BY_KEY, BY_TIMESTAMP, READ_COMMITTED, SHARE_BACKOFF_MAX_MS, SHARE_BACKOFF_MAX_MS_DEFAULT,
    SHARE_BACKOFF_MS, SHARE_DELIVERY_TIME, SHARE_ISOLATION_LEVEL, SHARE_ORDERING,
};
use drave_metadata::state::image::Image;

use crate::replica::share::acquisitions::Millis;
use crate::state::isolation::Isolation;

/// The configs that a schedule depends on. A change of any of them discards the schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueRules {
    /// `share.retry.backoff.ms`
    pub(super) backoff_ms: Millis,
    /// `share.retry.backoff.max.ms`
    pub(super) backoff_ms_max: Millis,
    /// `share.ordering=key`
    pub(super) is_ordered: bool,
    /// `share.delivery.time=timestamp`
    pub(super) is_timed: bool,
    /// `share.isolation.level`
    pub isolation: Isolation,
}

impl QueueRules {
    /// The rules of `group`; `None` if its records never wait.
    pub fn of(image: &Image, group: &str) -> Option<QueueRules> {
        let text = |name: &str| group_configs::text(image, group, name);
        let number = |name: &str| text(name).and_then(|value| value.parse::<Millis>().ok());
        let backoff_ms = number(SHARE_BACKOFF_MS).unwrap_or(0);
        let is_ordered = text(SHARE_ORDERING) == Some(BY_KEY);
        let is_timed = text(SHARE_DELIVERY_TIME) == Some(BY_TIMESTAMP);
        (backoff_ms > 0 || is_ordered || is_timed).then(|| QueueRules {
            backoff_ms,
            backoff_ms_max: number(SHARE_BACKOFF_MAX_MS)
                .unwrap_or(SHARE_BACKOFF_MAX_MS_DEFAULT as Millis),
            is_ordered,
            is_timed,
            isolation: Isolation::of(text(SHARE_ISOLATION_LEVEL) == Some(READ_COMMITTED)),
        })
    }

    /// When a record may be delivered again, if the last of its `failures` was at `failed_at`.
    pub(super) fn retry_at(self, failures: u16, failed_at: Millis) -> Millis {
        if failures == 0 || self.backoff_ms == 0 || planted_bugs::IGNORE_BACKOFF.is_planted() {
            return 0;
        }
        let factor = 2_u64.saturating_pow(u32::from(failures - 1));
        let doubled = self.backoff_ms.saturating_mul(factor);
        // `failed_at` is rounded down.
        failed_at + 1 + doubled.min(self.backoff_ms_max.max(self.backoff_ms))
    }
}
