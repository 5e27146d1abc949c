//! Describes the environment of a benchmark run: version, machine, kernel and load.

use std::fs;

use drave_base::version;
use drave_bench::durability::Load;
use drave_bench_report::Environment;

const UNKNOWN: &str = "unknown";

/// Program version, machine, kernel and load.
pub(super) fn of(load: &Load) -> Environment {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let processor = after(&read("/proc/cpuinfo"), "model name");
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let memory = after(&read("/proc/meminfo"), "MemTotal");
    let kib: u64 = (memory.split(' ').next())
        .and_then(|kib| kib.parse().ok())
        .unwrap_or(0);
    let kernel = read("/proc/sys/kernel/osrelease");
    vec![
        ("drave".to_owned(), version::text()),
        (
            "Machine".to_owned(),
            format!("{processor}, {cores} cores, {} GiB of memory", kib >> 20),
        ),
        ("Kernel".to_owned(), format!("Linux {}", kernel.trim())),
        ("Load".to_owned(), sentence(load)),
    ]
}

/// Returns the value from a line `name : value`.
fn after(text: &str, name: &str) -> String {
    let mut lines = text.lines().filter_map(|line| line.split_once(':'));
    let found = lines.find(|(key, _)| key.trim() == name);
    found.map_or(UNKNOWN, |(_, value)| value.trim()).to_owned()
}

pub(super) fn sentence(load: &Load) -> String {
    let producers = [
        (load.producers, "idempotent"),
        (load.plain_producers, "plain"),
        (load.acks1_producers, "with acks=1"),
        (load.transactional_producers, "transactional"),
    ];
    let producers = producers.iter().filter(|(count, _)| *count > 0);
    let producers: Vec<String> = producers
        .map(|(count, kind)| format!("{count} {kind}"))
        .collect();
    let crashes = match load.transformers + load.share_consumers {
        0 => "",
        _ => ". The benchmark crashes and pauses its own transformers and share consumers",
    };
    format!(
        "{} records/s of {} bytes to {} partitions; producers: {}; transformers: {}; \
         share consumers: {}; consumers: {}{crashes}",
        load.rate,
        load.value_bytes,
        load.partitions,
        producers.join(", "),
        load.transformers,
        load.share_consumers,
        load.consumers
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_describes_the_machine_the_kernel_and_the_load() {
        let load = Load {
            partitions: 6,
            producers: 2,
            plain_producers: 0,
            acks1_producers: 0,
            transactional_producers: 1,
            transformers: 2,
            share_consumers: 3,
            consumers: 2,
            rate: 2_000,
            value_bytes: 512,
            compacted: false,
            request_timeout: None,
        };
        let report = of(&load);
        let of = |name: &str| &report.iter().find(|(key, _)| key == name).unwrap().1;
        assert!(of("drave").contains("commit"));
        assert!(of("Kernel").len() > "Linux ".len());
        assert!(!of("Machine").contains(" 0 "), "{}", of("Machine"));
        assert_eq!(
            of("Load"),
            "2000 records/s of 512 bytes to 6 partitions; \
             producers: 2 idempotent, 1 transactional; transformers: 2; \
             share consumers: 3; consumers: 2. The benchmark crashes and pauses its own \
             transformers and share consumers"
        );
    }
}
