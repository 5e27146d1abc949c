//! [`Estimate`]: how far a broker is behind and why, and the sentence that health prints for it.

use std::time::Duration;

use drave_raft::{Bottleneck, GroupId};

use crate::broker::outage::name_brokers;
use crate::broker::stalls::names;
use crate::state::image::Image;

/// The state and the trend of a broker's out-of-sync replicas. Rates are in bytes per second.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Estimate {
    /// The time until the replicas have caught up; `None` if they never will at this load.
    pub remaining: Option<Duration>,
    /// What limits the rate at which they copy.
    pub bottleneck: Bottleneck,
    pub(super) replicas: usize,
    /// The groups of some of the replicas.
    pub(super) groups: Vec<GroupId>,
    /// The brokers that lead these replicas. Never empty.
    pub(super) leaders: Vec<u32>,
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

    /// Describes the estimate of `broker` in one line, with the remedy if it needs one.
    pub fn describe(&self, broker: u32, image: &Image) -> String {
        let outlook = match self.remaining {
            Some(remaining) => format!("will catch up in about {}", rounded_time(remaining)),
            None => "cannot keep up, and will never catch up at this load".to_owned(),
        };
        let mut parts = vec![format!(
            "broker {broker} {outlook}: the limit is {}",
            self.limit()
        )];
        parts.push(format!(
            "it is {} behind in {}, and copies {}/s while producers write {}/s",
            size(self.backlog_bytes),
            names(image, &self.groups, self.replicas),
            size(self.copy_rate),
            size(self.write_rate),
        ));
        if self.is_overtaken {
            parts.push("retention deletes records before they are copied".to_owned());
        }
        if self.cannot_keep_up() {
            parts.push(self.remedy());
        }
        parts.join("; ")
    }

    fn limit(&self) -> String {
        let leaders = name_brokers(&self.leaders);
        match self.bottleneck {
            Bottleneck::Disk => "its disk".to_owned(),
            Bottleneck::Link => format!("its link from {leaders}"),
            Bottleneck::Throttle => "the replication throttle".to_owned(),
            Bottleneck::Leader => format!("the CPU or the disk reads of {leaders}"),
        }
    }

    fn remedy(&self) -> String {
        let repair = match self.bottleneck {
            Bottleneck::Disk => "give the broker a faster disk",
            Bottleneck::Link => "give the broker a faster link",
            Bottleneck::Leader => "reduce the other load on the leaders",
            Bottleneck::Throttle => {
                let rate = rounded_rate(self.write_rate.max(self.copy_rate).saturating_mul(2));
                let leaders = name_brokers(&self.leaders);
                // Kafka's tool sets the rates of each broker, which override the cluster's.
                return format!(
                    "raise the throttle of this broker and of {leaders} with `drave cluster config \
                     --broker ID --config leader.replication.throttled.rate={rate} --config \
                     follower.replication.throttled.rate={rate}`"
                );
            }
        };
        // Each leader enforces the quota separately. Half of the rate is left for the backlog.
        match rounded_rate(self.copy_rate / 2 / self.leaders.len() as u64) {
            0 => repair.to_owned(),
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
            leaders: vec![1, 2],
            backlog_bytes: 2_500_000_000,
            copy_rate,
            write_rate: 4_030_000,
            is_overtaken: false,
        };
        estimate.describe(3, &Image::default())
    }

    #[test]
    fn the_quotas_of_all_leaders_add_up_to_half_of_the_copy_rate() {
        let line = describe(Bottleneck::Link, None, 512_345);
        let start = "broker 3 cannot keep up, and will never catch up at this load: the limit is \
                     its link from brokers 1, 2; it is 2.5 GB behind in ";
        let end = ", and 6 more, and copies 512 kB/s while producers write 4.0 MB/s; limit these \
                   producers with `drave quota set user:NAME producer_byte_rate=120000`, or give \
                   the broker a faster link";
        assert!(line.starts_with(start) && line.ends_with(end), "{line}");
        let line = describe(Bottleneck::Disk, None, 0);
        assert!(line.ends_with("; give the broker a faster disk"), "{line}");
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
