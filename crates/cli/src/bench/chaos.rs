//! `drave bench chaos`: a preset of `drave bench durability` that checks exactly-once processing
//! while brokers are killed and the members of a consumer group crash.

use clap::{Args, Command, FromArgMatches};
use drave_base::units::Unit;

use super::arguments::{DURATION_MAX, DurabilityArgs};
use crate::units;

/// One producer writes the input of the consumer group.
const PRESET: [&str; 6] = [
    "--scenario=kill-rolling",
    "--producers=1",
    "--plain-producers=0",
    "--transactional-producers=0",
    "--transformers=2",
    "--share-consumers=0",
];

/// Arguments of `drave bench chaos`.
#[derive(Args)]
pub struct ChaosArgs {
    /// Duration of fault injection in seconds
    #[arg(long, value_name = "N", default_value_t = 300, value_parser = units::within::<u64>(Unit::SECOND, 1..=DURATION_MAX.as_secs()))]
    seconds: u64,
    /// Records per second
    #[arg(long, value_name = "N", default_value_t = 500)]
    rate: u32,
    /// Seed for the order and timing of the kills [default: random]
    #[arg(long)]
    seed: Option<u64>,
}

impl ChaosArgs {
    pub(super) fn preset(&self) -> anyhow::Result<DurabilityArgs> {
        let mut words = Vec::from_iter(PRESET.map(str::to_owned));
        words.push(format!("--duration={}", self.seconds));
        words.push(format!("--rate={}", self.rate));
        words.extend(self.seed.map(|seed| format!("--seed={seed}")));
        // The working directory may be read-only.
        let report = tempfile::Builder::new().prefix("drave-chaos-").tempdir()?;
        words.push(format!("--report={}", report.keep().display()));
        let command = DurabilityArgs::augment_args(Command::new("durability"));
        let matches = command.no_binary_name(true).try_get_matches_from(words)?;
        Ok(DurabilityArgs::from_arg_matches(&matches)?)
    }
}
