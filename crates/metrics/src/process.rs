//! Metrics of this process from `/proc`, under the names that all Prometheus exporters use.

use std::fs;

/// Resource usage of the process. Values that can't be read are `None`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Process {
    /// CPU time since the process started, user and system.
    pub cpu_seconds: Option<f64>,
    /// Resident set size.
    pub resident_bytes: Option<u64>,
    /// The start time, in seconds since 1970.
    pub started_at: Option<f64>,
    /// The number of open files and sockets.
    pub open_files: Option<u64>,
    /// The soft limit on open files.
    pub open_files_max: Option<u64>,
}

impl Process {
    /// Reads the current values of this process.
    pub fn this() -> Process {
        let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
        // Skip the second field: the name in parentheses, which may contain spaces.
        let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
        let fields: Vec<&str> = fields.split_whitespace().collect();
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        let ticks = rustix::param::clock_ticks_per_second() as f64;
        let booted = fs::read_to_string("/proc/stat").unwrap_or_default();
        let booted = booted.lines().find_map(|line| line.strip_prefix("btime "));
        let booted = booted.and_then(|seconds| seconds.trim().parse::<f64>().ok());
        Process {
            cpu_seconds: field(14)
                .zip(field(15))
                .map(|(user, system)| (user + system) as f64 / ticks),
            resident_bytes: field(24).map(|pages| pages * rustix::param::page_size() as u64),
            started_at: field(22)
                .zip(booted)
                .map(|(started, booted)| booted + started as f64 / ticks),
            open_files: fs::read_dir("/proc/self/fd")
                .ok()
                .map(|open| open.count() as u64),
            open_files_max: rustix::process::getrlimit(rustix::process::Resource::Nofile).current,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_process_metrics_are_read_from_proc() {
        let process = Process::this();
        assert!(
            process
                .cpu_seconds
                .is_some_and(|seconds| seconds < 86_400.0)
        );
        assert!(process.resident_bytes.is_some_and(|bytes| bytes > 1 << 20));
        assert!(process.open_files.is_some_and(|open| open > 2));
        assert!(process.open_files_max >= process.open_files);
        #[expect(
            clippy::disallowed_methods,
            reason = "the kernel also uses the wall clock"
        )]
        let now = std::time::SystemTime::UNIX_EPOCH.elapsed();
        let age = now.unwrap().as_secs_f64() - process.started_at.unwrap();
        assert!((-2.0..3_600.0).contains(&age), "{age}");
    }
}
