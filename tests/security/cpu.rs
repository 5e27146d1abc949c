//! The machine's CPU load, which is needed to interpret measurements on shared cores.

use std::fs;

/// Cumulative CPU time of the whole machine, in units of 10 ms.
#[derive(Clone, Copy)]
pub(crate) struct Cores {
    busy: u64,
    total: u64,
}

impl Cores {
    pub(crate) fn now() -> Cores {
        let stat = fs::read_to_string("/proc/stat").unwrap();
        let fields = stat.lines().next().unwrap().split_whitespace().skip(1);
        let times: Vec<u64> = fields.take(8).map(|it| it.parse().unwrap()).collect();
        let total = times.iter().sum();
        // The fourth and fifth fields are idle time.
        Cores {
            busy: total - times[3] - times[4],
            total,
        }
    }

    /// Utilization of all cores since this sample, in percent.
    pub(crate) fn busy_since(self) -> u64 {
        let now = Cores::now();
        100 * (now.busy - self.busy) / (now.total - self.total).max(1)
    }
}

/// Lets this thread run only on an otherwise idle CPU. Real attackers have their own machines, so
/// simulated ones must not take the broker's CPU time.
pub(crate) fn lower_priority() {
    let thread = rustix::thread::gettid();
    rustix::process::setpriority_process(Some(thread), 19).unwrap();
}
