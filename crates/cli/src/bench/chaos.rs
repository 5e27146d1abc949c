//! `drave bench chaos`: checks exactly-once processing while brokers and applications are killed.

use std::ffi::OsString;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use drave_base::units::Unit;
use drave_bench::durability::{Application, Chaos};

use crate::output::print_line;
use crate::units;

/// Arguments of `drave bench chaos`.
#[derive(Args)]
pub struct ChaosArgs {
    /// Duration of fault injection in seconds
    #[arg(long, value_name = "N", default_value_t = 300, value_parser = units::any::<u64>(Unit::SECOND))]
    seconds: u64,
    /// Records per second
    #[arg(long, value_name = "N", default_value_t = 500)]
    rate: u32,
    /// Seed for the order and timing of the kills [default: random]
    #[arg(long)]
    seed: Option<u64>,
}

/// Arguments of an instance of the application, which `drave bench chaos` starts.
#[derive(Args)]
pub struct CopyArgs {
    bootstrap: String,
    from: String,
    to: String,
    number: u32,
}

pub(super) async fn run(args: &ChaosArgs) -> anyhow::Result<()> {
    let folder = tempfile::Builder::new().prefix("drave-chaos-").tempdir()?;
    let seed = args.seed.unwrap_or_else(rand::random);
    let chaos = Chaos {
        time: Duration::from_secs(args.seconds),
        rate: args.rate,
        seed,
    };
    let program = std::env::current_exe()?;
    let command = |application: Application| {
        let mut words: Vec<OsString> = vec![program.clone().into(), "bench".into(), "copy".into()];
        let Application {
            bootstrap,
            from,
            to,
            number,
        } = application;
        words.extend([bootstrap, from, to, number.to_string()].map(OsString::from));
        words
    };
    let found = chaos.run(folder.path(), &command).await?;
    print_line(&format!(
        "seed {seed}: {} broker kills, {} application kills; \
         input: {} records, {} acknowledged, {} lost; \
         output: {} missing, {} duplicated, {} unknown",
        found.brokers_killed,
        found.applications_killed,
        found.input,
        found.acknowledged,
        found.lost,
        found.missing,
        found.repeated,
        found.unknown,
    ))?;
    ensure!(
        found.is_exactly_once(),
        "exactly-once check failed: the output does not contain each record exactly once"
    );
    Ok(())
}

pub(super) async fn copy(args: CopyArgs) -> anyhow::Result<()> {
    let application = Application {
        bootstrap: args.bootstrap,
        from: args.from,
        to: args.to,
        number: args.number,
    };
    application.run().await;
    Ok(())
}
