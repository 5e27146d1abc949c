//! Measures reads of a topic that is not in the page cache, and counts the device reads.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use drave_bench::load::{ConsumeLoad, Measurement, OffsetRanges, consume_ranges, offset_ranges};
use drave_client::Cluster;

use crate::cgroup::{Cgroup, Throttle};
use crate::cpu::{Generator, Threads};
use crate::device::{Device, Reads};
use crate::figures::Figures;
use crate::load::ensure_complete;
use crate::machine::Disk;
use crate::page_cache;
use crate::servers::Servers;

/// After this pause, the throttle no longer carries unused budget over from the previous read.
const THROTTLE_RESET: Duration = Duration::from_millis(300);
/// Shorter reads take their CPU time from [`Threads`]. During longer ones, threads may exit.
const SHORT_READ: Duration = Duration::from_secs(2);

/// The brokers' disk, with the means to count and throttle reads that the machine offers.
pub(crate) struct Volume<'a> {
    folder: &'a Path,
    disk: Disk,
    device: Option<Device>,
    cgroup: Option<Cgroup>,
    throttle: Option<Throttle>,
}

impl<'a> Volume<'a> {
    /// The benchmark must have started `servers`, with their data in `folder`.
    pub(crate) fn new(servers: &Servers, folder: &'a Path, disk: Disk) -> Volume<'a> {
        let device = Device::of(folder)
            .inspect_err(|error| eprintln!("  cannot count device reads: {error:#}"))
            .ok();
        let cgroup = device.as_ref().and_then(|device| {
            Cgroup::create(device, servers.pids())
                .inspect_err(|error| eprintln!("  counting the reads of all processes: {error:#}"))
                .ok()
        });
        Volume {
            folder,
            disk,
            device,
            cgroup,
            throttle: None,
        }
    }

    /// Throttles the brokers' reads until the volume is dropped.
    pub(crate) fn set_throttle(&mut self, throttle: Throttle) -> anyhow::Result<()> {
        let cgroup = self.cgroup.as_ref();
        let cgroup = cgroup.context("a block device and a writable I/O cgroup are required")?;
        cgroup.set_throttle(Some(throttle))?;
        self.throttle = Some(throttle);
        Ok(())
    }

    fn reads(&self) -> anyhow::Result<Option<Reads>> {
        match &self.cgroup {
            Some(cgroup) => cgroup.reads().map(Some),
            None => self.device.as_ref().map(Device::reads).transpose(),
        }
    }
}

/// Reads a topic to which nothing is written any more.
pub(crate) struct Reader<'a> {
    servers: &'a Servers,
    load: ConsumeLoad,
    offsets: OffsetRanges,
}

impl<'a> Reader<'a> {
    pub(crate) async fn new(servers: &'a Servers, load: ConsumeLoad) -> anyhow::Result<Reader<'a>> {
        let offsets = offset_ranges(&servers.cluster(), &load.topic).await?;
        Ok(Reader {
            servers,
            load,
            offsets,
        })
    }

    /// Reads one partition, or all with `None`, without measuring.
    pub(crate) async fn warm_up(&self, partition: Option<i32>) -> anyhow::Result<()> {
        let cluster = self.connect().await?;
        self.read(&cluster, partition).await.map(drop)
    }

    /// Evicts the brokers' files and measures a read of one partition, or of all with `None`.
    pub(crate) async fn cold(
        &self,
        volume: &Volume<'_>,
        partition: Option<i32>,
    ) -> anyhow::Result<Figures> {
        let cluster = self.connect().await?;
        page_cache::sync_and_evict(volume.folder)?;
        if volume.throttle.is_some() {
            tokio::time::sleep(THROTTLE_RESET).await;
        }
        let reads_before = volume.reads()?;
        let threads_before = Threads::of(self.servers.pids());
        let generator = Generator::begin();
        let mut measured = self.read(&cluster, partition).await?;
        let generator_cores = generator.cores();
        let cpu_time = Threads::of(self.servers.pids()).since(&threads_before);
        if let Some(cpu_time) = cpu_time.filter(|_| measured.elapsed < SHORT_READ) {
            measured.used.cpu_seconds = cpu_time.as_secs_f64();
        }
        let mut figures = Figures::of(&measured);
        figures.generator_cores = generator_cores;
        figures.disk_share = Some(figures.mb_a_second / volume.disk.read_mb_a_second);
        if let Some((before, after)) = reads_before.zip(volume.reads()?) {
            let requests = after.requests.saturating_sub(before.requests) as f64;
            let bytes = after.bytes.saturating_sub(before.bytes) as f64;
            figures.device_reads = Some(requests);
            figures.read_a_byte = Some(bytes / measured.bytes as f64);
            if let Some(throttle) = volume.throttle {
                let seconds_min = f64::max(
                    requests / throttle.reads_a_second as f64,
                    bytes / throttle.bytes_a_second as f64,
                );
                figures.disk_share = Some(seconds_min / measured.elapsed.as_secs_f64());
            }
        }
        Ok(figures)
    }

    /// Connects to all leaders. Each read needs new connections, because the previous consumer has
    /// left a Fetch request waiting on the old ones.
    async fn connect(&self) -> anyhow::Result<Cluster> {
        let cluster = self.servers.cluster();
        let leaders = cluster.all_leaders(&self.load.topic, false).await?;
        for leader in leaders.into_iter().collect::<BTreeSet<i32>>() {
            cluster.broker(leader).await?;
        }
        Ok(cluster)
    }

    async fn read(&self, cluster: &Cluster, partition: Option<i32>) -> anyhow::Result<Measurement> {
        let mut offsets = self.offsets.clone();
        offsets.retain(|index, _| partition.is_none_or(|wanted| wanted == *index));
        let measured = consume_ranges(cluster, &self.load, &offsets, &mut |_| {}).await?;
        ensure_complete(&measured, &self.load.topic)?;
        Ok(measured)
    }
}
