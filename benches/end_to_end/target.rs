//! The measured systems, and how each is started and warmed up.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;

use crate::arguments::Arguments;
use crate::load::{BOUNDED, Load, throughput};
use crate::servers::Servers;

/// The drave binary that is measured.
pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_drave");
/// The warm-up replaces its topic at this interval, which bounds the disk usage.
const WARM_UP_STEP: Duration = Duration::from_secs(10);

/// A system to measure.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    Drave,
    Earlier,
    Kafka {
        /// Whether Kafka calls fsync before it acknowledges.
        syncs: bool,
    },
    Given,
}

impl Target {
    /// Name in the results.
    pub(crate) fn name(self, arguments: &Arguments) -> &'static str {
        match self {
            Target::Drave => "drave",
            Target::Earlier => "earlier",
            Target::Kafka { syncs: true } if arguments.page.is_some() => "kafka-fsync",
            Target::Kafka { .. } => "kafka",
            Target::Given => "given",
        }
    }

    pub(crate) fn all(arguments: &Arguments) -> Vec<Target> {
        if arguments.bootstrap.is_some() {
            return vec![Target::Given];
        }
        let mut targets = Vec::new();
        if !arguments.only_kafka {
            targets.push(Target::Drave);
        }
        if arguments.earlier.is_some() {
            targets.push(Target::Earlier);
        }
        if arguments.kafka_script.is_some() {
            if arguments.kafka_without_fsync || arguments.page.is_some() {
                targets.push(Target::Kafka { syncs: false });
            }
            if !arguments.kafka_without_fsync {
                targets.push(Target::Kafka { syncs: true });
            }
        }
        targets
    }

    /// Duration of the warm-up. Only a JVM needs a long one.
    pub(crate) fn warm_up(self, arguments: &Arguments) -> Duration {
        match self {
            Target::Drave | Target::Earlier => arguments.broker_warm_up().min(WARM_UP_STEP),
            Target::Kafka { .. } | Target::Given => arguments.broker_warm_up(),
        }
    }

    /// Starts the brokers with their data in `folder`, and warms them up.
    pub(crate) async fn start(
        self,
        arguments: &Arguments,
        folder: &Path,
        disk_rate: Option<u64>,
    ) -> anyhow::Result<Servers> {
        let servers = match self {
            Target::Drave => Servers::drave(Path::new(PROGRAM), folder, disk_rate).await?,
            Target::Earlier => {
                let earlier = arguments.earlier.as_deref();
                let earlier = earlier.context("--earlier is required")?;
                Servers::drave(earlier, folder, disk_rate).await?
            }
            Target::Kafka { syncs } => {
                let script = arguments.kafka_script.as_deref();
                let script = script.context("--kafka-script is required")?;
                Servers::kafka(script, folder, syncs, disk_rate).await?
            }
            Target::Given => {
                let bootstrap = arguments.bootstrap.as_deref();
                let bootstrap = bootstrap.context("--bootstrap is required")?;
                Servers::existing(bootstrap, &arguments.pid)
            }
        };
        let warmed_up = warm_up(&servers, self.warm_up(arguments)).await;
        warmed_up.context("the warm-up failed")?;
        Ok(servers)
    }
}

/// Produces at full speed for `duration`.
async fn warm_up(servers: &Servers, duration: Duration) -> anyhow::Result<()> {
    let mut remaining = duration;
    while !remaining.is_zero() {
        let load = Load {
            name: "warm-up",
            topic: format!("warm-up-{}", remaining.as_secs()),
            partitions: 6,
            record_bytes: 1024,
            warm_up: Duration::ZERO,
            measured: remaining.min(WARM_UP_STEP),
        };
        load.create_topic_with(servers, &BOUNDED).await?;
        throughput(&load, servers).await?;
        load.delete_topic(servers).await?;
        remaining -= load.measured;
    }
    Ok(())
}

/// Replaces `folder` with an empty directory.
pub(crate) fn recreate(folder: &Path) -> anyhow::Result<()> {
    std::fs::remove_dir_all(folder).ok();
    std::fs::create_dir_all(folder).context("cannot create the data directory")
}
