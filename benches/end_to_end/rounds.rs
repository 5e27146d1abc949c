//! Runs the scenarios on each target in turn, with new brokers in every round.

use std::cell::RefCell;
use std::path::Path;

use anyhow::Context;

use crate::arguments::Arguments;
use crate::machine::{self, Disk};
use crate::report::Sample;
use crate::scenarios::{Run, Scenario, Storage};
use crate::target::{Target, recreate};

const TMPFS: &str = "/dev/shm";

/// Results of all rounds.
pub(crate) struct Rounds {
    pub(crate) samples: Vec<Sample>,
    /// Speed of the disk at the start of each round.
    pub(crate) disks: Vec<Disk>,
}

/// One target in one round.
struct Turn<'a> {
    arguments: &'a Arguments,
    target: Target,
    round: usize,
    samples: &'a RefCell<Vec<Sample>>,
}

pub(crate) async fn measure(arguments: &Arguments, data: &Path) -> anyhow::Result<Rounds> {
    let samples = RefCell::new(Vec::new());
    let mut disks = Vec::new();
    for round in 0..arguments.rounds() {
        let storage = if arguments.bootstrap.is_some() {
            Storage::Unknown
        } else {
            let disk = Disk::measure(data)?;
            eprintln!(
                "disk: {:.0} MB/s sequential writes, {:.0} MB/s cold sequential reads",
                disk.write_mb_a_second, disk.read_mb_a_second
            );
            disks.push(disk);
            (arguments.disk_rate).map_or(Storage::Disk(disk), Storage::Fuse)
        };
        for target in Target::all(arguments) {
            let rounds = arguments
                .earlier_rounds
                .filter(|_| target == Target::Earlier);
            if rounds.is_some_and(|rounds| round >= rounds) {
                continue;
            }
            let name = target.name(arguments);
            eprintln!("round {}: {name}", round + 1);
            let turn = Turn {
                arguments,
                target,
                round,
                samples: &samples,
            };
            let folder = data.join(format!("{name}-{round}"));
            turn.measure(&folder, storage).await.context(name)?;
        }
    }
    let samples = samples.into_inner();
    Ok(Rounds { samples, disks })
}

impl Turn<'_> {
    async fn measure(&self, folder: &Path, storage: Storage) -> anyhow::Result<()> {
        let mut scenarios = self.arguments.scenarios();
        if self.arguments.page.is_some() && self.target == (Target::Kafka { syncs: true }) {
            scenarios.retain(|scenario| scenario.compares_fsync());
        }
        // The tmpfs scenario needs brokers of its own.
        let wants_tmpfs = scenarios.contains(&Scenario::Tmpfs);
        scenarios.retain(|scenario| *scenario != Scenario::Tmpfs);
        if !scenarios.is_empty() {
            recreate(folder)?;
            self.tolerate(self.on_new_brokers(folder, storage, &scenarios).await)?;
            std::fs::remove_dir_all(folder).ok();
        }
        if wants_tmpfs {
            self.tolerate(self.on_tmpfs().await)?;
        }
        Ok(())
    }

    async fn on_tmpfs(&self) -> anyhow::Result<()> {
        if self.target == Target::Given {
            eprintln!("  skipped tmpfs: the scenario is not available with --bootstrap");
            return Ok(());
        }
        let folder = tempfile::TempDir::with_prefix_in("drave-bench-", TMPFS)
            .with_context(|| format!("cannot create a directory in {TMPFS}"))?;
        let scenarios = [Scenario::Tmpfs];
        let measured = tokio::select! {
            measured = self.on_new_brokers(folder.path(), Storage::Tmpfs, &scenarios) => measured,
            error = machine::memory_shortage() => Err(error),
        };
        measured.context("tmpfs")
    }

    async fn on_new_brokers(
        &self,
        folder: &Path,
        storage: Storage,
        scenarios: &[Scenario],
    ) -> anyhow::Result<()> {
        let disk_rate = match storage {
            Storage::Fuse(mb_a_second) => Some(mb_a_second),
            _ => None,
        };
        let servers = self.target.start(self.arguments, folder, disk_rate).await?;
        let run = Run {
            arguments: self.arguments,
            target: self.target,
            round: self.round,
            servers: &servers,
            folder,
            storage,
            samples: self.samples,
        };
        for scenario in scenarios {
            if let Storage::Disk(_) = storage {
                machine::wait_for_idle_disk(folder)?;
            }
            self.tolerate(Box::pin(scenario.measure(&run)).await)?;
        }
        servers.stop().await
    }

    /// A run for the page continues after a failure, and the page omits that measurement.
    fn tolerate(&self, outcome: anyhow::Result<()>) -> anyhow::Result<()> {
        match outcome {
            Err(error) if self.arguments.page.is_some() => {
                eprintln!("  failed: {error:#}");
                Ok(())
            }
            outcome => outcome,
        }
    }
}
