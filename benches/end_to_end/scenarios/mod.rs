//! The values of `--scenario`, and the context in which a scenario runs. Each scenario creates its
//! topics and deletes them afterwards.

mod cold_reader;
mod coordinators;
mod fan_out;
mod partitions;
mod produce;
mod replay;
mod slow_disk;

use std::cell::RefCell;
use std::path::Path;
use std::time::Duration;

use clap::ValueEnum;

use crate::arguments::Arguments;
use crate::figures::Figures;
use crate::flames::Recording;
use crate::load::Load;
use crate::machine::Disk;
use crate::report::Sample;
use crate::servers::Servers;
use crate::target::Target;

/// The replication factor of every topic.
const REPLICAS: u64 = 3;

/// Values of `--scenario`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// 1 KiB records to 6 partitions at full speed, then read back
    Throughput,
    /// 1 KiB records to one partition
    OnePartition,
    /// 100-byte records to 6 partitions
    Small,
    /// 1 KiB records to 600 partitions
    ManyPartitions,
    /// 2,000 records of 1 KiB per second to 6 partitions, without linger
    Latency,
    /// 200 records of 1 KiB per second to 6 partitions, without linger
    LowRate,
    /// 10,000 records of 1 KiB per second to 100 partitions, each read by 3 consumers
    FanOut,
    /// Cold reads of 100 partitions written record by record, also from a throttled disk
    ReplaySmall,
    /// The first read and a cold read of 1 GB of large batches in 6 partitions
    ReplayLarge,
    /// 1,000 records of 1 KiB per second, with and without a consumer that reads from disk
    ColdReader,
    /// 200 records per second, while one broker's syncs stall for 200 ms every 2 s; needs --disk-rate
    SlowDisk,
    /// Transactions of 10 records in 3 partitions, by 1, 10 and 100 producers
    Transactions,
    /// 200,000 records of 1 KiB in 6 partitions, accepted by 1, 6 and 24 members of a share group
    ShareGroups,
    /// 1,000 new partitions, until all have leaders
    Creation,
    /// Memory and CPU usage with 1,700 idle partitions, --settle seconds after a load
    Idle,
    /// 1 KiB records to 6 partitions at full speed, with the data in /dev/shm
    Tmpfs,
}

impl Scenario {
    /// The scenarios of the performance page.
    pub(crate) const PAGE: [Scenario; 13] = [
        Scenario::Throughput,
        Scenario::OnePartition,
        Scenario::Small,
        Scenario::Latency,
        Scenario::LowRate,
        Scenario::FanOut,
        Scenario::ReplaySmall,
        Scenario::ReplayLarge,
        Scenario::ColdReader,
        Scenario::ManyPartitions,
        Scenario::Creation,
        Scenario::Idle,
        Scenario::Tmpfs,
    ];

    /// Whether the page also shows the scenario for Kafka with fsync.
    pub(crate) fn compares_fsync(self) -> bool {
        !matches!(
            self,
            Scenario::ReplaySmall
                | Scenario::ReplayLarge
                | Scenario::ColdReader
                | Scenario::Idle
                | Scenario::Tmpfs
        )
    }

    pub(crate) async fn measure(self, run: &Run<'_>) -> anyhow::Result<()> {
        match (self, run.storage) {
            (Scenario::Throughput, _) => produce::and_read_back(run).await,
            (Scenario::OnePartition, _) => produce::full_speed(run, "1KiB × 1", 1, 1024).await,
            (Scenario::Small, _) => produce::full_speed(run, "100B × 6", 6, 100).await,
            (Scenario::ManyPartitions, _) => {
                produce::full_speed(run, "1KiB × 600", 600, 1024).await
            }
            (Scenario::Latency, _) => produce::fixed_rate(run, "2000 a second", 2_000).await,
            (Scenario::LowRate, _) => produce::fixed_rate(run, "200 a second", 200).await,
            (Scenario::Tmpfs, _) => produce::with_retention(run, "1KiB × 6 on tmpfs").await,
            (Scenario::FanOut, _) => fan_out::measure(run).await,
            (Scenario::SlowDisk, _) => slow_disk::measure(run).await,
            (Scenario::Transactions, _) => coordinators::transactions(run).await,
            (Scenario::ShareGroups, _) => coordinators::share_groups(run).await,
            (Scenario::Creation, _) => partitions::creation(run).await,
            (Scenario::Idle, _) => partitions::idle(run).await,
            (Scenario::ReplaySmall, Storage::Disk(disk)) => replay::small(run, disk).await,
            (Scenario::ReplayLarge, Storage::Disk(_)) => replay::large(run).await,
            (Scenario::ColdReader, Storage::Disk(_)) => cold_reader::measure(run).await,
            (Scenario::ReplaySmall | Scenario::ReplayLarge | Scenario::ColdReader, _) => {
                eprintln!("  skipped cold reads: not available with --bootstrap or --disk-rate");
                Ok(())
            }
        }
    }
}

/// Where the brokers keep their data.
#[derive(Clone, Copy)]
pub(crate) enum Storage {
    Disk(Disk),
    /// The FUSE disks of `--disk-rate`, with the write limit of each in MB/s.
    Fuse(u64),
    Tmpfs,
    /// The benchmark has not started the brokers.
    Unknown,
}

/// The brokers of one target in one round.
pub(crate) struct Run<'a> {
    pub(crate) arguments: &'a Arguments,
    pub(crate) target: Target,
    pub(crate) round: usize,
    pub(crate) servers: &'a Servers,
    /// Contains the data directories of all brokers.
    pub(crate) folder: &'a Path,
    pub(crate) storage: Storage,
    pub(crate) samples: &'a RefCell<Vec<Sample>>,
}

impl Run<'_> {
    fn load(&self, name: &'static str, partitions: i32, record_bytes: usize) -> Load {
        Load {
            name,
            topic: format!("bench-{name}-{}", self.round).replace([' ', '×', ','], "-"),
            partitions,
            record_bytes,
            warm_up: Duration::from_secs(self.arguments.warm_up),
            measured: Duration::from_secs(self.arguments.seconds),
        }
    }

    /// Logs the results of a measurement and adds them to the report.
    fn record(&self, scenario: &'static str, figures: Figures) {
        eprintln!("  {scenario}: {}", figures.sentence());
        self.samples.borrow_mut().push(Sample {
            scenario,
            target: self.target.name(self.arguments),
            figures,
        });
    }

    /// Runs the producer of `load` and records its results, with its share of the disk's write
    /// rate. Draws a flame graph if one was requested.
    async fn record_producer(
        &self,
        load: &Load,
        producer: impl Future<Output = anyhow::Result<Figures>>,
    ) -> anyhow::Result<()> {
        let recording = match &self.arguments.flame_graphs {
            Some(folder) => {
                std::fs::create_dir_all(folder)?;
                let (pids, times) = (self.servers.pids(), (load.warm_up, load.measured));
                Some((folder, Recording::begin(pids, times, folder)?))
            }
            None => None,
        };
        let mut figures = producer.await?;
        if let Some((folder, recording)) = recording {
            let name = format!("{}.svg", load.name.replace(' ', "-").replace('×', "x"));
            recording.draw(load.name, &folder.join(name))?;
        }
        figures.disk_share = match self.storage {
            Storage::Disk(disk) => {
                Some(figures.mb_a_second * REPLICAS as f64 / disk.write_mb_a_second)
            }
            Storage::Fuse(mb_a_second) => Some(figures.mb_a_second / mb_a_second as f64),
            Storage::Tmpfs | Storage::Unknown => None,
        };
        self.record(load.name, figures);
        Ok(())
    }
}
