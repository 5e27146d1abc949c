//! CPU time from the scheduler's statistics, which have a finer resolution than the 10 ms of
//! `/proc/PID/stat`.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const OWN_THREAD: &str = "/proc/thread-self";
/// The statistics of a running thread lag by up to a timer tick, which distorts shorter intervals.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Measures the CPU usage of the load generator, which runs on the calling thread.
pub(crate) struct Generator {
    began: Instant,
    before: Option<Duration>,
}

impl Generator {
    pub(crate) fn begin() -> Generator {
        Generator {
            began: Instant::now(),
            before: run_time(Path::new(OWN_THREAD)),
        }
    }

    /// Mean number of cores used since [`Generator::begin`], if it can be measured.
    pub(crate) fn cores(&self) -> Option<f64> {
        let used = run_time(Path::new(OWN_THREAD))?.saturating_sub(self.before?);
        let elapsed = self.began.elapsed();
        (elapsed >= INTERVAL_MIN).then(|| used.div_duration_f64(elapsed))
    }
}

/// The CPU time of each thread of some processes.
pub(crate) struct Threads(HashMap<PathBuf, Duration>);

impl Threads {
    pub(crate) fn of(pids: &[u32]) -> Threads {
        let mut times = HashMap::new();
        for pid in pids {
            let threads = fs::read_dir(format!("/proc/{pid}/task"));
            for thread in threads.into_iter().flatten().flatten() {
                if let Some(time) = run_time(&thread.path()) {
                    times.insert(thread.path(), time);
                }
            }
        }
        Threads(times)
    }

    /// CPU time since `earlier`, without that of the threads that have exited meanwhile. `None` if
    /// the kernel keeps no scheduler statistics.
    pub(crate) fn since(&self, earlier: &Threads) -> Option<Duration> {
        let used = self.0.iter().map(|(thread, time)| {
            time.saturating_sub(earlier.0.get(thread).copied().unwrap_or_default())
        });
        (!self.0.is_empty()).then(|| used.sum())
    }
}

fn run_time(thread: &Path) -> Option<Duration> {
    let text = fs::read_to_string(thread.join("schedstat")).ok()?;
    let nanoseconds = text.split(' ').next()?.parse().ok()?;
    Some(Duration::from_nanos(nanoseconds))
}
