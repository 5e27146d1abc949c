//! The effective settings of a share group, from the group's configs and the broker's settings.

use std::time::Duration;

use drave_config::Config;
use drave_metadata::state::group_configs::{
    self, Bounds, DEAD_LETTER_TOPIC, OffsetReset, READ_COMMITTED, SHARE_DELIVERIES_MAX,
    SHARE_ISOLATION_LEVEL, SHARE_LOCK_MS, SHARE_LOCKS_MAX, SHARE_OFFSET_RESET, SHARE_RENEWAL,
};
use drave_metadata::state::image::Image;

use super::undeliverable::DeliveryRules;
use crate::state::isolation::Isolation;

/// The delivery settings of a share group.
#[derive(Clone, Copy, Debug)]
pub struct ShareSettings {
    /// `share.record.lock.duration.ms`
    pub lock: Duration,
    /// `share.delivery.count.limit`, and whether there is an `errors.deadletterqueue.topic.name`.
    pub rules: DeliveryRules,
    /// `share.partition.max.record.locks`
    pub acquired_max: i64,
    /// `share.renew.acknowledge.enable`
    pub allows_renewal: bool,
    /// `share.isolation.level`
    pub isolation: Isolation,
    /// `share.auto.offset.reset`
    pub reset: OffsetReset,
}

impl ShareSettings {
    /// The acquisition lock duration in ms, as Kafka's responses report it.
    pub fn lock_ms(&self) -> i32 {
        i32::try_from(self.lock.as_millis()).unwrap_or(i32::MAX)
    }

    /// The effective settings of `group`.
    pub(crate) fn of(group: &str, image: &Image, config: &Config) -> ShareSettings {
        let bounds = Bounds::of(config);
        let number = |name| bounds.value(image, group, name);
        let isolation = group_configs::text(image, group, SHARE_ISOLATION_LEVEL);
        let reset = group_configs::text(image, group, SHARE_OFFSET_RESET);
        ShareSettings {
            lock: Duration::from_millis(number(SHARE_LOCK_MS).into()),
            rules: DeliveryRules {
                deliveries_max: u16::try_from(number(SHARE_DELIVERIES_MAX)).unwrap_or(u16::MAX),
                has_dead_letters: group_configs::text(image, group, DEAD_LETTER_TOPIC)
                    .is_some_and(|topic| !topic.is_empty()),
            },
            acquired_max: number(SHARE_LOCKS_MAX).into(),
            allows_renewal: group_configs::text(image, group, SHARE_RENEWAL)
                .is_none_or(|value| value.eq_ignore_ascii_case("true")),
            isolation: Isolation::of(isolation == Some(READ_COMMITTED)),
            reset: reset
                .and_then(OffsetReset::parse)
                .unwrap_or(OffsetReset::Latest),
        }
    }
}
