//! [`Estimate`]: how far a follower is behind and why, and the sentence that health prints for it.

use std::time::Duration;

use drave_raft::{Bottleneck, GroupId};

use crate::broker::stalls::names;
use crate::state::image::Image;

/// The state and the trend of the out-of-sync replicas that one leader has on one broker. Rates are
/// in bytes per second.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Estimate {
    /// The time until the replicas have caught up; `None` if they never will at this load.
    pub remaining: Option<Duration>,
    /// What limits the rate at which they copy.
    pub bottleneck: Bottleneck,
    pub(super) replicas: usize,
    /// The groups of some of the replicas.
    pub(super) groups: Vec<GroupId>,
    pub(super) backlog_bytes: u64,
    pub(super) copy_rate: u64,
    pub(super) write_rate: u64,
    pub(super) is_overtaken: bool,
}

impl Estimate {
    /// Whether the replicas never catch up at this load.
    pub fn cannot_keep_up(&self) -> bool {
        self.remaining.is_none()
    }

    /// Describes the estimate in one line, with the remedy if it needs one. `leader` and `follower`
    /// are broker ids.
    pub fn describe(&self, leader: u32, follower: u32, image: &Image) -> String {
        let outlook = match self.remaining {
            Some(remaining) => format!("will catch up in about {}", rounded_time(remaining)),
            None => "cannot keep up, and will never catch up at this load".to_owned(),
        };
        let mut parts = vec![format!(
            "broker {follower} {outlook}: the limit is {}",
            self.limit(leader, follower)
        )];
        parts.push(format!(
            "broker {follower} is {} behind broker {leader} in {}, and copies {}/s while producers \
             write {}/s",
            size(self.backlog_bytes),
            names(image, &self.groups, self.replicas),
            size(self.copy_rate),
            size(self.write_rate),
        ));
        if self.is_overtaken {
            parts.push("retention deletes records before they are copied".to_owned());
        }
        if self.cannot_keep_up() {
            parts.push(self.remedy(leader, follower, image.brokers.len()));
        }
        parts.join("; ")
    }

    fn limit(&self, leader: u32, follower: u32) -> String {
        match self.bottleneck {
            Bottleneck::Disk => "its disk".to_owned(),
            // The leader cannot tell which end of the link is slow.
            Bottleneck::Link => format!("the link from broker {leader} to broker {follower}"),
            Bottleneck::Throttle => "the replication throttle".to_owned(),
            Bottleneck::Leader => format!("the CPU or the disk reads of broker {leader}"),
        }
    }

    fn remedy(&self, leader: u32, follower: u32, broker_count: usize) -> String {
        let repair = match self.bottleneck {
            Bottleneck::Disk => format!("give broker {follower} a faster disk"),
            Bottleneck::Link => {
                format!("check the network of both broker {leader} and broker {follower}")
            }
            Bottleneck::Leader => format!("reduce the other load on broker {leader}"),
            Bottleneck::Throttle => {
                let rate = rounded_rate(self.write_rate.max(self.copy_rate).saturating_mul(2));
                // Every other broker may get an equal share of the follower's rate.
                let shares = broker_count.max(2) as u64 - 1;
                let follower_rate = rate.saturating_mul(shares);
                // Kafka's tool sets the rates of each broker, which override the cluster's.
                return format!(
                    "raise the throttle of broker {leader} and broker {follower} with `drave \
                     cluster config --broker ID --config leader.replication.throttled.rate={rate} \
                     --config follower.replication.throttled.rate={follower_rate}`"
                );
            }
        };
        // Each leader enforces the quota separately. Half of the rate is left for the backlog.
        match rounded_rate(self.copy_rate / 2) {
            0 => repair,
            quota => format!(
                "limit these producers with `drave quota set user:NAME \
                 producer_byte_rate={quota}`, or {repair}"
            ),
        }
    }
}

/// Rounds down to two significant digits.
fn rounded_rate(rate: u64) -> u64 {
    let unit = 10_u64.pow(rate.max(10).ilog10() - 1);
    rate / unit * unit
}

/// Rounds up, because the estimate is not more precise.
fn rounded_time(time: Duration) -> String {
    match time.as_secs() {
        seconds @ 0..50 => format!("{} s", (seconds + 1).next_multiple_of(10)),
        seconds @ 50..7_200 => format!("{} min", seconds.div_ceil(60)),
        seconds => format!("{} h", seconds.div_ceil(3_600)),
    }
}

fn size(bytes: u64) -> String {
    match bytes {
        0..1_000_000 => format!("{:.0} kB", bytes as f64 / 1e3),
        1_000_000..1_000_000_000 => format!("{:.1} MB", bytes as f64 / 1e6),
        _ => format!("{:.1} GB", bytes as f64 / 1e9),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(bottleneck: Bottleneck, remaining_seconds: Option<u64>, copy_rate: u64) -> String {
        let estimate = Estimate {
            remaining: remaining_seconds.map(Duration::from_secs),
            bottleneck,
            replicas: 7,
            groups: vec![GroupId(1_000)],
            backlog_bytes: 2_500_000_000,
            copy_rate,
            write_rate: 4_030_000,
            is_overtaken: false,
        };
        estimate.describe(1, 3, &Image::default())
    }

    #[test]
    fn a_slow_link_is_blamed_on_neither_end_and_the_quota_is_half_of_the_copy_rate() {
        let line = describe(Bottleneck::Link, None, 512_345);
        let start = "broker 3 cannot keep up, and will never catch up at this load: the limit is \
                     the link from broker 1 to broker 3; broker 3 is 2.5 GB behind broker 1 in ";
        let end = ", and 6 more, and copies 512 kB/s while producers write 4.0 MB/s; limit these \
                   producers with `drave quota set user:NAME producer_byte_rate=250000`, or check \
                   the network of both broker 1 and broker 3";
        assert!(line.starts_with(start) && line.ends_with(end), "{line}");
    }

    #[test]
    fn a_follower_that_copies_nothing_gets_no_quota() {
        let line = describe(Bottleneck::Disk, None, 0);
        assert!(line.ends_with("; give broker 3 a faster disk"), "{line}");
    }

    #[test]
    fn a_broker_that_catches_up_needs_no_remedy() {
        for (seconds, time) in [(0, "10 s"), (49, "50 s"), (61, "2 min"), (7_200, "2 h")] {
            let line = describe(Bottleneck::Disk, Some(seconds), 9_000_000);
            let start = format!("broker 3 will catch up in about {time}: the limit is its disk;");
            assert!(line.starts_with(&start) && line.ends_with("MB/s"), "{line}");
        }
    }
}
